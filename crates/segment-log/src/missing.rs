//! Files that shrink or disappear under an open log. The disk works and the stored bytes are wrong, so this is
//! [`LogError::Corrupt`]: the replica is fetched again, whereas an I/O error would fence the whole broker.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{LogError, Offset, OpenMode, Vfs};

use crate::log::SegmentLog;
use crate::open_files::nothing_changed;
use crate::recovery::corrupt;

/// Most segment files whose existence and length one piece of scrubbing checks.
const SAMPLED_FILES: usize = 64;

/// Whether a file lacks bytes that the log has stored, or is gone.
pub(crate) fn is_missing_data(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    )
}

/// The error for an I/O error at `at`.
pub(crate) fn classify(error: io::Error, at: Offset) -> LogError {
    if is_missing_data(&error) {
        let what = format!("a file of the log was truncated or deleted: {error}");
        corrupt(at, &what)
    } else {
        LogError::Io(error)
    }
}

/// The error of a read at `at`, which has changed nothing.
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
    /// Checks the active segment before an append. A write to a truncated file would leave a hole, and one to a deleted
    /// file would be lost when the file is closed; neither would fail.
    pub(crate) fn check_active_segment(&self) -> io::Result<()> {
        let Some(active) = self.segments.last() else {
            return Ok(());
        };
        let path = active.file.path();
        match active.file.opened()?.linked_len()? {
            Some(length) => check_length(path, length, active.length),
            // Some file systems count no links.
            None if !self.vfs.exists(path)? => Err(deleted(path)),
            None => Ok(()),
        }
    }

    /// Some of the segments, to be checked without reading them; successive values of `turn` cover all.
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
    /// Checks that each file exists and is long enough; a deleted one stays readable for as long as it is open. The
    /// error names the segment's last offset, which is below the log start if retention has removed the file since.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        for (path, expected, end) in &self.files {
            let checked = match self.vfs.open(path, OpenMode::Read) {
                Ok(file) => file
                    .len()
                    .and_then(|found| check_length(path, found, *expected)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Err(deleted(path)),
                Err(error) => Err(error),
            };
            // Other errors are for the reads to find.
            if let Some(error) = checked.err().filter(is_missing_data) {
                let last = Offset::new(end.get() - 1).unwrap_or(Offset::ZERO);
                return Err(classify(error, last));
            }
        }
        Ok(())
    }
}
