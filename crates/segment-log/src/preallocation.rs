//! Blocks are set aside ahead of a long segment (decision 0014): its appends and syncs then do not wait for each other
//! where the file system looks for blocks. The file is no longer for it, so that recovery sees nothing of it.

use std::ops::Range;

use crate::log::SegmentLog;

/// A shorter segment finds its blocks as it grows, in bytes: a node may have thousands.
const LEAST_SEGMENT_BYTES: u64 = 4 << 20;
/// Most that is set aside at a time, in bytes, and no more than one part in so many of what the segment has.
const MOST_BYTES: u64 = 16 << 20;
const LEAST_PART: u64 = 4;
/// To give less back is not worth a truncation, in bytes.
const LEAST_RELEASED_BYTES: u64 = 1 << 20;

/// What to set aside before a write to these bytes, of a segment that has blocks up to `until` and may grow to `most`.
fn ahead_of(write: Range<u64>, until: u64, most: u64) -> Option<Range<u64>> {
    let end = most.min(write.end + MOST_BYTES.min(write.start / LEAST_PART));
    let is_due = write.start >= LEAST_SEGMENT_BYTES && until < write.end && write.end < end;
    is_due.then(|| until.max(write.start)..end)
}

impl SegmentLog {
    /// Before so many bytes are appended to the active segment.
    pub(crate) fn preallocate(&mut self, bytes: usize) {
        let Some(active) = self.segments.last() else {
            return;
        };
        let write = active.length..active.length + bytes as u64;
        if let Some(ahead) = ahead_of(write, self.preallocated, self.config.segment_bytes)
            && let Ok(file) = active.file.opened()
        {
            self.preallocated = ahead.end;
            file.preallocate(ahead);
        }
    }

    /// Before the active segment is closed, or the log rests.
    pub(crate) fn release_preallocated(&mut self) {
        let until = std::mem::take(&mut self.preallocated);
        if let Some(active) = self.segments.last()
            && until >= active.length + LEAST_RELEASED_BYTES
            && let Ok(file) = active.file.opened()
        {
            file.release_preallocated();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_set_aside_grows_with_the_segment_and_ends_with_it() {
        const M: u64 = 1 << 20;
        let ahead = |at: u64, until: u64| ahead_of(at * M..(at + 1) * M, until * M, 256 * M);
        assert_eq!(ahead(3, 0), None);
        assert_eq!(ahead(4, 0), Some(4 * M..6 * M));
        assert_eq!(ahead(5, 6), None);
        assert_eq!(ahead(100, 100), Some(100 * M..117 * M));
        assert_eq!(ahead(250, 250), Some(250 * M..256 * M));
        assert_eq!(ahead(255, 0), None);
    }
}
