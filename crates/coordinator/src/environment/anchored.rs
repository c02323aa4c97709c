//! Notices a data directory that is deleted, moved or replaced while the node runs.
//!
//! Writes to open files still succeed in that case, although no restart would find them. Writes by
//! path would be worse: in a restored copy, they would erase the evidence that the copy is older.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use rivven_core_types::{DiskRoom, OpenMode, Vfs, VfsFile};

use crate::sync::lock;

/// A file or directory that must stay where it is.
#[derive(Debug)]
struct Anchor {
    path: PathBuf,
    /// `None` if only the path's existence is checked.
    file: Mutex<Option<Arc<dyn VfsFile>>>,
    /// Whether the path has existed at some time. A new log store writes its first file only after
    /// the start.
    was_seen: AtomicBool,
}

/// A file system that changes nothing more once an anchor of the data directory is lost.
#[derive(Debug)]
pub(crate) struct AnchoredVfs {
    vfs: Arc<dyn Vfs>,
    anchors: OnceLock<Vec<Anchor>>,
    /// The first anchor that was found to be lost.
    lost: OnceLock<PathBuf>,
}

impl AnchoredVfs {
    pub(crate) fn new(vfs: Arc<dyn Vfs>) -> Self {
        Self {
            vfs,
            anchors: OnceLock::new(),
            lost: OnceLock::new(),
        }
    }

    /// Starts to watch `data_dir`, whose stores must exist.
    pub(crate) fn anchor(&self, data_dir: &Path) -> io::Result<()> {
        let raft = data_dir.join("raft");
        let mut stable = vec![data_dir.to_owned(), data_dir.join("logs"), raft.clone()];
        let is_store = |path: &PathBuf| {
            let extension = path.extension();
            extension.is_some_and(|extension| extension == "redb" || extension == "journal")
        };
        stable.extend(self.vfs.read_dir(&raft)?.into_iter().filter(is_store));
        let pin = |path: PathBuf| {
            let file = self.vfs.open(&path, OpenMode::Read).ok();
            let file = file.filter(|file| matches!(file.is_at(&path), Ok(Some(_))));
            (path, file)
        };
        // Check only that these files exist, because the node replaces them itself.
        let replaced = ["IDENTITY", "logs/shutdown"].map(|name| (data_dir.join(name), None));
        let anchor = |(path, file): (PathBuf, _)| {
            let was_seen = AtomicBool::new(self.vfs.exists(&path)?);
            Ok(Anchor {
                path,
                file: Mutex::new(file),
                was_seen,
            })
        };
        let anchors = stable.into_iter().map(pin).chain(replaced).map(anchor);
        let anchors = anchors.collect::<io::Result<_>>()?;
        drop(self.anchors.set(anchors));
        Ok(())
    }

    /// Closes the files that pin the anchors.
    pub(crate) fn release(&self) {
        for anchor in self.anchors.get().into_iter().flatten() {
            *lock(&anchor.file) = None;
        }
    }

    /// Checks every anchor, and returns the path of one that is lost.
    pub(crate) fn lost(&self) -> Option<&Path> {
        self.lost_among(|_| true)
    }

    fn lost_among(&self, matters: impl Fn(&Path) -> bool) -> Option<&Path> {
        let is_lost = |anchor: &&Anchor| {
            let was_seen = anchor.was_seen.load(Ordering::Acquire);
            let file = lock(&anchor.file).clone();
            let is_there = match file {
                Some(file) => file.is_at(&anchor.path).map(|is_at| is_at != Some(false)),
                None => self.vfs.exists(&anchor.path),
            };
            match is_there {
                Ok(false) => was_seen,
                Ok(true) => {
                    anchor.was_seen.store(true, Ordering::Release);
                    false
                }
                // Any other error is the disk's, and the stores report it.
                Err(error) => is_gone(&error),
            }
        };
        let anchors = self.anchors.get()?.iter();
        if let Some(anchor) = anchors.filter(|a| matters(&a.path)).find(is_lost) {
            self.lost.get_or_init(|| anchor.path.clone());
        }
        self.lost.get().map(PathBuf::as_path)
    }

    /// Fails unless the directories above `path` are still the node's own.
    fn check(&self, path: &Path) -> io::Result<()> {
        match self.lost_among(|anchor| path.starts_with(anchor)) {
            Some(lost) => Err(io::Error::other(format!(
                "{} was deleted or replaced while the node was running",
                lost.display()
            ))),
            None => Ok(()),
        }
    }
}

fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, StaleNetworkFileHandle};
    matches!(error.kind(), NotADirectory | StaleNetworkFileHandle)
}

impl Vfs for AnchoredVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        if mode != OpenMode::Read {
            self.check(path)?;
        }
        self.vfs.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(to)?;
        self.vfs.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.check(path)?;
        self.vfs.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check(path)?;
        self.vfs.create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check(path)?;
        self.vfs.remove_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.vfs.read_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.vfs.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.vfs.sync_dir(path)
    }

    fn write_back(&self, path: &Path) {
        self.vfs.write_back(path);
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskRoom>> {
        self.vfs.room(path)
    }

    fn spare_bytes(&self) -> u64 {
        self.vfs.spare_bytes()
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        self.vfs.boot_id()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rivven_core_types::OsVfs;

    use super::*;

    fn lay_out(dir: &Path) {
        for file in ["IDENTITY", "logs/shutdown", "raft/log.redb"] {
            let path = dir.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
    }

    #[test]
    fn a_deleted_or_replaced_part_is_noticed_and_nothing_is_written_afterwards() {
        let parts = [
            "",
            "logs",
            "raft",
            "raft/log.redb",
            "IDENTITY",
            "logs/shutdown",
        ];
        for (index, part) in parts.into_iter().enumerate() {
            for is_replaced in [false, index < 4] {
                let root = tempfile::tempdir().unwrap();
                let dir = root.path().join("data");
                lay_out(&dir);
                let vfs = AnchoredVfs::new(Arc::new(OsVfs));
                vfs.anchor(&dir).unwrap();
                vfs.write_file_atomically(&dir.join("IDENTITY"), b"new")
                    .unwrap();
                assert_eq!(vfs.lost(), None);
                let path = dir.join(part);
                fs::remove_dir_all(&path)
                    .or_else(|_| fs::remove_file(&path))
                    .unwrap();
                if is_replaced {
                    lay_out(&dir);
                }
                let inside = vfs.create_dir_all(&path.join("new"));
                assert!(inside.is_err(), "{part}");
                assert_eq!(vfs.lost(), Some(path.as_path()));
                vfs.write_file_atomically(&dir.join("GENERATIONS"), b"")
                    .unwrap_err();
            }
        }
    }
}
