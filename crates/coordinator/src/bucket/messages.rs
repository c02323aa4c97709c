//! The bodies of `BUCKET`. Each is answered with the result of the function that [`dispatch`] calls.

use rivven_core_types::{BoxFuture, LeaderEpoch, PartitionId, RpcError, RpcKind};
use serde::{Deserialize, Serialize};

use super::shared::{Attached, Result};
use super::{BackupSchedule, RestoreOptions, backup, catalog, ownership, restore, summary};
use crate::ClusterCoordinator;
use crate::errands::{Answer, Errand, answer};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Report,
    Status,
    Cut(Vec<(PartitionId, LeaderEpoch)>),
    Copy(Box<backup::partition::Step>),
    Backup { is_full: bool },
    Schedule(Option<BackupSchedule>),
    Backups,
    Describe(u64),
    Verify(u64, (usize, i64)),
    Prune(usize),
    Restore(RestoreOptions),
    CancelRestore,
    Forget(String),
    Accept,
}

impl Errand for Request {
    const KIND: RpcKind = RpcKind::BUCKET;

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer> {
        Box::pin(async move {
            dispatch(&node, self)
                .await
                .unwrap_or_else(|error| answer(&Result::<()>::Err(error)))
        })
    }
}

async fn dispatch(node: &ClusterCoordinator, request: Request) -> Result<Answer> {
    let bucket = Attached::of(node);
    Ok(match request {
        Request::Report => answer(&Result::Ok(summary::report(node))),
        Request::Status if !node.groups().is_coordinator() => {
            Err(RpcError::Refused("not the group coordinator".to_owned()))
        }
        Request::Status => answer(&summary::status(node).await),
        Request::Cut(partitions) => answer(&backup::cut::of_leader(bucket?, partitions).await),
        Request::Copy(step) => {
            answer(&Box::pin(backup::partition::on_leader(bucket?, *step)).await)
        }
        Request::Backup { is_full } => answer(&backup::request(bucket?, is_full).await),
        Request::Schedule(schedule) => answer(&backup::schedule(bucket?, schedule).await),
        Request::Backups => answer(&catalog::list(bucket?).await),
        Request::Describe(id) => answer(
            &catalog::find(bucket?, id)
                .await
                .map(|backup| backup.summary()),
        ),
        Request::Verify(id, position) => {
            answer(&Box::pin(catalog::verify(bucket?, id, position)).await)
        }
        Request::Prune(keep) => answer(&catalog::prune(bucket?, keep).await),
        Request::Restore(options) => {
            answer(&Box::pin(restore::planning::begin(bucket?, options)).await)
        }
        Request::CancelRestore => answer(&restore::cancel(bucket?).await),
        Request::Forget(name) => answer(&ownership::forget(bucket?, &name).await),
        Request::Accept => answer(&ownership::accept(bucket?).await),
    })
}
