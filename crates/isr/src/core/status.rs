//! The published status of a replica.

use std::ops::Range;
use std::sync::Arc;

use rivven_core_types::{
    BrokerId, LeaderEpoch, Offset, PartitionEpoch, PartitionId, PartitionState, ReplicaLog,
};

use super::partition::{Leader, PartitionReplica, Role, empty_record};

/// This node's role for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// It leads the partition.
    Leader,
    /// It follows a leader.
    Follower,
    /// It has a log but no role: there is no leader, or this node was named leader of an epoch that
    /// its log already has, as after a restart.
    Idle,
    /// Its log has failed, and it refuses all requests.
    Offline,
}

/// The leader's view of a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The broker.
    pub broker: BrokerId,
    /// The follower's log end offset, if it has fetched in this leader epoch.
    pub log_end: Option<Offset>,
    /// The end of the records that the follower has on stable storage.
    pub durable_end: Option<Offset>,
}

/// A snapshot of a replica's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionId,
    /// This node's role.
    pub role: ReplicaRole,
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The version of the partition state.
    pub partition_epoch: PartitionEpoch,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The end of the records that this replica has on stable storage.
    pub durable_end: Offset,
    /// Bytes of the batches in this replica's log.
    pub size_bytes: u64,
    /// The last leader epoch in the log.
    pub last_epoch: Option<LeaderEpoch>,
    /// The committed ISR.
    pub isr: Vec<BrokerId>,
    /// Whether the committed ISR is smaller than `min.insync.replicas`.
    pub under_min_isr: bool,
    /// The assigned replicas.
    pub replicas: Vec<BrokerId>,
    /// The followers, if this node leads.
    pub followers: Vec<ReplicaStatus>,
    /// Why the log is offline.
    pub offline_reason: Option<String>,
    /// Whether the log is offline because of corruption rather than a disk failure. A corrupt log
    /// is rebuilt from the leader once another replica leads and this one is no longer electable.
    pub corrupt: bool,
}

/// The compact form of a [`PartitionStatus`], which is kept for every partition. It shares the
/// partition state instead of copying it.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct CompactStatus {
    record: Arc<PartitionState>,
    role: CompactRole,
    high_watermark: Offset,
    log_start: Offset,
    log_end: Offset,
    durable_end: Offset,
    size_bytes: u64,
    last_epoch: Option<LeaderEpoch>,
}

#[derive(Debug, Clone)]
enum CompactRole {
    Leader {
        followers: Box<[ReplicaStatus]>,
        under_min_isr: bool,
        /// The number of transaction markers at the end of the log.
        markers: u8,
    },
    Follower,
    Idle,
    Offline {
        reason: Box<str>,
        corrupt: bool,
    },
}

impl CompactStatus {
    /// The status of a log that could not be opened.
    pub fn failed(partition: PartitionId, reason: &str, corrupt: bool) -> Self {
        let reason = reason.into();
        Self {
            record: Arc::new(empty_record(partition)),
            role: CompactRole::Offline { reason, corrupt },
            high_watermark: Offset::ZERO,
            log_start: Offset::ZERO,
            log_end: Offset::ZERO,
            durable_end: Offset::ZERO,
            size_bytes: 0,
            last_epoch: None,
        }
    }

    /// The high watermark.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    #[cfg(feature = "tokio")]
    pub(crate) const fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The log's size in bytes, if this node leads.
    pub fn led_bytes(&self) -> Option<u64> {
        matches!(self.role, CompactRole::Leader { .. }).then_some(self.size_bytes)
    }

    /// The offsets of the transaction markers at the end of the log, if this node leads.
    pub fn trailing_markers(&self) -> Option<Range<Offset>> {
        let CompactRole::Leader { markers, .. } = self.role else {
            return None;
        };
        Some(Offset::new(self.log_end.get() - i64::from(markers)).ok()?..self.log_end)
    }

    /// Returns `None` unless the log has failed. Otherwise returns whether corruption is the cause.
    pub const fn failure(&self) -> Option<bool> {
        match self.role {
            CompactRole::Offline { corrupt, .. } => Some(corrupt),
            CompactRole::Leader { .. } | CompactRole::Follower | CompactRole::Idle => None,
        }
    }

    /// Builds the full status.
    pub fn expand(&self) -> PartitionStatus {
        let record = &self.record;
        let (role, followers, offline_reason) = match &self.role {
            CompactRole::Leader { followers, .. } => {
                (ReplicaRole::Leader, followers.to_vec(), None)
            }
            CompactRole::Follower => (ReplicaRole::Follower, Vec::new(), None),
            CompactRole::Idle => (ReplicaRole::Idle, Vec::new(), None),
            CompactRole::Offline { reason, .. } => {
                (ReplicaRole::Offline, Vec::new(), Some(reason.to_string()))
            }
        };
        PartitionStatus {
            partition: record.id,
            role,
            leader: record.leader,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            log_end: self.log_end,
            durable_end: self.durable_end,
            size_bytes: self.size_bytes,
            last_epoch: self.last_epoch,
            isr: record.isr.clone(),
            under_min_isr: match self.role {
                CompactRole::Leader { under_min_isr, .. } => under_min_isr,
                _ => !record.replicas.is_empty() && record.is_under_min_isr(),
            },
            replicas: record.replicas.clone(),
            followers,
            offline_reason,
            corrupt: self.failure() == Some(true),
        }
    }
}

impl PartitionReplica {
    /// Returns a snapshot of the replica's state.
    pub fn status(&self, log: &dyn ReplicaLog) -> PartitionStatus {
        self.compact_status(log).expand()
    }

    /// Returns the snapshot in its compact form.
    #[doc(hidden)]
    pub fn compact_status(&self, log: &dyn ReplicaLog) -> CompactStatus {
        let role = match &self.role {
            Role::Idle => CompactRole::Idle,
            Role::Follower(_) => CompactRole::Follower,
            Role::Offline(reason) => CompactRole::Offline {
                reason: reason.as_str().into(),
                corrupt: self.is_corrupt(),
            },
            Role::Leader(leader) => CompactRole::Leader {
                followers: followers_of(leader).collect(),
                under_min_isr: self.is_under_min_isr(),
                markers: self.producers.markers_before(log.log_end()),
            },
        };
        CompactStatus {
            record: Arc::clone(&self.state),
            role,
            high_watermark: self.high_watermark,
            log_start: log.log_start(),
            log_end: log.log_end(),
            durable_end: log.durable_end(),
            size_bytes: log.size_bytes(),
            last_epoch: log.last_epoch(),
        }
    }

    /// Makes an earlier snapshot equal to [`Self::compact_status`] without an allocation. Returns `false`, and leaves
    /// it alone, if the role or the partition state has changed since.
    #[cfg(feature = "tokio")]
    pub(crate) fn refresh_status(&self, status: &mut CompactStatus, log: &dyn ReplicaLog) -> bool {
        if !Arc::ptr_eq(&status.record, &self.state) {
            return false;
        }
        let log_end = log.log_end();
        match (&self.role, &mut status.role) {
            (Role::Follower(_), CompactRole::Follower) => {}
            (
                Role::Leader(leader),
                CompactRole::Leader {
                    followers,
                    under_min_isr,
                    markers,
                },
            ) if followers.len() == leader.remotes.iter().count() => {
                for (old, new) in followers.iter_mut().zip(followers_of(leader)) {
                    *old = new;
                }
                *under_min_isr = self.is_under_min_isr();
                *markers = self.producers.markers_before(log_end);
            }
            _ => return false,
        }
        status.high_watermark = self.high_watermark;
        status.log_start = log.log_start();
        status.log_end = log_end;
        status.durable_end = log.durable_end();
        status.size_bytes = log.size_bytes();
        status.last_epoch = log.last_epoch();
        true
    }
}

fn followers_of(leader: &Leader) -> impl Iterator<Item = ReplicaStatus> {
    leader.remotes.iter().map(|(broker, remote)| ReplicaStatus {
        broker,
        log_end: remote.progress.map(|p| p.log_end),
        durable_end: remote.progress.map(|p| p.durable_end),
    })
}
