//! Commits the controller's placement commands, and writes what has taken effect to the audit log.

use std::time::Duration;

use rivven_core_types::{Ailment, BrokerId, MoveReason, Proposer, RaftGroupId};
use rivven_metadata::{
    BalancerCommand, ClusterState, Command, CommandResult, MetadataLevel, PlacementCommand,
    ReplicaTarget,
};
use rivven_placement::balancer::Transfer;
use rivven_raft_store::RaftHandle;

use super::names::{Names, purpose};
use crate::jobs::OnEnd;
use crate::raft::proposals;
use crate::raft::state_watch::StateWatch;

/// The `tracing` target that `rivven-node` writes to its audit file.
pub(crate) const AUDIT: &str = "rivven::audit";

/// A command, and what to tell the operator once it has taken effect.
#[derive(Debug)]
pub(crate) struct Action {
    command: Command,
    event: Option<Event>,
}

#[derive(Debug)]
struct Event {
    operation: &'static str,
    /// The name of the move's reason, or of the ailment.
    cause: &'static str,
    resource: String,
    detail: String,
}

impl From<PlacementCommand> for Action {
    fn from(command: PlacementCommand) -> Self {
        Command::Place(command).into()
    }
}

impl From<Command> for Action {
    fn from(command: Command) -> Self {
        Self {
            command,
            event: None,
        }
    }
}

impl Action {
    pub(crate) const fn silent(command: BalancerCommand) -> Self {
        let command = Command::Balance(command);
        Self {
            command,
            event: None,
        }
    }

    /// A command of a drain or a rebalance. From metadata level 11 on, a copy stores its reason.
    pub(crate) fn requested(state: &ClusterState, command: PlacementCommand) -> Self {
        if let PlacementCommand::Reassign { changes } = &command
            && let [change] = &changes[..]
            && let (Some(partition), Some(target)) =
                (state.partition(&change.partition), &change.target)
            && state.level() >= MetadataLevel::ELEVENTH
            && target.iter().any(|broker| !partition.is_replica(*broker))
        {
            let is_drained = |b: &BrokerId| state.is_draining(*b) && !target.contains(b);
            let reason = match partition.replicas.iter().any(is_drained) {
                true => MoveReason::Drain,
                false => MoveReason::Rebalance,
            };
            return Self::moving(state, change.clone(), reason);
        }
        command.into()
    }

    pub(crate) fn moving(state: &ClusterState, change: ReplicaTarget, reason: MoveReason) -> Self {
        let names = Names(state);
        let before = state
            .partition(&change.partition)
            .map_or(&[][..], |p| state.settled_replicas(p));
        let after = change.target.as_deref().unwrap_or_default();
        let only_in =
            |own: &[BrokerId], other: &[BrokerId]| own.iter().copied().find(|b| !other.contains(b));
        let (operation, from, to) = match only_in(after, before) {
            Some(to) => ("move_replica", only_in(before, after), Some(to)),
            None => (
                "move_leader",
                before.first().copied(),
                after.first().copied(),
            ),
        };
        let [from, to] =
            [from, to].map(|id| id.map_or_else(|| "no node".to_owned(), |id| names.node(id)));
        let event = Event {
            operation,
            cause: reason.name(),
            resource: format!("Partition:{}", names.partition(&change.partition)),
            detail: format!("from {from} to {to}, {}", purpose(reason)),
        };
        Self::audited(BalancerCommand::Move { change, reason }, event)
    }

    pub(crate) fn cancelling(
        state: &ClusterState,
        command: BalancerCommand,
        copy: &Transfer,
        why: &str,
    ) -> Self {
        let names = Names(state);
        let event = Event {
            operation: "cancel_move",
            cause: copy.reason.map_or("", MoveReason::name),
            resource: format!("Partition:{}", names.partition(&copy.partition)),
            detail: format!("to {}, because {why}", names.node(copy.to)),
        };
        Self::audited(command, event)
    }

    pub(crate) fn demoting(
        state: &ClusterState,
        broker: BrokerId,
        ailment: Ailment,
        symptom: &str,
    ) -> Self {
        let event = Event {
            operation: "demote_node",
            cause: ailment.name(),
            resource: format!("Node:{}", Names(state).node(broker)),
            detail: symptom.to_owned(),
        };
        Self::audited(BalancerCommand::Demote { broker, ailment }, event)
    }

    pub(crate) fn restoring(state: &ClusterState, broker: BrokerId) -> Self {
        let event = Event {
            operation: "restore_node",
            cause: "",
            resource: format!("Node:{}", Names(state).node(broker)),
            detail: "it may lead and rejoin its ISRs".to_owned(),
        };
        Self::audited(BalancerCommand::Restore { broker }, event)
    }

    pub(crate) fn ending_maintenance(state: &ClusterState, broker: BrokerId) -> Self {
        let event = Event {
            operation: "end_maintenance",
            cause: "",
            resource: format!("Node:{}", Names(state).node(broker)),
            detail: "its time is up".to_owned(),
        };
        Self::audited(
            BalancerCommand::SetMaintenance {
                broker,
                until: None,
            },
            event,
        )
    }

    const fn audited(command: BalancerCommand, event: Event) -> Self {
        let command = Command::Balance(command);
        Self {
            command,
            event: Some(event),
        }
    }
}

impl Event {
    fn emit(&self) {
        let Self {
            operation,
            cause,
            resource,
            detail,
        } = self;
        match *operation {
            "move_replica" => crate::metrics::BALANCER_MOVES.with([*cause]).increment(1),
            "demote_node" => crate::metrics::BALANCER_DEMOTIONS
                .with([*cause])
                .increment(1),
            _ => {}
        }
        let (event, principal, outcome) = ("change", "balancer", "succeeded");
        tracing::info!(target: AUDIT, event, principal, operation, resource, outcome, detail);
    }
}

/// Records that a copy which is no longer running has joined its ISR, if it has.
pub(crate) fn note_end(state: &ClusterState, copy: &Transfer) {
    let partition = state.partition(&copy.partition);
    let has_joined = partition.is_some_and(|partition| partition.isr.contains(&copy.to));
    if let (Some(reason), true) = (copy.reason, has_joined) {
        let names = Names(state);
        let event = Event {
            operation: "finish_move",
            cause: reason.name(),
            resource: format!("Partition:{}", names.partition(&copy.partition)),
            detail: format!("to {}, {}", names.node(copy.to), purpose(reason)),
        };
        event.emit();
    }
}

/// Proposes the action as the controller. After a failure, the next round plans from the new state.
pub(crate) async fn commit(
    raft: &RaftHandle,
    state: &StateWatch,
    action: Action,
    deadline: Duration,
) {
    let bytes = match proposals::encode(&action.command, &state.current()) {
        Ok(bytes) => bytes,
        Err(error) => return tracing::error!(%error, "a placement command cannot be proposed"),
    };
    // The end of the term cancels this call, and the command may still take effect.
    let cancelled = OnEnd(|| action.event.iter().for_each(audit_unknown_outcome));
    let proposed = raft.propose(RaftGroupId::METADATA, bytes, deadline).await;
    std::mem::forget(cancelled);
    match proposed.map(|proposed| CommandResult::decode(&proposed.result)) {
        Ok(Ok(CommandResult::Placed { partitions_changed })) => {
            let changed = crate::metrics::PLACEMENT_PARTITIONS_CHANGED.get();
            changed.increment(u64::from(partitions_changed));
            match action.event {
                Some(event) => event.emit(),
                None if partitions_changed > 0 => {
                    tracing::info!(partitions_changed, "placement changed")
                }
                None => {}
            }
        }
        Ok(Ok(result)) => tracing::debug!(?result, "the placement command came too late"),
        Ok(Err(error)) => tracing::error!(%error, "unreadable result"),
        Err(error) => {
            tracing::debug!(%error, "cannot commit a placement command");
            // A slow controller hands over while its own demotion is in flight.
            if let Some(event) = &action.event
                && event.operation == "demote_node"
            {
                audit_unknown_outcome(event);
            }
        }
    }
}

fn audit_unknown_outcome(event: &Event) {
    let Event {
        operation,
        resource,
        detail,
        ..
    } = event;
    tracing::info!(target: AUDIT, event = "change", principal = "balancer", operation, resource, outcome = "unknown", detail);
}
