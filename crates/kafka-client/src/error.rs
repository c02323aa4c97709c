//! Why a connection or a call failed.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::Address;

/// Why a connection is of no use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The node did not respond. Another attempt may succeed.
    #[error("{0}")]
    Broken(String),
    /// A request cannot be encoded, or a response cannot be decoded.
    #[error("{0}")]
    Malformed(String),
    /// The node and the client disagree about TLS. The text says what to do.
    #[error("{0}")]
    Tls(String),
    /// The node wants a login, or has refused it. The text says what to do.
    #[error("{0}")]
    Login(String),
}

impl Fault {
    /// The outcome as that of a probe, for which any sign of life is enough.
    pub fn of_probe<T>(outcome: Result<T, Self>) -> Result<(), String> {
        match outcome {
            Err(Self::Broken(reason) | Self::Malformed(reason)) => Err(reason),
            _ => Ok(()),
        }
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// There was no response. Whether a change was made is unknown.
    #[error("no response from the Kafka port {address}: {reason}")]
    Unreachable {
        /// The port.
        address: Address,
        /// What happened instead.
        reason: String,
    },
    /// The cluster returned an error code.
    #[error("{what}: {}", reason(*.code, None))]
    Refused {
        /// The subject of the request.
        what: String,
        /// The error code.
        code: i16,
    },
    /// TLS, the login or a right is lacking, so the request had no effect. The text says what to do.
    #[error("{0}")]
    Denied(String),
    /// The input is wrong, and nothing was changed.
    #[error("{0}")]
    BadInput(String),
    /// Any other failure, with its description.
    #[error("{0}")]
    Failed(String),
}

impl ClientError {
    /// The error for a response that lacks the result of its request.
    pub fn no_result() -> Self {
        Self::Failed("the response has no result".to_owned())
    }

    /// Whether the request is known to have changed nothing.
    pub const fn had_no_effect(&self) -> bool {
        matches!(self, Self::Denied(_) | Self::BadInput(_))
    }
}

/// The result of a call.
pub type Result<T, E = ClientError> = std::result::Result<T, E>;

/// The broker's message, or else the name of the error code.
pub fn reason(code: i16, message: Option<&StrBytes>) -> String {
    match (message, ResponseError::try_from_code(code)) {
        (Some(message), _) if !message.is_empty() => message.to_string(),
        (_, Some(error @ ResponseError::NonEmptyGroup)) => {
            format!("{error}; stop its members first")
        }
        (_, Some(error)) => error.to_string(),
        (_, None) => format!("error code {code}"),
    }
}

/// Converts a non-zero error code into an error.
pub fn check(code: i16, what: impl FnOnce() -> String) -> Result<()> {
    if code == 0 {
        return Ok(());
    }
    Err(ClientError::Refused { what: what(), code })
}

/// Whether a request that failed with this error code may succeed later.
pub fn is_retriable(code: i16) -> bool {
    ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable())
}
