//! Which batches stay on the disks, so that a new or restarted replica recognizes their retries.
//!
//! A retry succeeds once its batch is committed and the partition has a leader. The window therefore
//! counts from the commit, and a new leader gives the producers time to find it.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::{MonoTime, Offset};

/// The number of high watermarks that are noted within the window. A new leader waits for one such step.
const STEPS: u32 = 5;

/// What a node remembers of one replica.
#[derive(Debug, Default)]
pub(crate) struct RetryWindow {
    /// Earlier high watermarks, oldest first. A follower notes them too, so that frequent
    /// elections do not keep records on the disks.
    marks: VecDeque<(MonoTime, Offset)>,
    answers_since: Option<MonoTime>,
}

impl RetryWindow {
    /// Notes the replica's committed offsets, and returns the offset from which its batches may still be retried.
    /// `answers` is whether it leads the partition and answers producers.
    pub(crate) fn observe(
        &mut self,
        now: MonoTime,
        committed: Range<Offset>,
        answers: bool,
        window: Duration,
    ) -> Offset {
        // New batches reuse the offsets after a truncation, so earlier marks would make them look old.
        // All marks go, because the log may have grown again since.
        if self.marks.iter().any(|(_, end)| *end > committed.end) {
            self.marks.clear();
        }

        let step = window / STEPS;
        let is_recent = |(at, _): &(MonoTime, Offset)| now.since(*at) < step;
        if !self.marks.back().is_some_and(is_recent) {
            self.marks.push_back((now, committed.end));
        }
        let is_old = |(at, _): &&(MonoTime, Offset)| now.since(*at) >= window;
        let old = self.marks.iter().take_while(is_old).count();
        self.marks.drain(..old.saturating_sub(1));

        // No result lies below the log start. A batch that is gone already would hold back all later ones.
        if !answers {
            self.answers_since = None;
            return committed.start;
        }
        if now.since(*self.answers_since.get_or_insert(now)) < step {
            return committed.start;
        }
        let oldest = self.marks.front().filter(is_old);
        oldest.map_or(committed.start, |(_, end)| committed.start.max(*end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(window: &mut RetryWindow, secs: u64, committed: i64, is_leader: bool) -> i64 {
        let now = MonoTime::default() + Duration::from_secs(secs);
        let committed = Offset::ZERO..Offset::new(committed).unwrap();
        window
            .observe(now, committed, is_leader, Duration::from_secs(300))
            .get()
    }

    #[test]
    fn a_batch_stays_for_the_window_after_its_commit() {
        let mut window = RetryWindow::default();
        assert_eq!(observe(&mut window, 0, 10, true), 0);
        assert_eq!(observe(&mut window, 1_000, 20, true), 10);
        assert_eq!(observe(&mut window, 1_299, 20, true), 10);
        assert_eq!(observe(&mut window, 1_300, 20, true), 20);
    }

    #[test]
    fn a_new_leader_waits_for_the_retries_that_had_no_leader() {
        let mut window = RetryWindow::default();
        assert_eq!(observe(&mut window, 0, 10, false), 0);
        assert_eq!(observe(&mut window, 1_000, 10, false), 0);
        assert_eq!(observe(&mut window, 1_001, 10, true), 0);
        assert_eq!(observe(&mut window, 1_060, 10, true), 0);
        assert_eq!(observe(&mut window, 1_061, 10, true), 10);
        assert_eq!(observe(&mut window, 1_062, 10, false), 0);
        assert_eq!(observe(&mut window, 1_063, 10, true), 0);
    }

    #[test]
    fn a_batch_that_replaces_truncated_ones_stays_for_a_whole_window() {
        let mut window = RetryWindow::default();
        assert_eq!(observe(&mut window, 0, 21, true), 0);
        assert_eq!(observe(&mut window, 1_000, 5_000, true), 21);
        // The log was truncated to 20, and has five new records.
        assert_eq!(observe(&mut window, 2_000, 25, true), 0);
        assert_eq!(observe(&mut window, 2_299, 25, true), 0);
        assert_eq!(observe(&mut window, 2_300, 25, true), 25);
    }

    #[test]
    fn an_empty_window_keeps_nothing() {
        let end = Offset::new(7).unwrap();
        let mut window = RetryWindow::default();
        let from = window.observe(MonoTime::default(), Offset::ZERO..end, true, Duration::ZERO);
        assert_eq!(from, end);
    }

    #[test]
    fn a_deleted_batch_holds_nothing_back() {
        let [start, end] = [5, 7].map(|offset| Offset::new(offset).unwrap());
        for answers in [false, true] {
            let mut window = RetryWindow::default();
            let from = window.observe(MonoTime::default(), start..end, answers, Duration::MAX);
            assert_eq!(from, start);
        }
    }
}
