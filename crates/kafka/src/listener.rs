//! A listener's name and security settings.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rivven_auth::{DEFAULT_LISTENER, ScramMechanism};

use crate::error::KafkaError;
use crate::quote::Quoted;
use crate::tls::ServerTls;
use crate::token::TokenVerifier;

/// The range of a session lifetime.
const MIN_SESSION_LIFETIME: Duration = Duration::from_secs(1);
const MAX_SESSION_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

/// A way to log in. Those with a password use the stored SCRAM credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SaslMechanism {
    /// `SCRAM-SHA-256`.
    ScramSha256,
    /// `SCRAM-SHA-512`.
    ScramSha512,
    /// `PLAIN`. The client sends the password itself, so the listener must have TLS or
    /// [allow clear text](Listener::allow_cleartext).
    Plain,
    /// `OAUTHBEARER`. It needs what PLAIN needs, and [`Listener::with_tokens`].
    OauthBearer,
}

impl SaslMechanism {
    const ALL: [Self; 4] = [
        Self::ScramSha256,
        Self::ScramSha512,
        Self::Plain,
        Self::OauthBearer,
    ];

    /// The name, as in a client's `sasl.mechanism`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::Plain => "PLAIN",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    /// The kind of SCRAM, or `None` for another mechanism.
    pub const fn scram(self) -> Option<ScramMechanism> {
        match self {
            Self::ScramSha256 => Some(ScramMechanism::Sha256),
            Self::ScramSha512 => Some(ScramMechanism::Sha512),
            Self::Plain | Self::OauthBearer => None,
        }
    }
}

impl fmt::Display for SaslMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for SaslMechanism {
    type Err = KafkaError;

    fn from_str(text: &str) -> Result<Self, KafkaError> {
        let mut all = Self::ALL.into_iter();
        all.find(|mechanism| mechanism.name().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                KafkaError::Security(format!(
                    "{} is no SASL mechanism; use SCRAM-SHA-256, SCRAM-SHA-512, PLAIN or OAUTHBEARER",
                    Quoted(text)
                ))
            })
    }
}

/// How one port of a server treats its clients. See
/// [`KafkaServer::serve_listeners`](crate::KafkaServer::serve_listeners).
///
/// A client's principal is its SASL user. Without SASL, it comes from the client's certificate.
/// Without either, it is `User:ANONYMOUS`.
#[derive(Debug, Clone)]
pub struct Listener {
    pub(crate) name: Arc<str>,
    tls: Option<ServerTls>,
    /// `Some` if SASL was asked for, so that an empty list is an error and not an open port.
    sasl: Option<Vec<SaslMechanism>>,
    session_lifetime: Option<Duration>,
    pub(crate) tokens: Option<Arc<dyn TokenVerifier>>,
    allows_cleartext: bool,
}

impl Default for Listener {
    /// The plaintext listener named `default`.
    fn default() -> Self {
        Self::new(DEFAULT_LISTENER)
    }
}

impl Listener {
    /// A listener without TLS and SASL. Its clients get the addresses that the brokers advertise
    /// under the same `name`.
    pub fn new(name: impl AsRef<str>) -> Self {
        Self {
            name: name.as_ref().into(),
            tls: None,
            sasl: None,
            session_lifetime: None,
            tokens: None,
            allows_cleartext: false,
        }
    }

    /// Requires TLS.
    #[must_use]
    pub fn with_tls(mut self, tls: ServerTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Requires a login with one of `mechanisms`.
    #[must_use]
    pub fn with_sasl(mut self, mechanisms: impl IntoIterator<Item = SaslMechanism>) -> Self {
        let mut distinct = Vec::new();
        for mechanism in mechanisms {
            if !distinct.contains(&mechanism) {
                distinct.push(mechanism);
            }
        }
        self.sasl = Some(distinct);
        self
    }

    /// Makes SASL clients log in again after `lifetime` (KIP-368), like Kafka's
    /// `connections.max.reauth.ms`. Any other request after that time closes the connection. By
    /// default, a session lasts as long as its connection.
    #[must_use]
    pub const fn with_session_lifetime(mut self, lifetime: Duration) -> Self {
        self.session_lifetime = Some(lifetime);
        self
    }

    /// Sets who verifies the tokens of [`SaslMechanism::OauthBearer`].
    #[must_use]
    pub fn with_tokens(mut self, verifier: Arc<dyn TokenVerifier>) -> Self {
        self.tokens = Some(verifier);
        self
    }

    /// Allows PLAIN and OAUTHBEARER without TLS. Whoever can read the network can then log in.
    #[must_use]
    pub const fn allow_cleartext(mut self) -> Self {
        self.allows_cleartext = true;
        self
    }

    /// The listener's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The TLS settings, if it has TLS.
    pub const fn tls(&self) -> Option<&ServerTls> {
        self.tls.as_ref()
    }

    /// The SASL mechanisms. Empty without SASL.
    pub fn mechanisms(&self) -> &[SaslMechanism] {
        self.sasl.as_deref().unwrap_or_default()
    }

    /// How long a SASL session lasts, if that is limited.
    pub const fn session_lifetime(&self) -> Option<Duration> {
        self.session_lifetime
    }

    /// The `security.protocol` that its clients need.
    pub const fn protocol(&self) -> &'static str {
        match (&self.sasl, &self.tls) {
            (None, None) => "PLAINTEXT",
            (None, Some(_)) => "SSL",
            (Some(_), None) => "SASL_PLAINTEXT",
            (Some(_), Some(_)) => "SASL_SSL",
        }
    }

    /// Whether every client must prove who it is, with SASL or a certificate.
    pub fn authenticates(&self) -> bool {
        self.has_sasl() || self.tls().is_some_and(ServerTls::requires_certificate)
    }

    pub(crate) const fn has_sasl(&self) -> bool {
        self.sasl.is_some()
    }

    /// Whether a client can send any request as soon as it has connected.
    pub(crate) const fn is_plaintext(&self) -> bool {
        self.sasl.is_none() && self.tls.is_none()
    }

    /// Checks that the settings fit together.
    ///
    /// # Errors
    /// [`KafkaError::Security`], which names the listener.
    pub fn validate(&self) -> Result<(), KafkaError> {
        let lifetimes = MIN_SESSION_LIFETIME..=MAX_SESSION_LIFETIME;
        let is_exposed = self.tls.is_none() && !self.allows_cleartext;
        let has_tokens = self.mechanisms().contains(&SaslMechanism::OauthBearer);
        let reason = if self.name.is_empty() {
            "the name is empty".to_owned()
        } else if self.has_sasl() && self.mechanisms().is_empty() {
            "SASL needs at least one mechanism".to_owned()
        } else if is_exposed && self.mechanisms().contains(&SaslMechanism::Plain) {
            "PLAIN sends the password itself, so it needs TLS; add TLS, use SCRAM, or set \
             allow_cleartext"
                .to_owned()
        } else if is_exposed && has_tokens {
            "OAUTHBEARER sends the token itself, so it needs TLS; add TLS or set allow_cleartext"
                .to_owned()
        } else if has_tokens && self.tokens.is_none() {
            "OAUTHBEARER needs a verifier of tokens".to_owned()
        } else if self.session_lifetime.is_some() && !self.has_sasl() {
            "a session lifetime needs SASL".to_owned()
        } else if let Some(time) = self.session_lifetime.filter(|t| !lifetimes.contains(t)) {
            format!("a session lifetime is 1 second to 365 days, not {time:?}")
        } else {
            return Ok(());
        };
        Err(self.error(&reason))
    }

    pub(crate) fn error(&self, reason: &str) -> KafkaError {
        KafkaError::Security(format!("listener {}: {reason}", Quoted(&self.name)))
    }
}
