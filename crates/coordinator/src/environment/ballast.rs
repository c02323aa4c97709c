//! The ballast: a file that reserves disk space for the time when the disk is full.
//!
//! Freeing space needs small writes first, such as a Raft entry, a log's new start offset or a
//! cleaned segment. Starting the node needs some too. [`BallastVfs`] repeats a write that finds the
//! disk full after shrinking the ballast. It shrinks it in small steps, because another program may
//! be filling the disk. New records never get this space.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rivven_core_types::{DiskRoom, OpenMode, Shortage, UnixMillis, Vfs, VfsFile};

use crate::sync::lock;

const FILE_NAME: &str = "BALLAST";
/// The ballast has this many bytes, or the disk's size divided by `DISK_DIVISOR` if that is less.
const MAX_BYTES: u64 = 32 << 20;
const DISK_DIVISOR: u64 = 16;
/// The first step by which a write shrinks the ballast. Each further step is twice as large.
const FIRST_STEP_BYTES: u64 = 16 << 10;
/// The ballast grows only into the free space beyond this many bytes.
const MARGIN_BYTES: u64 = 1 << 20;
/// The cleaner leaves this share of the ballast to metadata.
const KEPT_DIVISOR: u64 = 4;

#[derive(Debug)]
struct Ballast {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    /// `None` until this process has locked the data directory, and on a disk of unknown size.
    file: Mutex<Option<Arc<dyn VfsFile>>>,
}

impl Ballast {
    /// Runs `write`, which must be safe to repeat, until it has space or the ballast is used up.
    fn make_room_for<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut step = FIRST_STEP_BYTES;
        loop {
            match write() {
                Err(error)
                    if Shortage::of(&error) == Some(Shortage::Space) && self.shrink(step) =>
                {
                    step = step.saturating_mul(2);
                }
                done => return done,
            }
        }
    }

    /// Returns whether it has freed anything.
    fn shrink(&self, bytes: u64) -> bool {
        let held = lock(&self.file);
        // Open the file here if it is not held yet, because a starting node writes before it has
        // locked the directory.
        let open = || {
            self.vfs
                .open(&self.dir.join(FILE_NAME), OpenMode::ReadWrite)
                .ok()
        };
        let Some(file) = held.clone().or_else(open) else {
            return false;
        };
        let length = file.len().unwrap_or(0);
        let has_shrunk = length > 0 && file.set_len(length.saturating_sub(bytes)).is_ok();
        if has_shrunk && length <= bytes {
            tracing::error!("the disk is full, and the ballast is used up");
        }
        has_shrunk
    }

    /// Grows the ballast towards its full size, as far as the free space allows.
    fn refill(&self) -> io::Result<()> {
        let held = lock(&self.file);
        let Some(file) = &*held else {
            return Ok(());
        };
        let Some(room) = self.vfs.room(&self.dir)? else {
            return Ok(());
        };
        let length = file.len()?;
        let wanted = MAX_BYTES.min(room.total / DISK_DIVISOR);
        let target = wanted.min(length.saturating_add(room.free.saturating_sub(MARGIN_BYTES)));
        if target > length {
            file.allocate(length..target)?;
        }
        crate::metrics::DISK_BALLAST_BYTES
            .get()
            .set(target.max(length) as f64);
        Ok(())
    }
}

/// A file system that makes room for its writes with the ballast of one data directory.
#[derive(Debug, Clone)]
pub(crate) struct BallastVfs(Arc<Ballast>);

impl BallastVfs {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        Self(Arc::new(Ballast {
            vfs,
            dir: data_dir.to_owned(),
            file: Mutex::default(),
        }))
    }

    /// Creates the ballast, or takes over the existing one. The data directory must be locked.
    /// From now on, each [`Vfs::room`] refills it first, and replication calls that every second.
    pub(crate) fn adopt(&self) -> io::Result<()> {
        let Ballast { vfs, dir, file } = &*self.0;
        if vfs.room(dir)?.is_some() {
            *lock(file) = Some(vfs.open(&dir.join(FILE_NAME), OpenMode::Create)?);
        }
        self.0.refill()
    }

    /// Closes the ballast. It keeps its size.
    pub(crate) fn release(&self) {
        *lock(&self.0.file) = None;
    }
}

impl Vfs for BallastVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let file = self.0.make_room_for(|| self.0.vfs.open(path, mode))?;
        Ok(Arc::new(File {
            file,
            ballast: Arc::clone(&self.0),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.make_room_for(|| self.0.vfs.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.make_room_for(|| self.0.vfs.remove_file(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.make_room_for(|| self.0.vfs.create_dir_all(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.make_room_for(|| self.0.vfs.remove_dir_all(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.vfs.read_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.vfs.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.vfs.sync_dir(path)
    }

    fn write_back(&self, path: &Path) {
        self.0.vfs.write_back(path);
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskRoom>> {
        if let Err(error) = self.0.refill() {
            tracing::debug!(%error, "cannot refill the ballast");
        }
        self.0.vfs.room(path)
    }

    fn spare_bytes(&self) -> u64 {
        let file = lock(&self.0.file).clone();
        let length = file.and_then(|file| file.len().ok()).unwrap_or(0);
        length - length / KEPT_DIVISOR
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        self.0.vfs.boot_id()
    }
}

#[derive(Debug)]
struct File {
    file: Arc<dyn VfsFile>,
    ballast: Arc<Ballast>,
}

impl VfsFile for File {
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        self.ballast
            .make_room_for(|| self.file.write_at(buffer, offset))
    }

    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.ballast
            .make_room_for(|| self.file.write_vectored_at(buffers, offset))
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.ballast.make_room_for(|| self.file.set_len(length))
    }

    fn write_records_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.file.write_records_at(buffers, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn read_to_vec_at(&self, length: usize, offset: u64) -> io::Result<Vec<u8>> {
        self.file.read_to_vec_at(length, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn linked_len(&self) -> io::Result<Option<u64>> {
        self.file.linked_len()
    }

    fn is_at(&self, path: &Path) -> io::Result<Option<bool>> {
        self.file.is_at(path)
    }

    fn modified(&self) -> Option<UnixMillis> {
        self.file.modified()
    }

    fn set_modified(&self, time: UnixMillis) -> io::Result<()> {
        self.file.set_modified(time)
    }

    fn created(&self) -> Option<UnixMillis> {
        self.file.created()
    }

    fn allocate(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.allocate(bytes)
    }

    fn evict(&self, bytes: Range<u64>) {
        self.file.evict(bytes);
    }

    fn preallocate(&self, bytes: Range<u64>) {
        self.file.preallocate(bytes);
    }

    fn release_preallocated(&self) {
        self.file.release_preallocated();
    }

    fn is_at_hand(&self, offset: u64) -> bool {
        self.file.is_at_hand(offset)
    }

    fn descriptor(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        self.file.descriptor()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::MemVfs;

    use super::*;

    const TOTAL: u64 = 4 << 20;

    /// A disk of `TOTAL` bytes with one directory, `/data`.
    #[derive(Debug, Clone, Default)]
    struct Small(MemVfs);

    impl Small {
        fn length(&self, name: impl AsRef<Path>) -> u64 {
            let file = self.0.open(&Path::new("/data").join(name), OpenMode::Read);
            file.unwrap().len().unwrap()
        }

        fn free(&self) -> u64 {
            let files = self.0.read_dir("/data".as_ref()).unwrap();
            TOTAL - files.iter().map(|path| self.length(path)).sum::<u64>()
        }

        /// Another program takes all free space.
        fn fill(&self) {
            let file = self
                .0
                .open("/data/other".as_ref(), OpenMode::Create)
                .unwrap();
            file.set_len(self.length("other") + self.free()).unwrap();
        }
    }

    impl Vfs for Small {
        fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
            Ok(Arc::new(SmallFile(self.0.open(path, mode)?, self.clone())))
        }
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.0.rename(from, to)
        }
        fn remove_file(&self, path: &Path) -> io::Result<()> {
            self.0.remove_file(path)
        }
        fn create_dir_all(&self, path: &Path) -> io::Result<()> {
            self.0.create_dir_all(path)
        }
        fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
            self.0.remove_dir_all(path)
        }
        fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
            self.0.read_dir(path)
        }
        fn exists(&self, path: &Path) -> io::Result<bool> {
            self.0.exists(path)
        }
        fn sync_dir(&self, path: &Path) -> io::Result<()> {
            self.0.sync_dir(path)
        }
        fn room(&self, _path: &Path) -> io::Result<Option<DiskRoom>> {
            Ok(Some(DiskRoom {
                free: self.free(),
                total: TOTAL,
            }))
        }
    }

    #[derive(Debug)]
    struct SmallFile(Arc<dyn VfsFile>, Small);

    impl VfsFile for SmallFile {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            self.0.read_at(buffer, offset)
        }
        fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
            if offset + buffer.len() as u64 > self.0.len()? + self.1.free() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.0.write_at(buffer, offset)
        }
        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }
        fn set_len(&self, length: u64) -> io::Result<()> {
            self.0.set_len(length)
        }
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }
    }

    #[test]
    fn the_ballast_makes_room_for_everything_but_records_and_grows_back() {
        let (disk, dir) = (Small::default(), Path::new("/data"));
        disk.create_dir_all(dir).unwrap();
        BallastVfs::new(Arc::new(disk.clone()), dir)
            .adopt()
            .unwrap();
        let full = TOTAL / DISK_DIVISOR;
        assert_eq!(disk.length(FILE_NAME), full);

        // The next start finds no free byte, and the other program takes whatever is released.
        let vfs = BallastVfs::new(Arc::new(disk.clone()), dir);
        for write in 1..=4 {
            disk.fill();
            vfs.write_file_atomically(&dir.join("BOOTS"), b"1").unwrap();
            vfs.adopt().unwrap();
            assert_eq!(disk.length(FILE_NAME), full - write * FIRST_STEP_BYTES);
        }
        disk.fill();
        let segment = vfs.open(&dir.join("0.log"), OpenMode::Create).unwrap();
        assert!(
            segment
                .write_records_at(&mut [IoSlice::new(b"record")], 0)
                .is_err()
        );
        let cleaned = vec![0; usize::try_from(vfs.spare_bytes()).unwrap()];
        segment.write_all_at(&cleaned, 0).unwrap();
        let refused = segment.write_all_at(&cleaned, full).unwrap_err();
        assert_eq!(Shortage::of(&refused), Some(Shortage::Space));

        vfs.remove_file(&dir.join("other")).unwrap();
        vfs.room(dir).unwrap();
        assert_eq!(disk.length(FILE_NAME), full);
    }
}
