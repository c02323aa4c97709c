//! Creates many logs together, ahead of their first batches. See
//! [`rivven_core_types::LogStore::prepare`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};

use rivven_core_types::{
    Durability, Gather as _, LogError, NewLog, Offset, PartitionId, Unpoisoned,
};

use super::SegmentLogStore;
use crate::disk::errors::is_shortage;
use crate::log::creation::{InitialState, create_directories};
use crate::state_files::stored_logs::Entry;

/// Maximum number of directories that are created together. Each needs two file descriptors.
const MAX_TOGETHER: usize = 32;

/// The prepared logs that have had no append yet, each with the error if its creation failed.
#[derive(Debug, Default)]
pub(super) struct Prepared(Mutex<BTreeMap<PartitionId, io::Result<InitialState>>>);

impl Prepared {
    fn logs(&self) -> MutexGuard<'_, BTreeMap<PartitionId, io::Result<InitialState>>> {
        self.0.lock().unpoisoned()
    }

    /// Returns the first state of a log that is listed in `STORED-LOGS` and has a durable directory. Forgets the log.
    pub(super) fn take(&self, partition: PartitionId) -> io::Result<Option<InitialState>> {
        self.logs().remove(&partition).transpose()
    }

    /// Notes that a log is being opened in the ordinary way. Its directory then no longer has its first state.
    pub(super) fn note_use(&self, partition: PartitionId) {
        let mut logs = self.logs();
        if logs.get(&partition).is_some_and(Result::is_ok) {
            logs.remove(&partition);
        }
    }

    /// Records the outcome of creating these logs. A failed sync must be reported to the first
    /// append, because a second sync might falsely succeed.
    fn record(&self, logs: &[(PartitionId, InitialState)], outcome: &io::Result<()>) {
        if outcome.as_ref().is_err_and(is_shortage) {
            // After a shortage no write is lost, and each append creates its own log.
            return;
        }
        let copy = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
        for (partition, initial) in logs {
            let created = outcome.as_ref().map(|()| initial.clone());
            self.logs().insert(*partition, created.map_err(copy));
        }
    }
}

impl SegmentLogStore {
    pub(super) fn prepare_logs(&self, logs: &[NewLog]) {
        let is_new = |log: &&NewLog| {
            !self.0.removals.contains(log.partition)
                && !self.0.removals.is_delayed(log.partition)
                && matches!(self.is_stored(log.partition), Ok(false))
        };
        let logs: BTreeMap<_, _> = logs.iter().filter(is_new).map(initial_state).gather();
        for some in Vec::from_iter(logs).chunks(MAX_TOGETHER) {
            let created = match self.create_together(some) {
                Ok(()) => Ok(()),
                Err(LogError::Io(error)) => Err(error),
                // Leave the logs to their first appends. Each of those meets the same error or
                // succeeds by itself.
                Err(_) => return,
            };
            self.0.prepared.record(some, &created);
        }
    }

    fn create_together(&self, logs: &[(PartitionId, InitialState)]) -> Result<(), LogError> {
        let partitions: Vec<_> = logs.iter().map(|(partition, _)| *partition).collect();
        self.begin_creation(&partitions)?;
        create_directories(self.context(), logs)?;
        self.update_stored_logs(Entry::Stored, &partitions)
    }
}

fn initial_state(log: &NewLog) -> (PartitionId, InitialState) {
    let mut initial = InitialState {
        lazy: log.durability == Durability::Replicated,
        ..InitialState::default()
    };
    initial.epochs.assign(log.epoch, Offset::ZERO);
    (log.partition, initial)
}
