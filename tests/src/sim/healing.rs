//! One seed of self-healing: a scenario in which no operator acts, and then the checks that the
//! cluster is whole and at rest. The balancer's delays are seconds here instead of minutes.
//!
//! | File | Contents |
//! |:--|:--|
//! | `run` | the cluster, its topics and its producers |
//! | `watch` | the moves and demotions so far, and the invariants that always hold |
//! | `losses`, `loads`, `ailments`, `zones` | the scenarios |
//! | `ending` | the checks after every scenario |

mod ailments;
mod ending;
mod loads;
mod losses;
mod run;
mod watch;
mod zones;

use std::sync::Arc;

use tokio::task::JoinSet;

use super::checks::observer::{observe, watch_in_sync_sets};
use super::checks::panics::Collector;
use super::swarm::{SwarmReport, add_panics, finish, paused_runtime};
use super::world::cluster::CLEANUP;
use run::Run;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    NewNode,
    LostNode,
    LostNodeWithoutSpace,
    RollingRestart,
    Outage,
    ReturnDuringRepair,
    FullRack,
    HotNode,
    HotPartition,
    SlowDisk,
    LossyNode,
    OneSidedLink,
    FrozenNode,
    Mixture,
    LostRacks,
    Maintenance,
    StarvedFollowers,
}

/// The seeds take turns.
const SCENARIOS: [Scenario; 14] = [
    Scenario::NewNode,
    Scenario::LostNode,
    Scenario::LostNodeWithoutSpace,
    Scenario::RollingRestart,
    Scenario::Outage,
    Scenario::ReturnDuringRepair,
    Scenario::FullRack,
    Scenario::HotNode,
    Scenario::HotPartition,
    Scenario::SlowDisk,
    Scenario::LossyNode,
    Scenario::OneSidedLink,
    Scenario::FrozenNode,
    Scenario::Mixture,
];

const ZONE_SCENARIOS: [Scenario; 3] = [
    Scenario::LostRacks,
    Scenario::Maintenance,
    Scenario::StarvedFollowers,
];

/// Runs `seed` on a paused clock in this thread. With `story`, the report has the event log.
///
/// # Errors
/// If the runtime cannot be built.
pub fn run_healing(seed: u64, story: bool) -> std::io::Result<SwarmReport> {
    run_one_of(&SCENARIOS, seed, story)
}

/// Like [`run_healing`], with six nodes in three racks.
///
/// # Errors
/// If the runtime cannot be built.
pub fn run_zones(seed: u64, story: bool) -> std::io::Result<SwarmReport> {
    run_one_of(&ZONE_SCENARIOS, seed, story)
}

fn run_one_of(scenarios: &[Scenario], seed: u64, story: bool) -> std::io::Result<SwarmReport> {
    let turn = usize::try_from(seed % scenarios.len() as u64).unwrap_or(0);
    let runtime = paused_runtime()?;
    let panics = Collector::start();
    let mut report = runtime.block_on(play(scenarios[turn], seed, story));
    add_panics(&mut report, &panics);
    Ok(report)
}

async fn play(scenario: Scenario, seed: u64, story: bool) -> SwarmReport {
    let run = Run::new(seed, story, scenario == Scenario::FullRack);
    if ZONE_SCENARIOS.contains(&scenario) {
        zones::assign_racks(&run);
    }
    run.ctx.log(format!("{scenario:?}"));
    run.ctx.count(&format!("fault: {scenario:?}"));
    let mut watchers = JoinSet::new();
    watchers.spawn(observe(Arc::clone(&run.ctx)));
    watchers.spawn(watch_in_sync_sets(Arc::clone(&run.ctx)));
    watchers.spawn(watch::watch(Arc::clone(&run)));
    let recovery_millis = exercise(&run, scenario).await;
    watchers.abort_all();
    let mut report = finish(&run.ctx, seed, recovery_millis.unwrap_or(0));
    // The killed nodes free their logs in tasks, which must run before the runtime ends.
    tokio::time::sleep(CLEANUP).await;
    if let Some(violation) = &mut report.violation {
        violation.detail = format!("{scenario:?}: {}", violation.detail);
    }
    report
}

/// Returns the milliseconds from the end of the scenario until all replicas were in sync.
async fn exercise(run: &Arc<Run>, scenario: Scenario) -> Option<u64> {
    let has_own_traffic = matches!(scenario, Scenario::HotNode | Scenario::HotPartition);
    run.form(!has_own_traffic).await?;
    let rng = &mut run.ctx.fork_rng();
    match scenario {
        Scenario::NewNode => loads::new_node(run).await,
        Scenario::LostNode => losses::lost_node(run, rng).await,
        Scenario::LostNodeWithoutSpace => losses::lost_node_without_space(run, rng).await,
        Scenario::RollingRestart => losses::rolling_restart(run, rng).await,
        Scenario::Outage => losses::outage(run, rng).await,
        Scenario::ReturnDuringRepair => losses::return_during_repair(run, rng).await,
        Scenario::FullRack => loads::full_rack(run, rng).await,
        Scenario::HotNode => loads::hot_node(run, rng).await,
        Scenario::HotPartition => loads::hot_partition(run, rng).await,
        Scenario::SlowDisk => ailments::slow_disk(run, rng).await,
        Scenario::LossyNode => ailments::lossy_node(run, rng).await,
        Scenario::OneSidedLink => ailments::one_sided_link(run, rng).await,
        Scenario::FrozenNode => ailments::frozen_node(run, rng).await,
        Scenario::Mixture => ailments::mixture(run, rng).await,
        Scenario::LostRacks => zones::lost_racks(run, rng).await,
        Scenario::Maintenance => zones::maintenance(run, rng).await,
        Scenario::StarvedFollowers => zones::starved_followers(run, rng).await,
    }?;
    ending::check(run).await
}
