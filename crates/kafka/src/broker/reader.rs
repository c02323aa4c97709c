//! [`PartitionReader`], the backend for fetches and offset lookups.

use std::sync::Arc;

use rivven_coordinator::replication::{OffsetRequest, ReadBudget, ReadRequest, ReadResult};
use rivven_core_types::{BoxFuture, LeaderEpoch, Offset, PartitionId};

use super::error::BrokerError;

/// What one partition of a read returns.
pub(crate) type ReadOutcome = Result<ReadResult, BrokerError>;

/// The part of a [`Broker`](crate::Broker) that serves consumers. The broker's rules apply to it.
pub trait PartitionReader: Send + Sync {
    /// Reads complete batches, and returns one result per partition in request order.
    ///
    /// The future waits until [`ReadRequest::min_bytes`] are available, a partition fails or should
    /// be read from another replica, or [`ReadRequest::max_wait`] has passed. The first partition
    /// with records returns at least one batch, regardless of the request's byte limits (KIP-74).
    ///
    /// The server passes a `budget` with every long poll. Ask it for memory before each read. Report
    /// records that it does not allow as [`ReadResult::has_more`], and the server reads again once
    /// it has memory.
    fn read_batches(
        &self,
        request: ReadRequest,
        budget: Option<Arc<dyn ReadBudget>>,
    ) -> BoxFuture<'static, Vec<Result<ReadResult, BrokerError>>>;

    /// Whether the server may ask for [`ReadResult::region`], which it sends without a copy. A
    /// reader that looks at another reader's bytes must not allow that.
    fn lends_regions(&self) -> bool {
        false
    }

    /// Looks up an offset. Returns `None` if no record matches.
    fn find_offset(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
    ) -> BoxFuture<'static, Result<Option<ListedOffset>, BrokerError>>;
}

/// An offset that was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset.
    pub offset: Offset,
    /// The record's timestamp in Unix milliseconds, if the query was by timestamp.
    pub timestamp: Option<i64>,
    /// The leader epoch at the offset, if known.
    pub leader_epoch: Option<LeaderEpoch>,
}
