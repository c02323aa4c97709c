//! File operations whose errors name the path.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::Failure;

pub(crate) fn failure(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::new(format!("{}: {error}", path.display()))
}

/// The last component of a path.
pub(crate) fn name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

pub(crate) fn read(path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path).map_err(failure(path))
}

pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(failure(path))
}

pub(crate) fn remove(path: &Path) -> Result<(), Failure> {
    std::fs::remove_file(path).map_err(failure(path))
}

/// Writes a file, and creates its folder if necessary.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    write_bytes(path, text.as_bytes())
}

/// Writes a file that everyone may execute.
pub(crate) fn write_script(path: &Path, text: &str) -> Result<(), Failure> {
    write(path, text)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).map_err(failure(path))
}

pub(crate) fn write_bytes(path: &Path, content: &[u8]) -> Result<(), Failure> {
    create_parent(path)?;
    std::fs::write(path, content).map_err(failure(path))
}

/// Copies a file, and creates the copy's folder if necessary.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    create_parent(to)?;
    std::fs::copy(from, to).map(drop).map_err(failure(from))
}

/// Copies a file or a folder, and keeps the modification times of the files.
pub(crate) fn copy_tree(from: &Path, to: &Path) -> Result<(), Failure> {
    if from.is_dir() {
        std::fs::create_dir_all(to).map_err(failure(to))?;
        return list(from)
            .iter()
            .try_for_each(|path| copy_tree(path, &to.join(path.file_name().unwrap_or_default())));
    }
    copy(from, to)?;
    let modified = from.metadata().and_then(|metadata| metadata.modified());
    let kept = modified.and_then(|time| std::fs::File::open(to)?.set_modified(time));
    kept.map_err(failure(to))
}

fn create_parent(path: &Path) -> Result<(), Failure> {
    let folder = path.parent().unwrap_or(path);
    std::fs::create_dir_all(folder).map_err(failure(folder))
}

/// Makes `folder` an empty folder.
pub(crate) fn recreate(folder: &Path) -> Result<(), Failure> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failure(folder)(error)),
        _ => std::fs::create_dir_all(folder).map_err(failure(folder)),
    }
}

/// The sorted paths in a folder; none if the folder does not exist.
pub(crate) fn list(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
