//! The incidents of a node: events that may have cost records. They outlive a restart.

mod file;
mod history;
mod incident;
mod subscription;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, Clock, SharedIoExecutor, Vfs, watch};
use tokio::sync::Mutex;

use crate::backoff::Backoff;
use crate::environment::{CoordinatorPorts, blocking};
use crate::error::CoordinatorError;
use crate::jobs::{JobError, Jobs};
use history::History;
pub use incident::{Incident, IncidentRecord};
pub use subscription::{IncidentEvent, IncidentSubscription};

pub(crate) const JOB: &str = "the saving of incidents";
const IO_TASK: &str = "rivven-incidents";
/// The writer's pause after a write, so that a burst of incidents shares a few syncs.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// The writer's pause after a failed write.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5));

/// The recent [incidents](Incident) of one node. Clones refer to the same log.
///
/// The node keeps the latest 1,000 of each kind in its data directory. A crash can lose those of
/// the last moment.
#[derive(Clone)]
pub struct IncidentLog {
    history: watch::Sender<History>,
    /// The number of the last incident in the file. It is locked during a write.
    saved: Arc<Mutex<u64>>,
    path: PathBuf,
    vfs: Arc<dyn Vfs>,
    clock: Arc<dyn Clock>,
    io: SharedIoExecutor,
}

impl fmt::Debug for IncidentLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncidentLog").finish_non_exhaustive()
    }
}

/// Ends the subscriptions when the writer is dropped, which happens when the node stops.
struct Closer(watch::Sender<History>);

impl Drop for Closer {
    fn drop(&mut self) {
        self.0.send_if_modified(|history| {
            history.close();
            true
        });
    }
}

impl IncidentLog {
    /// The incidents that the node keeps, oldest first. Some may be from before its start.
    pub fn recent(&self) -> Vec<IncidentRecord> {
        self.history.borrow().records()
    }

    /// Subscribes to the incidents after this call. To get the earlier ones too, call
    /// [`Self::recent`] afterwards, and skip the [numbers](IncidentRecord::number) that it returned.
    pub fn subscribe(&self) -> IncidentSubscription {
        IncidentSubscription::new(self.history.subscribe())
    }

    /// Reads the file in `data_dir`. One that is corrupt or unreadable is ignored with a warning.
    pub(crate) async fn load(
        ports: &CoordinatorPorts,
        data_dir: &Path,
    ) -> Result<Self, CoordinatorError> {
        let (vfs, clock) = (Arc::clone(&ports.vfs), Arc::clone(&ports.clock));
        Self::open(vfs, clock, Arc::clone(&ports.io), data_dir).await
    }

    /// A log on a disk of its own.
    #[cfg(test)]
    pub(crate) fn in_memory() -> Self {
        Self {
            history: watch::Sender::new(History::of(Vec::new())),
            saved: Arc::default(),
            path: file::NAME.into(),
            vfs: Arc::new(rivven_core_types::test_util::MemVfs::new()),
            clock: Arc::new(rivven_core_types::test_util::ManualClock::default()),
            io: Arc::new(rivven_raft_store::ThreadExecutor),
        }
    }

    async fn open(
        vfs: Arc<dyn Vfs>,
        clock: Arc<dyn Clock>,
        io: SharedIoExecutor,
        data_dir: &Path,
    ) -> Result<Self, CoordinatorError> {
        let path = data_dir.join(file::NAME);
        let read = {
            let (vfs, path) = (Arc::clone(&vfs), path.clone());
            move || file::read(&*vfs, &path).map_err(CoordinatorError::DataDir)
        };
        let history = History::of(blocking::outlast_shortage(&io, IO_TASK, read).await?);
        Ok(Self {
            saved: Arc::new(Mutex::new(history.last_number())),
            history: watch::Sender::new(history),
            path,
            vfs,
            clock,
            io,
        })
    }

    /// Adds an incident, which the writer saves soon. It never waits for the disk.
    pub(crate) fn raise(&self, incident: Incident) {
        let now = self.clock.wall();
        self.history.send_if_modified(|history| {
            history.add(incident, now);
            true
        });
    }

    /// Adds an incident, and returns when it is saved or the attempt has failed. It does not need
    /// the writer. Calls that follow each other cost a write each.
    pub(crate) async fn raise_durably(&self, incident: Incident) {
        self.raise(incident);
        let _the_writer_tries_again = self.save().await;
    }

    /// Returns what starts the writer. Dropping that ends the subscriptions.
    pub(crate) fn writer(self, jobs: Jobs) -> impl Fn() -> BoxFuture<'static, ()> + Send {
        let closer = Closer(self.history.clone());
        move || {
            let _kept = &closer;
            Box::pin(self.clone().write(jobs.clone()))
        }
    }

    /// It never returns, and has no timer while all is saved.
    async fn write(self, jobs: Jobs) {
        let mut changes = self.history.subscribe();
        loop {
            jobs.retry(JOB, BACKOFF, &mut || Box::pin(self.save()))
                .await;
            tokio::time::sleep(WRITE_PAUSE).await;
            // The channel stays open, because `self` has a sender.
            let _is_open = changes.changed().await;
        }
    }

    /// Writes the file, unless it has all incidents.
    pub(crate) async fn save(&self) -> Result<(), JobError> {
        let mut saved = Arc::clone(&self.saved).lock_owned().await;
        if *saved == self.history.borrow().last_number() {
            return Ok(());
        }
        let records = self.recent();
        let (vfs, path) = (Arc::clone(&self.vfs), self.path.clone());
        // The write owns the lock, because it outlives a caller that is cancelled.
        let write = move || -> io::Result<()> {
            file::write(&*vfs, &path, &records)?;
            *saved = records.last().map_or(0, |last| last.number);
            Ok(())
        };
        let written = blocking::run(&self.io, IO_TASK, write).await;
        let written = written.and_then(|result| result.map_err(CoordinatorError::DataDir));
        written
            .map_err(|error| JobError::Input(format!("{error}; a restart would forget the latest")))
    }
}
