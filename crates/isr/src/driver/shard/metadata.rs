//! How a shard applies metadata: it opens, reconfigures, rebuilds and removes replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use rivven_core_types::{BrokerId, LeaderEpoch, PartitionId, PartitionState, Unpoisoned};

use super::replicas::Replicas;
use crate::driver::command::{ShardUpdate, ShardUpdated};

/// Opens the partitions requested through `ReplicationManager::get_or_create`.
pub(super) fn adopt(replicas: &mut Replicas) {
    let context = replicas.context();
    let requested = &context.mailbox.adopt;
    let requested = std::mem::take(&mut *requested.lock().unpoisoned());
    let min_isr = context.config.min_isr;
    for (partition, leads) in requested {
        if replicas.open(partition) && leads {
            let _open = replicas.drive(partition, |core, log, view, now, out| {
                core.apply_standalone(now, min_isr, view, log, out);
            });
        }
    }
}

pub(super) fn apply(replicas: &mut Replicas, update: &ShardUpdate) -> ShardUpdated {
    let me = replicas.context().me;
    let mut touched = BTreeSet::new();
    let view_changed = replicas.set_view(&update.view);
    let is_new = |record: &Arc<PartitionState>| !replicas.logs().is_open(record.id);
    let only_adds = !update.changed.is_empty() && update.changed.iter().all(is_new);
    for record in &update.changed {
        let partition = record.id;
        replicas.end_trims(partition);
        if !replicas.logs().is_open(partition) && !record.is_replica(me) {
            // Its log may have failed to open.
            replicas.remove(partition);
            continue;
        }
        // Corruption may appear only when the log is opened. Try again at once in that case, because
        // the partition state may never change again.
        if !open_or_rebuild(replicas, record) && !open_or_rebuild(replicas, record) {
            continue;
        }
        let config = update.log_configs.get(&partition.topic);
        let config = config.copied().unwrap_or_default();
        if let Some(replica) = replicas.logs_mut().get_mut(partition) {
            replica.has_size_limit = config.retention_bytes.is_some();
        }
        let mirror = replicas.context().controller.mirror_role(partition);
        let _open = replicas.drive(partition, |core, log, _view, _now, out| {
            if let Err(error) = log.configure(&config, record.durability) {
                core.fail(&error, out);
            }
            core.set_mirror(mirror, log, out);
        });
        let before = following(replicas, partition);
        replicas.check_torn_tail(partition);
        if record.leader == Some(me) {
            super::tier::prepare_leader(replicas, partition, record.leader_epoch);
        }
        let applied = replicas.drive(partition, |core, log, view, now, out| {
            core.apply(now, record, view, log, out);
            *core.record() == **record
        });
        if record.leader == Some(me) {
            super::tier::restore_markers(replicas, partition);
        }
        let after = following(replicas, partition);
        if before != after {
            touched.extend(before.into_iter().chain(after).map(|(leader, ..)| leader));
        }
        if applied == Ok(true) && !record.is_replica(me) {
            // A committed reassignment has removed this replica, so its log is no longer needed.
            replicas.remove(partition);
        }
    }
    if view_changed {
        // Node epochs or eligibility have changed, so re-evaluate every led partition.
        for partition in replicas.logs().partitions() {
            let _open = replicas.drive(partition, |core, log, view, now, out| {
                core.on_isr_committed(now, view, log, out);
            });
        }
    }
    let followed = replicas.update_leaders(only_adds.then_some(&touched));
    ShardUpdated { followed, touched }
}

/// Opens a replica's log, and returns whether it is open. A log that is known to be corrupt is
/// removed first, so that it reopens empty and fetches everything again.
///
/// Removal is safe only while another broker leads and this one is not in the ISR or the eligible
/// leader replicas (ELR), nor about to join the ISR. Every committed record then exists elsewhere,
/// and this copy cannot be elected. A corrupt last copy is left for an operator.
fn open_or_rebuild(replicas: &mut Replicas, record: &PartitionState) -> bool {
    let me = replicas.context().me;
    let is_spare = record.leader.is_some_and(|leader| leader != me)
        && record.is_replica(me)
        && !record.isr.contains(&me)
        && !record.elr.contains(&me);
    if is_spare {
        replicas.discard_if_corrupt(record.id);
    }
    replicas.open(record.id)
}

/// The leader and leader epoch that a replica follows, and whether it may be throttled. A change to
/// any of them restarts the fetch: a replica that joins the ISR must fetch at once, because writes
/// wait for it.
fn following(replicas: &Replicas, partition: PartitionId) -> Option<(BrokerId, LeaderEpoch, bool)> {
    let replica = replicas.logs().get(partition)?;
    let (core, throttle) = (&replica.core, &replicas.context().throttles.follower);
    let is_throttled = throttle.of(partition).is_set() && core.catches_up(&*replica.log);
    Some((core.follows()?, core.record().leader_epoch, is_throttled))
}

/// Removes the partitions, and returns the leaders that they followed.
pub(super) fn remove_all(
    replicas: &mut Replicas,
    partitions: &[PartitionId],
) -> BTreeSet<BrokerId> {
    let mut leaders = BTreeSet::new();
    for partition in partitions {
        replicas.context().mailbox.progress.step();
        let replica = replicas.logs().get(*partition);
        leaders.extend(replica.and_then(|replica| replica.core.follows()));
        replicas.remove(*partition);
    }
    leaders
}
