//! The controller's background moves. It runs the balancer's policy, drains brokers, rebalances on
//! request, restores preferred leaders, and moves leaderships away from full disks.
//!
//! The goals are stored in the metadata, so a new controller continues where the previous one
//! stopped. Each round plans from the current metadata and starts as many moves as the limits
//! allow. Only the policy keeps timers between rounds. Planning a large cluster is slow, so it runs on an
//! I/O thread and never delays Raft or broker sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{
    BrokerId, FencedState, Gather as _, PartitionId, SharedIoExecutor, TopicId, limits,
};
use rivven_metadata::{
    BalancerCommand, BrokerRecord, ClusterState, Command, MetadataLevel, PlacementCommand,
    ReplicaTarget, TopicRecord,
};
use rivven_placement::{
    Goals, LeaderMove, Limits, Move, Phase, PlacementConfig, PlacementStrategy, Plan, Risk,
};
use rivven_raft_store::RaftHandle;
use std::sync::{Arc, Mutex};

use super::actions::{self, Action};
use super::planner::Planner;
use crate::context::NodeContext;
use crate::controller::layout::{
    Sizes, in_flight, led_by_another, paced, plan_for, rebalance_plan, still_draining,
    waits_for_absent,
};
use crate::controller::log_sizes::{LogSizes, unknown_size};
use crate::environment::blocking;
use crate::load::Shared;
use crate::raft::state_watch::StateWatch;
use crate::sync::lock;
use rivven_core_types::Clock;

/// How often the metadata is checked for work.
const ROUND: Duration = Duration::from_secs(1);
/// How often preferred leaders are restored. The interval is long, so that a flapping broker does
/// not keep taking leaderships.
const LEADER_ROUND: Duration = Duration::from_secs(30);
/// Maximum number of concurrent proposals.
const MAX_PROPOSALS: usize = 500;
/// Timeout of one command.
const COMMAND_DEADLINE: Duration = Duration::from_secs(2);

pub(crate) struct Rebalancer {
    raft: RaftHandle,
    state: StateWatch,
    clock: Arc<dyn Clock>,
    io: SharedIoExecutor,
    config: PlacementConfig,
    limits: Limits,
    log_sizes: Arc<LogSizes>,
    planner: Mutex<Planner>,
}

impl Rebalancer {
    pub(crate) fn new(
        context: &NodeContext,
        log_sizes: Arc<LogSizes>,
        shared: Arc<Shared>,
    ) -> Self {
        Self {
            raft: context.rafts.metadata().clone(),
            state: context.state.clone(),
            clock: Arc::clone(&context.ports.clock),
            io: Arc::clone(&context.ports.io),
            config: context.config.placement.clone(),
            limits: context.config.move_limits.clone(),
            log_sizes,
            planner: Mutex::new(Planner::new(shared, context.config.clone())),
        }
    }

    /// Runs for one term as the controller.
    pub(crate) async fn run(self: Arc<Self>) {
        // A new controller waits a full `LEADER_ROUND` before it first restores preferred leaders.
        tokio::time::sleep(ROUND).await;
        let mut leaders_due = self.clock.now() + LEADER_ROUND;
        lock(&self.planner).reset();
        loop {
            self.move_replicas().await;
            let mut avoided = self.log_sizes.low_disks(&self.state.current());
            avoided.extend(self.state.current().maintenance().map(|(broker, _)| broker));
            if !avoided.is_empty() {
                let avoided = avoided.clone();
                self.carry_out(move |_, state| hand_over(state, &avoided))
                    .await;
            }
            if self.clock.now() >= leaders_due {
                leaders_due = self.clock.now() + LEADER_ROUND;
                if avoided.is_empty() {
                    self.carry_out(|this, state| {
                        let mut changes = even_leaders(state, &this.config);
                        lock(&this.planner).keep_cool(state, &mut changes);
                        changes
                    })
                    .await;
                }
                self.carry_out(move |_, state| Vec::from_iter(bring_leaders_back(state, &avoided)))
                    .await;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// Runs the balancer's policy, and then an operator's drain or rebalance. They take turns, so that
    /// each counts the other's moves against the limits and the free space.
    async fn move_replicas(self: &Arc<Self>) {
        if lock(&self.planner).is_due(self.clock.now(), &self.state.current()) {
            self.carry_out(|this, state| {
                let sizes = this.log_sizes.snapshot(state, 0);
                lock(&this.planner).round(this.clock.now(), this.clock.wall(), state, &sizes)
            })
            .await;
        }
        let Some(goals) = goals(&self.state.current(), &self.config) else {
            return lock(&self.planner).forget_requests();
        };
        self.carry_out(move |this, state| {
            let sizes = this.log_sizes.snapshot(state, unknown_size(&this.limits));
            let fit =
                |moves: &mut _| lock(&this.planner).fit(this.clock.now(), state, &sizes, moves);
            let steps = next_steps(state, &goals, &this.limits, &sizes, fit).into_iter();
            steps.map(|step| Action::requested(state, step)).collect()
        })
        .await;
    }

    /// Runs `find` on an I/O thread with the current metadata, and commits the commands that it
    /// returns.
    async fn carry_out<T: Into<Action> + Send + 'static>(
        self: &Arc<Self>,
        find: impl FnOnce(&Self, &ClusterState) -> Vec<T> + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let found = blocking::run(&self.io, "rivven-plan", move || {
            let commands = find(&this, &this.state.current());
            commands.into_iter().map(Into::into).collect()
        });
        match found.await {
            Ok(actions) => self.commit(actions).await,
            Err(error) => tracing::error!(%error, "cannot plan"),
        }
    }

    async fn commit(&self, actions: Vec<Action>) {
        let commit = |action| actions::commit(&self.raft, &self.state, action, COMMAND_DEADLINE);
        (stream::iter(actions).for_each_concurrent(MAX_PROPOSALS, commit)).await;
    }
}

/// The current placement goals, if a drain or a rebalance is in progress.
fn goals(state: &ClusterState, config: &PlacementConfig) -> Option<Goals> {
    let rebalancing = state.is_rebalancing();
    let wanted = rebalancing || !still_draining(state).is_empty();
    wanted.then(|| Goals {
        racks: rebalancing,
        balance: rebalancing,
        leaders: rebalancing,
        ..Goals::of(config)
    })
}

/// The commands to propose in this round. `fit` drops the moves that do not fit on their targets.
fn next_steps(
    state: &ClusterState,
    goals: &Goals,
    limits: &Limits,
    sizes: &Sizes,
    fit: impl FnOnce(&mut Vec<Move>),
) -> Vec<PlacementCommand> {
    let mut plan = if goals.balance {
        rebalance_plan(state, goals, sizes)
    } else {
        plan_for(state, goals, sizes)
    };
    let planned = plan.moves.len();
    // A reassignment in progress is not overridden merely for balance. The wave, which picks the
    // moves to start, cannot check this: a reassignment that only removes replicas is not among the
    // moves in flight.
    let mut awaited = false;
    plan.moves.retain(|step| {
        let urgent = matches!(step.phase, Phase::Repair | Phase::Drain);
        let free = urgent || state.reassignment(&step.partition).is_none();
        awaited |= !free && !waits_for_absent(state, &step.partition);
        free
    });
    awaited |= !plan.moves.is_empty();
    // A later move for balance relies on the earlier moves of its partition.
    let mut seen = BTreeSet::new();
    plan.moves
        .retain(|step| seen.insert(step.partition) || step.phase <= Phase::Drain);
    fit(&mut plan.moves);
    let in_flight = in_flight(state, sizes);
    crate::metrics::PLACEMENT_MOVES_IN_FLIGHT
        .get()
        .set(count(in_flight.len()));
    crate::metrics::PLACEMENT_MOVES_PLANNED
        .get()
        .set(count(planned));
    let wave = plan.next_safe_wave(&in_flight, limits, |step| risk(state, step));
    if !wave.is_empty() {
        let begin = |step: &Move| change(state, step.partition, |now| step.apply(now));
        return wave.iter().filter_map(begin).collect();
    }
    // Leaders are not balanced while a disk is full, because that would move some back to its
    // broker.
    let is_copying = in_flight
        .iter()
        .any(|step| risk(state, step) != Risk::NoSource);
    let idle = !is_copying && sizes.low_disks.is_empty();
    if goals.balance && idle && !awaited {
        return finish(state, &plan);
    }
    Vec::new()
}

fn risk(state: &ClusterState, step: &Move) -> Risk {
    state
        .partition(&step.partition)
        .map_or(Risk::NoSource, |partition| {
            Risk::of(step.from, &partition.isr, partition.effective_min_isr())
        })
}

/// Builds the command that changes one partition's replicas. Each partition has its own command, so
/// that a stale one does not fail the others.
fn change(
    state: &ClusterState,
    id: PartitionId,
    apply: impl FnOnce(&[BrokerId]) -> Vec<BrokerId>,
) -> Option<PlacementCommand> {
    let partition = state.partition(&id)?;
    let change = ReplicaTarget {
        partition: id,
        partition_epoch: partition.partition_epoch,
        target: Some(apply(state.settled_replicas(partition))),
    };
    Some(PlacementCommand::Reassign {
        changes: vec![change],
    })
}

/// The last phase of a rebalance: the replicas are in place, so balance the leaders, which copies
/// no data.
fn finish(state: &ClusterState, plan: &Plan) -> Vec<PlacementCommand> {
    // Skip partitions whose reassignment still waits for an inactive broker. That reassignment has
    // already chosen their preferred leader.
    let free = |step: &&LeaderMove| state.reassignment(&step.partition).is_none();
    let moves = plan.leader_moves.iter().filter(free);
    let mut commands: Vec<PlacementCommand> = moves
        .take(limits::MAX_PARTITIONS_PER_REQUEST)
        .filter_map(|step| change(state, step.partition, |now| step.apply(now)))
        .collect();
    if commands.is_empty() {
        commands.extend(bring_leaders_back(state, &BTreeSet::new()));
    }
    if commands.is_empty() {
        commands.push(PlacementCommand::SetRebalancing { rebalancing: false });
    }
    commands
}

/// Elects the preferred leaders, except on the brokers that are `avoided`.
fn bring_leaders_back(
    state: &ClusterState,
    avoided: &BTreeSet<BrokerId>,
) -> Option<PlacementCommand> {
    let mut admits = paced();
    let due = led_by_another(state).filter(|p| {
        p.replicas
            .first()
            .is_some_and(|b| !avoided.contains(b) && admits(*b))
    });
    let partitions: Vec<PartitionId> = due
        .map(|partition| partition.id)
        .take(limits::MAX_PARTITIONS_PER_REQUEST)
        .collect();
    (!partitions.is_empty()).then_some(PlacementCommand::ElectPreferred { partitions })
}

/// Moves leaderships from the `avoided` brokers, which have full disks or are in maintenance, to other in-sync
/// replicas. They return afterwards. Below metadata level 16 they do not, because such a
/// replica is first made the preferred leader, and the next call elects it.
fn hand_over(state: &ClusterState, avoided: &BTreeSet<BrokerId>) -> Vec<Command> {
    let may_take_over =
        |b: &BrokerId| state.may_lead(*b) && !state.is_draining(*b) && !avoided.contains(b);
    let (mut commands, mut preferred) = (Vec::new(), Vec::new());
    let keeps_order = state.level() >= MetadataLevel::SIXTEENTH;
    let stuck = state.partitions().filter(|partition| {
        let is_avoided = partition
            .leader
            .is_some_and(|leader| avoided.contains(&leader));
        is_avoided && (keeps_order || state.reassignment(&partition.id).is_none())
    });
    let mut taken = BTreeMap::<BrokerId, usize>::new();
    for partition in stuck {
        let mut in_sync = partition.isr.iter().copied();
        let successor = if partition
            .leader
            .is_some_and(|it| state.is_in_maintenance(it))
        {
            // Any replica is better than one that is about to stop.
            in_sync
                .filter(|b| state.may_lead(*b))
                .min_by_key(|b| (!may_take_over(b), taken.get(b).copied()))
        } else {
            in_sync.find(may_take_over)
        };
        let Some(successor) = successor else {
            continue;
        };
        *taken.entry(successor).or_default() += 1;
        let first = partition.replicas.first();
        if first.is_some_and(|first| may_take_over(first) && partition.isr.contains(first)) {
            preferred.push(partition.id);
        } else if keeps_order {
            commands.push(Command::Balance(BalancerCommand::HandOver {
                partition: partition.id,
                partition_epoch: partition.partition_epoch,
                to: successor,
            }));
        } else {
            let reorder = change(state, partition.id, |now| {
                let others = now.iter().copied().filter(|b| *b != successor);
                std::iter::once(successor).chain(others).collect()
            });
            commands.extend(reorder.map(Command::Place));
        }
        if commands.len().max(preferred.len()) >= limits::MAX_PARTITIONS_PER_REQUEST {
            break;
        }
    }
    if !preferred.is_empty() {
        let partitions = preferred;
        commands.push(Command::Place(PlacementCommand::ElectPreferred {
            partitions,
        }));
    }
    commands
}

/// Balances the preferred leaders of the topics placed by [`PlacementStrategy::Balanced`]. Topic
/// creation cannot keep them balanced when nodes are added and topics deleted later. No data is
/// copied. This runs only while all brokers are active and no replicas are moving, because an
/// inactive broker regains its leaderships when it returns.
fn even_leaders(state: &ClusterState, config: &PlacementConfig) -> Vec<PlacementCommand> {
    let balanced = PlacementStrategy::Balanced.to_string();
    let placed_so = |topic: &&TopicRecord| {
        let placement = topic.placement.as_ref();
        placement.is_some_and(|placement| placement.strategy == balanced)
    };
    let topics: BTreeSet<TopicId> = state.topics().filter(placed_so).map(|t| t.id).gather();
    let present = |b: &BrokerRecord| b.is_active() || b.state == FencedState::Removed;
    // A drained broker keeps its draining flag, even after removal, so only brokers that still have
    // replicas count.
    let idle = !state.is_rebalancing()
        && still_draining(state).is_empty()
        && state.reassignments().next().is_none()
        && state.slow_brokers().next().is_none()
        && state.brokers().all(present);
    if topics.is_empty() || !idle {
        return Vec::new();
    }
    let goals = Goals {
        racks: false,
        balance: false,
        leaders_of: Some(topics),
        ..Goals::of(config)
    };
    let plan = plan_for(state, &goals, &Sizes::default());
    // Lost replicas are not replaced here.
    if !plan.moves.is_empty() {
        return Vec::new();
    }
    let mut admits = paced();
    let moves = plan.leader_moves.iter().filter(|step| admits(step.to));
    moves
        .take(limits::MAX_PARTITIONS_PER_REQUEST)
        .filter_map(|step| change(state, step.partition, |now| step.apply(now)))
        .collect()
}

/// Converts a count to a gauge value.
fn count(n: usize) -> f64 {
    f64::from(u32::try_from(n).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
