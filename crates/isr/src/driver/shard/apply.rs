//! How a shard opens logs and applies metadata.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use rivven_core_types::{BrokerId, LeaderEpoch, LogError, Offset, PartitionId, PartitionState};

use super::{Entry, OpenFailure, Shard};
use crate::core::{Output, PartitionReplica};
use crate::driver::api::LocalLog;
use crate::driver::api::events::ReplicaEvent;
use crate::driver::command::{ShardUpdate, ShardUpdated, shard_of};
use crate::error::ReplicationError;

impl Shard {
    /// Opens the partition's log if it is not open yet. A log that cannot be opened is offline.
    fn open(&mut self, partition: PartitionId) -> Option<&mut Entry> {
        if !self.partitions.contains_key(&partition) {
            if self.failed.contains_key(&partition) {
                return None;
            }
            match self.open_entry(partition) {
                Ok(entry) => {
                    let _previous = self.partitions.insert(partition, Box::new(entry));
                }
                Err(error) => {
                    tracing::error!(%partition, %error, "a partition log is offline");
                    let failure = OpenFailure {
                        reason: error.to_string(),
                        corrupt: matches!(error, LogError::Corrupt { .. }),
                    };
                    self.parts.mailbox.events.push(ReplicaEvent::Offline {
                        partition,
                        is_corrupt: failure.corrupt,
                        error: failure.reason.clone(),
                    });
                    let _previous = self.failed.insert(partition, failure);
                }
            }
            let _new = self.touched.insert(partition);
        }
        self.partitions
            .get_mut(&partition)
            .map(|entry| &mut **entry)
    }

    fn open_entry(&mut self, partition: PartitionId) -> Result<Entry, LogError> {
        self.parts.mailbox.progress.step();
        let hint = self.hint(partition);
        let opened = self.parts.logs.open(partition)?;
        let log = opened.log;
        let settings = Arc::clone(&self.settings);
        let core = PartitionReplica::open(self.parts.me, settings, partition, hint, &*log)?;
        self.next_instance += 1;
        Ok(Entry {
            core,
            log,
            instance: self.next_instance,
            flushing: false,
            cut_bytes: opened.cut_bytes,
            reported: false,
            is_offline_reported: false,
            told: None,
            session_told: None,
            watchers: Vec::new(),
        })
    }

    /// The partition's checkpointed high watermark, used only as the initial value.
    fn hint(&mut self, partition: PartitionId) -> Offset {
        let (logs, index, count) = (&self.parts.logs, self.parts.index, self.parts.count);
        let hints = self.hints.get_or_insert_with(|| {
            let loaded = logs.load_checkpoint().unwrap_or_else(|error| {
                tracing::warn!(%error, "the high-watermark checkpoint cannot be read");
                Vec::new()
            });
            let is_mine = |(partition, _): &(_, _)| shard_of(*partition, count) == index;
            loaded.into_iter().filter(is_mine).collect()
        });
        hints.remove(&partition).unwrap_or(Offset::ZERO)
    }

    /// Opens every stored log of this shard.
    pub(super) fn open_logs(&mut self) -> Result<Vec<LocalLog>, ReplicationError> {
        let (index, count) = (self.parts.index, self.parts.count);
        let on_disk = self
            .parts
            .logs
            .list()
            .map_err(|error| ReplicationError::from_log(&error))?;
        let mine = on_disk.into_iter().filter(|p| shard_of(*p, count) == index);
        let mut opened = Vec::new();
        for partition in mine {
            opened.push(match self.open(partition) {
                Some(entry) => {
                    entry.reported = true;
                    LocalLog {
                        partition,
                        cut_bytes: entry.cut_bytes,
                        last_epoch: entry.log.last_epoch(),
                        log_end: entry.log.log_end(),
                        failed: None,
                    }
                }
                None => LocalLog {
                    partition,
                    cut_bytes: 0,
                    last_epoch: None,
                    log_end: Offset::ZERO,
                    failed: self.failed.get(&partition).map(|f| f.reason.clone()),
                },
            });
        }
        Ok(opened)
    }

    /// Opens the partitions requested through the standalone API.
    pub(super) fn adopt(&mut self) {
        let named = {
            let mut adopt = self
                .parts
                .mailbox
                .adopt
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            std::mem::take(&mut *adopt)
        };
        let min_isr = self.parts.config.min_isr;
        for (partition, leads) in named {
            if self.open(partition).is_some() && leads {
                let _opened = self.drive(partition, |core, log, view, now, out| {
                    core.apply_standalone(now, min_isr, view, log, out);
                });
            }
        }
    }

    pub(super) fn apply(&mut self, update: &ShardUpdate) -> ShardUpdated {
        let mut updated = ShardUpdated::default();
        let view_changed = *update.view != *self.view;
        self.view = Arc::clone(&update.view);
        let is_new = |record: &Arc<PartitionState>| !self.partitions.contains_key(&record.id);
        let only_adds = !update.changed.is_empty() && update.changed.iter().all(is_new);
        for record in &update.changed {
            let partition = record.id;
            let here = self.partitions.contains_key(&partition);
            if !here && !record.is_replica(self.parts.me) {
                continue;
            }
            self.heal(record);
            if self.open(partition).is_none() {
                // The corruption appeared only when the log was opened. Rebuild now, because the
                // partition state may never change again.
                self.heal(record);
                if self.open(partition).is_none() {
                    continue;
                }
            }
            let config = update.log_configs.get(&partition.topic);
            self.configure(record, config.copied().unwrap_or_default());
            let before = self.following(partition);
            self.settle_cut(partition);
            let applied = self.drive(partition, |core, log, view, now, out| {
                core.apply(now, record, view, log, out);
                *core.record() == **record
            });
            let after = self.following(partition);
            if before != after {
                let leaders = before.into_iter().chain(after).map(|(leader, ..)| leader);
                updated.touched.extend(leaders);
            }
            if applied == Ok(true) && !record.is_replica(self.parts.me) {
                // A committed reassignment has removed this replica, so its log is no longer
                // needed.
                self.remove(partition);
            }
        }
        if view_changed {
            self.on_view_changed();
        }
        if only_adds {
            // Avoid scanning all partitions, so that adding a topic costs only as much as its own
            // partitions.
            self.leaders.extend(&updated.touched);
        } else {
            self.leaders = self
                .partitions
                .values()
                .filter_map(|e| e.core.follows())
                .collect();
        }
        updated.followed.clone_from(&self.leaders);
        self.moved
            .retain(|leader, _| updated.followed.contains(leader));
        updated
    }

    /// Removes the partitions, and returns the leaders that they followed.
    pub(super) fn remove_all(&mut self, partitions: &[PartitionId]) -> BTreeSet<BrokerId> {
        let mut leaders = BTreeSet::new();
        for partition in partitions {
            self.parts.mailbox.progress.step();
            leaders.extend(self.followed(*partition));
            self.remove(*partition);
        }
        leaders
    }

    fn followed(&self, partition: PartitionId) -> Option<BrokerId> {
        self.partitions.get(&partition)?.core.follows()
    }

    /// The leader and epoch that a partition follows, and whether it may be throttled. A replica
    /// that joins the ISR must fetch at once, because writes wait for it.
    fn following(&self, partition: PartitionId) -> Option<(BrokerId, LeaderEpoch, bool)> {
        let entry = self.partitions.get(&partition)?;
        let core = &entry.core;
        let held = self.parts.throttles.follower.is_set() && core.catches_up(&*entry.log);
        Some((core.follows()?, core.record().leader_epoch, held))
    }

    /// Handles a log whose torn tail was truncated, which is safe only if the broker registered the
    /// loss. If the loss was reported before the registration, the store may clear its marker.
    /// Otherwise the replica goes offline.
    fn settle_cut(&mut self, partition: PartitionId) {
        let Some(entry) = self.partitions.get_mut(&partition) else {
            return;
        };
        if entry.cut_bytes == 0 {
            return;
        }
        if !entry.reported {
            let reason =
                "its torn tail was truncated, and the broker registered without reporting the loss";
            let _opened = self.drive(partition, |core, _log, _view, _now, out| {
                core.go_offline(reason.to_owned(), out);
            });
            return;
        }
        match self.parts.logs.acknowledge_cut(partition) {
            Ok(()) => entry.cut_bytes = 0,
            // The marker stays, so the next start registers the loss again, which is safe.
            Err(error) => {
                tracing::warn!(%partition, %error, "cannot acknowledge the truncation of a torn tail")
            }
        }
    }

    /// Re-evaluates every led partition after a change of node epochs or eligibility.
    fn on_view_changed(&mut self) {
        let all: Vec<PartitionId> = self.partitions.keys().collect();
        for partition in all {
            let _opened = self.drive(partition, |core, log, view, now, out: &mut Vec<Output>| {
                core.on_isr_committed(now, view, log, out);
            });
        }
    }

    fn remove(&mut self, partition: PartitionId) {
        if self.partitions.contains_key(&partition) {
            let _opened = self.drive(partition, |core, _log, _view, _now, out| core.retire(out));
        }
        let opened = self.partitions.remove(&partition).is_some();
        let failed = self.failed.remove(&partition).is_some();
        let _damaged = self.damaged.remove(&partition);
        let _hot = self.hot.remove(&partition);
        let _new = self.touched.insert(partition);
        if (opened || failed)
            && let Err(error) = self.parts.logs.remove(partition)
        {
            tracing::error!(%partition, %error, "a deleted partition's log was not removed");
        }
    }
}
