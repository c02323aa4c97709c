//! The SASL state of one connection: its login, and each re-authentication (KIP-368).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use kafka_protocol::protocol::{Encodable, StrBytes};
use rivven_auth::scram::{self, ServerExchange};
use tokio::time::{Instant, sleep_until, timeout};
use zeroize::Zeroizing;

use super::close::Close;
use crate::broker::Broker;
use crate::handlers::{Outcome, Reply};
use crate::listener::{Listener, SaslMechanism};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::frame::Frame;
use crate::protocol::reader::Reader;
use crate::protocol::requests::SaslRequest;
use crate::quote::Quoted;
use crate::resources::logins::Threads;
use crate::resources::sessions::SessionUser;
use crate::token::{self, TokenError};
use crate::{audit, metrics};

/// A failure is reported this long after its request, like Kafka's
/// `connection.failed.authentication.delay.ms`. That slows guessing and hides what failed.
pub(crate) const FAILURE_DELAY: Duration = Duration::from_millis(100);
/// As in Kafka, a client can start to authenticate again at most once in this time.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the check of a bearer token may take.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A session with a bearer token lasts at most this long, whatever the token says.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

enum State {
    /// No exchange is under way.
    Idle,
    /// The handshake chose a mechanism, whose first token comes next.
    Chosen(SaslMechanism),
    /// The SCRAM proof comes next.
    Challenged(SaslMechanism, Box<ServerExchange>),
    /// The connection is about to close.
    Failed,
}

/// The last successful login.
struct Granted {
    user: SessionUser,
    mechanism: SaslMechanism,
    expires: Option<Instant>,
    lifetime: Option<Duration>,
}

/// Why a token was refused.
struct Refusal {
    /// The name that the client claimed.
    user: Option<String>,
    /// The reason, for the audit log.
    reason: &'static str,
    /// Whether the client may learn the reason, because it says nothing about any user.
    is_public: bool,
}

impl Refusal {
    const fn public(reason: &'static str) -> Self {
        Self {
            user: None,
            reason,
            is_public: true,
        }
    }

    fn of(user: &str, reason: &'static str) -> Self {
        Self {
            user: Some(user.to_owned()),
            reason,
            is_public: false,
        }
    }
}

/// The SASL state of one connection.
pub(crate) struct Sasl {
    listener: Arc<Listener>,
    host: IpAddr,
    broker: Arc<dyn Broker>,
    pub(super) threads: Threads,
    state: State,
    /// After version 0 of SaslHandshake, tokens travel in bare frames.
    has_raw_tokens: bool,
    /// Whether a bearer token could be neither accepted nor refused.
    is_unchecked: bool,
    granted: Option<Granted>,
    renewed: Option<Instant>,
    /// The name with which a login has failed. It may be a password.
    pub(super) refused_user: Option<Zeroizing<String>>,
}

impl Sasl {
    pub(super) const fn new(
        listener: Arc<Listener>,
        host: IpAddr,
        broker: Arc<dyn Broker>,
        threads: Threads,
    ) -> Self {
        Self {
            listener,
            host,
            broker,
            threads,
            state: State::Idle,
            has_raw_tokens: false,
            is_unchecked: false,
            granted: None,
            renewed: None,
            refused_user: None,
        }
    }

    /// The user who has logged in.
    pub(super) fn user(&self) -> Option<&SessionUser> {
        self.granted.as_ref().map(|granted| &granted.user)
    }

    /// Like [`Self::user`], if the cluster stores that user. It does not store those of tokens.
    pub(super) fn stored_user(&self) -> Option<&SessionUser> {
        let granted = self.granted.as_ref()?;
        (granted.mechanism != SaslMechanism::OauthBearer).then_some(&granted.user)
    }

    /// Whether the next frame is a token without a request header.
    pub(super) const fn expects_raw_token(&self) -> bool {
        self.has_raw_tokens && matches!(self.state, State::Chosen(_) | State::Challenged(..))
    }

    /// Checks that the connection may send a request of `api` now.
    pub(super) fn permit(&self, api: ApiKey) -> Result<(), Close> {
        match (&self.state, &self.granted) {
            (State::Failed, _) => Err(Close::LoginFailed),
            _ if Self::handles(api) => Ok(()),
            (State::Idle, None) if api == ApiKey::ApiVersions => Ok(()),
            // As in Kafka, an expired session ends only when it is used. The Java client renews an
            // idle connection's session just before its next request.
            (State::Idle, Some(granted)) => match granted.expires {
                Some(expires) if Instant::now() >= expires => Err(Close::SessionExpired),
                _ => Ok(()),
            },
            _ => Err(Close::Unauthenticated {
                api: api.name(),
                protocol: self.listener.protocol(),
            }),
        }
    }

    pub(super) const fn handles(api: ApiKey) -> bool {
        matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
    }

    /// Handles SaslHandshake or SaslAuthenticate.
    pub(super) async fn request(
        &mut self,
        call: Call,
        reader: &mut Reader,
    ) -> Result<Reply, Close> {
        let malformed = Close::malformed(call.api);
        if call.api == ApiKey::SaslHandshake {
            let mechanism = SaslRequest::handshake(reader, call.version).map_err(malformed)?;
            let error = self.handshake(call.version, &mechanism).await;
            let offered = self.listener.mechanisms().iter();
            let offered = offered.map(|mechanism| StrBytes::from_static_str(mechanism.name()));
            let response = SaslHandshakeResponse::default()
                .with_error_code(error.map_or(0, |error| error.code()))
                .with_mechanisms(offered.collect());
            return self.reply(call, &response, error.is_some());
        }
        let token = SaslRequest::authenticate(reader, call.version).map_err(malformed)?;
        let mut response = SaslAuthenticateResponse::default();
        match self.token(&token).await {
            Ok(token) => {
                response.auth_bytes = token;
                if let (State::Idle, 1..) = (&self.state, call.version) {
                    let lifetime = self
                        .granted
                        .as_ref()
                        .and_then(|g| g.lifetime)
                        .unwrap_or_default();
                    response.session_lifetime_ms = lifetime.as_millis().try_into().unwrap_or(0);
                }
                response.error_message = None;
            }
            Err(_) if self.is_unchecked => return Err(Close::TokenUnchecked),
            Err((error, message)) => {
                response.error_code = error.code();
                response.error_message = Some(StrBytes::from_string(message));
            }
        }
        self.reply(call, &response, response.error_code != 0)
    }

    /// Handles a token without a request header. Only closing the connection reports a failure.
    pub(super) async fn raw_token(&mut self, token: &[u8]) -> Result<Frame, Close> {
        let token = self.token(token).await.map_err(|_| Close::LoginFailed)?;
        Frame::with_length_prefix([token].into()).map_err(Close::encode(ApiKey::SaslAuthenticate))
    }

    fn reply(&self, call: Call, response: &impl Encodable, failed: bool) -> Result<Reply, Close> {
        let frame = Frame::encode(call, response).map_err(Close::encode(call.api))?;
        Ok(Reply {
            frame: Some(frame),
            outcome: Outcome::of(failed),
            close: matches!(self.state, State::Failed),
        })
    }

    async fn handshake(&mut self, version: i16, name: &str) -> Option<ResponseError> {
        let now = Instant::now();
        if !matches!(self.state, State::Idle) {
            self.fail(now, None, None, "a second SaslHandshake").await;
            return Some(ResponseError::IllegalSaslState);
        }
        if let Some(granted) = &self.granted {
            let is_early = self
                .renewed
                .is_some_and(|at| now < at + MIN_RENEWAL_INTERVAL);
            if granted.expires.is_none() || version == 0 || is_early {
                return Some(ResponseError::IllegalSaslState);
            }
            self.renewed = Some(now);
        }
        let mut offered = self.listener.mechanisms().iter();
        let Some(&mechanism) = offered.find(|mechanism| mechanism.name() == name) else {
            let reason = format!("the listener does not offer the mechanism {}", Quoted(name));
            self.fail(now, None, None, &reason).await;
            return Some(ResponseError::UnsupportedSaslMechanism);
        };
        self.state = State::Chosen(mechanism);
        self.has_raw_tokens = version == 0;
        None
    }

    /// Returns the server's next token, or the error and the message for the client.
    async fn token(&mut self, token: &[u8]) -> Result<Bytes, (ResponseError, String)> {
        let received = Instant::now();
        let (mechanism, result) = match std::mem::replace(&mut self.state, State::Failed) {
            State::Chosen(mechanism) => (mechanism, self.first_token(mechanism, token).await),
            State::Challenged(mechanism, exchange) => {
                let user = exchange.user();
                let proven = exchange.finish(&self.broker.security(), token);
                let proven = proven.map_err(|reason| Refusal::of(user, reason));
                let granted = proven.and_then(|(id, signature)| {
                    self.grant(mechanism, user, id, None)
                        .map(|()| signature.into())
                });
                (mechanism, granted)
            }
            State::Idle if self.granted.is_some() => {
                self.state = State::Idle;
                let message = "the connection has already authenticated";
                return Err((ResponseError::IllegalSaslState, message.to_owned()));
            }
            State::Idle | State::Failed => {
                let reason = "SaslAuthenticate came before SaslHandshake";
                self.fail(received, None, None, reason).await;
                return Err((ResponseError::IllegalSaslState, reason.to_owned()));
            }
        };
        let refusal = match result {
            Ok(token) => return Ok(token),
            Err(refusal) => refusal,
        };
        let (user, reason) = (refusal.user.as_deref(), refusal.reason);
        self.fail(received, Some(mechanism), user, reason).await;
        let told = match refusal.is_public {
            true => reason,
            false => "invalid credentials",
        };
        let message = format!("Authentication failed with SASL mechanism {mechanism}: {told}");
        Err((ResponseError::SaslAuthenticationFailed, message))
    }

    async fn first_token(
        &mut self,
        mechanism: SaslMechanism,
        token: &[u8],
    ) -> Result<Bytes, Refusal> {
        if (self.granted.as_ref()).is_some_and(|granted| granted.mechanism != mechanism) {
            return Err(Refusal::public(
                "the mechanism of a connection cannot change",
            ));
        }
        if let Some(scram) = mechanism.scram() {
            let started = ServerExchange::start(&self.broker.security(), scram, token);
            let (exchange, challenge) = started.map_err(Refusal::public)?;
            self.state = State::Challenged(mechanism, Box::new(exchange));
            return Ok(challenge.into());
        }
        if mechanism == SaslMechanism::OauthBearer {
            return self.bearer(token).await.map(|()| Bytes::new());
        }
        let (user, password) = scram::decode_plain(token).map_err(Refusal::public)?;
        let (name, password) = (user.to_owned(), Zeroizing::new(password.to_owned()));
        let broker = Arc::clone(&self.broker);
        // The check may wait for a thread, so it reads the credentials only when it runs.
        let check = move || scram::check_password(&broker.security(), &name, &password);
        let checked = self.threads.run(check).await;
        let checked = checked.unwrap_or(Err("the password could not be checked"));
        self.grant(
            mechanism,
            user,
            checked.map_err(|r| Refusal::of(user, r))?,
            None,
        )?;
        Ok(Bytes::new())
    }

    /// A refusal is reported at once with its reason. The challenge that Kafka sends first holds
    /// only a status.
    async fn bearer(&mut self, message: &[u8]) -> Result<(), Refusal> {
        let Some(((acts_as, token), verifier)) =
            token::decode(message).zip(self.listener.tokens.as_ref())
        else {
            return Err(Refusal::public("the message does not follow RFC 7628"));
        };
        let verified = timeout(TOKEN_TIMEOUT, self.threads.drive(verifier.verify(token))).await;
        let token = match verified.ok().flatten() {
            Some(Ok(token)) => token,
            Some(Err(TokenError::Invalid(reason))) => return Err(Refusal::public(reason)),
            Some(Err(TokenError::Unavailable)) | None => {
                self.is_unchecked = true;
                return Err(Refusal::public("the token could not be checked"));
            }
        };
        if acts_as.is_some_and(|name| name != token.user) {
            return Err(Refusal::public(
                "the authorization id is not the token's user",
            ));
        }
        // The lifetime is at least 1 ms, because a client takes 0 to mean that the session never
        // expires.
        let lifetime = token
            .lifetime
            .clamp(Duration::from_millis(1), MAX_TOKEN_LIFETIME);
        self.grant(SaslMechanism::OauthBearer, &token.user, 0, Some(lifetime))
    }

    /// Starts a session, which lasts no longer than `limit`.
    fn grant(
        &mut self,
        mechanism: SaslMechanism,
        name: &str,
        id: u64,
        limit: Option<Duration>,
    ) -> Result<(), Refusal> {
        let user = SessionUser {
            name: name.to_owned(),
            id,
        };
        if self.user().is_some_and(|before| *before != user) {
            return Err(Refusal {
                is_public: true,
                ..Refusal::of(name, "the user of a connection cannot change")
            });
        }
        let lifetime = limit
            .into_iter()
            .chain(self.listener.session_lifetime())
            .min();
        self.granted = Some(Granted {
            lifetime,
            user,
            mechanism,
            expires: lifetime.map(|lifetime| Instant::now() + lifetime),
        });
        self.state = State::Idle;
        metrics::login(mechanism.name(), true);
        Ok(())
    }

    /// Records a failure of the request that was `received`, and waits until it may be reported.
    async fn fail(
        &mut self,
        received: Instant,
        mechanism: Option<SaslMechanism>,
        user: Option<&str>,
        reason: &str,
    ) {
        self.state = State::Failed;
        self.refused_user = user.map(|name| Zeroizing::new(name.to_owned()));
        let mechanism = mechanism.map_or("none", SaslMechanism::name);
        metrics::login(mechanism, false);
        audit::login_failed(user, self.host, self.listener.name(), mechanism, reason);
        sleep_until(received + FAILURE_DELAY).await;
    }
}
