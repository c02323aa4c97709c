//! Applies reassignments, preferred leader elections, draining, and the addition of partitions.

use rivven_core_types::{
    BrokerId, LogIndex, MoveReason, PartitionId, PartitionState, RecoveryState, TopicName, limits,
};

use super::topic_validation::{free_partitions, validate_replicas};
use super::{clamp, min_isr, topics};
use crate::election::{prefer, replace_replicas};
use crate::levels::MetadataLevel;
use crate::placement::{PlacementCommand, Reassignment, ReplicaTarget};
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: PlacementCommand,
) -> Result<CommandResult, Rejection> {
    let partitions_changed = match command {
        PlacementCommand::Reassign { changes } => reassign(state, index, changes)?,
        PlacementCommand::ElectPreferred { partitions } => {
            elect_preferred(state, index, &partitions)?
        }
        PlacementCommand::SetDraining { broker, draining } => {
            if state.broker(broker).is_none() {
                return Err(Rejection::UnknownBroker { broker });
            }
            state.set_draining(broker, draining);
            0
        }
        PlacementCommand::SetRebalancing { rebalancing } => {
            state.set_rebalancing(rebalancing);
            0
        }
        PlacementCommand::AddPartitions {
            topic,
            partitions_now,
            replicas,
        } => {
            if (state.topic(&topic)).is_some_and(|topic| state.mirrors().is_read_only(topic.id)) {
                let reason = format!("{topic} is a mirror; add the partitions at its source");
                return Err(Rejection::MirrorRefused { reason });
            }
            add_partitions(state, index, &topic, partitions_now, replicas)?
        }
    };
    Ok(CommandResult::Placed { partitions_changed })
}

pub(super) fn check_length(length: usize) -> Result<(), Rejection> {
    if length > limits::MAX_PARTITIONS_PER_REQUEST {
        return Err(Rejection::TooManyItems {
            found: clamp(length),
            max: clamp(limits::MAX_PARTITIONS_PER_REQUEST),
        });
    }
    Ok(())
}

/// A validated reassignment of one partition.
struct Change {
    partition: PartitionState,
    reassignment: Option<Reassignment>,
}

pub(super) fn reassign(
    state: &mut ClusterState,
    index: LogIndex,
    changes: Vec<ReplicaTarget>,
) -> Result<u32, Rejection> {
    check_length(changes.len())?;
    let mut ids: Vec<PartitionId> = changes.iter().map(|change| change.partition).collect();
    ids.sort_unstable();
    if let Some(twice) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(Rejection::InvalidTarget {
            partition: twice[0],
        });
    }
    let checked: Result<Vec<Change>, Rejection> =
        changes.into_iter().map(|c| check(state, c)).collect();
    let mut count = 0u32;
    for change in checked? {
        let id = change.partition.id;
        state.set_reassignment(id, change.reassignment);
        let differs = state.partition(&id) != Some(&change.partition);
        if differs {
            state.put_partition(change.partition, index);
        }
        // All target replicas may already be in sync.
        let completed = complete(state, index, &id).is_some();
        count = count.saturating_add(u32::from(differs || completed));
    }
    // More replicas may lift the cap on the default min ISR.
    ids.dedup_by_key(|id| id.topic);
    min_isr::follow(state, index, ids.iter().map(|id| id.topic));
    Ok(count)
}

fn check(state: &ClusterState, change: ReplicaTarget) -> Result<Change, Rejection> {
    let id = change.partition;
    let unknown = Rejection::UnknownPartition { partition: id };
    let old = state.partition(&id).ok_or(unknown)?;
    if old.partition_epoch != change.partition_epoch {
        return Err(Rejection::StalePartitionEpoch {
            found: change.partition_epoch,
            current: old.partition_epoch,
        });
    }
    let in_progress = state.reassignment(&id);
    let original = in_progress.map_or(&old.replicas, |r| &r.original).clone();
    let (target, cancels) = match (change.target, in_progress) {
        (Some(target), _) => (target, false),
        (None, Some(in_progress)) => (in_progress.original.clone(), true),
        (None, None) => return Err(Rejection::NoReassignment { partition: id }),
    };
    let distinct = target
        .iter()
        .enumerate()
        .all(|(position, broker)| !target.iter().take(position).any(|other| other == broker));
    let known = target.iter().all(|broker| state.broker(*broker).is_some());
    let invalid = Rejection::InvalidTarget { partition: id };
    if target.is_empty() || !distinct || !known {
        return Err(invalid);
    }
    // The original replicas come first, so that nothing else changes until all target replicas are
    // in sync.
    let adding = target.iter().filter(|broker| !original.contains(broker));
    let mut replicas: Vec<BrokerId> = original.iter().chain(adding).copied().collect();
    let reorders = target.len() == original.len() && replicas.len() == original.len();
    if cancels || reorders {
        replicas.clone_from(&target);
    }
    if replicas.len() > limits::MAX_REPLICATION_FACTOR {
        return Err(invalid);
    }
    check_safety(old, &replicas)?;
    // Any reassignment other than a cancellation or a reordering waits for the added replicas, even
    // if it removes none.
    let done = cancels || reorders;
    let reassignment = (!done).then_some(Reassignment { target, original });
    let min_isr = state
        .topic_by_id(&id.topic)
        .map_or(old.min_isr, |t| t.min_isr);
    let min_isr = min_isr_during(min_isr, reassignment.as_ref());
    let partition = replace_replicas(old, &replicas, min_isr, |b| state.is_active(b));
    Ok(Change {
        partition,
        reassignment,
    })
}

/// Returns a partition's min ISR, given its topic's. During a reassignment, the result is capped at
/// the original number of replicas, so the requirement stays constant throughout.
///
/// Kafka also counts the replicas being added (`effectiveMinIsr`). There, a single-replica
/// partition with a higher min ISR rejects acks=all from the start of a move until the copy is
/// complete.
///
/// Not counting the added replicas risks no acknowledged record. Every ISR member has each such
/// record, the required ISR size never drops below its value before the reassignment, only a
/// replica from the ISR can lead, and the target replicas take over only when all of them are in
/// sync. For the same reason, a target with fewer replicas does not lower the requirement.
pub(super) fn min_isr_during(min_isr: u32, in_progress: Option<&Reassignment>) -> u32 {
    in_progress.map_or(min_isr, |r| min_isr.min(clamp(r.original.len())))
}

/// Allows removing a replica that holds committed records only if enough in-sync replicas remain.
/// Nothing can be recovered from a removed replica.
fn check_safety(old: &PartitionState, replicas: &[BrokerId]) -> Result<(), Rejection> {
    let holders = old.isr.iter().chain(&old.elr).chain(&old.last_known_isr);
    let drops_one = holders.into_iter().any(|b| !replicas.contains(b));
    let stay = old.isr.iter().filter(|b| replicas.contains(b)).count();
    let min_isr = usize::try_from(old.min_isr).unwrap_or(usize::MAX);
    if drops_one && stay < min_isr.min(replicas.len()).max(1) {
        return Err(Rejection::UnsafeReassignment { partition: old.id });
    }
    Ok(())
}

/// Whether the target of a reassignment may take over.
///
/// That needs all target replicas in sync (KIP-455). From level 16, an automatic move needs only those
/// that it adds. Otherwise two full disks with replicas of one partition would wait for each other.
fn has_arrived(state: &ClusterState, partition: &PartitionState, change: &Reassignment) -> bool {
    let absent = || change.target.iter().filter(|b| !partition.isr.contains(b));
    let in_sync = change.target.len() - absent().count();
    if in_sync == change.target.len() {
        return true;
    }
    let reason = state.move_reason(&partition.id);
    // Each dropped replica is replaced by one in sync, so no copy is lost. The min ISR holds before and
    // afterwards, so the ELR is empty and no dropped replica has a committed record alone.
    state.level() >= MetadataLevel::SIXTEENTH
        && reason.is_some_and(MoveReason::is_automatic)
        && change.target.len() == change.original.len()
        && absent().all(|b| change.original.contains(b))
        && in_sync >= partition.effective_min_isr().max(1)
}

/// Completes a reassignment if the replicas that it waits for are in sync. It runs as part of the
/// ISR proposal or election that added the last one. Returns the partition if it changed.
///
/// A partition that is recovering from an unclean election waits, because its ISR is not meaningful
/// yet.
pub(super) fn complete(
    state: &mut ClusterState,
    index: LogIndex,
    id: &PartitionId,
) -> Option<PartitionState> {
    let in_progress = state.reassignment(id)?;
    let partition = state.partition(id)?;
    if !has_arrived(state, partition, in_progress)
        || partition.recovery == RecoveryState::Recovering
    {
        return None;
    }
    let topic = state.topic_by_id(&id.topic);
    let min_isr = topic.map_or(partition.min_isr, |topic| topic.min_isr);
    let target = &in_progress.target;
    let mut new = replace_replicas(partition, target, min_isr, |b| state.is_active(b));
    // The ISR change and the completion increase the partition epoch only once.
    if state.partition_changed_at(id) == Some(index) {
        new.partition_epoch = partition.partition_epoch;
    }
    state.set_reassignment(*id, None);
    state.put_partition(new.clone(), index);
    Some(new)
}

fn elect_preferred(
    state: &mut ClusterState,
    index: LogIndex,
    partitions: &[PartitionId],
) -> Result<u32, Rejection> {
    check_length(partitions.len())?;
    let mut count = 0u32;
    for id in partitions {
        let may_lead = |broker| state.may_lead(broker);
        if let Some(new) = state.partition(id).and_then(|old| prefer(old, may_lead)) {
            state.put_partition(new, index);
            count = count.saturating_add(1);
        }
    }
    Ok(count)
}

pub(super) fn add_partitions(
    state: &mut ClusterState,
    index: LogIndex,
    name: &TopicName,
    partitions_now: u32,
    replicas: Vec<Vec<BrokerId>>,
) -> Result<u32, Rejection> {
    let unknown = || Rejection::UnknownTopic { name: name.clone() };
    let record = state.topic(name).cloned().ok_or_else(unknown)?;
    let found = clamp(replicas.len());
    let max = free_partitions(state).min(limits::MAX_PARTITIONS_PER_TOPIC - record.partitions);
    if record.partitions != partitions_now || found == 0 || found > max {
        return Err(Rejection::InvalidPartitionCount { found, max });
    }
    let factor = state.replication_factor(&record);
    for (position, replicas) in (partitions_now..).zip(&replicas) {
        validate_replicas(Some(state), position, replicas, factor)?;
    }
    for (position, replicas) in (partitions_now..).zip(replicas) {
        let id = PartitionId::new(record.id, position);
        let new = topics::first_record(state, &record, id, replicas);
        state.put_partition(new, index);
    }
    let mut grown = record.clone();
    grown.partitions = partitions_now + found;
    state.replace_topic(&record, grown);
    Ok(found)
}
