//! The command line's client for the admin port of a running node.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::{CONTENT_LENGTH, HOST};
use hyper::http::response::Parts;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rivven_cluster::types::Address;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

use super::failure::Failure;
use super::reach::{self, NoResponse};

/// Maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The environment variable that replaces `--admin`.
const VARIABLE: &str = "RIVVEN_ADMIN";
/// The admin port of `rivven-node dev`.
const DEFAULT: &str = "127.0.0.1:9094";

/// The flags that name an admin port.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct AdminArgs {
    /// The admin port of any node, or several separated by commas
    /// [default: $RIVVEN_ADMIN, or 127.0.0.1:9094]
    #[arg(
        verbatim_doc_comment,
        long,
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    #[arg(value_delimiter = ',', value_parser = reach::address, action = clap::ArgAction::Set)]
    admin: Vec<Address>,
    /// Take the admin port from a node's configuration
    #[arg(short, long, value_name = "FILE", help_heading = "Connection")]
    #[arg(overrides_with = "admin")]
    pub(super) config: Option<PathBuf>,
}

impl AdminArgs {
    /// A client for the addresses of the flags, else the variable, else `dev`.
    pub(crate) fn client(&self) -> Result<AdminClient, Failure> {
        match &self.config {
            Some(path) => AdminClient::of_config(path),
            None if self.admin.is_empty() => {
                reach::from_environment(VARIABLE, DEFAULT).map(AdminClient::new)
            }
            None => Ok(AdminClient::new(self.admin.clone())),
        }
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
    /// The index of the address in use, or `usize::MAX` if none is chosen.
    chosen: AtomicUsize,
}

impl AdminClient {
    /// `addresses` must not be empty.
    pub(crate) const fn new(addresses: Vec<Address>) -> Self {
        Self {
            addresses,
            chosen: AtomicUsize::new(usize::MAX),
        }
    }

    /// A client for the node that the file at `path` configures.
    pub(super) fn of_config(path: &Path) -> Result<Self, Failure> {
        let found = crate::config::addresses(path);
        let (admin, _) = found.map_err(|e| Failure::BadInput(e.to_string()))?;
        let missing = format!("{}: cluster.admin_addr is missing", path.display());
        let admin = admin.ok_or(Failure::BadInput(missing))?;
        Ok(Self::new(vec![admin]))
    }

    pub(crate) fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// The address of a client that has only one, as the public command types need it.
    pub(super) fn single(&self) -> Result<Address, Failure> {
        match self.addresses.as_slice() {
            [only] => Ok(only.clone()),
            _ => Err(super::beyond_request("several admin ports")),
        }
    }

    /// A client for one address.
    pub(crate) fn at(&self, address: &Address) -> Self {
        Self::new(vec![address.clone()])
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
        let index = reach::first_alive(&self.addresses, probe).map_err(|reasons| {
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
        let send = move || exchange(&to, method, &path, reach::BUSY + reach::SILENCE);
        let (head, body) = reach::while_alive(address, probe, send).map_err(|reason| {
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
        let status = head.status;
        if status.is_success() {
            return Ok((address, body));
        }
        let text = match body.trim_end() {
            "" => format!("{address} responds with {status}"),
            text => text.to_owned(),
        };
        let blame = head.headers.get(ERROR_HEADER);
        if status == StatusCode::BAD_REQUEST || blame.is_some_and(|blame| blame == "bad-input") {
            return Err(AdminError::BadInput(text));
        }
        Err(AdminError::Refused { status, text })
    }
}

fn probe(address: &Address) -> Result<(), String> {
    exchange(address, Method::GET, "/livez", reach::SILENCE * 2).map(drop)
}

/// Sends one request on a new connection.
fn exchange(
    address: &Address,
    method: Method,
    path: &str,
    timeout: Duration,
) -> Result<(Parts, String), String> {
    let mut request = Request::builder().uri(path);
    request = request.header(HOST, address.to_string());
    if method == Method::POST {
        request = request.header("Rivven-Admin", "1");
        request = request.header(CONTENT_LENGTH, "0");
    }
    let request = request.method(method).body(Empty::<Bytes>::new());
    let not_http = |error: hyper::Error| format!("{error}; is it the admin port of a node?");
    let send = async {
        let stream = TcpStream::connect((address.host(), address.port())).await;
        let stream = TokioIo::new(stream.map_err(|e| e.to_string())?);
        let handshake = hyper::client::conn::http1::handshake(stream).await;
        let (mut sender, connection) = handshake.map_err(not_http)?;
        tokio::spawn(connection);
        let response = sender.send_request(request.map_err(|e| e.to_string())?);
        let (head, body) = response.await.map_err(not_http)?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|e| e.to_string())?.to_bytes();
        Ok((head, String::from_utf8_lossy(&body).into_owned()))
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().map_err(|e| e.to_string())?;
    let response = runtime.block_on(async { tokio::time::timeout(timeout, send).await });
    response.map_err(|e| e.to_string())?
}
