//! The kinds of incidents.

use rivven_core_types::transaction::Producer;
use rivven_core_types::{LeaderEpoch, NodeName, Offset, PartitionId, RaftGroupId, UnixMillis};
use serde::{Deserialize, Serialize};

/// An event that may have cost records, as one node has seen it.
// The order of the variants and their fields is part of the file format. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Incident {
    /// No replica was known to be complete, so this node, as the controller, has elected the longest
    /// log.
    #[non_exhaustive]
    UncleanRecovery {
        /// The partition.
        partition: PartitionId,
        /// The node with that log.
        leader: NodeName,
    },
    /// This node has started with logs that were deleted or replaced by an older copy.
    #[non_exhaustive]
    LogsRolledBack {
        /// The first of them.
        partition: PartitionId,
        /// Their number.
        logs: usize,
    },
    /// A member's Raft history differs from that of its group, and the member has stopped.
    #[non_exhaustive]
    HistoryDiffers {
        /// The member.
        node: NodeName,
        /// The Raft group.
        group: RaftGroupId,
    },
    /// This node has removed a corrupt replica, to fetch it again.
    #[non_exhaustive]
    CorruptionRepaired {
        /// The partition.
        partition: PartitionId,
    },
    /// This node, as a leader, has aborted a transaction that the coordinator does not know.
    #[non_exhaustive]
    OrphanAborted {
        /// The partition.
        partition: PartitionId,
        /// The transaction's producer.
        producer: Producer,
        /// The offset of its first record in the partition.
        first_offset: Offset,
    },
    /// This node has won an unclean election. The committed records that it lacks are lost.
    #[non_exhaustive]
    UncleanElection {
        /// The partition.
        partition: PartitionId,
        /// The epoch in which this node leads.
        leader_epoch: LeaderEpoch,
    },
    /// This node has removed committed records that the partition's leader lacks.
    #[non_exhaustive]
    RecordsTruncated {
        /// The partition.
        partition: PartitionId,
        /// The offset of the first record that was removed.
        first_offset: Offset,
        /// How many of the removed records this node knew to be committed.
        committed_records: u64,
        /// Whether it has kept a copy of them.
        is_kept: bool,
    },
}

/// An incident with its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IncidentRecord {
    /// Its position among all incidents of the node, from 1. A restart continues after the last one
    /// that was saved.
    pub number: u64,
    /// When it happened, by the node's wall clock.
    pub at: UnixMillis,
    /// The number of incidents of its kind since the last whole day without one, including this one.
    pub count: u64,
    /// What happened.
    pub incident: Incident,
}
