//! The store's `scrubbed` file, from which scrubbing resumes after a restart. It is only a hint.
//!
//! Logs take turns in the order of their ids. The file lists them from the least recently scrubbed
//! one on, each with the offset at which its pass continues.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Mutex;

use rivven_core_types::{Offset, PartitionId, ScrubbedTo, TopicId, Unpoisoned, Vfs};

use crate::disk::frame::{self, Fields, FileKind};

const SCRUBBED: &str = "scrubbed";
/// The file is saved after this many steps, and at a clean stop.
const STEPS_PER_SAVE: u32 = 64;
/// The progress of a partition with this index or a higher one is not kept. No topic has so many.
const MAX_INDEX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct ScrubProgress(Mutex<Progress>);

/// The scrubbing progress of all logs. A log that is scrubbed in a single turn costs only 8 bytes.
#[derive(Debug, Default)]
struct Progress {
    /// By topic and index, the number of each log's latest turn; 0 if it has had none.
    turns: BTreeMap<TopicId, Vec<u64>>,
    last_turn: u64,
    /// The offset at which each unfinished pass continues.
    resumes: BTreeMap<PartitionId, Offset>,
    /// The log whose turn it was at the restart, and the last turn before that.
    interrupted: Option<(PartitionId, u64)>,
    unsaved_steps: u32,
}

impl Progress {
    fn turn_of(&self, id: PartitionId) -> u64 {
        let turns = self.turns.get(&id.topic);
        let turn = turns.and_then(|turns| turns.get(id.index.get() as usize));
        turn.copied().unwrap_or(0)
    }

    fn take_turn(&mut self, id: PartitionId) {
        let (turns, index) = (
            self.turns.entry(id.topic).or_default(),
            id.index.get() as usize,
        );
        if index < MAX_INDEX {
            turns.resize(turns.len().max(index + 1), 0);
            self.last_turn += 1;
            turns[index] = self.last_turn;
        }
    }

    fn resume_at(&mut self, id: PartitionId, next: Offset) {
        match next {
            Offset::ZERO => self.resumes.remove(&id),
            _ => self.resumes.insert(id, next),
        };
    }
}

impl ScrubProgress {
    /// Reads the progress of the `stored` logs. Without a readable file, scrubbing starts over.
    pub(crate) fn load(vfs: &dyn Vfs, dir: &Path, stored: &[PartitionId]) -> Self {
        let (mut progress, stored) = (Progress::default(), BTreeSet::from_iter(stored));
        let body = frame::read_hint(vfs, &dir.join(SCRUBBED), FileKind::ScrubProgress);
        let body = body.ok().flatten().unwrap_or_default();
        let mut fields = Fields(&body);
        while let (Some(partition), Some(next)) = (fields.partition(), fields.offset()) {
            if stored.contains(&partition) {
                progress.take_turn(partition);
                progress.resume_at(partition, next);
            }
        }
        let oldest = stored.into_iter().min_by_key(|id| progress.turn_of(**id));
        progress.interrupted = oldest.map(|id| (*id, progress.last_turn));
        Self(Mutex::new(progress))
    }

    /// Starts the log's turn, and returns the offset at which its pass continues. Returns `None` if
    /// the log already had its turn in the round that the restart interrupted.
    pub(crate) fn begin_turn(&self, partition: PartitionId) -> Option<Offset> {
        let mut progress = self.0.lock().unpoisoned();
        let is_done = progress.interrupted.is_some_and(|(next, last_turn)| {
            partition < next && (1..=last_turn).contains(&progress.turn_of(partition))
        });
        progress.take_turn(partition);
        (!is_done).then(|| {
            progress
                .resumes
                .get(&partition)
                .copied()
                .unwrap_or_default()
        })
    }

    /// Records the end of a step, and returns whether the file is due to be saved.
    pub(crate) fn record(&self, partition: PartitionId, to: ScrubbedTo) -> bool {
        let mut progress = self.0.lock().unpoisoned();
        if progress.turn_of(partition) > 0 {
            let has_ended = to.segment == Offset::MAX;
            progress.resume_at(partition, if has_ended { Offset::ZERO } else { to.next });
        }
        progress.unsaved_steps += 1;
        progress.unsaved_steps >= STEPS_PER_SAVE
    }

    pub(crate) fn forget(&self, partition: PartitionId) {
        let mut progress = self.0.lock().unpoisoned();
        progress.resumes.remove(&partition);
        let Some(turns) = progress.turns.get_mut(&partition.topic) else {
            return;
        };
        if let Some(turn) = turns.get_mut(partition.index.get() as usize) {
            *turn = 0;
        }
        while turns.pop_if(|turn| *turn == 0).is_some() {}
        if turns.is_empty() {
            progress.turns.remove(&partition.topic);
        }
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
        let mut logs = Vec::new();
        for (topic, turns) in &progress.turns {
            for (index, turn) in (0u32..).zip(turns).filter(|(_, turn)| **turn > 0) {
                let id = PartitionId::new(*topic, index);
                logs.push((*turn, id, progress.resumes.get(&id).copied()));
            }
        }
        drop(progress);
        logs.sort_unstable();
        let mut body = Vec::new();
        for (_, partition, next) in logs {
            frame::put_partition(&mut body, partition);
            body.extend_from_slice(&next.unwrap_or_default().get().to_be_bytes());
        }
        frame::write_hint(vfs, &dir.join(SCRUBBED), FileKind::ScrubProgress, &body)
    }
}
