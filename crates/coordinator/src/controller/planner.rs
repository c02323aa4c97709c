//! Runs the balancer's policy on the controller, and turns its proposals into commands.

mod absences;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    BrokerId, FencedState, Gather as _, MonoTime, MoveReason, PartitionId, PartitionState,
    UnixMillis,
};
use rivven_metadata::{
    BalancerCommand, BalancerMode, BalancerOptions, ClusterState, PlacementCommand, ReplicaTarget,
};
use rivven_placement::balancer::{self, Balancer, Cancellation, Cluster, Proposal, Step, Transfer};
use rivven_placement::{Move, Phase};

use super::actions::{self, Action};
use super::layout::Sizes;
use super::layout::paced;
use crate::config::CoordinatorConfig;
use crate::load::reports::{Outlook, Planned};
use crate::load::{Shared, settings};
use crate::sync::lock;

/// While nothing is to do, a plan is made once in this time per partition, within the next two bounds.
const IDLE_PAUSE_PER_PARTITION: Duration = Duration::from_millis(1);
const MIN_IDLE_PAUSE: Duration = Duration::from_secs(2);
const MAX_IDLE_PAUSE: Duration = Duration::from_secs(60);

/// What a plan was made for. A change needs a new plan at once.
#[derive(Debug, PartialEq, Eq)]
struct Occasion {
    active: Vec<BrokerId>,
    in_maintenance: Vec<BrokerId>,
    options: BalancerOptions,
}

impl Occasion {
    fn of(state: &ClusterState) -> Self {
        let active = state.brokers().filter(|broker| broker.is_active());
        Self {
            active: active.map(|broker| broker.id).collect(),
            in_maintenance: state.maintenance().map(|(broker, _)| broker).collect(),
            options: state.balancer_options(),
        }
    }
}

/// The policy of one term of the controller.
#[derive(Debug)]
pub(crate) struct Planner {
    shared: Arc<Shared>,
    config: CoordinatorConfig,
    balancer: Option<Balancer>,
    /// The last plan, if it found nothing to do, and until when it holds.
    idle: Option<(Occasion, MonoTime)>,
    /// The copies that ran or were proposed in the last round.
    copies: Vec<Transfer>,
}

impl Planner {
    pub(crate) const fn new(shared: Arc<Shared>, config: CoordinatorConfig) -> Self {
        Self {
            shared,
            config,
            balancer: None,
            idle: None,
            copies: Vec::new(),
        }
    }

    /// Forgets the timers, because another controller may have seen what this one has not.
    pub(crate) fn reset(&mut self) {
        (self.balancer, self.idle) = (None, None);
        self.copies.clear();
    }

    /// Whether [`Self::round`] has anything to look at.
    pub(crate) fn is_due(&mut self, now: MonoTime, state: &ClusterState) -> bool {
        // Even with the mode `off`, a hopeless copy of a drain is cancelled.
        if state.reassignments().next().is_some() || !self.copies.is_empty() {
            return true;
        }
        if state.balancer_options().mode == BalancerMode::Off || state.broker_count() < 2 {
            self.reset();
            lock(&self.shared.loads).automatic = Outlook::default();
            return false;
        }
        (self.idle.as_ref())
            .is_none_or(|(occasion, until)| now >= *until || *occasion != Occasion::of(state))
    }

    fn view(&self, now: MonoTime, state: &ClusterState, sizes: &Sizes) -> Cluster {
        let reports = lock(&self.shared.loads).reports();
        view::cluster(state, &reports, sizes, now)
    }

    fn note_ends(&mut self, state: &ClusterState, running: &[Transfer]) {
        let key = |copy: &Transfer| (copy.partition, copy.to);
        let keys: BTreeSet<_> = running.iter().map(key).gather();
        for copy in std::mem::replace(&mut self.copies, running.to_vec()) {
            if !keys.contains(&key(&copy)) {
                actions::note_end(state, &copy);
            }
        }
    }

    /// Plans, and returns what to commit. That takes time in a large cluster.
    pub(crate) fn round(
        &mut self,
        now: MonoTime,
        wall: UnixMillis,
        state: &ClusterState,
        sizes: &Sizes,
    ) -> Vec<Action> {
        let options = state.balancer_options();
        let mut cluster = self.view(now, state, sizes);
        cluster.absences = absences::stored(state, wall);
        self.note_ends(state, &cluster.transfers);
        let balancer = (self.balancer).get_or_insert_with(|| Balancer::resuming(state.filling()));
        let mut proposal =
            balancer.plan(now.since_origin(), &cluster, &settings(&self.config, state));
        let mut actions = cancellations(state, &cluster, &proposal);
        if options.may_act() {
            let mut admits = paced();
            let leaders = proposal.leaders.iter().filter(|step| admits(step.to));
            for step in proposal.start.iter().chain(leaders) {
                balancer.note_started(now.since_origin(), step);
                actions.extend(start(state, step));
            }
            let copy =
                |s: &Step| Transfer::new(s.partition, Some(s.from), s.to, Some(s.reason), s.bytes);
            self.copies.extend(proposal.start.iter().map(copy));
            actions.extend(marks(state, balancer));
        } else if options.mode == BalancerMode::Off {
            proposal = Proposal::default();
        }
        let notes = absences::commands(state, &proposal.absences, wall);
        actions.extend(notes.into_iter().map(Action::silent));
        let partitions = u32::try_from(state.partition_count()).unwrap_or(u32::MAX);
        let pause = (IDLE_PAUSE_PER_PARTITION * partitions).clamp(MIN_IDLE_PAUSE, MAX_IDLE_PAUSE);
        let is_idle = actions.is_empty() && cluster.transfers.is_empty();
        self.idle = is_idle.then(|| (Occasion::of(state), now + pause));

        let planned = |is_copy: bool| {
            move |step: &Step| Planned {
                partition: step.partition,
                from: Some(step.from),
                to: step.to,
                reason: step.reason,
                bytes: is_copy.then_some(step.bytes),
            }
        };
        let copies = proposal.copies.iter().map(planned(true));
        lock(&self.shared.loads).automatic = Outlook {
            planned: copies
                .chain(proposal.leaders.iter().map(planned(false)))
                .collect(),
            obstacles: proposal.obstacles,
        };
        actions
    }

    /// Keeps those `moves` of a drain or a rebalance that fit on their targets.
    pub(crate) fn fit(
        &self,
        now: MonoTime,
        state: &ClusterState,
        sizes: &Sizes,
        moves: &mut Vec<Move>,
    ) {
        let cluster = self.view(now, state, sizes);
        let obstacles = balancer::fit(moves, &cluster, &settings(&self.config, state));
        let mut loads = lock(&self.shared.loads);
        let planned = |step: &Move| Planned {
            partition: step.partition,
            from: step.from,
            to: step.to,
            reason: match step.phase {
                Phase::Repair | Phase::Drain
                    if step.from.is_some_and(|from| state.is_draining(from)) =>
                {
                    MoveReason::Drain
                }
                _ => MoveReason::Rebalance,
            },
            bytes: Some(
                loads
                    .of_partition(&step.partition)
                    .map_or(0, |usage| usage.bytes),
            ),
        };
        let planned = moves.iter().map(planned).collect();
        loads.requested = Outlook { planned, obstacles };
    }

    /// Notes that no drain or rebalance is in progress.
    pub(crate) fn forget_requests(&self) {
        lock(&self.shared.loads).requested = Outlook::default();
    }

    /// Drops the `changes` of preferred leaders that the balancer would undo, or must not allow: those
    /// that make a node hot, and those of pinned topics.
    pub(crate) fn keep_cool(&self, state: &ClusterState, changes: &mut Vec<PlacementCommand>) {
        if changes.is_empty() {
            return;
        }
        let (options, loads) = (state.balancer_options(), lock(&self.shared.loads).reports());
        let rate = |id: &PartitionId| {
            loads
                .of_partition(id)
                .map_or(0, |usage| usage.rate_in + usage.rate_out)
        };
        let mut traffic: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for partition in state.partitions() {
            *traffic.entry(partition.replicas[0]).or_default() += rate(&partition.id);
        }
        let active = || state.brokers().filter(|broker| broker.is_active());
        let weight = active()
            .map(|broker| u64::from(broker.info.weight))
            .sum::<u64>()
            .max(1);
        let per_weight = traffic.values().sum::<u64>() / weight;
        let mut stays_cool = |change: &ReplicaTarget| {
            let to = change
                .target
                .iter()
                .flatten()
                .next()
                .and_then(|to| state.broker(*to))?;
            let share = per_weight * u64::from(to.info.weight);
            let (own, more) = (traffic.entry(to.id).or_default(), rate(&change.partition));
            let most = share + (share / 10).max(options.hot_min_rate / 2);
            let is_allowed = more == 0 || *own + more <= most || options.mode != BalancerMode::Auto;
            (is_allowed && !state.is_pinned(change.partition.topic)).then(|| *own += more)
        };
        changes.retain(|command| match command {
            PlacementCommand::Reassign { changes } => {
                changes.iter().all(|change| stays_cool(change).is_some())
            }
            _ => true,
        });
    }
}

fn target(partition: &PartitionState, target: Option<Vec<BrokerId>>) -> ReplicaTarget {
    ReplicaTarget {
        partition: partition.id,
        partition_epoch: partition.partition_epoch,
        target,
    }
}

fn start(state: &ClusterState, step: &Step) -> Option<Action> {
    let partition = state.partition(&step.partition)?;
    let change = target(
        partition,
        Some(step.apply(state.settled_replicas(partition))),
    );
    Some(Action::moving(state, change, step.reason))
}

/// Gives up the copies that the policy finds hopeless, and the automatic ones unless the mode is `auto`.
fn cancellations(state: &ClusterState, cluster: &Cluster, proposal: &Proposal) -> Vec<Action> {
    let hopeless = proposal.cancel.iter().map(|(running, why)| {
        let why = match why {
            Cancellation::TargetDown => "its target is down",
            Cancellation::TargetFull => "its target is running out of space",
            Cancellation::Stalled => "it has stopped gaining on its leader",
            _ => "the replica that it was to replace is back",
        };
        (running, why)
    });
    let is_auto = state.balancer_options().mode == BalancerMode::Auto;
    let is_unwanted =
        |running: &&Transfer| !is_auto && running.reason.is_some_and(MoveReason::is_automatic);
    let unwanted = cluster.transfers.iter().filter(is_unwanted);
    let all = unwanted
        .map(|running| (running, "the mode is no longer auto"))
        .chain(hopeless);
    // A second command for a partition would carry a stale epoch.
    let by_partition: BTreeMap<PartitionId, _> =
        all.map(|cancel| (cancel.0.partition, cancel)).gather();
    let undo = |(running, why): (&Transfer, &str)| {
        let (partition, change) = (
            state.partition(&running.partition)?,
            state.reassignment(&running.partition)?,
        );
        let back = |b: &BrokerId| {
            if *b == running.to {
                running.from
            } else {
                Some(*b)
            }
        };
        let rest: Vec<BrokerId> = change.target.iter().filter_map(back).collect();
        let has_others = rest.iter().any(|b| !change.original.contains(b));
        let command = BalancerCommand::Undo {
            change: target(partition, has_others.then_some(rest)),
        };
        Some(Action::cancelling(state, command, running, why))
    };
    by_partition.into_values().filter_map(undo).collect()
}

/// Stores which brokers are to be filled.
fn marks(state: &ClusterState, balancer: &Balancer) -> Vec<Action> {
    let is_member = |id: &BrokerId| {
        state
            .broker(*id)
            .is_some_and(|b| b.state != FencedState::Removed)
    };
    let wanted: Vec<BrokerId> = balancer.filling().filter(is_member).collect();
    let stored: Vec<BrokerId> = state.filling().collect();
    let added = wanted
        .iter()
        .filter(|id| !stored.contains(id))
        .map(|id| (*id, true));
    let ended = stored
        .iter()
        .filter(|id| !wanted.contains(id))
        .map(|id| (*id, false));
    let mark = |(broker, filling)| Action::silent(BalancerCommand::SetFilling { broker, filling });
    added.chain(ended).map(mark).collect()
}
