//! What the calls for a bucket return.

use serde::{Deserialize, Serialize};

use super::BackupSchedule;

/// The state of a cluster's bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketStatus {
    /// The cluster's folder, which is its id.
    pub folder: String,
    /// The size of all tiered records.
    pub tiered_bytes: u64,
    /// An estimate of what tiered topics have yet to upload.
    pub pending_bytes: u64,
    /// The 100 largest tiered topics.
    pub topics: Vec<TopicSize>,
    /// What needs an operator.
    pub problems: Vec<BucketProblem>,
    /// While uploads fail or lag, when the first disk will be full at the recent rate.
    pub seconds_until_full: Option<u64>,
    /// The schedule of backups.
    pub schedule: Option<BackupSchedule>,
    /// The id of the newest backup.
    pub newest_backup: Option<u64>,
    /// Its age.
    pub newest_backup_age_seconds: Option<u64>,
    /// The id of the last attempt, if that has failed or was cancelled.
    pub failed_backup: Option<u64>,
    /// The backup that is being taken. Retention and compaction wait meanwhile.
    pub running_backup: Option<BackupProgress>,
    /// Whether a restore has not ended.
    pub is_restoring: bool,
    /// The id of the last restore that was cancelled.
    pub cancelled_restore: Option<u64>,
    /// The partitions that it has yet to open.
    pub restoring_partitions: usize,
    /// An estimate of what those have yet to download.
    pub restoring_bytes: u64,
    /// The tokens of other copies of this cluster. Nothing is deleted while there is one.
    pub twins: Vec<String>,
    /// The restored clusters for which this one keeps objects.
    pub borrowers: Vec<String>,
    /// The clusters whose folders this one still reads.
    pub lenders: Vec<String>,
}

/// A topic in the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicSize {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: usize,
    /// The size of its records there.
    pub bytes: u64,
}

/// What a [`BucketProblem`] concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// A node does not reach the bucket.
    Unreachable,
    /// Uploads fail or do not keep up.
    Upload,
    /// Objects cannot be deleted.
    Deletion,
    /// Another copy of the cluster has used its folder.
    Twin,
    /// An object is missing or damaged.
    Damage,
    /// The last backup has failed.
    BackupFailed,
    /// The newest backup is older than two periods of the schedule.
    BackupOverdue,
    /// A restore cannot store topics, offsets or users.
    Restore,
    /// A restored partition cannot get its records.
    Download,
    /// The store does not serve an object with history, for example because it is archived.
    Unreadable,
    /// A backup cannot be restored whole.
    BackupDamaged,
    /// The nodes have different keys for backups.
    Key,
}

/// Something that fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketProblem {
    /// What it concerns.
    pub kind: ProblemKind,
    /// The node that reports it.
    pub node: String,
    /// The reason.
    pub message: String,
    /// How long it has lasted, if it may pass by itself.
    pub seconds: Option<u64>,
}

/// How far a backup has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The number of partitions.
    pub partitions: usize,
    /// How many of them are complete.
    pub done: usize,
    /// The bytes that it has uploaded.
    pub added_bytes: u64,
}

/// What a backup holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupSummary {
    /// Its id.
    pub id: u64,
    /// The cluster that took it.
    pub cluster: String,
    /// Its point in time, in Unix milliseconds.
    pub time_ms: i64,
    /// Its topics.
    pub topics: Vec<TopicSize>,
    /// The size of their records.
    pub bytes: u64,
    /// How much of that neither tiering nor an earlier backup had uploaded.
    pub added_bytes: u64,
    /// The number of consumer groups and share groups.
    pub groups: usize,
    /// The number of users.
    pub users: usize,
    /// The number of ACLs.
    pub acls: usize,
    /// The damage that this cluster has found in it so far.
    #[serde(default)]
    pub damage: Vec<String>,
}

/// One step of the check of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupCheck {
    /// The bytes that it has found intact.
    pub bytes: u64,
    /// A sentence for each fault.
    pub problems: Vec<String>,
    /// Where to go on, unless this was the last step.
    pub next: Option<(usize, i64)>,
}

/// What a restore brings back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestorePlan {
    /// The restore's id.
    pub id: u64,
    /// The part of the backup that it takes.
    pub backup: BackupSummary,
    /// The size of the records that are not read in place.
    pub download_bytes: u64,
    /// What will differ from the backup.
    pub notes: Vec<String>,
}
