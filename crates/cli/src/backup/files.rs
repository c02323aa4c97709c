//! Lists, hashes and copies the files of a data directory.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata, Permissions, TryLockError};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use rivven_cluster::types::Arrange as _;
use sha2::{Digest as _, Sha256};

use super::manifest::{FileEntry, IDENTITY, Manifest};
use crate::failure::Failure;

/// The root of a volume has this directory, which only root may read.
const LOST_AND_FOUND: &str = "lost+found";
/// This file only holds disk space back, and a node creates it when it starts.
const BALLAST: &str = "BALLAST";
/// The file that marks a restored directory. Each restore rewrites it, and may leave a temporary file
/// beside it.
const MARK: &str = "RESTORE";
/// The content of `IDENTITY` during a copy. No build starts a node on it, whereas a node would take
/// a directory without the file for a new one.
const UNFINISHED: &str = "# rivven-node backup has not finished writing this directory.\n";
/// Where the real `IDENTITY` waits until all other files are durable.
const NEXT_IDENTITY: &str = "IDENTITY.next";
/// Maximum nesting of directories. It ends a loop of symbolic links.
const MAX_DEPTH: usize = 16;
const BUFFER_BYTES: usize = 256 << 10;

/// Turns an I/O error into a failure that names the path.
pub(super) fn cannot<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Failure + 'a {
    move |error| Failure::Failed(format!("cannot {verb} {}: {error}", path.display()))
}

pub(super) fn mode(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o7777
}

/// A progress bar over bytes. It is drawn only on a terminal.
pub(super) fn progress(bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes}, {eta} left");
    ProgressBar::new(bytes)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(ProgressFinish::AndClear)
}

/// Everything below `root` but the ballast and the mark of a restore, by relative path. Follows symbolic links, because a part
/// of a data directory may be on another disk.
pub(super) fn list(root: &Path) -> Result<BTreeMap<PathBuf, Metadata>, Failure> {
    let mut found = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        for name in names(&root.join(&relative))? {
            let relative = relative.join(name);
            if relative.as_os_str() == BALLAST || relative.with_extension("").as_os_str() == MARK {
                continue;
            }
            let path = root.join(&relative);
            let metadata = fs::metadata(&path).map_err(cannot("read", &path))?;
            let refuse = |why| Err(Failure::BadInput(format!("{}: {why}", path.display())));
            if relative.to_str().is_none() {
                return refuse("the name is not UTF-8");
            } else if relative.components().count() > MAX_DEPTH {
                return refuse("directories are nested too deeply");
            } else if metadata.is_dir() {
                pending.push(relative.clone());
            } else if !metadata.is_file() {
                return refuse("neither a file nor a directory");
            }
            found.insert(relative, metadata);
        }
    }
    Ok(found)
}

fn names(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(cannot("list", dir))?;
    let names = entries.iter().map(|entry| PathBuf::from(entry.file_name()));
    Ok(names
        .filter(|name| name.as_os_str() != LOST_AND_FOUND)
        .collect())
}

/// Takes the lock that a running node holds on its Raft stores. `None` if another process has it.
pub(super) fn try_lock(path: &Path) -> Result<Option<File>, Failure> {
    let file = File::open(path).map_err(cannot("open", path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(cannot("lock", path)(error)),
    }
}

/// Reads a file and passes its bytes to `write`. Returns their SHA-256.
pub(super) fn hash(
    path: &Path,
    bar: &ProgressBar,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<String, Failure> {
    let mut file = File::open(path).map_err(cannot("open", path))?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = file.read(&mut buffer).map_err(cannot("read", path))?;
        if length == 0 {
            let digest = hasher.finalize();
            return Ok(digest.iter().map(|b| format!("{b:02x}")).collect());
        }
        hasher.update(&buffer[..length]);
        write(&buffer[..length])?;
        bar.inc(length as u64);
    }
}

pub(super) fn sync(path: &Path) -> Result<(), Failure> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(cannot("sync", path))
}

/// Creates a file that only its owner may read.
pub(super) fn create_file(path: &Path) -> Result<File, Failure> {
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    file.map_err(cannot("create", path))
}

pub(super) fn create_dir(path: &Path) -> Result<(), Failure> {
    let created = DirBuilder::new().mode(0o700).create(path);
    created.map_err(cannot("create", path))
}

pub(super) fn set_mode(path: &Path, mode: u32) -> Result<(), Failure> {
    let set = fs::set_permissions(path, Permissions::from_mode(mode));
    set.map_err(cannot("set the mode of", path))
}

/// A directory that a command writes to, locked against a second such command.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) path: PathBuf,
    /// The directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    _lock: File,
}

impl Target {
    /// Creates the directory if it is missing, and locks it. It must lie outside `source`.
    pub(super) fn open(path: &Path, source: &Path) -> Result<Self, Failure> {
        let bad = |why: String| Failure::BadInput(format!("{}: {why}", path.display()));
        let absolute = std::path::absolute(path).map_err(|e| bad(e.to_string()))?;
        let missing = absolute.ancestors().take_while(|dir| !dir.exists());
        let created: Vec<PathBuf> = missing.map(Path::to_owned).collect();
        let existing = absolute.ancestors().nth(created.len()).unwrap_or(path);
        let real = |path: &Path| path.canonicalize().map_err(cannot("read", path));
        if !existing.is_dir() {
            return Err(bad(format!("{} is not a directory", existing.display())));
        }
        if real(existing)?.starts_with(real(source)?) {
            return Err(bad(format!("it lies inside {}", source.display())));
        }
        if !created.is_empty() {
            let parent = absolute.parent().unwrap_or(existing);
            fs::create_dir_all(parent).map_err(cannot("create", parent))?;
            create_dir(&absolute)?;
            let mut parents = created.iter().filter_map(|dir| dir.parent());
            parents.try_for_each(sync)?;
        }
        let lock = try_lock(path)?;
        Ok(Self {
            path: path.to_owned(),
            created,
            _lock: lock.ok_or_else(|| bad("another backup command writes to it".to_owned()))?,
        })
    }

    pub(super) const fn is_new(&self) -> bool {
        !self.created.is_empty()
    }

    pub(super) fn is_empty(&self) -> Result<bool, Failure> {
        Ok(names(&self.path)?.is_empty())
    }

    /// Whether the directory holds an interrupted copy of `manifest`'s files, and nothing else.
    pub(super) fn is_unfinished(&self, manifest: &Manifest) -> Result<bool, Failure> {
        let identity = fs::read(self.path.join(IDENTITY));
        if !identity.is_ok_and(|text| UNFINISHED.as_bytes().starts_with(&text)) {
            return Ok(false);
        }
        Ok(list(&self.path)?.keys().all(|path| {
            path.as_os_str() == NEXT_IDENTITY
                || manifest.files.contains_key(path)
                || manifest.directories.contains_key(path)
        }))
    }

    /// Removes the contents. `IDENTITY` goes last, so that no node starts on the rest.
    pub(super) fn clear(&self) -> Result<(), Failure> {
        let mut names = names(&self.path)?;
        names.arrange_by_key(|name| name.as_os_str() == IDENTITY);
        names.iter().try_for_each(|name| {
            let path = self.path.join(name);
            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            removed.map_err(cannot("remove", &path))
        })
    }

    /// Runs `write` on the empty directory. If it fails, removes what was written, as far as possible.
    pub(super) fn fill(&self, write: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
        write().inspect_err(|_| {
            drop(self.clear());
            drop(self.created.iter().try_for_each(fs::remove_dir));
        })
    }
}

/// Copies the directories and files of `manifest` into the empty directory `to`, with the recorded
/// modes and times, and gives them to `owner`. `check` receives each path and its SHA-256.
/// No node starts on `to` before [`complete`].
pub(super) fn copy(
    manifest: &Manifest,
    (from, to): (&Path, &Path),
    owner: Option<(u32, u32)>,
    mut check: impl FnMut(&Path, String) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (identity, next_identity) = (to.join(IDENTITY), to.join(NEXT_IDENTITY));
    let written = create_file(&identity)?.write_all(UNFINISHED.as_bytes());
    written.map_err(cannot("write", &identity))?;
    sync(&identity)?;
    sync(to)?;
    for relative in manifest.directories.keys() {
        create_dir(&to.join(relative))?;
    }
    let bar = progress(manifest.bytes());
    for (relative, entry) in &manifest.files {
        let path = if relative.as_os_str() == IDENTITY {
            next_identity.clone()
        } else {
            to.join(relative)
        };
        let sha256 = copy_file(entry, (&from.join(relative), &path), owner, &bar)?;
        check(relative, sha256)?;
    }
    for (relative, mode) in manifest.directories.iter().rev() {
        let path = to.join(relative);
        set_owner(&path, owner)?;
        set_mode(&path, *mode)?;
        sync(&path)?;
    }
    sync(to)
}

/// Lets a node start on the result of [`copy`].
pub(super) fn complete(to: &Path) -> Result<(), Failure> {
    let identity = to.join(IDENTITY);
    fs::rename(to.join(NEXT_IDENTITY), &identity).map_err(cannot("replace", &identity))?;
    sync(to)
}

/// If root has written the mark of a restore, gives it to the owner of the data directory.
pub(super) fn give_mark_to_owner(data_dir: &Path) -> Result<(), Failure> {
    let dir = fs::metadata(data_dir).map_err(cannot("read", data_dir))?;
    let is_root = rustix::process::geteuid().is_root();
    set_owner(
        &data_dir.join(MARK),
        is_root.then(|| (dir.uid(), dir.gid())),
    )
}

fn copy_file(
    entry: &FileEntry,
    (from, to): (&Path, &Path),
    owner: Option<(u32, u32)>,
    bar: &ProgressBar,
) -> Result<String, Failure> {
    let mut file = create_file(to)?;
    let write = |bytes: &[u8]| file.write_all(bytes).map_err(cannot("write", to));
    let hashed = hash(from, bar, write)?;
    set_owner(to, owner)?;
    set_mode(to, entry.mode)?;
    let finished = file.set_modified(entry.modified);
    let finished = finished.and_then(|()| file.sync_all());
    finished.map_err(cannot("write", to))?;
    Ok(hashed)
}

pub(super) fn set_owner(path: &Path, owner: Option<(u32, u32)>) -> Result<(), Failure> {
    let Some((uid, gid)) = owner else {
        return Ok(());
    };
    let set = std::os::unix::fs::chown(path, Some(uid), Some(gid));
    set.map_err(cannot("set the owner of", path))
}
