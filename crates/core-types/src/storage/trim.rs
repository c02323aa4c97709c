//! Deleting a log's oldest records while its owner goes on serving it.

use super::replica_log::LogError;
use crate::cluster::epochs::Offset;
use crate::environment::clock::UnixMillis;

/// The blocking work of a trim. It may run on any thread, or never.
pub type TrimJob = Box<dyn FnOnce() + Send>;

/// A log that can store a new log start on another thread. See
/// [`ReplicaLog::background_trim`](crate::ReplicaLog::background_trim).
///
/// Until a trim is finished, the log keeps its start and its records, and takes appends and flushes.
/// After a crash it has either start. Any other change may finish the trim first.
pub trait BackgroundTrim {
    /// Like [`ReplicaLog::apply_retention`](crate::ReplicaLog::apply_retention), but only returns the
    /// start that the log should have.
    fn plan_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError>;

    /// Begins [`ReplicaLog::trim_start`](crate::ReplicaLog::trim_start). Returns `None` if this call
    /// has done all of it.
    fn begin_trim(&mut self, start: Offset) -> Result<Option<TrimJob>, LogError>;

    /// Advances the log start, if a trim has begun. It blocks unless the job has ended, and does the
    /// work of a job that has not started.
    fn finish_trim(&mut self) -> Result<(), LogError>;
}
