//! A log's directory: its `meta` file, and the creation and deletion of its segment files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{Offset, Vfs};

use crate::config::SegmentLogConfig;
use crate::disk::errors::irreversible;
use crate::disk::open_files::OpenFiles;
use crate::journal::Journal;
use crate::recovery;
use crate::segment::Segment;

use crate::segment::swap::Swap;
use crate::segment::trash::Trash;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::meta::Meta;

/// The resources that all logs of a store share.
#[derive(Debug, Clone)]
pub(crate) struct LogContext {
    /// The store's directory.
    pub(crate) dir: Arc<Path>,
    pub(crate) config: SegmentLogConfig,
    pub(crate) journal: Journal,
    pub(crate) open_files: OpenFiles,
    pub(crate) trash: Trash,
}

impl LogContext {
    pub(crate) fn vfs(&self) -> &dyn Vfs {
        self.open_files.vfs()
    }
}

/// The directory of an open log.
pub(super) struct LogDir {
    path: Arc<Path>,
    meta: Meta,
    files: OpenFiles,
    trash: Trash,
}

impl LogDir {
    pub(super) fn new(context: &LogContext, path: PathBuf, meta: Meta) -> Self {
        Self {
            path: path.into(),
            meta,
            files: context.open_files.clone(),
            trash: context.trash.clone(),
        }
    }

    pub(super) const fn path(&self) -> &Arc<Path> {
        &self.path
    }

    pub(super) const fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(super) const fn files(&self) -> &OpenFiles {
        &self.files
    }

    pub(super) const fn trash(&self) -> &Trash {
        &self.trash
    }

    /// Creates a segment file. Its directory entry becomes durable with the next flush.
    pub(super) fn create_segment(&self, base: Offset) -> io::Result<Segment> {
        Segment::create(&self.files, &self.path, base)
    }

    /// Durably replaces the `meta` file.
    pub(super) fn replace_meta(&mut self, meta: Meta) -> io::Result<()> {
        self.commit_meta(meta)?;
        self.sync()
    }

    /// Replaces the `meta` file. The change is durable after [`LogDir::sync`].
    pub(super) fn commit_meta(&mut self, meta: Meta) -> io::Result<()> {
        let (path, contents) = meta.file(&self.path);
        self.files
            .with_descriptors(|vfs| vfs.replace_file(&path, &contents))?;
        self.meta = meta;
        Ok(())
    }

    /// Takes note of the log start that a trim has written to `meta`.
    pub(super) const fn adopt_log_start(&mut self, start: Offset) {
        self.meta.log_start = start;
    }

    /// Durably deletes segment files in the given order. Those that are gone already are skipped.
    pub(super) fn delete(&self, segments: &[PathBuf]) -> io::Result<()> {
        self.discard(segments)?;
        if segments.is_empty() {
            Ok(())
        } else {
            self.sync()
        }
    }

    /// Completes a committed swap: durably puts its file in the place of the segments `old`.
    pub(super) fn complete_swap(&self, swap: &mut Swap, old: &[PathBuf]) -> io::Result<()> {
        swap.complete(self.files.vfs(), || self.sync(), || self.discard(old))
    }

    /// Completes the reset that `meta` records: durably deletes the segments `old`, and returns an
    /// empty one that begins at the log start.
    pub(super) fn complete_reset(
        &mut self,
        old: &[PathBuf],
        mark: &mut DurableMark,
    ) -> io::Result<Segment> {
        self.sync()?;
        self.discard(old)?;
        let files = &self.files;
        recovery::complete_reset(files.vfs(), files, &self.path, &mut self.meta, mark)
    }

    /// Makes the changes to the directory durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        let synced = self.files.with_descriptors(|vfs| vfs.sync_dir(&self.path));
        synced.map_err(irreversible)
    }

    fn discard(&self, segments: &[PathBuf]) -> io::Result<()> {
        let discard = |path: &PathBuf| self.trash.discard_segment(self.files.vfs(), path);
        segments.iter().try_for_each(discard)
    }
}
