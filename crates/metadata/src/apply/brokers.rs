//! Brokers: registration, fencing, unfencing, controlled shutdown.

use std::collections::BTreeSet;

use rivven_core_types::{
    BrokerId, FencedState, Gather as _, LogIndex, NodeEpoch, PartitionId, PartitionState, limits,
};

use super::placement::complete;
use super::{clamp, current_registration};
use crate::command::levels::Registration;
use crate::election::{IsrChange, change_isr};
use crate::levels::MetadataLevel;
use crate::records::BrokerRecord;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::security::SecurityState;
use crate::state::ClusterState;

pub(super) fn register(
    state: &mut ClusterState,
    index: LogIndex,
    registration: Registration,
) -> Result<CommandResult, Rejection> {
    let Registration {
        info,
        incarnation,
        raft_id,
        log_dir,
        lossy,
        levels,
    } = registration;
    state.check_build(&info.name, levels)?;
    let node_epoch = i64::try_from(index.get())
        .map(NodeEpoch::new)
        .map_err(|_| Rejection::EpochsExhausted)?;
    if let Some(owner) = state.broker_by_raft_id(raft_id)
        && (owner.info.name != info.name || owner.incarnation != incarnation)
    {
        return Err(Rejection::RaftIdInUse {
            raft_id,
            owner: owner.id,
        });
    }
    let earlier = state.broker_by_name(&info.name);
    if let Some(removed) = earlier.filter(|e| is_removed(e) && e.incarnation == incarnation) {
        return Err(Rejection::BrokerRemoved { broker: removed.id });
    }
    let id = match earlier {
        Some(earlier) if is_removed(earlier) && state.level() >= MetadataLevel::SECOND => {
            check_broker_limit(state)?;
            earlier.id
        }
        Some(earlier) => earlier.id,
        None => next_broker_id(state)?,
    };
    // A different disk holds none of the broker's earlier records (KIP-858, KIP-903).
    let all_lost = earlier.is_some_and(|e| e.incarnation != incarnation || e.log_dir != log_dir);
    state.put_broker(BrokerRecord {
        id,
        info,
        incarnation,
        raft_id,
        log_dir,
        node_epoch,
        state: FencedState::Fenced,
        leaving: false,
    });
    state.set_levels(id, levels);
    let lossy: BTreeSet<PartitionId> = lossy.into_iter().gather();
    remove_from_isrs(state, index, id, |partition| {
        all_lost || lossy.contains(partition)
    });
    for partition in lossy {
        state.record_lossy_replica(partition, id);
    }
    if all_lost {
        mark_lost(state, id);
    }
    Ok(CommandResult::Registered {
        broker: id,
        node_epoch,
    })
}

/// Checks the maximum number of brokers. At metadata level 1, removed brokers count too.
fn check_broker_limit(state: &ClusterState) -> Result<(), Rejection> {
    let removed = if state.level() >= MetadataLevel::SECOND {
        state.brokers().filter(|record| is_removed(record)).count()
    } else {
        0
    };
    if state.broker_count() - removed < limits::MAX_BROKERS {
        return Ok(());
    }
    Err(Rejection::TooManyBrokers {
        max: clamp(limits::MAX_BROKERS),
    })
}

/// Returns the next broker id. Ids increase from 1 and are never reused, because broker records are
/// never deleted.
fn next_broker_id(state: &ClusterState) -> Result<BrokerId, Rejection> {
    check_broker_limit(state)?;
    let last = state.last_broker_id().map_or(0, BrokerId::get);
    let next = last.checked_add(1).map(BrokerId::new);
    next.ok_or_else(|| Rejection::TooManyBrokers {
        max: clamp(limits::MAX_BROKERS),
    })
}

pub(super) fn unfence(
    state: &mut ClusterState,
    index: LogIndex,
    broker: BrokerId,
    node_epoch: NodeEpoch,
) -> Result<CommandResult, Rejection> {
    let mut record = current_registration(state, broker, node_epoch)?.clone();
    if is_removed(&record) {
        return Err(Rejection::BrokerRemoved { broker });
    }
    if record.leaving {
        return Err(Rejection::BrokerShuttingDown { broker });
    }
    if record.is_active() {
        return Ok(changed(broker, FencedState::Active, 0));
    }
    record.state = FencedState::Active;
    state.put_broker(record);
    let leaderless: Vec<PartitionId> = state
        .partitions_of(broker)
        .filter(|partition| partition.leader.is_none())
        .map(|partition| partition.id)
        .collect();
    let count = elect_each(state, index, &leaderless);
    Ok(changed(broker, FencedState::Active, count))
}

pub(super) fn fence(
    state: &mut ClusterState,
    index: LogIndex,
    broker: BrokerId,
    node_epoch: NodeEpoch,
) -> Result<CommandResult, Rejection> {
    let mut record = current_registration(state, broker, node_epoch)?.clone();
    if is_removed(&record) {
        return Err(Rejection::BrokerRemoved { broker });
    }
    if record.state == FencedState::Fenced {
        return Ok(changed(broker, FencedState::Fenced, 0));
    }
    record.state = FencedState::Fenced;
    state.put_broker(record);
    let count = remove_from_isrs(state, index, broker, |_| false);
    Ok(changed(broker, FencedState::Fenced, count))
}

pub(super) fn begin_shutdown(
    state: &mut ClusterState,
    index: LogIndex,
    broker: BrokerId,
    node_epoch: NodeEpoch,
) -> Result<CommandResult, Rejection> {
    let mut record = current_registration(state, broker, node_epoch)?.clone();
    if is_removed(&record) {
        return Err(Rejection::BrokerRemoved { broker });
    }
    if record.leaving {
        return Ok(changed(broker, record.state, 0));
    }
    record.leaving = true;
    if record.is_active() {
        record.state = FencedState::ShuttingDown;
    }
    let now = record.state;
    state.put_broker(record);
    let count = remove_from_isrs(state, index, broker, |_| false);
    Ok(changed(broker, now, count))
}

/// Removes a broker permanently. Idempotent.
pub(super) fn remove(
    state: &mut ClusterState,
    index: LogIndex,
    (broker, node_epoch): (BrokerId, NodeEpoch),
    accept_loss: bool,
) -> Result<CommandResult, Rejection> {
    let mut record = current_registration(state, broker, node_epoch)?.clone();
    if is_removed(&record) {
        return Ok(changed(broker, FencedState::Removed, 0));
    }
    let replicas = state.partitions_of(broker).count();
    if record.is_active() && replicas > 0 {
        let replicas = clamp(replicas);
        return Err(Rejection::BrokerInUse { broker, replicas });
    }
    // A partition with no electable replica waits for the members of its last known ISR to report
    // their logs, and this broker may be one of them.
    let held_here_only = |p: &&PartitionState| {
        let mut electable = p.isr.iter().chain(&p.elr);
        let awaited = electable.clone().next().is_some() || p.last_known_isr.contains(&broker);
        awaited && electable.all(|b| *b == broker)
    };
    let last = state.partitions_of(broker).find(held_here_only);
    if let (Some(last), false) = (last, accept_loss) {
        let partition = last.id;
        return Err(Rejection::LastElectableReplica { broker, partition });
    }
    if !state.security().endpoints(broker).is_empty() {
        let mut security = SecurityState::clone(state.security());
        security.remove_endpoints(broker);
        state.set_security(security);
    }
    record.state = FencedState::Removed;
    state.put_broker(record);
    let count = remove_from_isrs(state, index, broker, |_| true);
    state.set_min_isr_report(broker, None);
    state.set_slow(broker, None);
    state.set_filling(broker, false);
    state.set_maintenance(broker, None);
    // A later node of this name would inherit the drain.
    if replicas == 0 && state.level() >= MetadataLevel::SIXTEENTH {
        state.set_draining(broker, false);
    }
    super::min_isr::follow_all(state, index);
    Ok(changed(broker, FencedState::Removed, count))
}

fn is_removed(record: &BrokerRecord) -> bool {
    record.state == FencedState::Removed
}

const fn changed(broker: BrokerId, state: FencedState, partitions_changed: u32) -> CommandResult {
    CommandResult::BrokerChanged {
        broker,
        state,
        partitions_changed,
    }
}

/// Marks the broker as having lost its disk in every partition whose last known ISR includes it.
///
/// Neither the broker's empty log nor the records that it fetches later show what it held before.
/// The broker is marked even if an earlier registration already removed it from the ISR.
fn mark_lost(state: &mut ClusterState, broker: BrokerId) {
    let affected: Vec<PartitionId> = state
        .partitions_of(broker)
        .filter(|p| p.last_known_isr.contains(&broker))
        .map(|p| p.id)
        .collect();
    for id in affected {
        state.mark_lost(id, broker);
    }
}

/// Removes an inactive broker from every ISR, and from the ELR of each partition for which it lost
/// records.
///
/// Each command handles one broker and sees the state after the previous command (KAFKA-13173). The
/// changes to different partitions are independent.
fn remove_from_isrs(
    state: &mut ClusterState,
    index: LogIndex,
    broker: BrokerId,
    is_lost: impl Fn(&PartitionId) -> bool,
) -> u32 {
    let without = |old: &PartitionState| {
        if !old.isr.contains(&broker) && !old.elr.contains(&broker) {
            return None;
        }
        let isr: Vec<BrokerId> = old.isr.iter().copied().filter(|b| *b != broker).collect();
        let change = IsrChange {
            isr: &isr,
            lost: is_lost(&old.id).then_some(broker),
            recovery: old.recovery,
        };
        change_isr(old, &change, |b| state.is_active(b))
    };
    let changed: Vec<PartitionState> = state.partitions_of(broker).filter_map(without).collect();
    let count = clamp(changed.len());
    for new in changed {
        let id = new.id;
        state.put_partition(new, index);
        complete(state, index, &id);
    }
    count
}

/// Runs an election in each partition, with its current ISR and ELR.
fn elect_each(state: &mut ClusterState, index: LogIndex, partitions: &[PartitionId]) -> u32 {
    let mut count = 0u32;
    for id in partitions {
        let Some(old) = state.partition(id) else {
            continue;
        };
        let change = IsrChange {
            isr: &old.isr,
            lost: None,
            recovery: old.recovery,
        };
        if let Some(new) = change_isr(old, &change, |b| state.is_active(b)) {
            state.put_partition(new, index);
            complete(state, index, id);
            count = count.saturating_add(1);
        }
    }
    count
}
