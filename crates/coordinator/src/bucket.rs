//! Tiered topics, and backups of the running cluster, in object storage. [`rivven_tiered_log::service`] does the work,
//! and this module gives it the node's metadata, logs and groups. The group coordinator directs it.
//! `docs/decisions/0032-history-and-backups-in-a-bucket.md` has the rules.

mod backup;
mod calls;
mod error;
mod holding;
mod messages;
mod ports;
mod restore;
mod shared;

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, ClusterId, PartitionId, Reply, RpcError, RpcRequest};
use rivven_metadata::MetadataLevel;
use rivven_tiered_log::service::Task;
pub use rivven_tiered_log::service::{
    BackupCheck, BackupKey, BackupProgress, BackupSchedule, BackupSummary, BucketOptions,
    BucketProblem, BucketStatus, ProblemKind, RestoreOptions, RestorePlan, TopicSize,
};
pub use rivven_tiered_log::{BlobError, BlobStore};

use self::calls::Message;
pub use self::error::BucketError;
pub(crate) use self::holding::run as watch_holds;
use self::messages::{Gives, Request};
use self::ports::Ports;
use self::shared::{Result, memory, wait_until};
use crate::errands::{self, OPERATOR_DEADLINE};
use crate::jobs::Job;
use crate::node::ClusterCoordinator;
use crate::node::jobs::Runner;

/// How often a job checks whether the node has registered.
const START_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
        let Some(reader) = memory(self.0).attach(options) else {
            return;
        };
        let attachment = &self.0.replicas().attachment;
        attachment.reader.get_or_init(|| Arc::clone(&reader));
        let runner = Runner::data(self.0);
        runner.start(Job::new("the reading of history"), move |_| {
            let reader = Arc::clone(&reader);
            async move { reader.run().await }
        });
        runner.start(Job::new("the set-up of the bucket"), set_up);
        for task in Task::OF_EACH_NODE {
            runner.start(Job::new(task.name), |node| run(node, task));
        }
        for task in Task::OF_THE_COORDINATOR {
            let job = Job::new(task.name).during(self.0.groups().terms());
            runner.start(job, |node| run(node, task));
        }
    }

    /// What is in the bucket, what runs and what fails. `None` if the cluster uses no bucket.
    pub fn status(self) -> BoxFuture<'a, Result<Option<BucketStatus>>> {
        Box::pin(async move {
            match self.0.cluster_state().bucket().ledger() {
                None => Ok(None),
                Some(_) => calls::send_to_coordinator(self.0, Request::Status).await?,
            }
        })
    }

    /// Asks for a backup, which the cluster takes in the background. Its id will be above the returned number.
    /// A full one uploads all untiered records again.
    pub fn request_backup(self, is_full: bool) -> BoxFuture<'a, Result<u64>> {
        self.ask(|to| Request::Backup(is_full, to))
    }

    /// The id of the backup whose request has returned `after`. Call it once the status shows a backup above that.
    pub fn requested_backup(self, after: u64) -> BoxFuture<'a, Result<u64>> {
        let ports = Ports::of(self.0);
        Box::pin(async move { Ok(ports.service().requested_backup(after).await?) })
    }

    /// Ends the backups that run or were requested. This needs no bucket.
    pub fn cancel_backup(self) -> BoxFuture<'a, Result<()>> {
        self.ask(Request::CancelBackup)
    }

    /// Sets or removes the schedule of backups.
    pub fn schedule(self, schedule: Option<BackupSchedule>) -> BoxFuture<'a, Result<()>> {
        self.ask(|to| Request::Schedule(schedule, to))
    }

    /// The ids of the backups of all clusters in the bucket, oldest first. They include this cluster's lost ones.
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
        Ports::of(self.0).service().last_restore()
    }

    /// A sentence for each range of offsets that the last restore has skipped.
    pub fn losses(self) -> BoxFuture<'a, Result<Vec<String>>> {
        self.ask(Request::Losses)
    }

    /// Fails unless the restore `id` is still the last one, and the cluster has this many of its topics. Call it after
    /// [`Self::check_restore`] and [`Self::losses`], which describe whichever restore is the last.
    pub fn confirm_restore(self, id: u64, topics: usize) -> BoxFuture<'a, Result<()>> {
        let ports = Ports::of(self.0);
        Box::pin(async move { Ok(ports.service().confirm_restore(id, topics).await?) })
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
        Box::pin(async move { calls::ask_self(self.0, |_| request, OPERATOR_DEADLINE).await? })
    }
}

/// Handles `BUCKET`.
pub(crate) fn handle(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> std::result::Result<Reply, RpcError> {
    errands::handle::<Request>(node, request)
}

/// Returns once the cluster has a ledger.
async fn set_up(node: ClusterCoordinator) {
    wait_until(&node, |state| state.level() >= MetadataLevel::THIRTEENTH).await;
    while Ports::of(&node).service().set_up().await.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Runs a task once the cluster has a ledger, and this node has registered.
async fn run(node: ClusterCoordinator, task: &Task) {
    wait_until(&node, |state| state.bucket().ledger().is_some()).await;
    loop {
        match Ports::of(&node).service().bucket() {
            Ok(bucket) => return (task.run)(bucket).await,
            Err(_starting) => tokio::time::sleep(START_INTERVAL).await,
        }
    }
}
