//! The error of the calls for a bucket.

use rivven_core_types::{BatchError, RpcError, wire::WireError};
use rivven_isr::ReplicationError;
use rivven_tiered_log::{BlobError, Obstacle};
use serde::{Deserialize, Serialize};

use crate::CoordinatorError;

/// Why a call for a bucket has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum BucketError {
    /// Nothing changed, and the same call would fail again.
    #[error("{0}")]
    Refused(String),
    /// The bucket or the cluster has failed. Retriable.
    #[error("{0}")]
    Failed(String),
}

impl From<Obstacle> for BucketError {
    fn from(obstacle: Obstacle) -> Self {
        if obstacle.is_lasting {
            Self::Refused(obstacle.reason)
        } else {
            Self::Failed(obstacle.reason)
        }
    }
}

impl From<BucketError> for Obstacle {
    fn from(error: BucketError) -> Self {
        match error {
            BucketError::Refused(reason) => Self::lasting(reason),
            BucketError::Failed(reason) => Self::passing(reason),
        }
    }
}

macro_rules! failures {
    ($($source:ty),*) => {$(
        impl From<$source> for BucketError {
            fn from(error: $source) -> Self {
                Self::Failed(error.to_string())
            }
        }
    )*};
}

failures!(
    BatchError,
    BlobError,
    CoordinatorError,
    ReplicationError,
    RpcError,
    WireError
);
