//! Preallocates disk blocks ahead of a large segment, so that appends and syncs do not contend on
//! the file system's block allocation (`docs/decisions/0014-preallocation.md`). The file's length
//! does not change, so recovery is unaffected.

use std::ops::Range;

/// Segments smaller than this many bytes get no preallocation, because a node may have thousands of
/// them.
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
/// One preallocation covers at most `MAX_BYTES` bytes, and at most `1 / SIZE_DIVISOR` of the
/// segment's size.
const MAX_BYTES: u64 = 16 << 20;
const SIZE_DIVISOR: u64 = 4;
/// Unused preallocated blocks are released only if they total at least this many bytes, because
/// releasing them costs a file truncation.
pub(super) const MIN_RELEASED_BYTES: u64 = 1 << 20;

/// Returns the range to preallocate before `write`, for a segment that has blocks up to `until` and
/// may grow to `max` bytes.
pub(super) fn ahead_of(write: Range<u64>, until: u64, max: u64) -> Option<Range<u64>> {
    let end = max.min(write.end + MAX_BYTES.min(write.start / SIZE_DIVISOR));
    let is_due = write.start >= MIN_SEGMENT_BYTES && until < write.end && write.end < end;
    is_due.then(|| until.max(write.start)..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preallocation_grows_with_the_segment_and_ends_with_it() {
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
