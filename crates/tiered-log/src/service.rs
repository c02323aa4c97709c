//! Tiering, backups and restores for a whole cluster. This module runs the crate's cores, and reaches the cluster
//! only through the [`ports`].
//!
//! The leader of each partition uploads and downloads its records. One node, the *coordinator*, directs backups and
//! restores, and only it deletes objects. All that must survive a restart is in the cluster's metadata.
//!
//! Each node keeps one [`Memory`], and runs every [`Task`]. Any future of this module may be dropped.

mod backup;
mod catalog;
mod copying;
mod damage;
mod handles;
mod holding;
mod ledger;
mod options;
mod ownership;
pub mod ports;
mod report;
mod restore;
mod status;
mod summary;
mod sweeping;
#[cfg(test)]
mod tests;
mod tiering;
mod watching;

use std::time::Duration;

pub use self::handles::{Bucket, Memory, Service};
pub use self::options::{BackupKey, BucketOptions};
pub use self::report::Report;
pub use self::status::{
    BackupCheck, BackupProgress, BackupSummary, BucketProblem, BucketStatus, ProblemKind,
    RestorePlan, TopicSize,
};
pub use crate::restore::RestoreOptions;
pub use crate::schedule::BackupSchedule;
use crate::{BoxFuture, Obstacle};

type Result<T> = std::result::Result<T, Obstacle>;

/// The longest wait for a change of the metadata.
const DEADLINE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The most partitions in one change of the metadata.
const PARTITIONS_PER_CALL: usize = 5_000;

/// Background work that runs until it is dropped.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Task {
    /// Its name, which fits into "NAME fails".
    pub name: &'static str,
    /// Starts it. The cluster must have a ledger by then.
    pub run: fn(Bucket<'_>) -> BoxFuture<'_, ()>,
}

impl Task {
    /// What every node runs.
    pub const OF_EACH_NODE: &[Self] = &[
        Self {
            name: "the upload of history",
            run: |bucket| Box::pin(tiering::run(bucket)),
        },
        Self {
            name: "the download of a restore",
            run: |bucket| Box::pin(restore::download::run(bucket)),
        },
        Self {
            name: "the check of the bucket",
            run: |bucket| Box::pin(watching::run(bucket)),
        },
    ];

    /// What a node runs during each of its terms as the coordinator.
    pub const OF_THE_COORDINATOR: &[Self] = &[
        Self {
            name: "the check of backups",
            run: |bucket| Box::pin(watching::backups::run(bucket)),
        },
        Self {
            name: "the deletion of objects",
            run: |bucket| Box::pin(sweeping::run(bucket)),
        },
        Self {
            name: "the taking of backups",
            run: |bucket| Box::pin(backup::run(bucket)),
        },
        Self {
            name: "the restore from the bucket",
            run: |bucket| Box::pin(restore::run(bucket)),
        },
    ];
}

/// Cleans up when a task ends or is dropped.
struct OnEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnEnd<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
