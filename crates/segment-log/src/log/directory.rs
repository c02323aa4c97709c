//! A log's directory: its `meta` file, and the creation and deletion of its segment files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{Offset, Vfs, VfsFile};

use crate::config::SegmentLogConfig;
use crate::disk::open_files::OpenFiles;
use crate::journal::Journal;
use crate::recovery;
use crate::segment::Segment;
use crate::segment::list::SegmentList;
use crate::segment::swap::Swap;
use crate::segment::trash::Trash;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::meta::{Meta, Pending};

/// The resources that all logs of a store share.
#[derive(Debug, Clone)]
pub(crate) struct LogContext {
    /// The store's directory.
    pub(crate) dir: Arc<Path>,
    pub(crate) config: SegmentLogConfig,
    pub(crate) journal: Journal,
    pub(crate) open_files: OpenFiles,
    pub(crate) trash: Trash,
    /// The lock file that keeps other stores out of the data directory, if the store was opened
    /// with [`crate::SegmentLogStore::open_dir`].
    pub(crate) lock: Option<Arc<dyn VfsFile>>,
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
    /// Keeps the store's directory locked while this log can write to it.
    _lock: Option<Arc<dyn VfsFile>>,
}

impl LogDir {
    pub(super) fn new(context: &LogContext, path: PathBuf, meta: Meta) -> Self {
        Self {
            path: path.into(),
            meta,
            files: context.open_files.clone(),
            trash: context.trash.clone(),
            _lock: context.lock.clone(),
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

    /// Creates a segment file. Its directory entry becomes durable with the next flush.
    pub(super) fn create_segment(&self, base: Offset) -> io::Result<Segment> {
        Segment::create(&self.files, &self.path, base)
    }

    /// Durably replaces the `meta` file.
    pub(super) fn replace_meta(&mut self, meta: Meta) -> io::Result<()> {
        self.save(&meta)?;
        self.meta = meta;
        Ok(())
    }

    /// Durably deletes the files of the log's last `segments`, starting with the newest.
    pub(super) fn delete_newest(&self, segments: &[Segment]) -> io::Result<()> {
        segments.iter().rev().try_for_each(|s| self.discard(s))?;
        self.sync_if(!segments.is_empty())
    }

    /// Durably advances the log start, and then deletes the segments that are entirely below it.
    pub(super) fn delete_below(
        &mut self,
        start: Offset,
        segments: &mut SegmentList,
    ) -> io::Result<()> {
        self.replace_meta(Meta {
            log_start: start,
            ..self.meta
        })?;
        let mut below = segments.drain_below(start);
        let count = below.len();
        below.try_for_each(|segment| self.discard(&segment))?;
        self.sync_if(count > 0)
    }

    /// Completes a committed swap: durably puts its file in the place of the segments `old`.
    pub(super) fn complete_swap(&self, swap: &Swap, old: &[Segment]) -> io::Result<()> {
        let sync = || self.files.with_descriptors(|vfs| vfs.sync_dir(&self.path));
        let delete = || old.iter().try_for_each(|segment| self.discard(segment));
        swap.complete(self.files.vfs(), sync, delete)
    }

    /// Durably deletes all `segments`, and returns an empty one that begins at `start`.
    pub(super) fn reset(
        &mut self,
        start: Offset,
        segments: &[Segment],
        mark: &mut DurableMark,
    ) -> io::Result<Segment> {
        let mut meta = Meta {
            log_start: start,
            pending: Pending::Reset,
            ..self.meta
        };
        self.save(&meta)?;
        segments.iter().rev().try_for_each(|s| self.discard(s))?;
        let files = &self.files;
        let segment = recovery::complete_reset(files.vfs(), files, &self.path, &mut meta, mark)?;
        self.meta = meta;
        Ok(segment)
    }

    fn save(&self, meta: &Meta) -> io::Result<()> {
        self.files
            .with_descriptors(|vfs| meta.save(vfs, &self.path))
    }

    fn discard(&self, segment: &Segment) -> io::Result<()> {
        self.trash
            .discard_segment(self.files.vfs(), segment.file.path())
    }

    fn sync_if(&self, has_changed: bool) -> io::Result<()> {
        if has_changed {
            self.files.vfs().sync_dir(&self.path)?;
        }
        Ok(())
    }
}
