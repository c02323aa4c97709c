//! Backups of running and stopped nodes, and what each of them holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{BrokerId, Offset, Rng, split_stored_batches};
use tokio::time::sleep;

use super::clients::Clients;
use super::ledger::{Held, Tick};
use super::machines::{Stop, brokers, disk, start, stop};
use super::plan::{one_in, shuffled};
use super::run::Run;
use super::watch::{settle, voters};
use crate::sim::faults::operational::up_to;
use crate::sim::world::cluster::LOGS;
use crate::sim::world::stored::stored_batches;

/// A node may apply an entry a moment before it has written it.
const WRITE_DELAY: Duration = Duration::from_millis(50);
/// After this absence, a learner has replaced a voter.
pub(super) const LONG_ABSENCE: Duration = Duration::from_secs(65);

pub(super) struct Backup {
    pub(super) files: MemVfs,
    pub(super) held: Held,
}

/// The backups of some nodes, by node.
pub(super) type Backups = BTreeMap<usize, Backup>;

/// A moment at which every node had its share of all that was acknowledged.
pub(super) struct Rest {
    at: Tick,
    pub(super) voters: Vec<usize>,
    pub(super) brokers: Vec<BrokerId>,
}

impl Rest {
    pub(super) async fn reach(run: &Run) -> Option<Self> {
        settle(run).await?;
        let rest = Self {
            at: run.ledger().tick(),
            voters: voters(run),
            brokers: brokers(run),
        };
        sleep(WRITE_DELAY).await;
        Some(rest)
    }

    fn held(&self, n: usize, until: Tick) -> Held {
        Held {
            from: self.at,
            until,
            has_groups: self.voters.contains(&n),
        }
    }

    /// Takes an atomic snapshot of the disk of node `n`, at any time after the rest.
    pub(super) fn copy(&self, run: &Run, n: usize) -> Backup {
        let role = if self.voters.contains(&n) {
            "voter"
        } else {
            "learner"
        };
        run.ctx
            .log(format!("node {}, a {role}, is backed up", n + 1));
        run.ctx.count(&format!("backups of a {role}"));
        Backup {
            files: disk(run, n).copy(),
            held: self.held(n, run.ledger().tick()),
        }
    }

    /// Tells the ledger that the `restored` disks have gone back, that the `missing` one is gone,
    /// and that the others have lost nothing.
    pub(super) fn go_back(&self, run: &Run, restored: &Backups, missing: Option<usize>) {
        let present = || run.nodes().filter(|n| Some(*n) != missing);
        let held = |n| {
            restored
                .get(&n)
                .map_or_else(|| self.held(n, Tick::MAX), |b| b.held)
        };
        let disks = present().map(|n| (self.brokers[n], held(n))).collect();
        let producers: BTreeSet<_> = present().flat_map(|n| producers_in_logs(run, n)).collect();
        run.ctx
            .log(format!("the logs hold the producer ids {producers:?}"));
        run.ledger().go_back(&disks, self.at, &producers);
        run.hashes().clear();
    }
}

fn producers_in_logs(run: &Run, n: usize) -> BTreeSet<i64> {
    let (files, partitions) = (disk(run, n).copy(), run.ledger().partitions());
    let end = Offset::new(i64::MAX).unwrap_or_default();
    let logs = partitions.into_iter().filter_map(|partition| {
        let bytes = stored_batches(&files, LOGS.as_ref(), partition, end).ok()?;
        split_stored_batches(bytes.into()).ok()
    });
    logs.flatten()
        .map(|batch| batch.header().producer_id)
        .collect()
}

/// Backs up node `n`, running or stopped, while the clients work.
pub(super) async fn back_up(
    run: &Run,
    rng: &mut Rng,
    clients: &mut Clients,
    n: usize,
) -> Option<Backup> {
    let rest = Rest::reach(run).await?;
    let requests = rng.below(5);
    let (delay, is_stopped) = (up_to(rng, 100), one_in(rng, 2));
    let is_slow = one_in(rng, 30) && rest.voters.len() < rest.brokers.len();
    let operate = async {
        sleep(delay).await;
        if !is_stopped {
            return rest.copy(run, n);
        }
        stop(run, n, Stop::Clean).await;
        let backup = rest.copy(run, n);
        sleep(if is_slow { LONG_ABSENCE } else { delay }).await;
        start(run, n);
        backup
    };
    let (backup, ()) = tokio::join!(operate, clients.work(requests));
    settle(run).await?;
    Some(backup)
}

/// Backs up `nodes` one at a time, with work in between. The order is random, except that the
/// learners are last in half of the rounds.
pub(super) async fn back_up_in_turn(
    run: &Run,
    rng: &mut Rng,
    clients: &mut Clients,
    nodes: Vec<usize>,
) -> Option<Backups> {
    let mut backups = Backups::new();
    let mut order = shuffled(rng, nodes);
    if one_in(rng, 2) {
        let voters = voters(run);
        order.sort_by_key(|n| !voters.contains(n));
    }
    for n in order {
        backups.insert(n, back_up(run, rng, clients, n).await?);
        clients.work(4 + rng.below(16)).await;
        if one_in(rng, 3) {
            sleep(up_to(rng, 3_000)).await;
        }
    }
    Some(backups)
}

/// Stops all nodes, backs them up, and starts them again.
pub(super) async fn back_up_together(run: &Run, rng: &mut Rng) -> Option<Backups> {
    let rest = Rest::reach(run).await?;
    for n in shuffled(rng, run.nodes()) {
        stop(run, n, Stop::Clean).await;
    }
    let backups = run.nodes().map(|n| (n, rest.copy(run, n))).collect();
    run.nodes().for_each(|n| start(run, n));
    settle(run).await?;
    Some(backups)
}
