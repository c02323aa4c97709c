//! Restores a backup into a new cluster of another size, while the bucket fails and nodes are killed.

use std::sync::Arc;

use rivven_coordinator::bucket::{Bucket, RestoreOptions};
use rivven_core_types::{Rng, UnixMillis};
use rivven_tiered_log::sim::{Faults, MemoryStore};
use tokio::time::timeout;

use super::audit::Expected;
use crate::compacted::Broken;
use crate::sim::clients::produce_fetch::pause;
use crate::sim::state::context::RECOVERY_LIMIT;
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::SimCluster;

const ENDS: &str = "a restore ends";

pub(super) async fn run(
    expected: &Expected<'_>,
    store: &Arc<MemoryStore>,
    backup: u64,
    rng: &mut Rng,
) -> Result<(), Broken> {
    let count = 2 + u16::try_from(rng.below(3)).unwrap_or(0);
    let (mut cluster, before) = (
        SimCluster::stopped(count, rng.next_u64() >> 16),
        store.objects(),
    );
    cluster.synchronise_wall_clocks();
    expected.ctx.log(format!(
        "the backup {backup} is restored onto {count} nodes"
    ));
    let checked = timeout(RECOVERY_LIMIT, async {
        let cut_at = restore(expected, &mut cluster, store, backup, rng).await?;
        expected.check(&cluster, cut_at).await
    });
    let checked = checked
        .await
        .unwrap_or_else(|_| Err((ENDS, "the story has the problems".to_owned())));
    (0..cluster.nodes.len()).for_each(|n| cluster.kill(n));
    let (after, source) = (
        store.objects(),
        expected
            .state
            .cluster_id()
            .map(|id| id.to_string())
            .unwrap_or_default(),
    );
    // A loan belongs to its borrower. An earlier one's failed deletion of it may take effect late.
    let is_loan = |name: &str| name.contains("/loans/") || name.contains("/loan-copies/");
    match before
        .keys()
        .find(|name| name.starts_with(&source) && !is_loan(name) && !after.contains_key(*name))
    {
        Some(name) => Err(("a restore deletes nothing of its source", name.clone())),
        None => checked,
    }
}

pub(super) async fn boot(
    cluster: &mut SimCluster,
    n: usize,
    store: &Arc<MemoryStore>,
) -> Result<(), Broken> {
    cluster
        .boot(n)
        .await
        .map_err(|error| (ENDS, error.to_string()))?;
    cluster
        .running()
        .for_each(|node| Bucket::of(node).start(super::options(store)));
    Ok(())
}

/// Returns the backup's point in time.
async fn restore(
    expected: &Expected<'_>,
    cluster: &mut SimCluster,
    store: &Arc<MemoryStore>,
    backup: u64,
    rng: &mut Rng,
) -> Result<UnixMillis, Broken> {
    let (ctx, count, mut options) = (expected.ctx, cluster.nodes.len(), RestoreOptions::default());
    let first = |cluster: &SimCluster| {
        cluster
            .running()
            .next()
            .cloned()
            .ok_or_else(|| (ENDS, "no node runs".to_owned()))
    };
    for n in 0..count {
        boot(cluster, n, store).await?;
    }
    let is_whole = |cluster: &SimCluster| {
        cluster.running().all(|node| {
            node.cluster_state()
                .brokers()
                .filter(|broker| broker.is_active())
                .count()
                == count
        })
    };
    cluster.wait(RECOVERY_LIMIT, is_whole).await;
    options.backup = Some(backup);
    options.configs.extend(
        (rng.below(4) == 0).then(|| ("remote.storage.enable".to_owned(), "false".to_owned())),
    );
    let plan = loop {
        match Bucket::of(&first(cluster)?).restore(options.clone()).await {
            Ok(plan) => break plan,
            Err(error) => ctx.log(format!("restore: {error}")),
        }
        pause(rng, 500).await;
    };
    for _ in 0..rng.below(3) {
        store.set_faults(super::draw_faults(rng));
        pause(rng, 600).await;
        if first(cluster)?
            .cluster_state()
            .bucket()
            .partitions()
            .any(|(_, record)| record.download.is_some())
        {
            ctx.mark(Mark::KilledDuringDownload);
        }
        let victim = usize::try_from(rng.below(count as u64)).unwrap_or(0);
        cluster.kill(victim);
        boot(cluster, victim, store).await?;
    }
    store.set_faults(Faults::default());
    loop {
        pause(rng, 500).await;
        match Bucket::of(&first(cluster)?).status().await {
            Ok(Some(status)) if !status.is_restoring => return Ok(UnixMillis(plan.backup.time_ms)),
            status => ctx.log(format!(
                "restoring: {:?}",
                status.map(|status| status.map(|status| status.problems))
            )),
        }
    }
}
