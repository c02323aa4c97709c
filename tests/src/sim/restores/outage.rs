//! An outage: nodes stop, get their backups, and start in any order while the clients keep trying.

use std::cell::Cell;
use std::time::Duration;

use rivven_coordinator::CoordinatorError;
use rivven_core_types::{BrokerId, Rng};
use tokio::time::sleep;

use super::backups::{Backups, LONG_ABSENCE, Rest};
use super::clients::Clients;
use super::machines::{DATA, Stop, disk, name, start, stop};
use super::operator::{mark_restored, proceed_without};
use super::plan::{one_in, one_of, shuffled};
use super::requests::{DEADLINE, ask, node_that, retry};
use super::run::Run;
use super::watch::HEALTHY;
use crate::compacted::Broken;
use crate::sim::checks::convergence::eventually;
use crate::sim::checks::health::diagnose;
use crate::sim::faults::operational::up_to;
use crate::sim::state::context::{Node, RECOVERY_LIMIT};

/// The longest pause of the clients during an outage.
const MAX_PAUSE_MILLIS: u64 = 400;

/// The nodes that are down.
pub(super) struct Outage {
    /// Those that will start, in that order.
    down: Vec<usize>,
    /// The node without a backup, and its broker id.
    missing: Option<(usize, BrokerId)>,
}

fn accepted(run: &Run, result: Result<(), CoordinatorError>) -> Option<()> {
    run.require(result.map_err(|error| ("the operator's commands succeed", error.to_string())))
}

/// A random time whose scale is random too.
pub(super) fn gap(rng: &mut Rng) -> Duration {
    let most = one_of(rng, [0, 0, 300, 1_500, 5_000]).unwrap_or(0);
    Duration::from_millis(rng.below(most))
}

impl Outage {
    /// Stops the nodes of `backups` and the `missing` one, and in some seeds others too. Then
    /// restores the backups.
    pub(super) async fn begin(
        run: &Run,
        rng: &mut Rng,
        backups: &Backups,
        missing: Option<usize>,
    ) -> Option<Self> {
        let rest = Rest::reach(run).await?;
        let stops_others = one_in(rng, 3);
        let mut down = shuffled(rng, run.nodes());
        down.retain(|n| {
            backups.contains_key(n) || missing == Some(*n) || stops_others && !one_in(rng, 4)
        });
        for n in &down {
            stop(run, *n, Stop::draw(rng)).await;
        }
        for (n, backup) in backups {
            let disk = disk(run, *n);
            disk.restore_directory(DATA.as_ref(), &backup.files);
            accepted(run, mark_restored(&disk, DATA.as_ref()))?;
            run.ctx.log(format!("node {} is restored", n + 1));
            if one_in(rng, 4) {
                stop(run, *n, Stop::PowerLoss).await;
            }
        }
        rest.go_back(run, backups, missing);
        down.retain(|n| missing != Some(*n));
        Some(Self {
            down: shuffled(rng, down),
            missing: missing.map(|n| (n, rest.brokers[n])),
        })
    }

    /// Starts the nodes, disturbs their recovery in some seeds, and replaces the missing node.
    pub(super) async fn end(self, run: &Run, rng: &mut Rng, clients: &mut Clients) -> Option<()> {
        let operate = async {
            self.start_all(run, rng).await?;
            interrupt(run, rng, &self.down).await;
            let missing = self.missing.map(|(_, broker)| broker);
            eventually(&run.ctx, || check_serves(run, missing)).await;
            run.unbroken()
        };
        while_working(run, clients, operate).await?;
        match self.missing {
            Some(missing) => replace(run, rng, clients, missing).await,
            None => Some(()),
        }
    }

    async fn start_all(&self, run: &Run, rng: &mut Rng) -> Option<()> {
        let late = one_of(rng, &self.down).filter(|_| one_in(rng, 10));
        let (told, is_told_first) = (*one_of(rng, &self.down)?, one_in(rng, 2));
        if is_told_first {
            self.name_missing(run, told)?;
        }
        for n in &self.down {
            sleep(if late == Some(n) {
                LONG_ABSENCE
            } else {
                gap(rng)
            })
            .await;
            run.unbroken()?;
            start(run, *n);
        }
        if self.missing.is_some() && !is_told_first {
            sleep(gap(rng)).await;
            stop(run, told, Stop::draw(rng)).await;
            self.name_missing(run, told)?;
            start(run, told);
        }
        Some(())
    }

    /// Tells the stopped node `n` who is missing, if anybody is.
    fn name_missing(&self, run: &Run, n: usize) -> Option<()> {
        let Some((missing, _)) = self.missing else {
            return Some(());
        };
        let missing = name(missing)?;
        run.ctx
            .log(format!("node {} is told that {missing} is missing", n + 1));
        accepted(
            run,
            proceed_without(&disk(run, n), DATA.as_ref(), &[missing]),
        )
    }
}

/// In a third of the outages, crashes one of `nodes` during the recovery and starts it again.
pub(super) async fn interrupt(run: &Run, rng: &mut Rng, nodes: &[usize]) {
    let Some(n) = one_of(rng, nodes).filter(|_| one_in(rng, 3)) else {
        return;
    };
    let most = one_of(rng, [100, 600, 1_500, 4_000]).unwrap_or(0);
    sleep(up_to(rng, most)).await;
    run.ctx.count("fault: a crash during the recovery");
    let how = if one_in(rng, 2) {
        Stop::Kill
    } else {
        Stop::PowerLoss
    };
    stop(run, *n, how).await;
    sleep(gap(rng)).await;
    start(run, *n);
}

/// Runs `operate`, while the clients send requests to whatever nodes run.
pub(super) async fn while_working<T>(
    run: &Run,
    clients: &mut Clients,
    operate: impl Future<Output = T>,
) -> T {
    let (is_over, mut rng) = (Cell::new(false), run.ctx.fork_rng());
    let operate = async {
        let result = operate.await;
        is_over.set(true);
        result
    };
    let work = async {
        while !is_over.get() {
            clients.work(1).await;
            sleep(up_to(&mut rng, MAX_PAUSE_MILLIS)).await;
        }
    };
    tokio::join!(operate, work).0
}

/// Checks that all nodes but `missing` are active, and lead every partition that they hold.
fn check_serves(run: &Run, missing: Option<BrokerId>) -> Result<(), Broken> {
    let serves = |node: &Node| {
        let state = node.coordinator.cluster_state();
        node.coordinator.health().is_active
            && missing.is_none_or(|broker| !state.is_active(broker))
            && state.leaderless().all(|p| p.replicas == missing.as_slice())
    };
    let running = run.ctx.running();
    if running.len() + usize::from(missing.is_some()) == run.nodes().len()
        && running.iter().all(serves)
    {
        return Ok(());
    }
    Err((HEALTHY, diagnose(&run.ctx)))
}

/// Deletes the topics that have lost a partition with node `n`, removes the node, and starts an
/// empty one with its name.
async fn replace(
    run: &Run,
    rng: &mut Rng,
    clients: &mut Clients,
    (n, broker): (usize, BrokerId),
) -> Option<()> {
    let (name, mut refusal) = (name(n)?, None);
    let removed = retry(run, RECOVERY_LIMIT, async || {
        for target in clients.targets() {
            if target.replicas == [broker] {
                clients.delete(&target).await?;
            }
        }
        let node = node_that(run, rng, |_| true)?;
        let removed = node.coordinator.remove_node(name.clone(), false, DEADLINE);
        refusal = ask(run, &node, removed).await?.err();
        refusal.is_none().then_some(())
    });
    let removed = removed.await;
    run.require(removed.ok_or_else(|| ("a missing node can be removed", format!("{refusal:?}"))))?;
    run.ctx.log(format!("{name} is removed"));
    run.ctx.cluster().enlist(n);
    start(run, n);
    Some(())
}
