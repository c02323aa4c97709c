//! The store's `scrubbed` file, from which scrubbing resumes after a restart. It is only a hint.
//!
//! Logs take turns in the order of their ids. The file lists them from the least recently scrubbed
//! one on, each with the offset at which its pass continues.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Mutex;

use rivven_core_types::{Offset, PartitionId, ScrubbedTo, Unpoisoned, Vfs};

use crate::disk::frame::{self, Fields, FileKind};

const SCRUBBED: &str = "scrubbed";
/// The file is saved after this many steps, and at a clean stop.
const STEPS_PER_SAVE: u32 = 64;

#[derive(Debug, Default)]
pub(crate) struct ScrubProgress(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    logs: BTreeMap<PartitionId, Entry>,
    turns: u64,
    unsaved_steps: u32,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    /// The number of the log's latest turn; 0 if it has had none.
    turn: u64,
    next: Offset,
    /// Whether it has had its turn in the round that the restart has interrupted.
    is_done: bool,
}

impl ScrubProgress {
    /// Reads the progress of the `stored` logs. Without a readable file, scrubbing starts over.
    pub(crate) fn load(vfs: &dyn Vfs, dir: &Path, stored: &[PartitionId]) -> Self {
        let mut progress = Progress {
            logs: stored.iter().map(|id| (*id, Entry::default())).collect(),
            ..Progress::default()
        };
        let body = frame::read_hint(vfs, &dir.join(SCRUBBED), FileKind::ScrubProgress);
        let body = body.ok().flatten().unwrap_or_default();
        let mut fields = Fields(&body);
        while let (Some(partition), Some(next)) = (fields.partition(), fields.offset()) {
            if let Some(entry) = progress.logs.get_mut(&partition) {
                progress.turns += 1;
                (entry.turn, entry.next) = (progress.turns, next);
            }
        }
        let oldest = progress.logs.values().map(|entry| entry.turn).min();
        let earlier = progress.logs.values_mut();
        for entry in earlier.take_while(|entry| Some(entry.turn) != oldest) {
            entry.is_done = true;
        }
        Self(Mutex::new(progress))
    }

    /// Returns where the log's pass continues, or `None` if it is the turn of a later log.
    pub(crate) fn begin_turn(&self, partition: PartitionId) -> Option<Offset> {
        let Progress { logs, turns, .. } = &mut *self.0.lock().unpoisoned();
        let entry = logs.entry(partition).or_default();
        if std::mem::take(&mut entry.is_done) {
            return None;
        }
        *turns += 1;
        entry.turn = *turns;
        Some(entry.next)
    }

    /// Records the end of a step, and returns whether the file is due to be saved.
    pub(crate) fn record(&self, partition: PartitionId, to: ScrubbedTo) -> bool {
        let mut progress = self.0.lock().unpoisoned();
        if let Some(entry) = progress.logs.get_mut(&partition) {
            let has_ended = to.segment == Offset::MAX;
            entry.next = if has_ended { Offset::ZERO } else { to.next };
        }
        progress.unsaved_steps += 1;
        progress.unsaved_steps >= STEPS_PER_SAVE
    }

    pub(crate) fn forget(&self, partition: PartitionId) {
        self.0.lock().unpoisoned().logs.remove(&partition);
    }

    /// Writes the file if there was a step since the last time. A failure only costs progress.
    pub(crate) fn save(&self, vfs: &dyn Vfs, dir: &Path) {
        if let Err(error) = self.write(vfs, dir) {
            tracing::debug!(%error, "cannot save the scrubber's progress");
        }
    }

    fn write(&self, vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
        let mut progress = self.0.lock().unpoisoned();
        if std::mem::take(&mut progress.unsaved_steps) == 0 {
            return Ok(());
        }
        let logs = progress.logs.iter().filter(|(_, entry)| entry.turn > 0);
        let mut logs: Vec<_> = logs.map(|(id, entry)| (*id, *entry)).collect();
        drop(progress);
        logs.sort_unstable_by_key(|(_, entry)| entry.turn);
        let mut body = Vec::new();
        for (partition, entry) in logs {
            frame::put_partition(&mut body, partition);
            body.extend_from_slice(&entry.next.get().to_be_bytes());
        }
        frame::write_hint(vfs, &dir.join(SCRUBBED), FileKind::ScrubProgress, &body)
    }
}
