//! Keeps queues from crowding out the other users of their Raft log.
//!
//! Members that work off a backlog fetch as fast as their deliveries commit, and take all the disk
//! and CPU time that they get. While the log has other entries, the coordinator therefore rests after
//! each command. The operations that arrive meanwhile share the next one.

use std::collections::VecDeque;
use std::time::Duration;

use rivven_core_types::{LogIndex, MonoTime};

/// A rest is this many times as long as the command took to commit, up to [`MAX_REST`].
const REST_FACTOR: u32 = 4;
const MAX_REST: Duration = Duration::from_millis(15);
/// How much rest may be put off, so that a few commands in a row need not wait.
const BURST: Duration = Duration::from_millis(30);
/// The log is busy if other entries follow each other within this time.
const BUSY_GAP: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// When each command in flight was proposed.
    in_flight: VecDeque<MonoTime>,
    /// The index that the log would have reached with only this coordinator's commands.
    expected: u64,
    /// Until when a further entry of others makes the log busy.
    watched_until: MonoTime,
    rested_at: MonoTime,
}

impl Turns {
    pub(super) fn proposed(&mut self, now: MonoTime) {
        self.in_flight.push_back(now);
        self.expected += 1;
    }

    /// Ends the oldest command. `applied` is the index of the latest one that has committed.
    pub(super) fn settled(&mut self, now: MonoTime, applied: LogIndex) {
        let took = now.since(self.in_flight.pop_front().unwrap_or(now));
        let has_others = applied.get() > self.expected;
        if has_others || self.in_flight.is_empty() {
            self.expected = applied.get();
        }
        if has_others && now < std::mem::replace(&mut self.watched_until, now + BUSY_GAP) {
            let rest = took + (took * REST_FACTOR).min(MAX_REST);
            self.rested_at = (self.rested_at.max(now) + rest).min(now + BURST + MAX_REST);
        }
    }

    /// When the next command may be proposed, unless that is now.
    pub(super) fn rests_until(&self, now: MonoTime) -> Option<MonoTime> {
        let left = self.rested_at.since(now + BURST);
        (!left.is_zero()).then(|| now + left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands of 1 ms that commit in `millis`, while others add an entry every `gap` ms.
    fn commands(millis: u64, gap: u64) -> u64 {
        let at = |ms| MonoTime::default() + Duration::from_millis(ms);
        let (mut turns, mut own) = (Turns::default(), 0);
        for ms in 0..millis {
            if turns.rests_until(at(ms)).is_none() {
                own += 1;
                turns.proposed(at(ms));
                turns.settled(at(ms + 1), LogIndex::new(own + ms / gap));
            }
        }
        own
    }

    #[test]
    fn a_saturating_queue_takes_a_fifth_of_a_busy_log() {
        // The first second also has the burst.
        assert_eq!(commands(2_000, 2) - commands(1_000, 2), 200);
    }

    #[test]
    fn neither_a_short_burst_nor_a_queue_on_a_quiet_log_waits() {
        assert_eq!(commands(6, 1), 6);
        assert_eq!(commands(1_000, 100), 1_000);
    }
}
