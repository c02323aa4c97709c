//! Applies the balancer's commands, and enforces the safety rules that the metadata can check.

use rivven_core_types::{
    Ailment, BrokerId, FencedState, LogIndex, MoveReason, PartitionEpoch, PartitionId,
    PartitionState,
};

use super::clamp;
use super::placement::{check_length, complete, reassign};
use crate::command::balancer::BalancerCommand;
use crate::election::{led_by, prefer};
use crate::placement::ReplicaTarget;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: BalancerCommand,
) -> Result<CommandResult, Rejection> {
    let partitions_changed = match command {
        BalancerCommand::Move { change, reason } => {
            if reason.is_automatic() {
                check_automatic(state, &change)?;
                check_maintenance(state, &change, reason)?;
            }
            let id = change.partition;
            let changed = reassign_for(state, index, change, reason)?;
            // The partition epoch has increased already if the order has changed.
            if changed > 0 && state.reassignment(&id).is_none() {
                let may_lead = |broker| state.may_lead(broker);
                let old = state.partition(&id);
                let elected = old.and_then(|old| Some((prefer(old, may_lead)?, old)));
                if let Some((mut new, old)) = elected {
                    new.partition_epoch = old.partition_epoch;
                    state.put_partition(new, index);
                }
            }
            changed
        }
        BalancerCommand::Undo { change } => {
            let reason = state.move_reason(&change.partition);
            let reason = reason.ok_or_else(|| refused("it has not started this reassignment"))?;
            reassign_for(state, index, change, reason)?
        }
        BalancerCommand::Demote { broker, ailment } => demote(state, index, broker, ailment)?,
        BalancerCommand::Restore { broker } => {
            state.set_slow(broker, None);
            0
        }
        BalancerCommand::SetFilling { broker, filling } => {
            check_member(state, broker)?;
            state.set_filling(broker, filling);
            0
        }
        BalancerCommand::NoteAbsent {
            broker,
            since,
            partitions,
        } => {
            check_length(partitions.len())?;
            for id in partitions {
                state.note_absent(id, broker, since);
            }
            0
        }
        BalancerCommand::HandOver {
            partition,
            partition_epoch,
            to,
        } => hand_over(state, index, partition, partition_epoch, to)?,
        BalancerCommand::SetMaintenance { broker, until } => {
            check_member(state, broker)?;
            state.set_maintenance(broker, until);
            0
        }
    };
    Ok(CommandResult::Placed { partitions_changed })
}

fn refused(reason: &str) -> Rejection {
    let reason = reason.to_owned();
    Rejection::BalancerRefused { reason }
}

fn check_member(state: &ClusterState, broker: BrokerId) -> Result<(), Rejection> {
    match state.broker(broker).map(|record| record.state) {
        None => Err(Rejection::UnknownBroker { broker }),
        Some(FencedState::Removed) => Err(Rejection::BrokerRemoved { broker }),
        Some(_) => Ok(()),
    }
}

fn check_may_act(state: &ClusterState) -> Result<(), Rejection> {
    match state.balancer_options().may_act() {
        true => Ok(()),
        false => Err(refused("it is paused, or its mode is not auto")),
    }
}

fn check_automatic(state: &ClusterState, change: &ReplicaTarget) -> Result<(), Rejection> {
    check_may_act(state)?;
    let id = change.partition;
    if state.is_pinned(id.topic) {
        return Err(refused("the topic is pinned"));
    }
    if state.reassignment(&id).is_some() && state.move_reason(&id).is_none() {
        return Err(refused("an operator's move is in progress"));
    }
    let factor = state
        .partition(&id)
        .map(|p| state.settled_replicas(p).len());
    if factor.is_some() && change.target.as_ref().map(Vec::len) != factor {
        return Err(refused("the replication factor would change"));
    }
    Ok(())
}

/// A repair may have been planned just before the maintenance began.
fn check_maintenance(
    state: &ClusterState,
    change: &ReplicaTarget,
    reason: MoveReason,
) -> Result<(), Rejection> {
    let before = state
        .partition(&change.partition)
        .map_or(&[][..], |p| state.settled_replicas(p));
    let after = change.target.as_deref().unwrap_or_default();
    let mut dropped = before.iter().filter(|broker| !after.contains(broker));
    if reason == MoveReason::Repair && dropped.any(|broker| state.is_in_maintenance(*broker)) {
        return Err(refused("the broker is in maintenance"));
    }
    Ok(())
}

fn reassign_for(
    state: &mut ClusterState,
    index: LogIndex,
    change: ReplicaTarget,
    reason: MoveReason,
) -> Result<u32, Rejection> {
    let id = change.partition;
    let changed = reassign(state, index, vec![change])?;
    if state.reassignment(&id).is_some() {
        state.set_move_reason(id, Some(reason));
        // The reason decides which replicas the move waits for.
        complete(state, index, &id);
    }
    Ok(changed)
}

fn hand_over(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
    epoch: PartitionEpoch,
    to: BrokerId,
) -> Result<u32, Rejection> {
    let unknown = Rejection::UnknownPartition { partition: id };
    let old = state.partition(&id).ok_or(unknown)?;
    if old.partition_epoch != epoch {
        return Err(Rejection::StalePartitionEpoch {
            found: epoch,
            current: old.partition_epoch,
        });
    }
    let may_lead = |broker| state.may_lead(broker);
    let new = led_by(old, to, may_lead).ok_or_else(|| refused("the broker cannot take over"))?;
    state.put_partition(new, index);
    Ok(1)
}

fn demote(
    state: &mut ClusterState,
    index: LogIndex,
    broker: BrokerId,
    ailment: Ailment,
) -> Result<u32, Rejection> {
    check_member(state, broker)?;
    if ailment != Ailment::Replication {
        check_may_act(state)?;
    }
    let active = state.brokers().filter(|record| record.is_active());
    let (slow, fast): (Vec<BrokerId>, Vec<BrokerId>) = active
        .map(|record| record.id)
        .partition(|id| *id == broker || state.is_slow(*id));
    if slow.len() >= fast.len() {
        return Err(refused("the slow brokers would be no minority"));
    }
    state.set_slow(broker, Some(ailment));
    let changed: Vec<PartitionState> = state.demotions(broker).collect();
    let count = clamp(changed.len());
    for new in changed {
        state.put_partition(new, index);
    }
    Ok(count)
}
