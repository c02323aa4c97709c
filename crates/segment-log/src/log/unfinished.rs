//! Changes that take several steps on disk, and their completion after a shortage of file
//! descriptors or disk space.
//!
//! Such a change first does what can fail without an effect. It then updates the log in memory, and
//! leaves the remaining steps here. They can be repeated, and a crash between them is one that
//! recovery handles. The log stays readable meanwhile, and accepts no other change.

use std::io;
use std::path::PathBuf;

use rivven_core_types::{BackgroundTrim as _, LogError, Offset, ReplicaLog, VfsFile};

use super::trim::Trim;
use super::{SegmentLog, checkpoint};
use crate::disk::errors::is_out_of_descriptors;
use crate::segment::list::SegmentList;
use crate::segment::swap::Swap;
use crate::segment::{Segment, index};
use crate::state_files::meta::Meta;

/// The part of a change that is not on disk yet.
pub(super) enum Steps {
    /// `meta` has a new log start, and these segments lie below it.
    Deletion {
        /// The segment files, each with the number of bytes that may be freed in steps.
        segments: Vec<(PathBuf, u64)>,
        is_durable: bool,
    },
    /// The log was truncated in memory. The value is `Some` while its files have yet to be
    /// truncated, and lists the segments to delete, newest first.
    Truncation(Option<Vec<PathBuf>>),
    /// `meta` records a reset, which deletes these segments, newest first.
    Reset(Vec<PathBuf>),
    /// The segment at this index is the file of `swap`, and replaces the segments `old`.
    Swap {
        index: usize,
        swap: Swap,
        old: Vec<PathBuf>,
    },
}

/// What a log has to write before its next change.
#[derive(Default)]
pub(super) struct Unfinished {
    pub(super) steps: Option<Box<Steps>>,
    /// The value that [`Meta::lazy`] has to get.
    pub(super) lazy: Option<bool>,
    /// The trim in progress. Unlike the other unfinished work, it does not hold up appends.
    pub(super) trim: Option<Trim>,
}

impl Unfinished {
    pub(super) const fn is_empty(&self) -> bool {
        !self.is_interrupted() && self.trim.is_none()
    }

    pub(super) const fn is_interrupted(&self) -> bool {
        self.steps.is_some() || self.lazy.is_some()
    }

    pub(super) fn is_truncating(&self) -> bool {
        matches!(self.steps.as_deref(), Some(Steps::Truncation(_)))
    }
}

pub(super) fn paths<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Vec<PathBuf> {
    let path = |segment: &Segment| segment.file.path().to_owned();
    segments.into_iter().map(path).collect()
}

impl SegmentLog {
    /// Runs the remaining steps of a change. After a shortage, [`Self::begin_change`] repeats them.
    pub(super) fn finish(&mut self, mut steps: Box<Steps>) -> Result<(), LogError> {
        let mut done = self.run_steps(&mut steps);
        if done.as_ref().is_err_and(is_out_of_descriptors) {
            self.dir.files().close_all();
            done = self.run_steps(&mut steps);
        }
        let readable_end = match *steps {
            Steps::Deletion { .. } => self.log_end(),
            Steps::Truncation(_) => self.durable_end(),
            // The old files may be gone. The next recovery completes the change.
            Steps::Reset(_) | Steps::Swap { .. } => self.log_start(),
        };
        self.unfinished.steps = done.is_err().then_some(steps);
        self.poison_on_error(done, readable_end)
    }

    /// Like [`Self::begin_change`], for a change that syncs nothing and can run beside a trim.
    pub(super) fn begin_append(&mut self) -> Result<(), LogError> {
        if self.unfinished.is_interrupted() || self.epochs.is_unsaved() {
            self.begin_change()
        } else {
            self.check_writable()
        }
    }

    /// Fails if the log has failed, or cannot complete its previous change yet.
    pub(super) fn begin_change(&mut self) -> Result<(), LogError> {
        self.check_writable()?;
        let written = self.write_tail();
        self.poison_on_error(written, self.log_end())?;
        self.finish_trim()?;
        if let Some(steps) = self.unfinished.steps.take() {
            self.finish(steps)?;
        }
        if let Some(lazy) = self.unfinished.lazy {
            let saved = self.dir.replace_meta(Meta {
                lazy,
                ..*self.dir.meta()
            });
            self.poison_on_error(saved, self.log_end())?;
            self.flusher
                .journal()
                .supersede_meta(self.dir.meta().partition);
            self.unfinished.lazy = None;
        }
        Ok(())
    }

    fn run_steps(&mut self, steps: &mut Steps) -> io::Result<()> {
        match steps {
            Steps::Deletion {
                segments,
                is_durable,
            } => {
                if !*is_durable {
                    self.dir.sync()?;
                }
                let (trash, vfs) = (self.dir.trash(), self.dir.files().vfs());
                for (path, bytes) in segments {
                    trash.discard_gradually(vfs, path, *bytes)?;
                }
            }
            Steps::Truncation(files) => {
                let end = self.log_end();
                if let Some(later) = files {
                    self.truncate_files(later, end)?;
                    *files = None;
                }
                self.update_compaction(|state| state.truncate(end))?;
                // The segments come before the epoch table. Recovery can drop surplus epoch
                // entries, but it treats batches without an entry as corruption.
                self.epochs.save_if_needed(&self.dir)?;
            }
            Steps::Reset(old) => {
                let segment = self.dir.complete_reset(old, &mut self.mark)?;
                self.segments = SegmentList::new(vec![segment]);
            }
            Steps::Swap { index, swap, old } => {
                self.dir.complete_swap(swap, old)?;
                self.segments[*index].file.substitute(None);
                let cleaned = &mut self.segments[*index..=*index];
                checkpoint::offload_indexes(&self.dir, cleaned, self.epochs.table());
            }
        }
        Ok(())
    }

    fn truncate_files(&mut self, later: &[PathBuf], end: Offset) -> io::Result<()> {
        self.mark.begin_truncation(end)?;
        self.dir.delete(later)?;
        let active = self.segments.last().ok_or(io::ErrorKind::NotFound)?;
        index::remove(self.dir.files().vfs(), active.file.path())?;
        active.file.set_len(active.length)?;
        self.flusher.gate().run(|| active.file.sync_data())?;
        // Writing the durable mark needs no sync here. At worst, the next recovery repeats the
        // truncation.
        self.mark.set(self.flusher.durable_end())
    }
}
