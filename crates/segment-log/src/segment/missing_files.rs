//! Detects segment files that are truncated or deleted under an open log.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LogError, Offset, OpenMode, Vfs};

use crate::disk::errors::{classify, is_missing_data};
use crate::segment::Segment;

/// Maximum number of segment files whose existence and length one scrub step checks.
const SAMPLED_FILES: usize = 64;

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

/// Checks the active segment before an append. A write to a truncated file would leave a hole,
/// and a write to a deleted file would be lost when the file is closed. Neither write would
/// fail.
pub(crate) fn check_active_segment(vfs: &dyn Vfs, segments: &[Segment]) -> io::Result<()> {
    let Some(active) = segments.last() else {
        return Ok(());
    };
    let path = active.file.path();
    let expected = active.file.stored_length().unwrap_or(active.length);
    match active.file.opened()?.linked_len()? {
        Some(length) => check_length(path, length, expected),
        // Some file systems do not report link counts.
        None if !vfs.exists(path)? => Err(deleted(path)),
        None => Ok(()),
    }
}

/// Segment files, each with its expected length and end offset.
pub(crate) struct FileSample(Vec<(PathBuf, u64, Offset)>);

impl FileSample {
    /// Selects segments to check without reading them. Successive values of `turn` cover all
    /// segments.
    pub(crate) fn new(segments: &[Segment], turn: usize) -> Self {
        let stride = segments.len().div_ceil(SAMPLED_FILES).max(1);
        let sample = segments.iter().skip(turn % stride).step_by(stride);
        let stored = sample.filter(|segment| segment.length > 0);
        Self(
            stored
                .map(|s| (s.file.path().to_owned(), s.length, s.end))
                .collect(),
        )
    }

    /// Checks that each file exists and is long enough. Reads cannot detect a deletion, because a
    /// deleted file stays readable while it is open.
    ///
    /// The error names the segment's last offset. If retention has deleted the file in the
    /// meantime, that offset is below the log start.
    pub(crate) fn check(&self, vfs: &dyn Vfs) -> Result<(), LogError> {
        for (path, expected, end) in &self.0 {
            let checked = match vfs.open(path, OpenMode::Read) {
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
