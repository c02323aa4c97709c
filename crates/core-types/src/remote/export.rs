//! How a leader's records get out of its local log.

use crate::transaction::AbortedTransaction;
use crate::{Bytes, LeaderEpoch, Offset};

/// A read of a leader's local log, for a copy elsewhere. The default reads no batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportRequest {
    /// The epoch that the leader must be in.
    pub leader_epoch: LeaderEpoch,
    /// Where the copy ends. If the log starts later, the batches begin there.
    pub from: Offset,
    /// The leader epoch of the copy's last batch, if it is to be compared with the log.
    pub last_epoch: Option<LeaderEpoch>,
    /// The end of the batches, at most the high watermark. `None` means the last stable offset.
    pub to: Option<Offset>,
    /// Only the first batch may exceed it.
    pub max_bytes: usize,
}

/// Checked batches without holes, and the state of their log at that moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exported {
    /// The batches.
    pub bytes: Bytes,
    /// The aborted transactions with records in them. The list is final below the last stable offset.
    pub aborted: Vec<AbortedTransaction>,
    /// Whether the log has other records than the copy, or fewer.
    pub diverges: bool,
    /// The start of the local log.
    pub local_start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark, once it is at least that of every earlier leader.
    pub end: Option<Offset>,
    /// See [`crate::ReplicaLog::cleaned_to`].
    pub cleaned_to: Offset,
    /// See [`crate::ReplicaLog::tombstone_horizon`].
    pub horizon: Offset,
}
