//! Why the transaction coordinator refused a request.

use serde::{Deserialize, Serialize};

/// Why a request to the transaction coordinator failed. Nothing has changed, unless the variant
/// says otherwise.
///
/// This type is sent over the network, so new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// This node is not the coordinator. The request may have taken effect before the node lost
    /// that role. Repeat it at the coordinator.
    #[error("this node is not the transaction coordinator")]
    NotCoordinator,
    /// The coordinator cannot be reached, is overloaded, or does not know the outcome. The request
    /// may still take effect. Repeat it.
    #[error("the transaction coordinator is not available")]
    Unavailable,
    /// A partition still lacks the marker of an earlier transaction of this id. The request may
    /// have taken effect. Repeat it.
    #[error("an earlier transaction of this id is still being completed")]
    Concurrent,
    /// A newer instance has taken over the id, or the coordinator has aborted the producer's
    /// transaction. Not retriable.
    #[error("the producer is fenced: its transaction was aborted, or a newer producer has its id")]
    Fenced,
    /// The id is unknown, has expired, or belongs to another producer id. Initialize the producer
    /// again.
    #[error("the transactional id is unknown or expired, or has another producer id")]
    UnknownProducer,
    /// No transaction is open, or it does not include the partition or group, or it has ended with
    /// the other outcome. Not retriable.
    #[error("the request does not fit the state of the transaction")]
    InvalidState,
    /// The timeout is zero or above the maximum. Not retriable.
    #[error("the transaction timeout must be between 1 and {max_ms} ms")]
    InvalidTimeout {
        /// The longest timeout, in milliseconds.
        max_ms: u32,
    },
    /// The transactional id is empty or too long. Not retriable.
    #[error("a transactional id must have 1 to 32,767 bytes")]
    InvalidId,
    /// The coordinator's memory budget is used up. Transactions can still end. Retry once ids have
    /// expired, or the budget has been raised.
    #[error("the memory budget for transactions and consumer groups is used up")]
    OverBudget,
    /// The request or its transaction exceeds a fixed limit. Not retriable.
    #[error("the transaction has too many partitions, groups or offsets")]
    TooLarge,
    /// The cluster does not allow transactions until all its nodes are upgraded.
    #[error("transactions are not enabled until every node runs a version that supports them")]
    NotEnabled,
}

impl TransactionError {
    /// Whether the same request may succeed shortly.
    pub const fn is_retriable(self) -> bool {
        matches!(
            self,
            Self::NotCoordinator | Self::Unavailable | Self::Concurrent
        )
    }
}
