//! `/placement/plan`: the moves that a rebalance would make.

use axum::extract::State;
use axum::http::Uri;
use axum::response::IntoResponse as _;
use comfy_table::CellAlignment;
use rivven_cluster::coordinator::Balancing;
use rivven_cluster::placement::{Limits, Plan, Stats};
use serde::Serialize;

use super::Admin;
use super::names::Names;
use super::parameters::Parameters;
use super::reply::{Reply, json, render, table};

/// Maximum number of moves that the text form of a plan lists.
const MAX_MOVES_SHOWN: usize = 50;

/// `GET /placement/plan[?format=json]`.
pub(super) async fn show(State(admin): State<Admin>, uri: Uri) -> Reply {
    let is_json = Parameters::lenient(&uri)?.get("format") == Some("json");
    render(move || {
        let (coordinator, config) = (&admin.coordinator, admin.coordinator.config());
        let plan = Balancing::of(coordinator).rebalance_plan();
        let names = Names::of(coordinator);
        if is_json {
            json(&NamedPlan::of(&plan, &names))
        } else {
            Ok(text(&plan, &names, &config.move_limits).into_response())
        }
    })
    .await
}

fn text(plan: &Plan, names: &Names, limits: &Limits) -> String {
    let mut lines = Vec::new();
    if plan.is_empty() && plan.shortages.is_empty() {
        lines.push("Nothing to do.\n".to_owned());
    }
    let change = |(before, after): (u64, u64)| format!("{before} -> {after}");
    let nodes = plan.nodes.iter().map(|node| {
        [
            names.broker(node.node),
            change(node.replicas),
            change(node.leaders),
            node.incoming.to_string(),
            node.outgoing.to_string(),
            node.node.to_string(),
        ]
    });
    let header = ["NODE", "REPLICAS", "LEADERS", "IN", "OUT", "BROKER"];
    lines.push(table(header, nodes, CellAlignment::Right));
    let pair = |what: &str, pick: fn(&Stats) -> String| {
        format!("{what:22} {} -> {}", pick(&plan.before), pick(&plan.after))
    };
    lines.extend([
        pair("replicas per node", |s| {
            format!("{}..{}", s.replicas.0, s.replicas.1)
        }),
        pair("leaders per node", |s| {
            format!("{}..{}", s.leaders.0, s.leaders.1)
        }),
        pair("missing replicas", |s| s.missing.to_string()),
        pair("replicas to drain", |s| s.to_drain.to_string()),
        pair("rack violations", |s| s.rack_violations.to_string()),
    ]);
    // Leaders report log sizes only to the controller, so other nodes see 0 bytes.
    let bytes = match plan.bytes() {
        0 => String::new(),
        bytes => format!(" ({bytes} bytes)"),
    };
    lines.push(format!(
        "\n{} replicas move{bytes} in {} waves, {} preferred leaders change",
        plan.moves.len(),
        plan.waves(limits).len(),
        plan.leader_moves.len()
    ));
    for step in plan.moves.iter().take(MAX_MOVES_SHOWN) {
        let from = step.from.map(|id| names.broker(id));
        lines.push(format!(
            "  {:8} {}: {} -> {}",
            step.phase.to_string(),
            names.partition(step.partition),
            from.as_deref().unwrap_or("(missing)"),
            names.broker(step.to)
        ));
    }
    if let more @ 1.. = plan.moves.len().saturating_sub(MAX_MOVES_SHOWN) {
        lines.push(format!("  and {more} more (--json shows all)"));
    }
    lines.extend(plan.shortages.iter().map(|s| format!("SHORTAGE: {s}")));
    lines.join("\n") + "\n"
}

#[derive(Serialize)]
struct NamedPlan {
    version: u64,
    moves: Vec<Move>,
    leader_moves: Vec<LeaderMove>,
    before: Balance,
    after: Balance,
    shortages: Vec<String>,
}

#[derive(Serialize)]
struct Move {
    partition: String,
    from: Option<String>,
    to: String,
    phase: String,
    bytes: u64,
}

#[derive(Serialize)]
struct LeaderMove {
    partition: String,
    from: String,
    to: String,
}

#[derive(Serialize)]
struct Balance {
    replicas_min: u64,
    replicas_max: u64,
    leaders_min: u64,
    leaders_max: u64,
    missing: u64,
    to_drain: u64,
    rack_violations: u64,
}

impl NamedPlan {
    fn of(plan: &Plan, names: &Names) -> Self {
        let moves = plan.moves.iter().map(|step| Move {
            partition: names.partition(step.partition),
            from: step.from.map(|id| names.broker(id)),
            to: names.broker(step.to),
            phase: step.phase.to_string(),
            bytes: step.bytes,
        });
        let leader_moves = plan.leader_moves.iter().map(|step| LeaderMove {
            partition: names.partition(step.partition),
            from: names.broker(step.from),
            to: names.broker(step.to),
        });
        let balance = |stats: &Stats| Balance {
            replicas_min: stats.replicas.0,
            replicas_max: stats.replicas.1,
            leaders_min: stats.leaders.0,
            leaders_max: stats.leaders.1,
            missing: stats.missing,
            to_drain: stats.to_drain,
            rack_violations: stats.rack_violations,
        };
        Self {
            version: plan.base_version,
            moves: moves.collect(),
            leader_moves: leader_moves.collect(),
            before: balance(&plan.before),
            after: balance(&plan.after),
            shortages: plan.shortages.iter().map(ToString::to_string).collect(),
        }
    }
}
