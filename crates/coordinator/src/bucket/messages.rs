//! The bodies of `BUCKET`.

use std::ops::Range;

use rivven_core_types::{
    BoxFuture, ClusterId, LeaderEpoch, Offset, PartitionId, RpcError, RpcKind,
};
use rivven_tiered_log::backup::Step;
use serde::{Deserialize, Serialize};

use super::backup::{cut, keys, partition};
use super::restore::history;
use super::shared::{Attached, Result};
use super::status::{BackupCheck, BackupSummary, BucketStatus, RestorePlan};
use super::{
    BackupSchedule, RestoreOptions, backup, catalog, holding, ownership, restore, summary,
};
use crate::ClusterCoordinator;
use crate::errands::{Answer, Errand, answer};
use crate::peers::Returns;

pub(super) type Gives<T> = Returns<Result<T>>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Report(Gives<summary::Report>),
    Status(Gives<Option<BucketStatus>>),
    Cut(Vec<(PartitionId, LeaderEpoch)>, Gives<cut::Cuts>),
    Copy(Box<Step>, Gives<Step>),
    /// The flag asks for a full backup.
    Backup(bool, Gives<u64>),
    Schedule(Option<BackupSchedule>, Gives<()>),
    Backups(Gives<Vec<(u64, ClusterId)>>),
    Describe(u64, Gives<BackupSummary>),
    Verify(u64, (usize, i64), Gives<BackupCheck>),
    Prune(usize, Gives<Vec<u64>>),
    Restore(RestoreOptions, Gives<RestorePlan>),
    CancelRestore(Gives<()>),
    Forget(String, Gives<()>),
    Accept(Gives<()>),
    /// Asks whether a node has the key that has sealed these bytes.
    Key(Option<Vec<u8>>, Gives<bool>),
    /// Has a leader check the object at an offset, and with the flag give up what is damaged there.
    Inspect(PartitionId, Offset, bool, Gives<Option<Range<Offset>>>),
    CancelBackup(Gives<()>),
    CheckRestore((usize, i64), Gives<BackupCheck>),
    AcceptLoss(Gives<()>),
    Losses(Gives<Vec<String>>),
    Skip(PartitionId, i64, Gives<(i64, i64)>),
    RemoveCluster(ClusterId, Gives<bool>),
    GiveUp(Gives<()>),
}

impl Errand for Request {
    const KIND: RpcKind = RpcKind::BUCKET;

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer> {
        Box::pin(async move {
            // An error has the same bytes whatever the request gives.
            let failed = |error| answer(Gives::<()>::default(), &Err(error));
            dispatch(&node, self).await.unwrap_or_else(failed)
        })
    }
}

async fn dispatch(node: &ClusterCoordinator, request: Request) -> Result<Answer> {
    let bucket = Attached::of(node);
    Ok(match request {
        Request::Report(to) => answer(to, &Ok(summary::report(node))),
        Request::Status(_) if !node.groups().is_coordinator() => {
            Err(RpcError::Refused("not the group coordinator".to_owned()))
        }
        Request::Status(to) => answer(to, &summary::status(node).await),
        Request::Cut(partitions, to) => answer(to, &cut::of_leader(bucket?, partitions).await),
        Request::Copy(step, to) => {
            answer(to, &Box::pin(partition::on_leader(bucket?, *step)).await)
        }
        Request::Backup(is_full, to) => answer(to, &backup::request(bucket?, is_full).await),
        Request::Schedule(schedule, to) => answer(to, &backup::schedule(node, schedule).await),
        Request::Backups(to) => answer(to, &catalog::list(bucket?).await),
        Request::Describe(id, to) => {
            let found = catalog::find(bucket?, id).await;
            answer(to, &found.map(|backup| backup.summary()))
        }
        Request::Verify(id, position, to) => {
            answer(to, &Box::pin(catalog::verify(bucket?, id, position)).await)
        }
        Request::Prune(keep, to) => answer(to, &catalog::prune(bucket?, keep).await),
        Request::Restore(options, to) => answer(
            to,
            &Box::pin(restore::planning::begin(bucket?, options)).await,
        ),
        Request::CancelRestore(to) => answer(to, &restore::cancel(bucket?).await),
        Request::Forget(name, to) => answer(
            to,
            &bucket?.folder().forget(&name).await.map_err(Into::into),
        ),
        Request::Accept(to) => answer(to, &ownership::accept(bucket?).await),
        Request::Key(probe, to) => answer(to, &keys::opens(bucket?, probe).await),
        Request::Inspect(id, offset, skips, to) => answer(
            to,
            &Box::pin(history::on_leader(bucket?, id, offset, skips)).await,
        ),
        Request::CancelBackup(to) => answer(to, &holding::cancel_backup(node).await),
        Request::CheckRestore(position, to) => {
            answer(to, &Box::pin(history::check(bucket?, position)).await)
        }
        Request::AcceptLoss(to) => answer(to, &history::accept_loss(node).await),
        Request::Losses(to) => answer(to, &history::losses(node).await),
        Request::Skip(id, offset, to) => answer(to, &history::skip(bucket?, id, offset).await),
        Request::RemoveCluster(cluster, to) => answer(
            to,
            &Box::pin(ownership::remove_cluster(bucket?, cluster)).await,
        ),
        Request::GiveUp(to) => answer(to, &holding::give_up(node).await),
    })
}
