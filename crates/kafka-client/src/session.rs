//! A connection to a Kafka port with its SASL login.

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use rivven_auth::ScramMechanism;
use rivven_auth::scram::{ClientExchange, ScramError};
use rivven_core_types::Address;
use zeroize::Zeroizing;

use crate::connection::{Connection, Connector, greet, is_closed};
use crate::error::{Fault, reason};
use crate::reach;
use crate::requests::text;

/// What to do about a port that wants a login.
pub const HOW_TO_LOG_IN: &str =
    "pass --user NAME, or name a settings file with --client-config or RIVVEN_CLIENT_CONFIG";
const OAUTHBEARER: &str = "OAUTHBEARER";
const HANDSHAKE_VERSION: i16 = 1;
/// The first version with a session lifetime.
const AUTHENTICATE_VERSION: i16 = 1;
/// The longest wait for one request or response. `reach` gives up earlier.
const TIMEOUT: Duration = reach::BUSY.saturating_add(reach::SILENCE);
/// The share of a session's lifetime in which requests are sent on it. The rest lets them arrive.
const USABLE_SHARE: f64 = 0.75;

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mechanism {
    /// SCRAM-SHA-512.
    Sha512,
    /// SCRAM-SHA-256.
    Sha256,
    /// PLAIN, which is used only with TLS or [`Connector::allows_cleartext`].
    Plain,
}

impl Mechanism {
    /// Every mechanism. The preferred one comes first.
    pub const ALL: [Self; 3] = [Self::Sha512, Self::Sha256, Self::Plain];

    /// The name in the protocol.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha512 => "SCRAM-SHA-512",
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Plain => "PLAIN",
        }
    }
}

/// A user and a password. `Debug` hides the password.
#[non_exhaustive]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The password.
    pub password: Zeroizing<String>,
    mechanism: Option<Mechanism>,
}

impl Login {
    /// Without a `mechanism`, it uses the best one that the port offers.
    pub fn new(user: String, password: &str, mechanism: Option<Mechanism>) -> Self {
        Self {
            user,
            password: password.to_owned().into(),
            mechanism,
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({})", self.user)
    }
}

/// Supplies bearer tokens. `Debug` must hide them.
pub trait TokenSource: fmt::Debug + Send + Sync {
    /// The current token, or why there is none. Each login asks again, so a client outlives a token.
    fn token(&self) -> Result<Zeroizing<String>, String>;
}

#[derive(Debug)]
pub(crate) struct Session {
    stream: Connection,
    /// When a new login must replace this one (KIP-368).
    ends: Option<Instant>,
    pub(crate) has_responded: bool,
}

impl Session {
    /// Connects, and logs in if `connector` has a login.
    pub(crate) async fn open(connector: &Connector, address: &Address) -> Result<Self, Fault> {
        let (stream, ends) = match (&connector.token, &connector.login) {
            (Some(source), _) => show_token(connector, address, &**source).await?,
            (None, None) => (Connection::open(connector, address, TIMEOUT).await?, None),
            (None, Some(login)) => {
                let (mut stream, mechanism) = negotiate(connector, address, login).await?;
                let ends = log_in(&mut stream, login, mechanism).await?;
                (stream, ends)
            }
        };
        Ok(Self {
            stream,
            ends,
            has_responded: connector.logs_in(),
        })
    }

    /// Whether the login still lasts. The client replaces the whole connection otherwise, which
    /// works after a pause of any length.
    pub(crate) fn is_current(&self) -> bool {
        self.ends.is_none_or(|ends| Instant::now() < ends)
    }

    /// Sends a frame and returns the response.
    pub(crate) async fn exchange(
        &mut self,
        connector: &Connector,
        frame: &[u8],
    ) -> Result<Bytes, Fault> {
        let response = self.stream.exchange(frame).await;
        let is_first = !std::mem::replace(&mut self.has_responded, true);
        match response {
            Err(fault) if is_first => Err(diagnose(connector, &self.stream.address, fault).await),
            response => response,
        }
    }
}

/// Finds out why a node hung up on the first request. Kafka's protocol has no error for a missing
/// login.
async fn diagnose(connector: &Connector, address: &Address, fault: Fault) -> Fault {
    if !is_closed(&fault) {
        return fault;
    }
    match greet(connector, address).await {
        Ok(()) if !connector.logs_in() => {}
        Err(refusal @ Fault::Tls(_)) => return refusal,
        _ => return fault,
    }
    match handshake(connector, address, Mechanism::Sha512.name()).await {
        Ok((_, response)) if response.mechanisms == [text(OAUTHBEARER)] => needs_token(address),
        Ok((_, response)) if offers_login(&response) => {
            Fault::Login(format!("{address} requires a login; {HOW_TO_LOG_IN}"))
        }
        _ => fault,
    }
}

fn offers_login(response: &SaslHandshakeResponse) -> bool {
    let is_unsupported = response.error_code == ResponseError::UnsupportedSaslMechanism.code();
    response.error_code == 0 || is_unsupported && !response.mechanisms.is_empty()
}

/// Proposes a mechanism on a new connection.
async fn handshake(
    connector: &Connector,
    address: &Address,
    mechanism: &str,
) -> Result<(Connection, SaslHandshakeResponse), Fault> {
    let mut stream = Connection::open(connector, address, TIMEOUT).await?;
    let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    let response = stream.call(HANDSHAKE_VERSION, &request).await?;
    Ok((stream, response))
}

/// Opens a connection on which the node has accepted the login's mechanism, or else the best one
/// that it offers.
async fn negotiate(
    connector: &Connector,
    address: &Address,
    login: &Login,
) -> Result<(Connection, Mechanism), Fault> {
    let is_safe =
        |mechanism: &Mechanism| *mechanism != Mechanism::Plain || connector.may_send_secrets();
    let wanted = |mechanism: &Mechanism| login.mechanism.is_none_or(|only| only == *mechanism);
    let mut offered: Option<Vec<String>> = None;
    for mechanism in Mechanism::ALL.into_iter().filter(is_safe).filter(wanted) {
        let is_offered = |offered: &Vec<String>| offered.iter().any(|m| m == mechanism.name());
        if !offered.as_ref().is_none_or(is_offered) {
            continue;
        }
        let (stream, response) = match handshake(connector, address, mechanism.name()).await {
            Ok(proposed) => proposed,
            Err(fault) => return Err(diagnose(connector, address, fault).await),
        };
        if response.error_code == 0 {
            return Ok((stream, mechanism));
        }
        if !offers_login(&response) {
            return Err(Fault::Login(format!(
                "{address} takes no login, but the user {} is set; remove it from the flags, \
                 RIVVEN_USER or the settings file, or name a port with SASL",
                login.user
            )));
        }
        offered = Some(
            response
                .mechanisms
                .iter()
                .map(ToString::to_string)
                .collect(),
        );
    }
    let offered = offered.unwrap_or_default().join(", ");
    if offered == OAUTHBEARER {
        return Err(needs_token(address));
    }
    Err(Fault::Login(format!(
        "{address} offers only {offered}; choose one with --mechanism. PLAIN needs TLS, or \
         both --allow-cleartext and a listener with allow_cleartext"
    )))
}

/// Authenticates, and returns when the session must be replaced.
async fn log_in(
    stream: &mut Connection,
    login: &Login,
    mechanism: Mechanism,
) -> Result<Option<Instant>, Fault> {
    let (user, password) = (login.user.as_str(), login.password.as_str());
    let address = stream.address.clone();
    let mut send = async |message: Vec<u8>| {
        let sent = Instant::now();
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = stream.call(AUTHENTICATE_VERSION, &request).await?;
        check(&address, login, mechanism, &response).map(|()| (sent, response))
    };
    let scram = match mechanism {
        Mechanism::Sha512 => Some(ScramMechanism::Sha512),
        Mechanism::Sha256 => Some(ScramMechanism::Sha256),
        Mechanism::Plain => None,
    };
    let (sent, last) = match scram {
        None => send(["", user, password].join("\0").into_bytes()).await?,
        Some(scram) => {
            let cannot = |e: ScramError| Fault::Login(format!("cannot log in to {address}: {e}"));
            let mut exchange = ClientExchange::new(scram, user, password).map_err(cannot)?;
            let (_, challenge) = send(exchange.first_message()).await?;
            let proof = exchange.final_message(&challenge.auth_bytes);
            let (sent, last) = send(proof.map_err(cannot)?).await?;
            exchange.verify(&last.auth_bytes).map_err(|error| {
                Fault::Login(format!(
                    "{address} did not prove that it knows {user}, so it may be an impostor: {error}"
                ))
            })?;
            (sent, last)
        }
    };
    Ok(end_of_use(sent, &last))
}

fn end_of_use(sent: Instant, last: &SaslAuthenticateResponse) -> Option<Instant> {
    let millis = u64::try_from(last.session_lifetime_ms)
        .ok()
        .filter(|ms| *ms > 0)?;
    sent.checked_add(Duration::from_millis(millis).mul_f64(USABLE_SHARE))
}

fn needs_token(address: &Address) -> Fault {
    Fault::Login(format!(
        "{address} requires a token; pass --token-file FILE or set RIVVEN_TOKEN"
    ))
}

/// Connects and logs in with OAUTHBEARER (RFC 7628). Also returns when the session must be replaced.
async fn show_token(
    connector: &Connector,
    address: &Address,
    source: &dyn TokenSource,
) -> Result<(Connection, Option<Instant>), Fault> {
    if !connector.may_send_secrets() {
        let advice = "add --ca-file or --tls, or else --allow-cleartext";
        return Err(Fault::Login(format!(
            "the token would be sent in clear; {advice}"
        )));
    }
    let token = source.token().map_err(Fault::Login)?;
    let mut stream = match handshake(connector, address, OAUTHBEARER).await {
        Ok((stream, response)) if response.error_code == 0 => stream,
        Ok(_) => {
            return Err(Fault::Login(format!(
                "{address} takes no token; name a port with {OAUTHBEARER}, or remove the token from \
                 the flags, RIVVEN_TOKEN or the settings file"
            )));
        }
        Err(fault) => return Err(diagnose(connector, address, fault).await),
    };
    let message = format!("n,,\x01auth=Bearer {}\x01\x01", *token);
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let sent = Instant::now();
    let response = match stream.call(AUTHENTICATE_VERSION, &request).await {
        Err(fault) if is_closed(&fault) => {
            let reason = "it hung up on the token, perhaps for lack of the provider's keys";
            return Err(Fault::Broken(reason.to_owned()));
        }
        response => response?,
    };
    let refusal = match response.error_code {
        0 if response.auth_bytes.is_empty() => return Ok((stream, end_of_use(sent, &response))),
        // Without an error code, the reason is in the challenge that Kafka sends.
        0 => response.auth_bytes.escape_ascii().to_string(),
        code => reason(code, response.error_message.as_ref()),
    };
    Err(Fault::Login(format!(
        "{address} refuses the token: {refusal}"
    )))
}

fn check(
    address: &Address,
    login: &Login,
    mechanism: Mechanism,
    response: &SaslAuthenticateResponse,
) -> Result<(), Fault> {
    let (user, mechanism) = (&login.user, mechanism.name());
    match ResponseError::try_from_code(response.error_code) {
        None => Ok(()),
        Some(ResponseError::SaslAuthenticationFailed) => Err(Fault::Login(format!(
            "{address} refuses the login of {user}: the user is unknown, the password is wrong, or \
             the user has no credential for {mechanism} (see --mechanism)"
        ))),
        Some(_) => Err(Fault::Login(format!(
            "{address} refuses the login of {user}: {}",
            reason(response.error_code, response.error_message.as_ref())
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::sync::Arc;

    use bytes::BytesMut;
    use kafka_protocol::protocol::Encodable;

    use super::*;

    /// The correlation id of the next request, and its bytes as text.
    fn receive(stream: &mut TcpStream) -> ([u8; 4], String) {
        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).unwrap();
        (
            frame[4..8].try_into().unwrap(),
            String::from_utf8_lossy(&frame).into_owned(),
        )
    }

    fn respond(stream: &mut TcpStream, id: [u8; 4], response: &impl Encodable) {
        let mut body = BytesMut::from(&id[..]);
        response.encode(&mut body, 1).unwrap();
        let length = u32::try_from(body.len()).unwrap().to_be_bytes();
        stream.write_all(&[&length, &body[..]].concat()).unwrap();
    }

    fn offer(listener: &TcpListener, mechanisms: &[&str]) {
        let mut stream = listener.accept().unwrap().0;
        let (id, request) = receive(&mut stream);
        assert!(request.ends_with("SCRAM-SHA-512"));
        let response = SaslHandshakeResponse::default()
            .with_error_code(ResponseError::UnsupportedSaslMechanism.code())
            .with_mechanisms(mechanisms.iter().map(|name| text(name)).collect());
        respond(&mut stream, id, &response);
    }

    /// Why a login without TLS fails at a port that `serve` answers.
    fn refusal(serve: impl FnOnce(&TcpListener) + Send) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().into();
        let login = Login::new("alice".to_owned(), "secret", None);
        let connector = Connector {
            login: Some(Arc::new(login)),
            ..Connector::default()
        };
        std::thread::scope(|scope| {
            scope.spawn(move || serve(&listener));
            match crate::client::block_on(Session::open(&connector, &address)) {
                Err(Fault::Login(text)) => text,
                other => panic!("{other:?}"),
            }
        })
    }

    #[test]
    fn a_server_cannot_obtain_the_password_by_offering_plain_without_tls() {
        let text = refusal(|listener| offer(listener, &["PLAIN"]));
        assert!(text.contains("offers only PLAIN"), "{text}");
    }

    #[test]
    fn a_server_that_accepts_a_login_without_knowing_the_user_is_refused() {
        let text = refusal(|listener| {
            offer(listener, &["PLAIN", "SCRAM-SHA-256"]);
            let mut stream = listener.accept().unwrap().0;
            let (id, request) = receive(&mut stream);
            assert!(request.ends_with("SCRAM-SHA-256"));
            respond(&mut stream, id, &SaslHandshakeResponse::default());
            let (id, first) = receive(&mut stream);
            let nonce = first.split_once(",r=").unwrap().1;
            let reply = |text: String| {
                SaslAuthenticateResponse::default().with_auth_bytes(text.into_bytes().into())
            };
            respond(
                &mut stream,
                id,
                &reply(format!("r={nonce}x,s=c2FsdA==,i=4096")),
            );
            let (id, request) = receive(&mut stream);
            assert!(!request.contains("secret"));
            respond(&mut stream, id, &reply(format!("v={}=", "A".repeat(43))));
        });
        assert!(text.contains("impostor"), "{text}");
    }
}
