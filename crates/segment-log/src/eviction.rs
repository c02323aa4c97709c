//! Copies that nobody reads leave the page cache.
//!
//! With three replicas two thirds of what a node writes are copies. Left to the operating system they push out the
//! records that the node leads, for which consumers come. So what was appended as a copy, is durable and lies far
//! behind the end is evicted, unless the log has been read or led since.

use std::ops::Range;
use std::sync::Arc;

use rivven_core_types::VfsFile;

use crate::log::SegmentLog;

/// So many bytes at the end stay: consumers go on there when this replica becomes the leader.
const KEPT_BYTES: u64 = 32 << 20;
/// Evictions begin and end at multiples of it in their file, in bytes: the page cache drops only whole folios.
const STEP_BYTES: u64 = 4 << 20;

/// Parts of files to be evicted, which takes too long for whoever serves the log.
#[derive(Default)]
pub(crate) struct Eviction(Vec<(Arc<dyn VfsFile>, Range<u64>)>);

impl Eviction {
    pub(crate) fn run(&mut self) {
        for (file, bytes) in self.0.drain(..) {
            file.evict(bytes);
        }
    }
}

impl SegmentLog {
    /// Leaves all that is stored so far to the operating system.
    pub(crate) fn keep_cached(&self) {
        self.unread_from.set(self.written());
    }

    /// What may be evicted once all that is stored is durable.
    pub(crate) fn begin_eviction(&self) -> Eviction {
        let from = self.unread_from.get();
        let to = self.written().saturating_sub(KEPT_BYTES);
        if to < from + STEP_BYTES {
            return Eviction::default();
        }
        self.unread_from.set(to);
        let within = self
            .segments
            .iter()
            .filter(|s| s.before < to && s.before + s.length > from);
        let parts = within.filter_map(|segment| {
            let place = |at: u64| match at.saturating_sub(segment.before) {
                position if position >= segment.length => segment.length,
                position => position / STEP_BYTES * STEP_BYTES,
            };
            Some((segment.file.opened().ok()?, place(from)..place(to)))
        });
        Eviction(parts.collect())
    }
}
