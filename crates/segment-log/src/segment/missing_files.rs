//! Detects files that are truncated or deleted under an open log.
//!
//! The disk works but the stored data is wrong, so the error is [`LogError::Corrupt`]. That makes
//! the broker fetch the replica again, whereas an I/O error would fence the whole broker.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{LogError, Offset, OpenMode, Vfs};

use crate::disk::open_files::nothing_changed;
use crate::log::SegmentLog;
use crate::recovery::corrupt;

/// Maximum number of segment files whose existence and length one scrub step checks.
const SAMPLED_FILES: usize = 64;

/// Whether the error means that a file is missing or shorter than the log expects.
pub(crate) fn is_missing_data(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    )
}

/// Converts an I/O error at offset `at` into a log error.
pub(crate) fn classify(error: io::Error, at: Offset) -> LogError {
    if is_missing_data(&error) {
        let what = format!("a file of the log was truncated or deleted: {error}");
        corrupt(at, &what)
    } else {
        LogError::Io(error)
    }
}

/// Classifies the error of a read at `at`. A failed read changes nothing.
pub(crate) fn read_error(error: LogError, at: Offset) -> LogError {
    match nothing_changed(error) {
        LogError::Io(error) => classify(error, at),
        other => other,
    }
}

fn deleted(path: &Path) -> io::Error {
    let text = format!("{} does not exist", path.display());
    io::Error::new(io::ErrorKind::NotFound, text)
}

fn check_length(path: &Path, found: u64, expected: u64) -> io::Result<()> {
    if found < expected {
        let text = format!("{} has {found} of {expected} bytes", path.display());
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
    }
    Ok(())
}

impl SegmentLog {
    /// Checks the active segment before an append. A write to a truncated file would leave a hole,
    /// and a write to a deleted file would be lost when the file is closed. Neither write would
    /// fail.
    pub(crate) fn check_active_segment(&self) -> io::Result<()> {
        let Some(active) = self.segments.last() else {
            return Ok(());
        };
        let path = active.file.path();
        match active.file.opened()?.linked_len()? {
            Some(length) => check_length(path, length, active.length),
            // Some file systems do not report link counts.
            None if !self.vfs.exists(path)? => Err(deleted(path)),
            None => Ok(()),
        }
    }

    /// Selects segments to check without reading them. Successive values of `turn` cover all
    /// segments.
    pub(crate) fn sample_files(&self, turn: usize) -> FileSample {
        let stride = self.segments.len().div_ceil(SAMPLED_FILES).max(1);
        let segments = self.segments.iter().skip(turn % stride).step_by(stride);
        let stored = segments.filter(|segment| segment.length > 0);
        FileSample {
            vfs: Arc::clone(&self.vfs),
            files: stored
                .map(|s| (s.file.path().to_owned(), s.length, s.end))
                .collect(),
        }
    }
}

/// Segment files, each with its expected length and end offset.
pub(crate) struct FileSample {
    vfs: Arc<dyn Vfs>,
    files: Vec<(PathBuf, u64, Offset)>,
}

impl FileSample {
    /// Checks that each file exists and is long enough. Reads cannot detect a deletion, because a
    /// deleted file stays readable while it is open.
    ///
    /// The error names the segment's last offset. If retention has deleted the file in the
    /// meantime, that offset is below the log start.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        for (path, expected, end) in &self.files {
            let checked = match self.vfs.open(path, OpenMode::Read) {
                Ok(file) => file
                    .len()
                    .and_then(|found| check_length(path, found, *expected)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Err(deleted(path)),
                Err(error) => Err(error),
            };
            // Reads will report any other error.
            if let Some(error) = checked.err().filter(is_missing_data) {
                let last = Offset::new(end.get() - 1).unwrap_or(Offset::ZERO);
                return Err(classify(error, last));
            }
        }
        Ok(())
    }
}
