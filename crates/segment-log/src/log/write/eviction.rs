//! Evicts unread follower data, and uploaded data, from the page cache.
//!
//! With three replicas, two thirds of a node's writes are follower data. The operating system would
//! let it displace the records of the partitions that the node leads, which are the ones that
//! consumers read. Follower data is therefore evicted once it is durable and far behind the log
//! end, unless the log has since been read or appended to as a leader.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use rivven_core_types::VfsFile;
use serde::{Deserialize, Serialize};

use crate::segment::Segment;
use crate::segment::list::SegmentList;

/// This many bytes at the log end stay cached, because consumers resume there if this replica
/// becomes the leader.
const KEPT_BYTES: u64 = 32 << 20;
/// Evicted ranges are aligned to this many bytes within their file, because Linux drops only whole
/// folios (groups of pages) from the page cache.
const STEP_BYTES: u64 = 4 << 20;

/// File ranges to evict. Eviction is too slow for the thread that serves the log, so the flush job
/// does it.
#[derive(Default)]
pub(crate) struct Eviction(Vec<(Arc<dyn VfsFile>, Range<u64>)>);

impl Eviction {
    /// The step before a `read` of `segment`, and after its last read the rest.
    pub(crate) fn behind(
        segments: &SegmentList,
        segment: &Segment,
        read: Range<u64>,
    ) -> Option<Self> {
        let step = read.start / STEP_BYTES * STEP_BYTES;
        let end = if read.end < segment.length {
            step
        } else {
            segment.length
        };
        (end > 0 && segment.before + end + KEPT_BYTES <= segments.end_position()).then_some(())?;
        Some(Self(vec![(
            segment.file.opened().ok()?,
            step.saturating_sub(STEP_BYTES)..end,
        )]))
    }

    pub(crate) fn run(&mut self) {
        for (file, bytes) in self.0.drain(..) {
            file.evict(bytes);
        }
    }
}

/// Decides which data of a log is evicted.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Evictor {
    /// Byte position in the log from which the data was replicated from a leader, has not been
    /// read, and is still in the page cache.
    unread_from: Cell<u64>,
}

impl Evictor {
    pub(crate) fn new(segments: &SegmentList) -> Self {
        Self {
            unread_from: Cell::new(segments.end_position()),
        }
    }

    /// Exempts everything stored so far from eviction.
    pub(crate) fn keep_cached(&self, segments: &SegmentList) {
        self.unread_from.set(segments.end_position());
    }

    /// Converts the byte position after a cleaning has replaced segments.
    pub(crate) fn relocate(&self, moved: impl Fn(u64) -> u64) {
        self.unread_from.set(moved(self.unread_from.get()));
    }

    /// Returns the ranges that can be evicted once all stored data is durable.
    pub(crate) fn begin_eviction(&self, segments: &SegmentList) -> Eviction {
        let from = self.unread_from.get();
        let to = segments.end_position().saturating_sub(KEPT_BYTES);
        if to < from + STEP_BYTES {
            return Eviction::default();
        }
        self.unread_from.set(to);
        let within = segments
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
