//! The reasons for which a connection ends.

use std::time::Duration;

use rivven_auth::Principal;
use rivven_core_types::text::quoted;

use super::frame_reader::ReadError;
use crate::listener::Listener;
use crate::protocol::api::ApiKey;
use crate::protocol::frame::EncodeError;
use crate::protocol::reader::DecodeError;
use crate::resources::admission::Refused;

/// The first byte that a TLS client sends. A Kafka frame that starts with it exceeds 350 MiB.
pub(super) const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Close {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("malformed {api} request: {error}")]
    Malformed {
        api: &'static str,
        error: DecodeError,
    },
    #[error("version {version} of API {key} is not supported")]
    Unsupported { key: i16, version: i16 },
    #[error("a request failed, and the error can only be reported by closing the connection")]
    Unacknowledged,
    #[error("the client has not read its responses for {0:?}")]
    SlowReader(Duration),
    #[error("the connection makes no progress while other clients wait for its memory")]
    Evicted,
    #[error("this broker has lost the controller and cannot commit; the client should ask another")]
    Isolated,
    #[error("a batch was refused under load; the client must send the later ones again in order")]
    Overloaded,
    #[error("the client may be waiting for a former coordinator")]
    WakeUp,
    #[error("cannot write: {0}")]
    Write(std::io::Error),
    #[error("cannot encode the {api} response: {error}")]
    Encode {
        api: &'static str,
        error: EncodeError,
    },
    #[error("the client does not use TLS; this listener needs security.protocol={protocol}")]
    MissingTls { protocol: &'static str },
    #[error("the client uses TLS; this listener needs security.protocol={protocol}")]
    UnexpectedTls { protocol: &'static str },
    #[error("the TLS handshake failed: {0}")]
    Handshake(rustls::Error),
    #[error(
        "a {api} request came before a login; this listener needs security.protocol={protocol}"
    )]
    Unauthenticated {
        api: &'static str,
        protocol: &'static str,
    },
    #[error("the client has not authenticated within {0:?}")]
    LoginTimeout(Duration),
    #[error("the client sent too many bytes or requests before it authenticated")]
    LoginTooLong,
    #[error("too many connections have not authenticated, and this was the oldest of its source")]
    Displaced,
    #[error("the login failed; the audit log has the reason")]
    LoginFailed,
    #[error("{}", crate::token::TokenError::Unavailable)]
    TokenUnchecked,
    #[error("the SASL session has expired, and the client did not authenticate again")]
    SessionExpired,
    #[error("the client's user was deleted")]
    UserDeleted,
    #[error("the certificate of {} is revoked", quoted(.0.as_str()))]
    CertificateRevoked(Principal),
    #[error("{}", .0.explanation())]
    Refused(Refused),
    #[error("the server is shutting down")]
    Shutdown,
    #[error("all responses have been sent")]
    Drained,
}

impl Close {
    pub(super) fn malformed(api: ApiKey) -> impl Fn(DecodeError) -> Self + Copy {
        let api = api.name();
        move |error| Self::Malformed { api, error }
    }

    pub(super) fn encode(api: ApiKey) -> impl Fn(EncodeError) -> Self {
        let api = api.name();
        move |error| Self::Encode { api, error }
    }

    /// Recognizes a TLS handshake that was read as the length of a frame.
    pub(super) fn explained(self, listener: &Listener) -> Self {
        match self {
            Self::Read(ReadError::Length { length, .. })
                if listener.is_plaintext()
                    && matches!(length.to_be_bytes(), [TLS_HANDSHAKE_RECORD, 3, ..]) =>
            {
                let protocol = listener.protocol();
                Self::UnexpectedTls { protocol }
            }
            other => other,
        }
    }

    /// The reason as a metric label, if it counts as a rejection.
    pub(super) const fn rejection(&self) -> Option<&'static str> {
        match self {
            Self::Read(ReadError::Length { .. }) => Some("frame_length"),
            Self::Read(ReadError::Slow(_)) => Some("slow_frame"),
            Self::Read(ReadError::Memory) => Some("memory"),
            Self::Read(ReadError::Evicted) | Self::Evicted => Some("evicted"),
            Self::Isolated => Some("isolated"),
            Self::Overloaded => Some("overloaded"),
            Self::Read(ReadError::Malformed(_)) | Self::Malformed { .. } => Some("malformed"),
            Self::Unsupported { .. } => Some("unsupported_version"),
            Self::SlowReader(_) => Some("slow_reader"),
            Self::Encode { .. } => Some("encode"),
            Self::MissingTls { .. } | Self::UnexpectedTls { .. } => Some("wrong_protocol"),
            Self::Handshake(_) => Some("tls_handshake"),
            Self::Unauthenticated { .. } => Some("unauthenticated"),
            Self::LoginTimeout(_) => Some("login_timeout"),
            Self::LoginTooLong => Some("login_too_long"),
            Self::Displaced => Some("login_displaced"),
            Self::TokenUnchecked => Some("token_unchecked"),
            Self::SessionExpired => Some("session_expired"),
            Self::UserDeleted => Some("user_deleted"),
            Self::CertificateRevoked(_) => Some("certificate_revoked"),
            Self::Refused(refused) => Some(refused.name()),
            Self::Read(ReadError::Closed | ReadError::Idle(_) | ReadError::Io(_))
            | Self::Unacknowledged
            | Self::LoginFailed
            | Self::Write(_)
            | Self::Shutdown
            | Self::WakeUp
            | Self::Drained => None,
        }
    }

    /// Whether earlier requests still get their responses. They do not if the client has
    /// disconnected.
    pub(super) const fn drains(&self) -> bool {
        !matches!(self, Self::Read(ReadError::Closed | ReadError::Io(_)))
    }
}
