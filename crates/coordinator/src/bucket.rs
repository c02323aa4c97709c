//! Tiered topics, and backups of the running cluster, in object storage. The formats and the decisions
//! are those of [`rivven_tiered_log`], and `docs/decisions/0032-history-and-backups-in-a-bucket.md` has the rules.
//!
//! The leader of each partition uploads and downloads its records. The group coordinator directs backups and
//! restores, and only it deletes objects. All that must survive a restart is in the metadata.

mod backup;
mod catalog;
mod copying;
mod damage;
mod holding;
mod ledger;
mod messages;
mod options;
mod ownership;
pub(crate) mod pending_deletions;
mod restore;
mod shared;
mod status;
mod summary;
mod sweeping;
mod tiering;
mod watching;

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, ClusterId, PartitionId, Reply, RpcError, RpcRequest};
pub use rivven_tiered_log::restore::RestoreOptions;
pub use rivven_tiered_log::schedule::BackupSchedule;
pub use rivven_tiered_log::{BlobError, BlobStore};

pub(crate) use self::holding::run as watch_holds;
use self::messages::{Gives, Request};
pub use self::options::{BackupKey, BucketError, BucketOptions};
use self::shared::{Attached, Result, Shared};
pub use self::status::{
    BackupCheck, BackupProgress, BackupSummary, BucketProblem, BucketStatus, ProblemKind,
    RestorePlan, TopicSize,
};
use crate::errands::{self, Message, OPERATOR_DEADLINE};
use crate::jobs::Job;
use crate::node::ClusterCoordinator;
use crate::node::jobs::Runner;

/// How often a job checks whether the node has registered.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// The bucket of a cluster. Any node takes any call.
///
/// Each call has a deadline of its own, and may be cancelled. A change whose call has failed or was
/// cancelled may still take effect.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Bucket<'a>(&'a ClusterCoordinator);

impl<'a> Bucket<'a> {
    /// The bucket of the cluster of `node`.
    pub const fn of(node: &'a ClusterCoordinator) -> Self {
        Self(node)
    }

    /// Lets this node use a bucket until it stops. Call it once on every node, right after its start.
    pub fn start(self, options: BucketOptions) {
        let Some(reader) = Shared::attach(self.0, options) else {
            return;
        };
        let runner = Runner::data(self.0);
        runner.start(Job::new("the reading of history"), move |_| {
            let reader = Arc::clone(&reader);
            async move { reader.run().await }
        });
        runner.start(Job::new("the set-up of the bucket"), ledger::create);
        let start = |job, work: Work| runner.start(job, move |node| run(node, work));
        let directing = |name| Job::new(name).during(self.0.groups().terms());
        start(Job::new("the upload of history"), |bucket| {
            Box::pin(tiering::run(bucket))
        });
        start(Job::new("the download of a restore"), |bucket| {
            Box::pin(restore::download::run(bucket))
        });
        start(Job::new("the check of the bucket"), |bucket| {
            Box::pin(watching::run(bucket))
        });
        start(directing("the check of backups"), |bucket| {
            Box::pin(watching::backups::run(bucket))
        });
        start(directing("the deletion of objects"), |bucket| {
            Box::pin(sweeping::run(bucket))
        });
        start(directing("the taking of backups"), |bucket| {
            Box::pin(backup::run(bucket))
        });
        start(directing("the restore from the bucket"), |bucket| {
            Box::pin(restore::run(bucket))
        });
    }

    /// What is in the bucket, what runs and what fails. `None` if the cluster uses no bucket.
    pub fn status(self) -> BoxFuture<'a, Result<Option<BucketStatus>>> {
        Box::pin(async move {
            match self.0.cluster_state().bucket().ledger() {
                None => Ok(None),
                Some(_) => errands::send_to_coordinator(self.0, Request::Status).await?,
            }
        })
    }

    /// Asks for a backup, which the cluster takes in the background. Its id will be above the returned number.
    /// A full one uploads all untiered records again.
    pub fn request_backup(self, is_full: bool) -> BoxFuture<'a, Result<u64>> {
        self.ask(|to| Request::Backup(is_full, to))
    }

    /// Ends the backups that run or were requested. This needs no bucket.
    pub fn cancel_backup(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::CancelBackup)
    }

    /// Sets or removes the schedule of backups.
    pub fn schedule(self, schedule: Option<BackupSchedule>) -> BoxFuture<'a, Result<()>> {
        self.ask(|to| Request::Schedule(schedule, to))
    }

    /// The ids of the backups of all clusters in the bucket, oldest first.
    pub fn backups(self) -> BoxFuture<'a, Result<Vec<(u64, ClusterId)>>> {
        self.ask(Request::Backups)
    }

    /// What a backup holds.
    pub fn describe(self, backup: u64) -> BoxFuture<'a, Result<BackupSummary>> {
        self.ask(|to| Request::Describe(backup, to))
    }

    /// Checks a backup's objects for a few seconds. Start at the default position, and go on at [`BackupCheck::next`].
    pub fn verify(self, backup: u64, position: (usize, i64)) -> BoxFuture<'a, Result<BackupCheck>> {
        self.ask(|to| Request::Verify(backup, position, to))
    }

    /// Discards all but this cluster's `keep` newest backups, and returns their ids. Their objects go later.
    pub fn prune(self, keep: usize) -> BoxFuture<'a, Result<Vec<u64>>> {
        self.ask(|to| Request::Prune(keep, to))
    }

    /// Checks a restore, and begins it unless it is a dry run. The cluster completes it in the background.
    pub fn restore(self, options: RestoreOptions) -> BoxFuture<'a, Result<RestorePlan>> {
        self.ask(|to| Request::Restore(options, to))
    }

    /// Ends a restore, and deletes those of its topics that serve no partition yet.
    pub fn cancel_restore(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::CancelRestore)
    }

    /// Checks, as [`Self::verify`] does, the history that the last restore reads in place. Call it once that has
    /// opened all partitions. If the restore accepts a loss, this skips what is damaged.
    pub fn check_restore(self, position: (usize, i64)) -> BoxFuture<'a, Result<BackupCheck>> {
        self.ask(|to| Request::CheckRestore(position, to))
    }

    /// Lets the last restore skip damaged records from now on.
    pub fn accept_loss(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::AcceptLoss)
    }

    /// The id of the last restore and the number of its topics, as this node knows them, for [`Self::confirm_restore`].
    pub fn last_restore(self) -> Option<(u64, usize)> {
        let ledger = ledger::read(&self.0.cluster_state()).ok()?;
        ledger.last_restore().map(|last| (last.id, last.topics))
    }

    /// A sentence for each range of offsets that the last restore has skipped.
    pub fn losses(self) -> BoxFuture<'a, Result<Vec<String>>> {
        self.ask(Request::Losses)
    }

    /// Fails unless the restore `id` is still the last one, and the cluster has this many of its topics. Call it after
    /// [`Self::check_restore`] and [`Self::losses`], which describe whichever restore is the last.
    pub fn confirm_restore(self, id: u64, topics: usize) -> BoxFuture<'a, Result<()>> {
        Box::pin(restore::history::confirm(self.0, id, topics))
    }

    /// Gives up the tiered records at `offset` that cannot be read, so that consumers pass them. Returns the first
    /// and the last of their offsets.
    pub fn skip(self, partition: PartitionId, offset: i64) -> BoxFuture<'a, Result<(i64, i64)>> {
        self.ask(|to| Request::Skip(partition, offset, to))
    }

    /// Deletes the folder of another cluster, once it has waited for a sign that this still runs. Call it on the same
    /// node until it returns `true`.
    pub fn remove_cluster(self, cluster: ClusterId) -> BoxFuture<'a, Result<bool>> {
        self.ask(|to| Request::RemoveCluster(cluster, to))
    }

    /// Lets a cluster whose nodes no longer have a bucket forget its schedule and its backups.
    pub fn give_up(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::GiveUp)
    }

    /// States that one of [`BucketStatus::twins`] or [`BucketStatus::borrowers`] is gone for good.
    pub fn forget(self, name: &str) -> BoxFuture<'a, Result<()>> {
        self.ask(|to| Request::Forget(name.to_owned(), to))
    }

    /// Accepts this node's bucket as the cluster's, although it lacks what the cluster has stored so far.
    pub fn accept(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::Accept)
    }

    fn ask<T: Message + 'a>(
        self,
        request: impl FnOnce(Gives<T>) -> Request,
    ) -> BoxFuture<'a, Result<T>> {
        let request = request(Gives::default());
        Box::pin(async move { errands::ask_self(self.0, |_| request, OPERATOR_DEADLINE).await? })
    }
}

/// Handles `BUCKET`.
pub(crate) fn handle(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> std::result::Result<Reply, RpcError> {
    errands::handle::<Request>(node, request)
}

type Work = fn(Attached<'_>) -> BoxFuture<'_, ()>;

/// Does `work` once the cluster has a ledger, and this node has registered.
async fn run(node: ClusterCoordinator, work: Work) {
    let mut states = node.watch_cluster_state();
    while node.cluster_state().bucket().ledger().is_none() && states.changed().await.is_ok() {}
    loop {
        match Attached::of(&node) {
            Ok(bucket) => return work(bucket).await,
            Err(_starting) => tokio::time::sleep(START_INTERVAL).await,
        }
    }
}
