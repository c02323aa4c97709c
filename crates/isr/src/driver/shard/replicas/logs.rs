//! A shard's table of logs: the open ones, those that failed to open, and the corrupt ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rivven_core_types::{
    Gather as _, LogError, NodeEpoch, Offset, PartitionId, PartitionMap, ProducerId, Shortage,
    Unpoisoned,
};

use super::replica::Replica;
use crate::config::ReplicationConfig;
use crate::core::{CompactStatus, LogHistory, PartitionReplica, Settings};
use crate::driver::api::LocalLog;
use crate::driver::api::events::ReplicaEvent;
use crate::driver::shard::context::ShardContext;
use crate::driver::shard::published::StatusTable;
use crate::error::ReplicationError;

/// Maximum corrupt replicas that one shard deletes and fetches again per process start. A disk that
/// corrupts more is not trusted: further replicas stay offline, and the broker is fenced.
const MAX_REBUILDS: u32 = 64;

/// Why a log could not be opened.
struct OpenFailure {
    reason: String,
    /// Whether the cause is corruption rather than a disk failure.
    is_corrupt: bool,
}

/// A torn tail that was truncated when its log was opened.
struct TornTail {
    bytes: u64,
    /// Whether [`Logs::open_stored`] has returned it, so that the broker's registration includes
    /// the loss.
    is_reported: bool,
}

pub(crate) struct Logs {
    settings: Arc<Settings>,
    open: PartitionMap<Box<Replica>>,
    failed: BTreeMap<PartitionId, OpenFailure>,
    /// The torn tails whose markers the log store has yet to clear.
    torn: BTreeMap<PartitionId, TornTail>,
    /// Open logs found to be corrupt, each with the broker's node epoch at that time.
    corrupt: BTreeMap<PartitionId, Option<NodeEpoch>>,
    /// How many corrupt replicas this shard has rebuilt since the process started.
    rebuilds: u32,
    /// The replicas that a shortage of file descriptors or disk space has delayed.
    delayed: BTreeSet<PartitionId>,
    /// Partitions whose published status may be stale. In their order, the replicas are close in memory.
    changed: PartitionMap<()>,
    /// The checkpointed high watermarks of the logs that are not open yet. Loaded on first use.
    checkpoint: Option<BTreeMap<PartitionId, Offset>>,
    /// The ends of the logs that were opened with a checkpointed high watermark beyond them.
    short: BTreeMap<PartitionId, Offset>,
    last_instance: u32,
}

impl Logs {
    pub(super) fn new(config: &ReplicationConfig) -> Self {
        Self {
            settings: Arc::new(Settings::from(config)),
            open: PartitionMap::default(),
            failed: BTreeMap::new(),
            torn: BTreeMap::new(),
            delayed: BTreeSet::new(),
            corrupt: BTreeMap::new(),
            rebuilds: 0,
            changed: PartitionMap::default(),
            checkpoint: None,
            short: BTreeMap::new(),
            last_instance: 0,
        }
    }

    pub(crate) fn is_open(&self, partition: PartitionId) -> bool {
        self.open.contains_key(&partition)
    }

    pub(crate) fn get(&self, partition: PartitionId) -> Option<&Replica> {
        self.open.get(&partition).map(|replica| &**replica)
    }

    pub(crate) fn get_mut(&mut self, partition: PartitionId) -> Option<&mut Replica> {
        self.open.get_mut(&partition).map(|replica| &mut **replica)
    }

    /// The partitions whose logs are open.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.open.keys().collect()
    }

    pub(crate) fn highest_producer_id(&self, below: ProducerId) -> Option<ProducerId> {
        let ids = self
            .replicas()
            .flat_map(|replica| replica.core.producer_ids());
        ids.filter(|id| *id < below).max()
    }

    pub(crate) fn histories(&self, partitions: &[PartitionId]) -> Vec<(PartitionId, LogHistory)> {
        let history = |id: &PartitionId| {
            let replica = self.get(*id).filter(|it| !it.core.is_offline())?;
            Some((*id, replica.core.history(&*replica.log).ok()?))
        };
        partitions.iter().filter_map(history).collect()
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.open.values().map(|replica| &**replica)
    }

    /// The open replicas in partition order, starting after `last`, or from the first with `None`.
    pub(crate) fn iter_mut_after(
        &mut self,
        last: Option<PartitionId>,
    ) -> impl Iterator<Item = (PartitionId, &mut Replica)> {
        let replicas = self.open.iter_mut_after(last);
        replicas.map(|(partition, replica)| (partition, &mut **replica))
    }

    /// Takes the replicas that were delayed at the end of a round since the last call.
    pub(crate) fn take_delayed(&mut self) -> BTreeSet<PartitionId> {
        std::mem::take(&mut self.delayed)
    }

    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// The error for a request to a partition whose log is not open.
    pub(super) fn not_open_error(&self, partition: PartitionId) -> ReplicationError {
        match self.failed.get(&partition) {
            Some(failure) => ReplicationError::LogUnavailable {
                reason: failure.reason.clone(),
            },
            None => ReplicationError::UnknownPartition { partition },
        }
    }

    /// Opens the partition's log if it is not open yet. A log that cannot be opened is offline.
    pub(super) fn open(
        &mut self,
        context: &ShardContext,
        partition: PartitionId,
    ) -> Option<&mut Replica> {
        if !self.is_open(partition) && !self.failed.contains_key(&partition) {
            match self.load(context, partition) {
                Ok(replica) => {
                    let _previous = self.open.insert(partition, Box::new(replica));
                }
                Err(error) => {
                    tracing::error!(%partition, %error, "a partition log is offline");
                    let is_corrupt = matches!(error, LogError::Corrupt { .. });
                    context.mailbox.events.push(ReplicaEvent::Offline {
                        partition,
                        is_corrupt,
                        error: error.to_string(),
                    });
                    self.mark_failed(partition, &error, is_corrupt);
                }
            }
            self.changed.insert(partition, ());
        }
        self.get_mut(partition)
    }

    fn load(
        &mut self,
        context: &ShardContext,
        partition: PartitionId,
    ) -> Result<Replica, LogError> {
        context.mailbox.progress.step();
        let checkpoint = self.checkpoint.get_or_insert_with(|| {
            let loaded = context.logs.load_checkpoint().unwrap_or_else(|error| {
                tracing::warn!(%error, "the high-watermark checkpoint cannot be read");
                Vec::new()
            });
            loaded
                .into_iter()
                .filter(|(p, _)| context.owns(*p))
                .gather()
        });
        let hint = checkpoint.remove(&partition).unwrap_or(Offset::ZERO);
        let opened = context.logs.open(partition)?;
        // Record this log's present end in the store. The broker has already reported what the log
        // lacks, so the store may drop its evidence of that loss.
        context
            .logs
            .record_catch_up(partition, Offset::ZERO, opened.log.log_end());
        if hint > opened.log.log_end() {
            self.short.insert(partition, opened.log.log_end());
        }
        // If the log is an older copy, its last records may differ from those that were committed
        // at the same offsets.
        let is_older = hint > opened.log.log_end() && opened.cut_bytes == 0;
        let hint = if is_older { Offset::ZERO } else { hint };
        let settings = Arc::clone(&self.settings);
        let core =
            PartitionReplica::open_or_delay(context.me, settings, partition, hint, &*opened.log)?;
        self.last_instance = self.last_instance.wrapping_add(1);
        if opened.cut_bytes > 0 {
            let torn = TornTail {
                bytes: opened.cut_bytes,
                is_reported: false,
            };
            let _none = self.torn.insert(partition, torn);
        }
        Ok(Replica::new(core, opened.log, self.last_instance))
    }

    /// Drops the checkpointed high watermarks beyond the logs' ends, before this partition's log can grow.
    /// After a crash, its new records would count as committed. One save serves all logs.
    pub(super) fn prepare_growth(&mut self, context: &ShardContext, partition: PartitionId) {
        // A replica gets its record only after the broker has reported what its logs lack.
        let has_record = |replica: &Replica| replica.core.has_record();
        if self.short.contains_key(&partition) && self.get(partition).is_some_and(has_record) {
            let ends = std::mem::take(&mut self.short);
            context.checkpoints.drop_beyond(&*context.logs, &ends);
        }
    }

    fn mark_failed(&mut self, partition: PartitionId, error: &LogError, is_corrupt: bool) {
        let reason = error.to_string();
        let _previous = self
            .failed
            .insert(partition, OpenFailure { reason, is_corrupt });
    }

    /// Opens every stored log of this shard, and describes each for the broker's registration.
    pub(super) fn open_stored(
        &mut self,
        context: &ShardContext,
    ) -> Result<Vec<LocalLog>, ReplicationError> {
        let stored = context.logs.list();
        let stored = stored.map_err(|error| ReplicationError::from_log(&error))?;
        let owned = stored.into_iter().filter(|p| context.owns(*p));
        let report = |partition| match self.open(context, partition) {
            Some(replica) => LocalLog {
                partition,
                last_epoch: replica.log.last_epoch(),
                log_end: replica.log.log_end(),
                cut_bytes: self.torn.get_mut(&partition).map_or(0, |torn| {
                    torn.is_reported = true;
                    torn.bytes
                }),
                failed: None,
            },
            None => LocalLog {
                partition,
                cut_bytes: 0,
                last_epoch: None,
                log_end: Offset::ZERO,
                failed: self.failed.get(&partition).map(|f| f.reason.clone()),
            },
        };
        Ok(owned.map(report).collect())
    }

    /// Lets the log store clear its marker of a truncated torn tail. Returns `false` if the
    /// broker's registration with the controller did not include that loss.
    pub(super) fn acknowledge_loss(
        &mut self,
        context: &ShardContext,
        partition: PartitionId,
    ) -> bool {
        let Some(&TornTail { is_reported, .. }) = self.torn.get(&partition) else {
            return true;
        };
        if is_reported {
            match context.logs.acknowledge_cut(partition) {
                Ok(()) => {
                    let _cleared = self.torn.remove(&partition);
                }
                // The marker stays, so the next start reports the loss to the controller again,
                // which is safe.
                Err(error) => {
                    tracing::warn!(%partition, %error, "cannot acknowledge the truncation of a torn tail");
                }
            }
        }
        is_reported
    }

    /// Closes and deletes a log.
    pub(super) fn remove(&mut self, context: &ShardContext, partition: PartitionId) {
        let was_open = self.close(partition).is_some();
        let had_failed = self.failed.remove(&partition).is_some();
        if (was_open || had_failed)
            && let Err(error) = context.logs.remove(partition)
        {
            tracing::error!(%partition, %error, "a deleted partition's log was not removed");
        }
    }

    fn close(&mut self, partition: PartitionId) -> Option<Box<Replica>> {
        let _found_in = self.corrupt.remove(&partition);
        let _torn = self.torn.remove(&partition);
        self.changed.insert(partition, ());
        self.open.remove(&partition)
    }

    /// Records that an open log is corrupt, together with the current node epoch.
    pub(super) fn mark_corrupt(&mut self, partition: PartitionId, node_epoch: Option<NodeEpoch>) {
        let _first = self.corrupt.entry(partition).or_insert(node_epoch);
    }

    /// Whether a replica is corrupt and may be deleted and fetched again. That requires that none
    /// of the fetch positions that it sent to the leader is still valid.
    ///
    /// Positions sent in the node epoch in which the corruption was found remain valid. The leader
    /// may have proposed the replica for the ISR since, and would then admit an empty log. Only a
    /// new broker registration invalidates that proposal (KIP-903). A log that could not be opened
    /// has sent no position.
    pub(super) fn may_rebuild(
        &self,
        partition: PartitionId,
        node_epoch: Option<NodeEpoch>,
    ) -> bool {
        if self.rebuilds >= MAX_REBUILDS {
            false
        } else if self.is_open(partition) {
            let found_in = self.corrupt.get(&partition);
            found_in.is_some_and(|found_in| *found_in < node_epoch)
        } else {
            self.failed.get(&partition).is_some_and(|f| f.is_corrupt)
        }
    }

    /// Deletes a corrupt log, so that it reopens empty.
    pub(super) fn discard_corrupt(&mut self, context: &ShardContext, partition: PartitionId) {
        self.rebuilds += 1;
        drop(self.close(partition));
        let kept = context.controller.before_repair(partition);
        match kept.and_then(|()| context.logs.remove(partition)) {
            Ok(()) => {
                let _failure = self.failed.remove(&partition);
                crate::metrics::HEALED_REPLICAS.get().increment(1);
                context
                    .mailbox
                    .events
                    .push(ReplicaEvent::CorruptionRepaired { partition });
                tracing::warn!(%partition, "a corrupt replica was removed; it is fetched again from the leader");
            }
            Err(error) => {
                tracing::error!(%partition, %error, "cannot remove a corrupt replica");
                // After a shortage the log is only corrupt, as before, and the disk has not failed.
                let is_shortage = error.is_shortage()
                    || matches!(&error, LogError::Io(error) if Shortage::of(error).is_some());
                self.mark_failed(partition, &error, is_shortage);
            }
        }
    }

    /// Returns an open replica, and marks its published status as stale.
    pub(super) fn mark_changed(&mut self, partition: PartitionId) -> Option<&mut Replica> {
        let replica = self.open.get_mut(&partition)?;
        self.changed.insert(partition, ());
        Some(replica)
    }

    /// Replaces the stale statuses in `table`.
    pub(super) fn publish(&mut self, table: &StatusTable) {
        if self.changed.is_empty() {
            return;
        }
        let mut table = table.write().unpoisoned();
        for partition in std::mem::take(&mut self.changed).keys() {
            let failed =
                |f: &OpenFailure| CompactStatus::failed(partition, &f.reason, f.is_corrupt);
            let replica = self.get(partition);
            match replica {
                Some(replica) => table.update(partition, &replica.core, &*replica.log),
                None => table.set(partition, self.failed.get(&partition).map(failed)),
            }
            if let Some(found_in) = self.corrupt.get(&partition) {
                table.corrupt_in = table.corrupt_in.max(*found_in);
            }
            table.set_conflict(partition, replica.and_then(|r| r.core.conflict()));
            table.set_unstable(partition, replica.and_then(|r| r.core.unstable(&*r.log)));
            if replica.is_some_and(|replica| replica.core.is_delayed()) {
                self.delayed.insert(partition);
            }
        }
    }
}
