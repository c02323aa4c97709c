//! Gives redb its file through [`VfsFile`], so that the simulator can drop writes and make them
//! fail.
//!
//! redb refuses all work after one failed write, so it never sees a full disk. The operation that
//! lacks space and all later ones are deferred instead: they wait in memory, in order, and reads
//! see them. The file always holds a prefix of the operations, as it does after a crash. A commit
//! is durable only once [`VfsBackend::write_deferred`] has succeeded, and the next one must wait for
//! that, which bounds the memory.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use redb::{BackendError, Database, StorageBackend};
use rivven_core_types::{Shortage, VfsFile};

use crate::runtime::guard;

/// Opens a database, and checks every page of it.
pub(crate) fn open_checked(
    backend: impl StorageBackend,
    cache_bytes: usize,
) -> Result<Database, String> {
    let open = || {
        Database::builder()
            .set_cache_size(cache_bytes)
            .set_check_integrity_on_open(true)
            .create_with_backend(backend)
    };
    match catch_unwind(AssertUnwindSafe(open)) {
        Ok(opened) => opened.map_err(|error| error.to_string()),
        Err(_) => Err("redb has panicked on it".to_owned()),
    }
}

#[derive(Debug)]
enum Operation {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

/// Clones share the file and its deferred operations.
#[derive(Debug, Clone)]
pub(crate) struct VfsBackend {
    file: Arc<dyn VfsFile>,
    deferred: Arc<Mutex<VecDeque<Operation>>>,
}

impl VfsBackend {
    pub(crate) fn new(file: Arc<dyn VfsFile>) -> Self {
        Self {
            file,
            deferred: Arc::default(),
        }
    }

    /// A backend that defers every operation, so that redb's repairs do not change the file.
    pub(crate) fn read_only(file: Arc<dyn VfsFile>) -> Self {
        let backend = Self::new(file);
        guard(&backend.deferred).push_back(Operation::Sync);
        backend
    }

    pub(crate) fn has_deferred(&self) -> bool {
        // Do not wait for the lock, because the thread that holds it may be writing to the disk. A
        // held lock counts as deferred work.
        !self
            .deferred
            .try_lock()
            .is_ok_and(|deferred| deferred.is_empty())
    }

    /// Runs the deferred operations. After a shortage of space, the call can be repeated.
    pub(crate) fn write_deferred(&self) -> io::Result<()> {
        let mut deferred = guard(&self.deferred);
        while let Some(operation) = deferred.front() {
            match operation {
                Operation::Write(offset, data) => self.file.write_all_at(data, *offset)?,
                Operation::SetLen(length) => self.file.set_len(*length)?,
                Operation::Sync => self.sync()?,
            }
            deferred.pop_front();
        }
        Ok(())
    }

    /// A failed sync is never a shortage, because it must not be repeated.
    fn sync(&self) -> io::Result<()> {
        self.file.sync_data().map_err(io::Error::other)
    }

    /// redb has one writer at a time, so nothing is deferred while `run` runs without the lock.
    fn run_or_defer(
        &self,
        run: impl FnOnce() -> io::Result<()>,
        operation: impl FnOnce() -> Operation,
    ) -> Result<(), BackendError> {
        let is_first = guard(&self.deferred).is_empty();
        if is_first {
            match run() {
                Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {}
                done => return Ok(done?),
            }
        }
        guard(&self.deferred).push_back(operation());
        Ok(())
    }
}

/// The index of the file position `position` in a buffer with the bytes from `start` on, or else
/// the nearer end of that buffer.
fn index_of(position: u64, start: u64, buffer: &[u8]) -> usize {
    usize::try_from(position.saturating_sub(start))
        .map_or(buffer.len(), |index| index.min(buffer.len()))
}

impl StorageBackend for VfsBackend {
    fn len(&self) -> Result<u64, BackendError> {
        let deferred = guard(&self.deferred);
        let after = |length: u64, operation: &Operation| match operation {
            Operation::Write(offset, data) => length.max(offset + data.len() as u64),
            Operation::SetLen(length) => *length,
            Operation::Sync => length,
        };
        Ok(deferred.iter().fold(self.file.len()?, after))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let deferred = guard(&self.deferred);
        if deferred.is_empty() {
            drop(deferred);
            return Ok(self.file.read_exact_at(out, offset)?);
        }
        let (stored, rest) = out.split_at_mut(index_of(self.file.len()?, offset, out));
        self.file.read_exact_at(stored, offset)?;
        rest.fill(0);
        for operation in &*deferred {
            match operation {
                Operation::Write(at, data) => {
                    let (to, from) = (index_of(*at, offset, out), index_of(offset, *at, data));
                    for (byte, new) in out.iter_mut().skip(to).zip(data.iter().skip(from)) {
                        *byte = *new;
                    }
                }
                Operation::SetLen(length) => {
                    out.split_at_mut(index_of(*length, offset, out)).1.fill(0)
                }
                Operation::Sync => {}
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.run_or_defer(|| self.file.set_len(len), || Operation::SetLen(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.run_or_defer(|| self.sync(), || Operation::Sync)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.run_or_defer(
            || self.file.write_all_at(data, offset),
            || Operation::Write(offset, data.to_vec()),
        )
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::{DiskFault, MemVfs};
    use rivven_core_types::{OpenMode, Vfs};

    use super::*;

    #[test]
    fn reads_see_the_deferred_operations_and_the_file_gets_them_in_order() {
        let vfs = MemVfs::new();
        vfs.create_dir_all("/data".as_ref()).unwrap();
        let file = vfs.open("/data/db".as_ref(), OpenMode::Create).unwrap();
        let backend = VfsBackend::new(Arc::clone(&file));
        backend.write(0, b"abcdef").unwrap();
        vfs.inject("db", DiskFault::Full);
        backend.set_len(4).unwrap();
        backend.write(6, b"xyz").unwrap();
        assert!(backend.write_deferred().is_err());
        vfs.heal();
        backend.write(1, b"BC").unwrap();
        let expected = b"aBCd\0\0xyz";
        assert_eq!(backend.len().unwrap(), 9);
        for (from, to) in (0..9).flat_map(|from| (from..=9).map(move |to| (from, to))) {
            let mut read = vec![1; to - from];
            backend.read(from as u64, &mut read).unwrap();
            assert_eq!(read, expected[from..to]);
        }
        assert_eq!(file.read_to_vec_at(6, 0).unwrap(), b"abcdef");
        backend.write_deferred().unwrap();
        assert_eq!(file.read_to_vec_at(9, 0).unwrap(), expected);
    }
}
