//! The bodies of `BUCKET`.

use std::ops::Range;

use rivven_core_types::{
    BoxFuture, ClusterId, LeaderEpoch, Offset, PartitionId, RpcError, RpcKind,
};
use rivven_tiered_log::backup::Step;
use rivven_tiered_log::service::Report;
use serde::{Deserialize, Serialize};

use super::backup::{cut, keys};
use super::calls::{Message, answer, codec};
use super::ports::Ports;
use super::shared::Result;
use super::{
    BackupCheck, BackupSchedule, BackupSummary, BucketStatus, RestoreOptions, RestorePlan,
};
use crate::ClusterCoordinator;
use crate::errands::{Answer, Errand};
use crate::peers::{Codec, Returns};

pub(super) type Gives<T> = Returns<Result<T>>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Report(Gives<Report>),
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
    const CODEC: Codec<Self> = codec();

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer> {
        Box::pin(async move {
            // An error has the same bytes whatever the request gives.
            let failed = |error| answer(Gives::<()>::default(), &Err(error));
            dispatch(&node, self).await.unwrap_or_else(failed)
        })
    }
}

fn give<T: Message>(to: Gives<T>, value: T) -> Answer {
    answer(to, &Ok(value))
}

async fn dispatch(node: &ClusterCoordinator, request: Request) -> Result<Answer> {
    let ports = Ports::of(node);
    let service = ports.service();
    let bucket = service.bucket();
    if matches!(request, Request::Cut(..) | Request::Key(..)) {
        // A node without a bucket can take no part in a backup.
        service.bucket()?;
    }
    Ok(match request {
        Request::Report(to) => give(to, service.report()),
        Request::Status(_) if !node.groups().is_coordinator() => {
            Err(RpcError::Refused("not the group coordinator".to_owned()))
        }
        Request::Status(to) => give(to, service.status().await?),
        Request::Cut(partitions, to) => give(to, cut::of_leader(node, partitions).await?),
        Request::Copy(step, to) => give(to, Box::pin(bucket?.copy(*step)).await?),
        Request::Backup(is_full, to) => give(to, bucket?.request_backup(is_full).await?),
        Request::Schedule(schedule, to) => give(to, service.set_schedule(schedule).await?),
        Request::Backups(to) => give(to, bucket?.backups().await?),
        Request::Describe(id, to) => give(to, bucket?.describe(id).await?),
        Request::Verify(id, at, to) => give(to, Box::pin(bucket?.verify(id, at)).await?),
        Request::Prune(keep, to) => give(to, bucket?.prune(keep).await?),
        Request::Restore(options, to) => give(to, Box::pin(bucket?.restore(options)).await?),
        Request::CancelRestore(to) => give(to, bucket?.cancel_restore().await?),
        Request::Forget(name, to) => give(to, bucket?.forget(&name).await?),
        Request::Accept(to) => give(to, bucket?.accept().await?),
        Request::Key(probe, to) => give(to, keys::opens(node, probe).await?),
        Request::Inspect(id, offset, skips, to) => {
            give(to, Box::pin(bucket?.inspect(id, offset, skips)).await?)
        }
        Request::CancelBackup(to) => give(to, service.cancel_backup().await?),
        Request::CheckRestore(at, to) => give(to, Box::pin(bucket?.check_restore(at)).await?),
        Request::AcceptLoss(to) => give(to, service.accept_loss().await?),
        Request::Losses(to) => give(to, service.losses().await?),
        Request::Skip(id, offset, to) => give(to, bucket?.skip(id, offset).await?),
        Request::RemoveCluster(id, to) => give(to, Box::pin(bucket?.remove_cluster(id)).await?),
        Request::GiveUp(to) => give(to, service.give_up().await?),
    })
}
