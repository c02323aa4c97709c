//! The `durable-mark` file: an offset below which everything is known to be on stable storage.
//!
//! It is overwritten in place after every flush and not synced itself, so that it costs no sync: a
//! power loss may leave an older value, never one that is ahead of the truth. Recovery needs it to
//! tell damage to what was durable (corruption) from writes that never reached the disk. Whatever
//! cuts the log says so here first, durably: a process that ends before the cut is durable leaves one that
//! looks finished to the next process, and that another loss of power undoes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{Offset, OpenMode, Vfs, VfsFile};

use crate::files::{self, Fields, FileKind};
use crate::open_files::{OpenFiles, PooledFile, lacks_descriptor};

const DURABLE_MARK: &str = "durable-mark";

#[derive(Debug)]
pub(crate) struct DurableMark {
    file: Arc<PooledFile>,
    /// `None` if the file is new or unreadable: nothing is known then.
    value: Option<Offset>,
    /// Whether the log is being cut there.
    is_cut: bool,
}

impl DurableMark {
    pub(crate) fn open(vfs: &dyn Vfs, files: &OpenFiles, dir: &Path) -> io::Result<Self> {
        let path = dir.join(DURABLE_MARK);
        let known = vfs.exists(&path)?;
        let file = files.open(&path, OpenMode::Create)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(files::MAX_SMALL_FILE_BYTES)];
        file.read_exact_at(&mut bytes, 0)?;
        let body = files::unseal(FileKind::DurableMark, &bytes);
        let (value, is_cut) = body.ok().and_then(read).unzip();
        // An empty one was never written, or not before the power went.
        if known && value.is_none() && !bytes.is_empty() {
            tracing::warn!(path = %path.display(), "the durable mark is unreadable; all segments are verified");
        }
        Ok(Self {
            file,
            value,
            is_cut: is_cut.unwrap_or(false),
        })
    }

    /// The mark that had this value when its log was put to rest.
    pub(crate) fn known(files: &OpenFiles, dir: &Path, value: Option<Offset>) -> Self {
        Self {
            file: files.closed(dir.join(DURABLE_MARK)),
            value,
            is_cut: false,
        }
    }

    /// The mark, if it can be read; nothing is created.
    pub(crate) fn peek(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<Offset>> {
        let bytes = match vfs.read_file(&dir.join(DURABLE_MARK), files::MAX_SMALL_FILE_BYTES) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => return Ok(None),
            Err(e) => return Err(e),
        };
        let body = files::unseal(FileKind::DurableMark, &bytes);
        Ok(body.ok().and_then(read).map(|(offset, _)| offset))
    }

    /// Removes the mark: nothing is known any more. Durable once the directory is synced.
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

    /// Whether a cut was under way when the last process ended.
    pub(crate) const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Notes that everything below `offset` is durable. Not synced.
    pub(crate) fn note(&mut self, offset: Offset) -> io::Result<()> {
        if self.value == Some(offset) && !self.is_cut {
            return Ok(());
        }
        match self.file.write_hint_at(&sealed(offset, false), 0) {
            // An old mark is a sound one.
            Err(error) if lacks_descriptor(&error) => return Ok(()),
            written => written?,
        }
        self.value = Some(offset);
        self.is_cut = false;
        Ok(())
    }

    /// Sets the mark and makes that durable.
    pub(crate) fn set_durably(&mut self, offset: Offset) -> io::Result<()> {
        self.write_durably(offset, false)
    }

    fn write_durably(&mut self, offset: Offset, is_cut: bool) -> io::Result<()> {
        self.value = None;
        // One open file for both: a sync tells those that it was open for.
        let file = self.file.opened()?;
        file.write_all_at(&sealed(offset, is_cut), 0)?;
        file.sync_data()?;
        self.value = Some(offset);
        self.is_cut = is_cut;
        Ok(())
    }

    /// Notes durably that the log is about to be cut at `end`.
    pub(crate) fn begin_cut(&mut self, end: Offset) -> io::Result<()> {
        match self.value {
            // What was not durable is synced by the next opening anyway.
            Some(mark) if mark < end => Ok(()),
            Some(_) => self.write_durably(end, true),
            None => self.write_durably(Offset::ZERO, true),
        }
    }
}

/// The offset, inverted while the log is cut there.
fn sealed(offset: Offset, is_cut: bool) -> Vec<u8> {
    let stored = if is_cut { !offset.get() } else { offset.get() };
    files::seal(FileKind::DurableMark, &stored.to_be_bytes())
}

fn read(body: &[u8]) -> Option<(Offset, bool)> {
    let stored = i64::from_be_bytes(Fields(body).array()?);
    let is_cut = stored < 0;
    let offset = Offset::new(if is_cut { !stored } else { stored }).ok()?;
    Some((offset, is_cut))
}
