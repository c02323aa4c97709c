//! `/placement`: shows and starts moves of replicas and leaders.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse as _;
use rivven_cluster::coordinator::{ClusterCoordinator, CoordinatorError};
use rivven_cluster::types::{NodeName, TopicName};
use rivven_health::model::Staleness;
use serde::Serialize;

use super::Admin;
use super::names::{Names, with_ids};
use super::parameters::{Parameters, parse};
use super::probes::staleness;
use super::reply::{Refusal, Reply, done, json, render};

/// The deadline of a command. It is shorter than the timeouts of the admin port.
const COMMAND_DEADLINE: Duration = Duration::from_secs(4);

#[derive(Serialize)]
struct Placement {
    rebalancing: bool,
    reassigning: usize,
    under_min_isr: usize,
    not_preferred: usize,
    draining: Vec<Draining>,
    moves: Vec<Move>,
    stale: Option<Staleness>,
}

#[derive(Serialize)]
struct Draining {
    node: NodeName,
    replicas: usize,
}

#[derive(Serialize)]
struct Move {
    partition: String,
    /// The target replicas that are not in the ISR yet.
    copying_to: Vec<String>,
    /// Those of them that are not active, and therefore make no progress.
    inactive: Vec<String>,
    /// Whether the partition has no leader to copy from.
    offline: bool,
}

/// `GET /placement[?format=json]`.
pub(super) async fn show(State(admin): State<Admin>, uri: Uri) -> Reply {
    let is_json = Parameters::lenient(&uri)?.get("format") == Some("json");
    render(move || {
        let status = admin.coordinator.placement_status();
        let draining = status.draining.into_iter();
        let draining = draining.map(|(node, replicas)| Draining { node, replicas });
        let placement = Placement {
            rebalancing: status.rebalancing,
            reassigning: status.reassigning,
            under_min_isr: status.under_min_isr,
            not_preferred: status.not_preferred,
            draining: draining.collect(),
            moves: moves(&admin.coordinator),
            stale: staleness(&admin),
        };
        if is_json {
            json(&placement)
        } else {
            Ok(text(&placement, &admin.coordinator).into_response())
        }
    })
    .await
}

fn moves(coordinator: &ClusterCoordinator) -> Vec<Move> {
    let (state, names) = (coordinator.cluster_state(), Names::of(coordinator));
    let moves = state.reassignments().filter_map(|(id, reassignment)| {
        let isr = &state.partition(id)?.isr;
        let target = reassignment.target.iter().copied();
        let copying = target.filter(|broker| !isr.contains(broker));
        let inactive = copying.clone().filter(|broker| !state.is_active(*broker));
        Some(Move {
            partition: names.partition(*id),
            copying_to: copying.map(|broker| names.broker(broker)).collect(),
            inactive: inactive.map(|broker| names.broker(broker)).collect(),
            offline: isr.is_empty(),
        })
    });
    moves.collect()
}

fn text(placement: &Placement, coordinator: &ClusterCoordinator) -> String {
    let mut lines = Vec::new();
    if let Some(Staleness { reason, .. }) = &placement.stale {
        lines.push(format!(
            "STALE: this node's view may be out of date, because {reason}"
        ));
    }
    let rebalancing = if placement.rebalancing { "yes" } else { "no" };
    lines.extend([
        format!("rebalancing          {rebalancing}"),
        format!("partitions on the way {}", placement.reassigning),
        format!("leaders not preferred {}", placement.not_preferred),
    ]);
    if placement.under_min_isr > 0 {
        lines.push(format!(
            "{} partitions are under min ISR: their in-sync replicas do not move",
            placement.under_min_isr
        ));
    }
    for Draining { node, replicas } in &placement.draining {
        let line = format!("draining {node}: {replicas} replicas left");
        lines.push(with_ids(coordinator, &line, std::slice::from_ref(node)));
    }
    lines.join("\n") + "\n"
}

fn failed(admin: &Admin, error: &CoordinatorError) -> Refusal {
    Names::of(&admin.coordinator).refusal(StatusCode::CONFLICT, error)
}

/// `POST /placement/drain?node=NAME&draining=BOOL`.
pub(super) async fn drain(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["node", "draining"])?;
    let node: NodeName = parameters.required("node")?;
    let draining = parameters.required("draining")?;
    let coordinator = &admin.coordinator;
    let set = coordinator.set_draining(&node, draining, COMMAND_DEADLINE);
    set.await.map_err(|e| failed(&admin, &e))?;
    let message = match draining {
        true => format!("{node} is being drained"),
        false => format!("{node} may be given replicas again"),
    };
    done(is_json, with_ids(coordinator, &message, &[node]))
}

/// `POST /placement/rebalance?active=BOOL`.
pub(super) async fn rebalance(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["active"])?;
    let active = parameters.required("active")?;
    let set = admin.coordinator.rebalance(active, COMMAND_DEADLINE);
    set.await.map_err(|e| failed(&admin, &e))?;
    if active {
        done(is_json, "the cluster is being rebalanced")
    } else {
        done(is_json, "no further moves will be started")
    }
}

/// `POST /placement/elect-preferred`.
pub(super) async fn elect(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (_, is_json) = Parameters::of_change(&uri, &[])?;
    let elected = admin.coordinator.elect_preferred(COMMAND_DEADLINE);
    let changed = elected.await.map_err(|e| failed(&admin, &e))?;
    done(is_json, format!("{changed} leaders changed"))
}

/// `POST /placement/reassign?topic=NAME&partition=INDEX&nodes=A,B`. No nodes cancel the move.
pub(super) async fn reassign(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["topic", "partition", "nodes"])?;
    let topic: TopicName = parameters.required("topic")?;
    let partition: u32 = parameters.required("partition")?;
    let nodes: String = parameters.required("nodes")?;
    let names = nodes.split(',').filter(|name| !name.is_empty());
    let names = names.map(|name| parse("nodes", name));
    let names: Vec<NodeName> = names.collect::<Result<_, _>>()?;
    let to = (!names.is_empty()).then_some(names.as_slice());
    let coordinator = &admin.coordinator;
    let started = coordinator.reassign(&topic, partition, to, COMMAND_DEADLINE);
    started.await.map_err(|e| failed(&admin, &e))?;
    let message = match to {
        Some(_) => format!("{topic}-{partition} is being moved to {nodes}"),
        None => format!("{topic}-{partition} keeps its original replicas"),
    };
    done(is_json, with_ids(coordinator, &message, &names))
}

/// `POST /placement/add-partitions?topic=NAME&total=COUNT`.
pub(super) async fn add_partitions(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["topic", "total"])?;
    let topic: TopicName = parameters.required("topic")?;
    let total: u32 = parameters.required("total")?;
    let coordinator = &admin.coordinator;
    let added = coordinator.add_partitions(&topic, total, None, COMMAND_DEADLINE);
    added.await.map_err(|e| failed(&admin, &e))?;
    done(is_json, format!("{topic} has {total} partitions"))
}
