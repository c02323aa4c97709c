//! The error of starting and connecting managers.

use std::path::PathBuf;
use std::time::Duration;

use rivven_core_types::{BindError, BrokerId, PartitionId};

use crate::error::ReplicationError;

/// Why a manager, a [`FollowerFetcher`](crate::FollowerFetcher) or a
/// [`StaticController`](crate::StaticController) could not do what it was asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// An argument or a combination of calls is invalid. The text names it.
    #[error("{0}")]
    Invalid(String),
    /// The endpoint could not be bound.
    #[error("cannot bind the endpoint: {0}")]
    Bind(#[source] BindError),
    /// The configuration is invalid, the log store failed, or the manager has shut down.
    #[error(transparent)]
    Replication(#[from] ReplicationError),
    /// The controller's directory is in use, unreadable or unwritable.
    #[error("controller directory {}: {source}", path.display())]
    ControllerStorage {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The broker is not in the ISR, so it may lack committed records. Nothing changed.
    #[error("broker {broker} cannot lead {partition}: it is not in the ISR {isr:?}")]
    NotInSync {
        /// The partition.
        partition: PartitionId,
        /// The broker that was to lead.
        broker: BrokerId,
        /// The current ISR.
        isr: Vec<BrokerId>,
    },
    /// A wait reached its deadline.
    #[error("waited {waited:?} for {what}")]
    TimedOut {
        /// What was awaited.
        what: String,
        /// How long.
        waited: Duration,
    },
}

impl SetupError {
    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }
}
