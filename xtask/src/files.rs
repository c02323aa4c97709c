//! File operations whose errors name the path.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::Failure;

fn failure(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure::new(format!("{}: {error}", path.display()))
}

pub(crate) fn read(path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path).map_err(failure(path))
}

/// Writes a file, and creates its folder if necessary.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    create_parent(path)?;
    std::fs::write(path, text).map_err(failure(path))
}

/// Copies a file, and creates the copy's folder if necessary.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), Failure> {
    create_parent(to)?;
    std::fs::copy(from, to).map(drop).map_err(failure(from))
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
