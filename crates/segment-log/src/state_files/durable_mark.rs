//! The `durable-mark` file: an offset below which everything is known to be on stable storage.
//!
//! Recovery uses the mark to distinguish corruption of durable data from writes that never reached
//! the disk. The file is overwritten in place after a flush, and is not synced. A power loss
//! may therefore leave an older value, but never one that is too high.
//!
//! A truncation of the log is durably recorded here before it starts. Otherwise, if the process
//! stopped before syncing the truncation, the next process would see it in the page cache and take
//! it as complete, and a later power loss would undo it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{Offset, OpenMode, Vfs, VfsFile};

use crate::disk::errors::{irreversible, is_shortage};
use crate::disk::frame::{self, Fields, FileKind};
use crate::disk::open_files::{OpenFiles, PooledFile};

const DURABLE_MARK: &str = "durable-mark";

#[derive(Debug)]
pub(crate) struct DurableMark {
    file: Arc<PooledFile>,
    /// `None` if the file is new or unreadable. Nothing is known to be durable then.
    value: Option<Offset>,
    /// Whether a truncation at `value` is in progress.
    is_truncating: bool,
}

impl DurableMark {
    pub(crate) fn open(vfs: &dyn Vfs, files: &OpenFiles, dir: &Path) -> io::Result<Self> {
        let path = dir.join(DURABLE_MARK);
        let exists = vfs.exists(&path)?;
        let file = files.open(&path, OpenMode::Create)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(frame::MAX_SMALL_FILE_BYTES)];
        file.read_exact_at(&mut bytes, 0)?;
        let body = frame::decode(FileKind::DurableMark, &bytes);
        let (value, is_truncating) = body.ok().and_then(decode).unzip();
        // An empty file was never written, or its first write was lost in a power failure.
        if exists && value.is_none() && !bytes.is_empty() {
            tracing::warn!(path = %path.display(), "the durable mark is unreadable; all segments are verified");
        }
        Ok(Self {
            file,
            value,
            is_truncating: is_truncating.unwrap_or(false),
        })
    }

    /// Creates the empty mark of a new log.
    pub(crate) fn create(files: &OpenFiles, dir: &Path) -> io::Result<Self> {
        Ok(Self {
            file: files.open(&dir.join(DURABLE_MARK), OpenMode::CreateNew)?,
            value: None,
            is_truncating: false,
        })
    }

    /// Restores the mark of an idle log from its saved value.
    pub(crate) fn restore(files: &OpenFiles, dir: &Path, value: Option<Offset>) -> Self {
        Self {
            file: files.closed(dir.join(DURABLE_MARK)),
            value,
            is_truncating: false,
        }
    }

    /// Returns the mark if it is readable. Creates no file.
    pub(crate) fn peek(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<Offset>> {
        let (path, max) = (dir.join(DURABLE_MARK), frame::MAX_SMALL_FILE_BYTES);
        let Some(Ok(body)) = frame::read(vfs, &path, FileKind::DurableMark, max)? else {
            return Ok(None);
        };
        Ok(decode(&body).map(|(offset, _)| offset))
    }

    /// Durably deletes the mark, so that no record is known to be durable.
    pub(crate) fn remove(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
        let path = dir.join(DURABLE_MARK);
        if vfs.exists(&path)? {
            vfs.remove_file(&path)?;
        }
        vfs.sync_dir(dir)
    }

    pub(crate) const fn value(&self) -> Option<Offset> {
        self.value
    }

    /// Whether a truncation was in progress when the previous process stopped.
    pub(crate) const fn is_truncating(&self) -> bool {
        self.is_truncating
    }

    /// Records that everything below `offset` is durable, without a sync.
    pub(crate) fn set(&mut self, offset: Offset) -> io::Result<()> {
        if self.value == Some(offset) && !self.is_truncating {
            return Ok(());
        }
        match self.file.write_hint_at(&encode(offset, false), 0) {
            // An outdated mark is still correct.
            Err(error) if is_shortage(&error) => return Ok(()),
            written => written?,
        }
        self.value = Some(offset);
        self.is_truncating = false;
        Ok(())
    }

    /// Like [`Self::set`], once `segment` writes its tail. Returns `false` if it has none.
    pub(crate) fn set_with_tail(&mut self, offset: Offset, segment: &PooledFile) -> bool {
        let is_deferred =
            !self.is_truncating && segment.defer_mark(&self.file, || encode(offset, false));
        if is_deferred {
            self.value = Some(offset);
        }
        is_deferred
    }

    /// Durably sets the mark.
    pub(crate) fn set_durably(&mut self, offset: Offset) -> io::Result<()> {
        self.write_durably(offset, false)
    }

    fn write_durably(&mut self, offset: Offset, is_truncating: bool) -> io::Result<()> {
        // Use one file handle for the write and the sync. A sync reports only the errors that
        // occurred while its handle was open.
        let file = self.file.opened()?;
        self.value = None;
        file.write_all_at(&encode(offset, is_truncating), 0)?;
        file.sync_data().map_err(irreversible)?;
        self.value = Some(offset);
        self.is_truncating = is_truncating;
        Ok(())
    }

    /// Durably records that the log is about to be truncated at `end`.
    pub(crate) fn begin_truncation(&mut self, end: Offset) -> io::Result<()> {
        match self.value {
            // The next recovery syncs everything above the mark anyway.
            Some(mark) if mark < end => Ok(()),
            Some(_) => self.write_durably(end, true),
            None => self.write_durably(Offset::ZERO, true),
        }
    }
}

/// Encodes the offset with a checksum. Its bits are inverted while a truncation is in progress.
fn encode(offset: Offset, is_truncating: bool) -> Vec<u8> {
    let stored = if is_truncating {
        !offset.get()
    } else {
        offset.get()
    };
    frame::encode(FileKind::DurableMark, &stored.to_be_bytes())
}

fn decode(body: &[u8]) -> Option<(Offset, bool)> {
    let stored = i64::from_be_bytes(Fields(body).array()?);
    let is_truncating = stored < 0;
    let offset = Offset::new(if is_truncating { !stored } else { stored }).ok()?;
    Some((offset, is_truncating))
}
