//! Advances the log start.
//!
//! The new start is first made durable in `meta`, which any thread may do. Only then does the log
//! adopt it and discard segments, which needs no sync: recovery drops the segments and the epochs
//! below the start again.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rivven_core_types::{
    BackgroundTrim, LogError, Offset, ReplicaLog, TrimJob, UnixMillis, Unpoisoned,
};

use super::SegmentLog;
use super::read::batches::BatchChecker;
use super::unfinished::Steps;
use crate::disk::errors::{irreversible, is_out_of_descriptors};
use crate::disk::open_files::OpenFiles;
use crate::disk::sync_gate::SyncGate;
use crate::journal::Journal;
use crate::state_files::meta::Meta;

/// A trim that has begun. Nothing else writes `meta` meanwhile.
pub(super) struct Trim {
    start: Offset,
    /// Locked during the write.
    state: Arc<Mutex<State>>,
}

struct State {
    write: Option<Write>,
    outcome: Option<io::Result<bool>>,
}

impl State {
    fn run(&mut self) {
        if let Some(write) = self.write.take() {
            self.outcome = Some(write.run());
        }
    }
}

struct Write {
    meta: Meta,
    dir: Arc<Path>,
    files: OpenFiles,
    gate: SyncGate,
    /// Set for the first trim, at which the journal may still have the first `meta`.
    journal: Option<Journal>,
}

impl Write {
    /// Replaces `meta`. Returns `false` if no descriptor was left to sync its directory.
    fn run(self) -> io::Result<bool> {
        let (files, (path, contents)) = (&self.files, self.meta.file(&self.dir));
        files.with_descriptors(|vfs| vfs.replace_file(&path, &contents))?;
        let sync = || files.with_descriptors(|vfs| vfs.sync_dir(&self.dir));
        match self.gate.sync_dir(sync) {
            Ok(()) => {
                if let Some(journal) = &self.journal {
                    journal.supersede_meta(self.meta.partition);
                }
                Ok(true)
            }
            Err(error) if is_out_of_descriptors(&error) => Ok(false),
            Err(error) => Err(irreversible(error)),
        }
    }
}

impl Trim {
    fn outcome(&self) -> io::Result<bool> {
        let mut state = self.state.lock().unpoisoned();
        state.run();
        let panicked = || Err(io::Error::other("the write of the log start has panicked"));
        state.outcome.take().unwrap_or_else(panicked)
    }
}

impl Drop for Trim {
    /// A late job must not write into the directory of a removed or reopened log.
    fn drop(&mut self) {
        self.state.lock().unpoisoned().write = None;
    }
}

impl BackgroundTrim for SegmentLog {
    fn plan_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        self.begin_append()?;
        self.hints.checked.expire(now);
        let limit = limit.min(self.durable_end());
        let checker = BatchChecker::new(self.epochs.table(), self.log_start());
        self.retention
            .determine_ages(&mut self.segments, checker, now, limit);
        if self.retention.should_roll(&self.segments, now, limit) {
            self.roll()?;
        }
        let start = self.log_start();
        Ok(self
            .retention
            .retained_start(&self.segments, start, now, limit))
    }

    fn begin_trim(&mut self, start: Offset) -> Result<Option<TrimJob>, LogError> {
        self.begin_change()?;
        if start <= self.log_start() {
            return Ok(None);
        }
        if start > self.log_end() {
            return Err(self.out_of_range(start));
        }
        if start > self.durable_end() {
            let end = self.log_end();
            let job = self.flusher.job(&self.dir, &self.segments, &self.evictor);
            self.poison_on_error(job.run(), self.durable_end())?;
            self.advance_durable_end(end)?;
        }
        if start == self.log_end() && self.segments.last().is_some_and(|s| s.length > 0) {
            // No record of the active segment is kept. Roll it so that it can be deleted. The job's
            // sync of the directory covers the new segment.
            self.roll()?;
        }
        let write = Write {
            meta: Meta {
                log_start: start,
                ..*self.dir.meta()
            },
            dir: self.dir.path().clone(),
            files: self.dir.files().clone(),
            gate: self.flusher.gate().clone(),
            journal: (self.log_start() == Offset::ZERO).then(|| self.flusher.journal().clone()),
        };
        let state = Arc::new(Mutex::new(State {
            write: Some(write),
            outcome: None,
        }));
        let shared = Arc::clone(&state);
        self.unfinished.trim = Some(Trim { start, state });
        Ok(Some(Box::new(move || shared.lock().unpoisoned().run())))
    }

    fn finish_trim(&mut self) -> Result<(), LogError> {
        let Some(trim) = self.unfinished.trim.take() else {
            return Ok(());
        };
        self.health.check()?;
        let is_durable = self.poison_on_error(trim.outcome(), self.log_end())?;
        self.dir.adopt_log_start(trim.start);
        self.epochs.trim(trim.start);
        self.hints.clear();
        let segments = self.segments.drain_below(trim.start).map(|segment| {
            let bytes = segment.length
                * u64::from(segment.file.may_shrink(crate::segment::trash::STEP_BYTES));
            (segment.file.path().to_owned(), bytes)
        });
        let deletion = Steps::Deletion {
            segments: segments.collect(),
            is_durable,
        };
        self.finish(deletion.into())
    }
}
