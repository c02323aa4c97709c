//! The file port: everything that touches a disk goes through [`Vfs`], so that the simulator can
//! lose unsynced writes, tear them and fail them.
//!
//! Durability contract, as POSIX gives it and no more: bytes are durable only after
//! [`VfsFile::sync_data`]; a created, renamed or removed name is durable only after
//! [`Vfs::sync_dir`] on its directory. After a failed sync the file's state is unknown: the caller
//! must stop using it (fail-stop) and never retry (Rebello et al., USENIX ATC 2020).

use std::fmt::Debug;
use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::clock::UnixMillis;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Existing file, reading only.
    Read,
    /// Existing file, reading and writing.
    ReadWrite,
    /// Reading and writing; created empty if it does not exist.
    Create,
    /// Reading and writing; must not exist yet.
    CreateNew,
}

/// Port: one node's file system. Calls block; they must never run on an asynchronous worker that
/// serves the control plane.
pub trait Vfs: Debug + Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>>;
    /// Renames a file, replacing the target. Durable after [`Vfs::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after [`Vfs::sync_dir`].
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory and its parents.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory with all that is in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The paths in a directory, sorted.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Whether a file or directory exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Has the disk that holds `path` write what is not on it yet, so that later syncs wait for less. Nothing is
    /// certain afterwards that was not before: each file still tells by its own sync what it has lost.
    fn write_back(&self, _path: &Path) {}

    /// How much room the file system of `path` has; `None` if it is not known.
    fn room(&self, _path: &Path) -> io::Result<Option<DiskRoom>> {
        Ok(None)
    }

    /// Tells one run of the operating system from the next: completed writes survive the process
    /// while it is the same, since the page cache does. `None` if it is not known.
    fn boot_id(&self) -> Option<[u8; 16]> {
        None
    }

    /// Reads a whole file of at most `max_bytes`; a longer one is an error of kind `InvalidData`.
    fn read_file(&self, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        if length > max_bytes {
            let text = format!("{} is {length} bytes; at most {max_bytes}", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    /// Replaces a file's content atomically and durably: as [`Vfs::replace_file`], then a sync of the
    /// directory.
    fn write_file_atomically(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace_file(path, content)?;
        self.sync_dir(path.parent().unwrap_or_else(|| Path::new(".")))
    }

    /// Replaces a file's content atomically: temporary file, sync, rename. After a crash the file has the
    /// old content or the new, never a mixture, and the new one for certain once its directory has been
    /// synced.
    fn replace_file(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let temporary = path.with_extension("tmp");
        if self.exists(&temporary)? {
            self.remove_file(&temporary)?;
        }
        let file = self.open(&temporary, OpenMode::CreateNew)?;
        file.write_all_at(content, 0)?;
        file.sync_data()?;
        self.rename(&temporary, path)
    }
}

/// The room of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskRoom {
    /// Bytes that this process may still write.
    pub free: u64,
    /// Bytes in all.
    pub total: u64,
}

/// An open file with positional reads and writes.
pub trait VfsFile: Debug + Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes at `offset`; 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes up to `buffer.len()` bytes at `offset`, growing the file if need be.
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize>;
    /// Makes all completed writes and the length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Cuts or grows (with zeros) to `length`.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// The length in bytes; `None` if the file is known to have been deleted since it was opened.
    fn linked_len(&self) -> io::Result<Option<u64>> {
        self.len().map(Some)
    }

    /// When the file was last written, by the wall clock; `None` if that is not known.
    fn modified(&self) -> Option<UnixMillis> {
        None
    }

    /// As [`VfsFile::write_at`], of buffers that are written one behind the other.
    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let first = buffers.iter().find(|buffer| !buffer.is_empty());
        first.map_or(Ok(0), |buffer| self.write_at(buffer, offset))
    }

    /// Says that nobody is expected to read these bytes, so that the page cache may use their memory for others.
    /// It changes nothing about the content, nor about what is durable.
    fn evict(&self, _bytes: Range<u64>) {}

    /// Sets blocks aside for bytes that are about to be appended, so that neither the writes nor their syncs have to find
    /// any. It changes neither length nor content; where it cannot be done, writes find their blocks as ever.
    fn preallocate(&self, _bytes: Range<u64>) {}

    /// Gives back what was set aside beyond the end. Nobody may write meanwhile.
    fn release_preallocated(&self) {}

    /// Whether the byte at `offset` can be read without waiting for the disk; `true` also if nobody knows.
    fn is_at_hand(&self, _offset: u64) -> bool {
        true
    }

    /// Takes the advisory exclusive lock of the file, held until every handle is dropped; `false` if
    /// another process, or another handle of this one, holds it. A disk without locks says `true`.
    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buffer` from `offset` or fails with `UnexpectedEof`.
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            match self.read_at(buffer, offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    buffer = buffer.get_mut(n..).unwrap_or_default();
                    offset += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Writes all of `buffer` at `offset`. On an error an unknown prefix has been written.
    fn write_all_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_vectored_at(&mut [IoSlice::new(buffer)], offset)
    }

    /// The same of buffers that are written one behind the other.
    fn write_all_vectored_at(
        &self,
        mut buffers: &mut [IoSlice<'_>],
        mut offset: u64,
    ) -> io::Result<()> {
        // Over those that are empty.
        IoSlice::advance_slices(&mut buffers, 0);
        while !buffers.is_empty() {
            let written = match buffers {
                [only] => self.write_at(only, offset),
                _ => self.write_vectored_at(buffers, offset),
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => {
                    IoSlice::advance_slices(&mut buffers, n);
                    offset += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

/// The operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsVfs;

#[derive(Debug)]
struct OsFile(fs::File);

impl Vfs for OsVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::Create => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = options.open(path)?;
        // Otherwise the first read after each write has its time to note. Only the owner may ask for it.
        #[cfg(target_os = "linux")]
        let _quiet = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NOATIME);
        Ok(Arc::new(OsFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = fs::read_dir(path)?
            .map(|e| e.map(|e| e.path()))
            .collect::<io::Result<Vec<_>>>()?;
        paths.sort_unstable();
        Ok(paths)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self, path: &Path) {
        if let Ok(dir) = fs::File::open(path) {
            // Where it fails, the syncs have more to do, and say what is wrong.
            let _synced = rustix::fs::syncfs(&dir);
        }
    }

    #[cfg(target_os = "linux")]
    fn room(&self, path: &Path) -> io::Result<Option<DiskRoom>> {
        let room = rustix::fs::statvfs(path)?;
        Ok(Some(DiskRoom {
            free: room.f_bavail.saturating_mul(room.f_frsize),
            total: room.f_blocks.saturating_mul(room.f_frsize),
        }))
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        crate::ids::parse_uuid(text.trim())
    }
}

impl VfsFile for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(&self.0, buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        std::os::unix::fs::FileExt::write_at(&self.0, buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn linked_len(&self) -> io::Result<Option<u64>> {
        // Without the timestamps: once they have been queried, Linux updates the inode on the next write.
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{AtFlags, StatxFlags, statx};
            let wanted = StatxFlags::NLINK | StatxFlags::SIZE;
            if let Ok(stat) = statx(&self.0, c"", AtFlags::EMPTY_PATH, wanted) {
                return Ok((stat.stx_nlink > 0).then_some(stat.stx_size));
            }
        }
        let metadata = self.0.metadata()?;
        Ok((std::os::unix::fs::MetadataExt::nlink(&metadata) > 0).then_some(metadata.len()))
    }

    fn modified(&self) -> Option<UnixMillis> {
        let modified = self.0.metadata().ok()?.modified().ok()?;
        let since_epoch = modified.duration_since(std::time::UNIX_EPOCH).ok()?;
        i64::try_from(since_epoch.as_millis()).ok().map(UnixMillis)
    }

    #[cfg(target_os = "linux")]
    fn write_vectored_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        Ok(rustix::io::pwritev(&self.0, buffers, offset)?)
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, bytes: Range<u64>) {
        let length = std::num::NonZeroU64::new(bytes.end.saturating_sub(bytes.start));
        // Without a length it would be all that follows.
        if length.is_some() {
            let _advised =
                rustix::fs::fadvise(&self.0, bytes.start, length, rustix::fs::Advice::DontNeed);
        }
    }

    #[cfg(target_os = "linux")]
    fn preallocate(&self, bytes: Range<u64>) {
        let length = bytes.end.saturating_sub(bytes.start);
        let beyond_the_end = rustix::fs::FallocateFlags::KEEP_SIZE;
        let _only_faster = rustix::fs::fallocate(&self.0, beyond_the_end, bytes.start, length);
    }

    #[cfg(target_os = "linux")]
    fn release_preallocated(&self) {
        // Where it fails the blocks go with the file.
        let _released = self.len().and_then(|length| self.set_len(length));
    }

    #[cfg(target_os = "linux")]
    fn is_at_hand(&self, offset: u64) -> bool {
        let mut byte = [0];
        let mut buffer = [io::IoSliceMut::new(&mut byte)];
        let only_cached = rustix::io::ReadWriteFlags::NOWAIT;
        let read = rustix::io::preadv2(&self.0, &mut buffer, offset, only_cached);
        // Other errors come from file systems that do not know the flag.
        read != Err(rustix::io::Errno::AGAIN)
    }

    fn try_lock(&self) -> io::Result<bool> {
        match self.0.try_lock() {
            Ok(()) => Ok(true),
            Err(fs::TryLockError::WouldBlock) => Ok(false),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}
