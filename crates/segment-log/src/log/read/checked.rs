//! The bytes whose CRCs have been checked since they entered the page cache.
//!
//! Only these may be sent to a consumer unread. A log forgets them all when it finds that the
//! page cache has dropped some of its data, and after [`MAX_AGE_MILLIS`].

use std::cell::{OnceCell, RefCell};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rivven_core_types::UnixMillis;

/// Maximum separate ranges: the appended one, and those of a few consumers of old records.
const MAX_RANGES: usize = 8;
/// How long a check counts. Another program may have reloaded evicted data unnoticed.
const MAX_AGE_MILLIS: u64 = 10 * 60 * 1000;

pub(crate) type Report = Arc<OnceLock<Range<u64>>>;

#[derive(Default)]
pub(crate) struct Checked {
    /// Byte positions in the log, the most recently extended range last.
    ranges: RefCell<Vec<Range<u64>>>,
    since: Option<UnixMillis>,
    /// Set by a job on another thread that had to wait for the disk.
    is_stale: OnceCell<Arc<AtomicBool>>,
    /// Where the latest such job reports the bytes that it has checked.
    report: RefCell<Option<Report>>,
    /// Shared with the regions that are being sent.
    is_revoked: RefCell<Option<Arc<AtomicBool>>>,
}

impl Checked {
    pub(crate) fn add(&self, mut new: Range<u64>) {
        self.forget_if_stale();
        let mut ranges = self.ranges.borrow_mut();
        ranges.retain(|range| {
            let is_apart = range.end < new.start || new.end < range.start;
            if !is_apart {
                new = range.start.min(new.start)..range.end.max(new.end);
            }
            is_apart
        });
        if ranges.len() == MAX_RANGES {
            ranges.remove(0);
        }
        ranges.push(new);
    }

    /// The number of checked bytes that follow `position`.
    pub(crate) fn bytes_at(&self, position: u64) -> u64 {
        let done = self
            .report
            .borrow_mut()
            .take_if(|report| report.get().is_some());
        match done.as_deref().and_then(OnceLock::get) {
            Some(range) => self.add(range.clone()),
            None => self.forget_if_stale(),
        }
        let ranges = self.ranges.borrow();
        let range = ranges.iter().find(|range| range.contains(&position));
        range.map_or(0, |range| range.end - position)
    }

    pub(crate) fn forget(&self) {
        self.ranges.borrow_mut().clear();
        self.report.take();
    }

    fn forget_if_stale(&self) {
        let mut is_revoked = self.is_revoked.borrow_mut();
        let unreadable = is_revoked.take_if(|flag| flag.load(Ordering::Acquire));
        let is_stale = self.is_stale.get();
        if is_stale.is_some_and(|flag| flag.swap(false, Ordering::AcqRel)) {
            // The job that has set the flag is yet to report what it has loaded.
            self.ranges.borrow_mut().clear();
        }
        if unreadable.is_some() {
            self.forget();
        }
    }

    pub(crate) fn expire(&mut self, now: UnixMillis) {
        if self.since.get_or_insert(now).0.abs_diff(now.0) >= MAX_AGE_MILLIS {
            self.since = Some(now);
            self.forget();
        }
    }

    /// The flag with which another thread makes the log forget.
    pub(crate) fn stale_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(self.is_stale.get_or_init(Arc::default))
    }

    /// The report of a new job. It counts unless the log forgets its ranges first.
    pub(crate) fn new_report(&self) -> Report {
        Arc::clone(self.report.borrow_mut().insert(Report::default()))
    }

    /// The flag for a new region.
    pub(crate) fn lend(&self) -> Arc<AtomicBool> {
        Arc::clone(self.is_revoked.borrow_mut().get_or_insert_default())
    }

    /// Whether a region exists that [`Checked::revoke`] may have to stop.
    pub(crate) fn is_lent(&self) -> bool {
        let flag = self.is_revoked.borrow();
        flag.as_ref()
            .is_some_and(|flag| Arc::strong_count(flag) > 1)
    }

    /// Forgets all ranges and stops their regions, before the log is truncated.
    pub(crate) fn revoke(&self) {
        self.forget();
        if let Some(flag) = self.is_revoked.take() {
            flag.store(true, Ordering::Release);
        }
    }
}
