//! Files that shrink or disappear under an open log. The disk works and the stored bytes are wrong, so this is
//! [`LogError::Corrupt`]: the replica is fetched again, whereas an I/O error would fence the whole broker.

use std::io;

use rivven_core_types::{LogError, Offset};

use crate::log::SegmentLog;
use crate::open_files::nothing_changed;
use crate::recovery::corrupt;
use crate::segment::Segment;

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

fn deleted(segment: &Segment) -> io::Error {
    let text = format!("{} does not exist", segment.file.path().display());
    io::Error::new(io::ErrorKind::NotFound, text)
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
            Some(length) if length < active.length => {
                let (path, expected) = (path.display(), active.length);
                let text = format!("{path} has {length} of {expected} bytes");
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
            }
            // Some file systems count no links.
            None if !self.vfs.exists(path)? => Err(deleted(active)),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that every segment has its name. One that is open stays readable without it.
    pub(crate) fn check_segment_names(&self) -> io::Result<()> {
        let list = |vfs: &dyn rivven_core_types::Vfs| Segment::list(vfs, &self.dir);
        let found = self.open_files.with_descriptors(list)?;
        let is_missing = |segment: &&Segment| {
            let at = found.binary_search_by_key(&segment.base, |(base, _)| *base);
            at.is_err()
        };
        let missing = self.segments.iter().find(is_missing);
        missing.map_or(Ok(()), |segment| Err(deleted(segment)))
    }
}
