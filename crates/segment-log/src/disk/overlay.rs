//! Some files of one directory, with writes that stay in memory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rivven_core_types::{OpenMode, Unpoisoned, Vfs, VfsFile};

#[derive(Debug, Default)]
pub(crate) struct Overlay(Mutex<BTreeMap<PathBuf, Arc<File>>>);

#[derive(Debug, Default)]
struct File {
    stored: Option<Arc<dyn VfsFile>>,
    stored_bytes: u64,
    /// Each write with its position, the oldest first. One that continues the last is joined to it.
    writes: Mutex<Vec<(u64, Vec<u8>)>>,
}

impl Overlay {
    /// It has those of `paths` that exist.
    pub(crate) fn of(vfs: &dyn Vfs, paths: impl Iterator<Item = PathBuf>) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for path in paths {
            if !vfs.exists(&path)? {
                continue;
            }
            let stored = vfs.open(&path, OpenMode::Read)?;
            let file = File {
                stored_bytes: stored.len()?,
                stored: Some(stored),
                writes: Mutex::default(),
            };
            let _none = files.insert(path, Arc::new(file));
        }
        Ok(Self(Mutex::new(files)))
    }

    /// Where to read `path`.
    pub(crate) fn or<'a>(&'a self, vfs: &'a dyn Vfs, path: &Path) -> &'a dyn Vfs {
        if self.0.lock().unpoisoned().contains_key(path) {
            self
        } else {
            vfs
        }
    }
}

fn unsupported() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Vfs for Overlay {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let mut files = self.0.lock().unpoisoned();
        if !files.contains_key(path) && !matches!(mode, OpenMode::Create) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Arc::<File>::clone(
            files.entry(path.to_owned()).or_default(),
        ))
    }

    fn read_dir(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.lock().unpoisoned().keys().cloned().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.0.lock().unpoisoned().contains_key(path))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn remove_file(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        unsupported()
    }
}

/// The distance from `from` up to `to`, and at most `limit`.
fn distance(from: u64, to: u64, limit: usize) -> usize {
    usize::try_from(to.saturating_sub(from)).map_or(limit, |bytes| bytes.min(limit))
}

impl VfsFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let length = distance(offset, self.len()?, buffer.len());
        let (on_disk, beyond) = buffer.split_at_mut(distance(offset, self.stored_bytes, length));
        beyond.fill(0);
        if let Some(stored) = &self.stored {
            stored.read_exact_at(on_disk, offset)?;
        }
        for (position, bytes) in &*self.writes.lock().unpoisoned() {
            let targets = buffer
                .iter_mut()
                .skip(distance(offset, *position, usize::MAX));
            let sources = bytes.iter().skip(distance(*position, offset, usize::MAX));
            targets
                .zip(sources)
                .for_each(|(target, source)| *target = *source);
        }
        Ok(length)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        let mut writes = self.writes.lock().unpoisoned();
        match writes.last_mut() {
            Some((position, bytes)) if position.checked_add(bytes.len() as u64) == Some(offset) => {
                bytes.extend_from_slice(buffer)
            }
            _ => writes.push((offset, buffer.to_vec())),
        }
        Ok(buffer.len())
    }

    fn len(&self) -> io::Result<u64> {
        let writes = self.writes.lock().unpoisoned();
        let ends = writes
            .iter()
            .map(|(position, bytes)| position.saturating_add(bytes.len() as u64));
        Ok(ends.fold(self.stored_bytes, u64::max))
    }

    fn sync_data(&self) -> io::Result<()> {
        unsupported()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        unsupported()
    }
}
