//! The error of the cores and of the service.

use crate::BlobError;

/// Why a backup, a restore or a change of the ledger cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Obstacle {
    /// A sentence for the operator.
    pub reason: String,
    /// Whether the same step would fail again.
    pub is_lasting: bool,
}

impl Obstacle {
    /// One at which the same step would fail again.
    pub fn lasting(reason: impl ToString) -> Self {
        lasting(reason)
    }

    /// One that may pass by itself.
    pub fn passing(reason: impl ToString) -> Self {
        passing(reason)
    }
}

pub(crate) fn lasting(reason: impl ToString) -> Obstacle {
    Obstacle {
        reason: reason.to_string(),
        is_lasting: true,
    }
}

pub(crate) fn passing(reason: impl ToString) -> Obstacle {
    Obstacle {
        reason: reason.to_string(),
        is_lasting: false,
    }
}

impl From<BlobError> for Obstacle {
    fn from(error: BlobError) -> Self {
        passing(error)
    }
}

impl std::fmt::Display for Obstacle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Obstacle {}
