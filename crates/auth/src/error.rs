//! The reasons for refusing an ACL, a credential, a quota or an endpoint.

use serde::{Deserialize, Serialize};

use crate::user::ScramMechanism;

/// Why a value is invalid, or a security command was rejected. Nothing changed. No variant holds a
/// secret. Each names the corresponding error of Kafka.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SecurityError {
    /// An ACL, a principal, a quota or an endpoint is invalid. (INVALID_REQUEST)
    #[error("{reason}")]
    Invalid {
        /// The problem.
        reason: String,
    },
    /// A user name or a credential is invalid. (UNACCEPTABLE_CREDENTIAL)
    #[error("{reason}")]
    UnacceptableCredential {
        /// The problem.
        reason: String,
    },
    /// One command changes the same credential twice. (DUPLICATE_RESOURCE)
    #[error("the {mechanism} credential is changed twice in one request")]
    DuplicateCredential {
        /// The credential's mechanism.
        mechanism: ScramMechanism,
    },
    /// The credential to delete does not exist. (RESOURCE_NOT_FOUND)
    #[error(
        "user {} has no {mechanism} credential",
        rivven_core_types::text::quoted(user)
    )]
    UnknownCredential {
        /// The user's name.
        user: String,
        /// The credential's mechanism.
        mechanism: ScramMechanism,
    },
    /// The command would exceed a limit. (POLICY_VIOLATION)
    #[error("at most {max} {what} are allowed")]
    LimitExceeded {
        /// What is limited.
        what: String,
        /// The limit.
        max: u64,
    },
}

impl SecurityError {
    pub(crate) const fn invalid(reason: String) -> Self {
        Self::Invalid { reason }
    }

    pub(crate) const fn unacceptable(reason: String) -> Self {
        Self::UnacceptableCredential { reason }
    }
}
