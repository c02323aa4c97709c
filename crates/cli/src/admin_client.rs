//! The command line's client for the admin port of a running node.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, HeaderValue};
use hyper::http::response::Parts;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rivven_cluster::types::Address;
use rivven_kafka_client::reach::{self, NoResponse, Probe};
use rivven_kafka_client::{Connector, Fault, HOW_TO_LOG_IN, Login, tls};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

use super::connection::{AddressFlag as _, ConnectionArgs, Port, Target};
use super::failure::Failure;

/// Maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The flags that name an admin port.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct AdminArgs {
    /// The admin port of any node, or several separated by commas
    /// [default: $RIVVEN_ADMIN, the settings file, or 127.0.0.1:9094]
    #[arg(verbatim_doc_comment, long, addresses_instead_of = "config")]
    admin: Vec<Address>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl AdminArgs {
    pub(super) fn target(&self) -> Target<'_> {
        self.connection.target(Port::Admin, &self.admin)
    }

    /// It may ask for the password, so a command calls it once.
    pub(crate) fn client(&self) -> Result<AdminClient, Failure> {
        AdminClient::of(self.target())
    }
}

/// The response header with which a node blames the request for a refusal.
const ERROR_HEADER: &str = "rivven-error";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// There was no response. Whether a change was made is unknown.
    #[error("no response from the admin port {address}: {reason}")]
    Unreachable { address: Address, reason: String },
    /// The node rejected the request.
    #[error("{text}")]
    Refused { status: StatusCode, text: String },
    /// TLS, the login or a right is lacking. The text says what to do, and a repetition is useless.
    #[error("{0}")]
    Denied(String),
    /// The node rejected a name or a value in the request.
    #[error("{0}")]
    BadInput(String),
    /// The response is not the JSON that this version expects.
    #[error("cannot read the response of {address}: {reason}")]
    Unreadable { address: Address, reason: String },
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::BadInput(text) => Self::BadInput(text),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// A blocking client for the admin ports of one cluster. It stays with the first node that responds.
#[derive(Debug)]
pub(crate) struct AdminClient {
    addresses: Vec<Address>,
    connector: Connector,
    /// The index of the address in use, or `usize::MAX` if none is chosen.
    chosen: AtomicUsize,
}

impl AdminClient {
    /// A client without TLS and login. `addresses` must not be empty.
    pub(crate) fn new(addresses: Vec<Address>) -> Self {
        Self::with(addresses, Connector::default())
    }

    pub(super) fn of(target: Target<'_>) -> Result<Self, Failure> {
        let (addresses, connector) = target.resolve()?;
        Ok(Self::with(addresses, connector))
    }

    pub(super) const fn with(addresses: Vec<Address>, connector: Connector) -> Self {
        Self {
            addresses,
            connector,
            chosen: AtomicUsize::new(usize::MAX),
        }
    }

    pub(crate) fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// A client for one address, with the same TLS and login.
    pub(crate) fn at(&self, address: &Address) -> Self {
        Self::with(vec![address.clone()], self.connector.clone())
    }

    /// The body of `GET path`.
    pub(crate) fn get(&self, path: &str) -> Result<String, AdminError> {
        self.request(Method::GET, path).map(|(_, body)| body)
    }

    /// The body of `GET path`, parsed as JSON.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, AdminError> {
        let (address, body) = self.request(Method::GET, path)?;
        serde_json::from_str(&body).map_err(|error| AdminError::Unreadable {
            address: address.clone(),
            reason: error.to_string(),
        })
    }

    /// The body of `POST path`. The request is sent to one node, once.
    pub(crate) fn post(&self, path: &str) -> Result<String, AdminError> {
        self.request(Method::POST, path).map(|(_, body)| body)
    }

    fn choose(&self) -> Result<&Address, AdminError> {
        if let [only] = self.addresses.as_slice() {
            return Ok(only);
        }
        if let Some(chosen) = self.addresses.get(self.chosen.load(Ordering::Relaxed)) {
            return Ok(chosen);
        }
        let index = reach::first_alive(&self.addresses, self.probe()).map_err(|reasons| {
            AdminError::Unreachable {
                address: self.addresses[0].clone(),
                reason: reach::explain(&self.addresses, &reasons),
            }
        })?;
        self.chosen.store(index, Ordering::Relaxed);
        Ok(&self.addresses[index])
    }

    fn request(&self, method: Method, path: &str) -> Result<(&Address, String), AdminError> {
        let address = self.choose()?;
        let (to, path, changes) = (address.clone(), path.to_owned(), method == Method::POST);
        let connector = self.connector.clone();
        let send = move || match ask(&connector, &to, method, &path) {
            Err(Fault::Broken(reason)) => Err(reason),
            Err(refusal) => Ok(Err(refusal.to_string())),
            Ok(response) => Ok(Ok(response)),
        };
        let outcome = reach::while_alive(address, self.probe(), send).map_err(|reason| {
            self.chosen.store(usize::MAX, Ordering::Relaxed);
            let pending = changes && !matches!(reason, NoResponse::Broken(_));
            let doubt = if pending {
                "; it may still carry out the request"
            } else {
                ""
            };
            AdminError::Unreachable {
                address: address.clone(),
                reason: format!("{reason}{doubt}"),
            }
        })?;
        let (head, body) = outcome.map_err(AdminError::Denied)?;
        let status = head.status;
        if status.is_success() {
            return Ok((address, body));
        }
        let text = match body.trim_end() {
            "" => format!("{address} responds with {status}"),
            text => text.to_owned(),
        };
        if status == StatusCode::FORBIDDEN {
            return Err(AdminError::Denied(text));
        }
        let blame = head.headers.get(ERROR_HEADER);
        if status == StatusCode::BAD_REQUEST || blame.is_some_and(|blame| blame == "bad-input") {
            return Err(AdminError::BadInput(text));
        }
        Err(AdminError::Refused { status, text })
    }

    fn probe(&self) -> impl Probe + use<> {
        let connector = without_login(&self.connector);
        move |address: &Address| {
            let timeout = reach::SILENCE * 2;
            Fault::of_probe(exchange(
                &connector,
                address,
                Method::GET,
                "/livez",
                timeout,
            ))
        }
    }
}

fn without_login(connector: &Connector) -> Connector {
    let mut connector = connector.clone();
    connector.login = None;
    connector.token = None;
    connector
}

/// Sends a request, and recognizes the responses that concern TLS and the login.
fn ask(
    connector: &Connector,
    address: &Address,
    method: Method,
    path: &str,
) -> Result<(Parts, String), Fault> {
    let (timeout, reads) = (reach::BUSY + reach::SILENCE, method == Method::GET);
    let (head, body) = exchange(connector, address, method, path, timeout)?;
    let blame = head.headers.get(ERROR_HEADER);
    if blame.is_some_and(|blame| blame == "tls-required") {
        return Err(tls::is_required(address));
    }
    let has_certificate =
        (connector.tls.as_ref()).is_some_and(|tls| tls.client_auth_cert_resolver.has_certs());
    match (head.status, &connector.login) {
        (StatusCode::UNAUTHORIZED, _) if connector.token.is_some() => Err(Fault::Login(format!(
            "{address} refuses the token: {}",
            body.trim_end()
        ))),
        (StatusCode::UNAUTHORIZED, Some(login)) => Err(Fault::Login(format!(
            "{address} refuses the login of {}: the user is unknown or the password is wrong",
            login.user
        ))),
        (StatusCode::UNAUTHORIZED, None) => Err(Fault::Login(format!(
            "{address} requires a login; {HOW_TO_LOG_IN}"
        ))),
        // A node that has not loaded its users can check no password, but it can check a certificate.
        (StatusCode::SERVICE_UNAVAILABLE, login)
            if reads && has_certificate && (login.is_some() || connector.token.is_some()) =>
        {
            let again = exchange(
                &without_login(connector),
                address,
                Method::GET,
                path,
                timeout,
            );
            let again = again.ok().filter(|(head, _)| head.status.is_success());
            Ok(again.unwrap_or((head, body)))
        }
        _ => Ok((head, body)),
    }
}

/// The value of `Authorization` for HTTP Basic (RFC 7617).
fn basic(login: &Login) -> Result<HeaderValue, Fault> {
    if login.user.contains(':') {
        return Err(Fault::Login(format!(
            "{} cannot log in to the admin port, because HTTP allows no colon in a user name",
            login.user
        )));
    }
    let pair = Zeroizing::new(format!("{}:{}", login.user, login.password.as_str()));
    sensitive(format!("Basic {}", STANDARD.encode(pair.as_bytes())))
}

fn sensitive(text: String) -> Result<HeaderValue, Fault> {
    let mut value = HeaderValue::try_from(text).map_err(broken)?;
    value.set_sensitive(true);
    Ok(value)
}

fn broken(error: impl std::fmt::Display) -> Fault {
    Fault::Broken(error.to_string())
}

/// Sends one request on a new connection.
fn exchange(
    connector: &Connector,
    address: &Address,
    method: Method,
    path: &str,
    timeout: Duration,
) -> Result<(Parts, String), Fault> {
    let mut request = Request::builder().uri(path);
    request = request.header(HOST, address.to_string());
    if method == Method::POST {
        request = request.header("Rivven-Admin", "1");
        request = request.header(CONTENT_LENGTH, "0");
    }
    let request = request.method(method).body(Empty::<Bytes>::new());
    let mut request = request.map_err(broken)?;
    let send = async {
        let stream = TcpStream::connect((address.host(), address.port())).await;
        let stream = stream.map_err(broken)?;
        let Some(config) = connector.tls.clone() else {
            return converse(stream, address, request).await;
        };
        let name = tls::server_name(address).map_err(broken)?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|e| tls::fault(address, &e).unwrap_or_else(|| broken(e)))?;
        if let Some(source) = &connector.token {
            let value = format!("Bearer {}", *source.token().map_err(Fault::Login)?);
            request
                .headers_mut()
                .insert(AUTHORIZATION, sensitive(value)?);
        } else if let Some(login) = &connector.login {
            request.headers_mut().insert(AUTHORIZATION, basic(login)?);
        }
        converse(stream, address, request).await
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(broken)?;
    let response = runtime.block_on(async { tokio::time::timeout(timeout, send).await });
    response.map_err(broken)?
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    address: &Address,
    request: Request<Empty<Bytes>>,
) -> Result<(Parts, String), Fault> {
    let not_http = |error: hyper::Error| {
        let other = || Fault::Broken(format!("{error}; is it the admin port of a node?"));
        tls::fault(address, &error).unwrap_or_else(other)
    };
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(not_http)?;
    let connection = tokio::spawn(connection);
    let (head, body) = match sender.send_request(request).await {
        Ok(response) => response.into_parts(),
        Err(error) => {
            drop(sender);
            // An error before the request was written is reported only by the connection.
            let cause = connection.await.ok().and_then(Result::err);
            return Err(not_http(cause.unwrap_or(error)));
        }
    };
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
    let body = body.map_err(broken)?.to_bytes();
    Ok((head, String::from_utf8_lossy(&body).into_owned()))
}
