//! Tiered topics and backups in a faulty bucket. At the end the cluster is
//! destroyed, and each backup is restored into a new one. A further cluster then meets the [`mishaps`].

mod audit;
mod mishaps;
mod restoring;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_coordinator::bucket::{BackupKey, BackupSchedule, Bucket, BucketError, BucketOptions};
use rivven_core_types::{BoxFuture, Offset, PartitionId, Rng, Unpoisoned};
use rivven_tiered_log::BlobStore as _;
use rivven_tiered_log::sim::{Faults, MemoryStore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::checks::convergence::eventually;
use super::clients::produce_fetch::{pause, pick};
use super::state::context::{RECOVERY_LIMIT, RunContext};
use super::state::marks::Mark;

/// The operator gives a call up after this time.
const PATIENCE: Duration = Duration::from_secs(4);
const KEPT_BACKUPS: usize = 4;

/// How far each input was committed when a backup with an id above the key was requested.
type Requests = BTreeMap<u64, BTreeMap<PartitionId, Offset>>;

/// The bucket of a run, and its operator.
pub(super) struct Archive {
    ctx: Arc<RunContext>,
    store: Arc<MemoryStore>,
    inputs: Vec<PartitionId>,
    takes_backups: bool,
    requests: Mutex<Requests>,
    /// Held until the operator's last call has ended, which may be seconds after the faults.
    operating: tokio::sync::Mutex<()>,
}

/// The node's cipher is tested by itself.
#[derive(Debug)]
struct Reversing;

impl BackupKey for Reversing {
    fn seal(&self, plain: Vec<u8>) -> Option<Vec<u8>> {
        Some(plain.into_iter().rev().collect())
    }

    fn open(&self, sealed: Vec<u8>) -> Option<Vec<u8>> {
        self.seal(sealed)
    }
}

fn options(store: &Arc<MemoryStore>) -> BucketOptions {
    let mut options = BucketOptions::new(store.clone());
    options.key = Some(Arc::new(Reversing));
    options.memory_bytes = 1 << 20;
    (options.interval, options.retry_window) = (Duration::from_millis(250), Duration::from_secs(8));
    options.deleted_topic_grace = Duration::from_secs(2);
    options
}

fn draw_faults(rng: &mut Rng) -> Faults {
    let mut faults = Faults::default();
    (
        faults.max_delay_millis,
        faults.failing_percent,
        faults.garbled_percent,
    ) = match rng.below(8) {
        0 => (500, 100, 0),
        1 => (1_000, 0, 0),
        2 => (30, 20, 0),
        3 => (30, 0, 20),
        _ => (20, 0, 0),
    };
    faults
}

impl Archive {
    pub(super) fn start(
        ctx: &Arc<RunContext>,
        inputs: &[PartitionId],
        takes_backups: bool,
        actors: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let store = Arc::new(MemoryStore::new(ctx.fork_rng().next_u64()));
        let this = Arc::new(Self {
            ctx: Arc::clone(ctx),
            store,
            inputs: inputs.to_vec(),
            takes_backups,
            requests: Mutex::default(),
            operating: tokio::sync::Mutex::default(),
        });
        let own = Arc::clone(&this);
        actors
            .spawn(async move { tokio::join!(own.attach_nodes(), own.disturb(), own.operate()).0 });
        this
    }

    async fn attach_nodes(&self) {
        loop {
            self.ctx
                .running()
                .iter()
                .for_each(|node| Bucket::of(&node.coordinator).start(options(&self.store)));
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn disturb(&self) {
        let mut rng = self.ctx.fork_rng();
        while !self.ctx.is_calm() {
            let faults = draw_faults(&mut rng);
            self.ctx.log(format!("the bucket has {faults:?}"));
            self.store.set_faults(faults);
            pause(&mut rng, 4_000).await;
        }
        self.store.set_faults(Faults::default());
    }

    async fn operate(&self) {
        if !self.takes_backups {
            return;
        }
        let _operating = self.operating.lock().await;
        let mut rng = self.ctx.fork_rng();
        pause(&mut rng, 4_000).await;
        let mut schedule = (rng.below(2) == 0).then_some(BackupSchedule::new(4, 3));
        while !self.ctx.is_calm() {
            if schedule.is_some()
                && self
                    .call(&mut rng, |bucket| bucket.schedule(schedule))
                    .await
                    .is_some()
            {
                schedule = None;
            }
            self.request_backup(&mut rng).await;
            if rng.below(8) == 0
                && self
                    .call(&mut rng, |bucket| bucket.cancel_backup())
                    .await
                    .is_some()
            {
                self.ctx.mark(Mark::BackupCancelled);
            }
            pause(&mut rng, 4_000).await;
            if self
                .call(&mut rng, |bucket| bucket.prune(KEPT_BACKUPS))
                .await
                .is_some_and(|pruned| !pruned.is_empty())
            {
                self.ctx.mark(Mark::BackupPruned);
            }
        }
    }

    async fn request_backup(&self, rng: &mut Rng) -> Option<u64> {
        let committed = self
            .inputs
            .iter()
            .map(|id| (*id, self.ctx.history().seen(*id).committed))
            .collect();
        let is_full = rng.below(8) == 0;
        let after = self
            .call(rng, |bucket| bucket.request_backup(is_full))
            .await?;
        self.ctx.log(format!("a backup after {after} is requested"));
        self.requests.lock().unpoisoned().insert(after, committed);
        Some(after)
    }

    /// Makes a call on a random node, after a short pause.
    async fn call<T>(
        &self,
        rng: &mut Rng,
        request: impl FnOnce(Bucket<'_>) -> BoxFuture<'_, Result<T, BucketError>>,
    ) -> Option<T> {
        pause(rng, 200).await;
        let node = pick(rng, &self.ctx.running())?.clone();
        let response = timeout(
            PATIENCE,
            node.scope.hold(request(Bucket::of(&node.coordinator))),
        )
        .await;
        let response = response.ok().filter(|_| self.ctx.is_alive(&node))?;
        response
            .inspect_err(|error| self.ctx.log(format!("bucket: {error}")))
            .ok()
    }

    /// Follows the advice of `bucket_shared`, which may appear only after a restore of the cluster.
    async fn forget_twins(self: Arc<Self>) {
        let mut rng = self.ctx.fork_rng();
        loop {
            let status = self
                .call(&mut rng, |bucket| bucket.status())
                .await
                .flatten();
            for twin in status.into_iter().flat_map(|status| status.twins) {
                self.call(&mut rng, |bucket| bucket.forget(&twin)).await;
            }
            pause(&mut rng, 2_000).await;
        }
    }

    /// Takes a last backup, and waits until no problem is reported. Returns the ids of all backups.
    async fn settle(&self, rng: &mut Rng) -> Option<Vec<u64>> {
        self.call(rng, |bucket| bucket.schedule(None)).await?;
        let after = self.request_backup(rng).await?;
        loop {
            let status = self.call(rng, |bucket| bucket.status()).await??;
            (status.failed_backup <= Some(after)).then_some(())?;
            match status.problems.first() {
                None if status.newest_backup > Some(after) && status.running_backup.is_none() => {
                    break;
                }
                problem => self.ctx.log(format!(
                    "the bucket has not settled: {problem:?}, running {:?}",
                    status.running_backup
                )),
            }
        }
        Some(
            self.call(rng, |bucket| bucket.backups())
                .await?
                .into_iter()
                .map(|(id, _)| id)
                .collect(),
        )
    }

    /// Ends the run's other tasks and its cluster.
    pub(super) async fn check_at_end(
        self: &Arc<Self>,
        has_mishaps: bool,
        actors: &mut JoinSet<()>,
    ) -> Option<()> {
        let (ctx, mut rng) = (&self.ctx, self.ctx.fork_rng());
        ctx.violation().is_none().then_some(())?;
        if ctx.counter(&Mark::ClusterRestored.counter()) > 0 {
            actors.spawn(Arc::clone(self).forget_twins());
        }
        if !self.takes_backups {
            self.check_deletion(&mut rng).await;
            return Some(());
        }
        let settled = timeout(RECOVERY_LIMIT, async {
            // A late request would leave a backup after the last prune.
            drop(self.operating.lock().await);
            loop {
                if let Some(backups) = self.settle(&mut rng).await {
                    break backups;
                }
            }
        });
        let backups = settled
            .await
            .inspect_err(|_| ctx.violate("the bucket's problems end", "the story has them"))
            .ok()?;
        let (state, copy) = (
            ctx.running().first()?.coordinator.cluster_state(),
            Arc::new(MemoryStore::new(rng.next_u64())),
        );
        for (name, bytes) in self.store.objects() {
            copy.create(&name, vec![bytes]).await.ok()?;
        }
        let outputs = std::mem::take(&mut ctx.history().transactions.outputs);
        self.check_deletion(&mut rng).await;
        ctx.violation().is_none().then_some(())?;
        actors.shutdown().await;
        let nodes = ctx.cluster().nodes.len();
        (0..nodes).for_each(|n| ctx.cluster().kill(n));
        for (age, backup) in backups.into_iter().rev().enumerate() {
            let committed = self
                .requests
                .lock()
                .unpoisoned()
                .range(..backup)
                .next_back()
                .map(|(_, committed)| committed.clone());
            let inputs = self
                .inputs
                .iter()
                .map(|id| (*id, committed.as_ref().map_or(Offset::ZERO, |all| all[id])))
                .collect();
            let expected = audit::Expected {
                ctx,
                state: &state,
                inputs,
                outputs: &outputs,
            };
            if let Err((invariant, detail)) =
                restoring::run(&expected, &copy, backup, &mut rng).await
            {
                ctx.violate(invariant, format!("backup {backup}: {detail}"));
                return None;
            }
            if age > 0 {
                ctx.mark(Mark::EarlierBackupRestored);
            }
        }
        if has_mishaps && let Err((invariant, detail)) = mishaps::run(ctx, rng).await {
            ctx.violate(invariant, detail);
        }
        Some(())
    }

    /// Without backups and tiered topics, the bucket must keep no record.
    async fn check_deletion(&self, rng: &mut Rng) {
        let delete = async |rng: &mut Rng| {
            self.call(rng, |bucket| bucket.prune(0)).await?;
            let node = pick(rng, &self.ctx.running())?.coordinator.clone();
            let state = node.cluster_state();
            for topic in state.topics().filter(|topic| {
                state.configs().tiering(topic.id) != rivven_metadata::TieringMode::Off
            }) {
                node.delete_topic(&topic.name, topic.id, PATIENCE)
                    .await
                    .ok()?;
            }
            Some(())
        };
        drop(
            timeout(RECOVERY_LIMIT, async {
                while delete(rng).await.is_none() {}
            })
            .await,
        );
        let is_empty = || {
            let object = self
                .store
                .objects()
                .into_keys()
                .find(|name| name.contains("/topics/") || name.contains("/backups/"));
            let pending = self.ctx.running().iter().find_map(|node| {
                node.coordinator
                    .cluster_state()
                    .bucket()
                    .deleted_topics()
                    .next()
            });
            object
                .or_else(|| pending.map(|id| id.to_string()))
                .map_or(Ok(()), |left| Err(("deleted data leaves the bucket", left)))
        };
        eventually(&self.ctx, is_empty).await;
    }
}
