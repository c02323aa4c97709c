//! Demotes the nodes that are much slower than the others, and lets them return. Ends each maintenance
//! in time. A node that is demoted or in maintenance hands over the Raft groups that it leads.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rivven_core_types::{Ailment, BrokerId, FencedState};
use rivven_metadata::{BalancerCommand, BalancerMode, BrokerRecord, ClusterState};
use rivven_placement::balancer::{Triage, Vitals};

use super::{maintenance, status};
use crate::controller::actions::{self, Action};
use crate::jobs::OnEnd;
use crate::load::reports::Loads;
use crate::load::settings;
use crate::node::ClusterCoordinator;
use crate::sync::lock;

const INTERVAL: Duration = Duration::from_millis(500);

/// Timeout of a command. The controller itself may be the node with the slow disk.
const COMMAND_DEADLINE: Duration = Duration::from_secs(10);

/// How long a controller that demotes itself gives its voters to receive that command.
const REPLICATION_TIME: Duration = Duration::from_millis(250);

/// Runs for one term as the controller, and then discards the reports.
pub(crate) async fn run(node: ClusterCoordinator) {
    let _discard = OnEnd(|| {
        *lock(&node.inner.balancer.loads) = Loads::default();
        crate::metrics::BALANCER_BYTES_LEFT.get().set(0.0);
    });
    let mut triage = None;
    loop {
        tokio::time::sleep(node.config().session.paced(INTERVAL)).await;
        if super::is_in_charge(&node) {
            let state = node.cluster_state();
            let resumed = || Triage::resuming(state.slow_brokers());
            round(&node, &state, triage.get_or_insert_with(resumed)).await;
        }
    }
}

async fn round(node: &ClusterCoordinator, state: &ClusterState, triage: &mut Triage) {
    let (mut actions, own) = {
        let (now, mut loads) = (node.now(), lock(&node.inner.balancer.loads));
        let describe = |broker: &BrokerRecord| {
            let mut vitals = Vitals::new(broker.id);
            (vitals.is_up, vitals.process) = (broker.is_active(), broker.node_epoch.get());
            vitals.starves_followers = loads.starving.contains(&broker.id);
            if let Some(report) = loads.of_node(now, broker) {
                (vitals.sync, vitals.cpu_wait) = (report.sync, report.cpu_wait);
                vitals.round_trips.clone_from(&report.round_trips);
            }
            vitals
        };
        let members = state
            .brokers()
            .filter(|broker| broker.state != FencedState::Removed);
        let vitals: Vec<Vitals> = members.map(describe).collect();
        loads.starving.clear();
        loads.slow = triage.judge(now.since_origin(), &vitals, &settings(node.config(), state));
        if state.balancer_options().mode == BalancerMode::Off {
            loads
                .slow
                .retain(|_, ailment| *ailment == Ailment::Replication);
        }
        let symptom = |broker, ailment| status::symptom(state, &loads, now, broker, ailment);
        let own = node.session().local.map(|local| local.id);
        let own =
            own.filter(|own| loads.slow.contains_key(own) && state.balancer_options().may_act());
        (due(state, &loads.slow, symptom), own)
    };
    for (broker, left) in maintenance::times_left(node, state) {
        if left.is_zero() {
            actions.push(Action::ending_maintenance(state, broker));
        }
    }
    let (raft, watch) = (node.context().rafts.metadata(), &node.context().state);
    let commits = actions
        .into_iter()
        .map(|action| actions::commit(raft, watch, action, COMMAND_DEADLINE));
    // A controller with a slow disk would take seconds to learn that its demotion is committed.
    let step_down = async {
        if let Some(own) = own {
            tokio::time::sleep(REPLICATION_TIME).await;
            hand_over(node, own).await;
        }
    };
    join(join_all(commits), step_down).await;
}

fn due(
    state: &ClusterState,
    slow: &BTreeMap<BrokerId, Ailment>,
    symptom: impl Fn(BrokerId, Ailment) -> String,
) -> Vec<Action> {
    let options = state.balancer_options();
    // A leader that starves its followers stops all writes, so it gives way in any mode.
    let is_urgent = |id: &BrokerId| slow.get(id) == Some(&Ailment::Replication);
    let may_return = |id: &BrokerId| {
        !is_urgent(id) && (options.mode != BalancerMode::Auto || !slow.contains_key(id))
    };
    let restored = state
        .slow_brokers()
        .map(|(broker, _)| broker)
        .filter(may_return);
    let mut actions: Vec<Action> = restored
        .map(|broker| Action::restoring(state, broker))
        .collect();
    let active = state.brokers().filter(|broker| broker.is_active()).count();
    let slow: Vec<_> = slow
        .iter()
        .filter(|(broker, _)| state.is_active(**broker))
        .collect();
    // Other nodes may have gone down since, and the metadata would then refuse every command.
    if 2 * slow.len() >= active {
        return actions;
    }
    for (&broker, &ailment) in slow {
        if !options.may_act() && !is_urgent(&broker) {
            continue;
        }
        if !state.is_slow(broker) {
            actions.push(Action::demoting(
                state,
                broker,
                ailment,
                &symptom(broker, ailment),
            ));
        } else if state.is_demotion_due(broker) {
            actions.push(Action::silent(BalancerCommand::Demote { broker, ailment }));
        }
    }
    actions
}

/// While this node is demoted or in maintenance, hands over each Raft group that it leads. Runs until the node stops.
pub(crate) async fn shun_leadership(node: ClusterCoordinator) {
    let mut states = node.watch_cluster_state();
    loop {
        let own = states
            .borrow_and_update()
            .broker_by_name(node.context().name())
            .map(|own| own.id);
        let must_shun = |own: &BrokerId| {
            let state = node.cluster_state();
            state.is_slow(*own) || state.is_in_maintenance(*own)
        };
        if let Some(own) = own.filter(must_shun) {
            hand_over(&node, own).await;
            tokio::time::sleep(INTERVAL).await;
        } else if states.changed().await.is_err() {
            return;
        }
    }
}

async fn hand_over(node: &ClusterCoordinator, own: BrokerId) {
    let state = node.cluster_state();
    for raft in node.context().rafts.iter().filter(|raft| raft.is_leader()) {
        let Ok(members) = raft.membership() else {
            continue;
        };
        let is_fit = |b: &BrokerRecord| b.id != own && state.may_lead(b.id);
        let fit = (members.voters.iter())
            .filter(|voter| state.broker_by_name(&voter.name).is_some_and(is_fit));
        // The voter that has responded last is not the one behind a bad link.
        let successor = fit.min_by_key(|voter| {
            members
                .silent_for
                .get(&voter.raft_id)
                .unwrap_or(&Duration::MAX)
        });
        if let Some(successor) = successor
            && let Err(error) = raft.transfer_leadership(&successor.name).await
        {
            tracing::debug!(group = %raft.group(), %error, "this node cannot hand over its leadership");
        }
    }
}
