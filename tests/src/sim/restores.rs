//! One seed of backups and restores: work, backups, an outage in which data goes back in time, and
//! an audit.
//!
//! The swarm's checks assume that nothing is ever lost. This scenario has its own ledger, which
//! knows what a set of backups holds.
//!
//! | File | Contents |
//! |:--|:--|
//! | `plan` | what a seed draws first: the nodes, and the kind of each outage |
//! | `ledger`, `run` | what clients have sent and what was acknowledged |
//! | `requests`, `writer`, `clients` | single requests, a transactional producer, and the workload |
//! | `machines`, `operator` | stops and starts, and the commands on a stopped node's directory |
//! | `watch`, `audit` | the checks during a run, and those after each outage |
//! | `backups`, `outage`, `rounds` | the steps of a round, and their order for each kind of outage |

mod audit;
mod backups;
mod clients;
mod ledger;
mod machines;
mod operator;
mod outage;
mod plan;
mod requests;
mod rounds;
mod run;
mod watch;
mod writer;

use std::sync::Arc;

use rivven_core_types::Durability;

use super::checks::panics::Collector;
use super::state::context::RunContext;
use super::swarm::{SwarmReport, add_panics, finish, paused_runtime};
use super::world::cluster::SimCluster;
use plan::Plan;
use run::Run;

/// The nodes that form the cluster. Further ones join it, and stay learners.
const MAX_FOUNDERS: u16 = 3;

/// Runs `seed` on a paused clock in this thread. With `story`, the report has the event log.
///
/// # Errors
/// If the runtime cannot be built.
pub fn run_restores(seed: u64, story: bool) -> std::io::Result<SwarmReport> {
    let runtime = paused_runtime()?;
    let panics = Collector::start();
    let mut report = runtime.block_on(play(seed, story));
    add_panics(&mut report, &panics);
    Ok(report)
}

async fn play(seed: u64, story: bool) -> SwarmReport {
    let plan = Plan::draw(seed);
    let founders = plan.nodes.min(MAX_FOUNDERS);
    let mut cluster = SimCluster::configured(founders, plan.nodes - founders, seed, plan.settings);
    cluster.synchronise_wall_clocks();
    for node in &mut cluster.nodes {
        node.in_service = true;
    }
    let run = Run::new(RunContext::new(cluster, seed, story, Durability::Fsync));
    run.ctx.log(format!("{plan:?}"));
    let watchers = [
        tokio::spawn(watch::watch_nodes(Arc::clone(&run))),
        tokio::spawn(watch::read_committed(Arc::clone(&run))),
    ];
    let recovery_millis = rounds::play(&run, &plan).await;
    watchers.iter().for_each(tokio::task::JoinHandle::abort);
    let mut report = finish(&run.ctx, seed, recovery_millis.unwrap_or(0));
    (report.acked, report.read) = run.ledger().totals();
    if let (Some(violation), Some((_, outage))) = (&mut report.violation, report.steps.last()) {
        violation.detail = format!("{outage}: {}", violation.detail);
    }
    report
}
