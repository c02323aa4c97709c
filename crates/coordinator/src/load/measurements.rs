//! What this node has measured lately.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rivven_core_types::{BrokerId, MonoTime, NodeEpoch, PartitionId};

/// How many samples of each kind are kept, and for how long at most.
const SAMPLES: usize = 12;
const MAX_AGE: Duration = Duration::from_secs(60);

/// How many samples must reach a time for it to count. One long sync spans several samples, so syncs
/// need more than pings and waits for a CPU do.
const SYNC_SAMPLES: usize = 6;
const OTHER_SAMPLES: usize = 4;
/// A node that has not synced for this long says nothing about its disk, which may have recovered.
const SYNC_SILENCE: Duration = Duration::from_secs(10);
/// A shorter wait for a follower is not worth a slower repair.
const MIN_LAG: Duration = Duration::from_millis(20);

/// The latest samples of one time.
#[derive(Debug, Default)]
pub(crate) struct Recent(VecDeque<(MonoTime, Duration)>);

impl Recent {
    pub(crate) fn add(&mut self, now: MonoTime, sample: Option<Duration>) {
        self.0.extend(sample.map(|sample| (now, sample)));
        while self.0.len() > SAMPLES
            || self
                .0
                .front()
                .is_some_and(|(at, _)| now.since(*at) > MAX_AGE)
        {
            self.0.pop_front();
        }
    }

    /// The longest time that `count` samples have reached.
    fn reached_by(&self, count: usize) -> Option<Duration> {
        let mut times: Vec<Duration> = self.0.iter().map(|(_, time)| *time).collect();
        times.sort_unstable();
        times.get(times.len().checked_sub(count)?).copied()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Measurements {
    pub(crate) syncs: Recent,
    pub(crate) cpu_waits: Recent,
    /// By peer and registration, so that a new process starts without samples.
    pub(crate) pings: BTreeMap<(BrokerId, NodeEpoch), Recent>,
    /// The longest wait for an in-sync follower in each of the latest samples. Single long waits are
    /// normal.
    follower_waits: [Duration; 3],
    /// Those waits from the last time in which no replica moved.
    normal_follower_waits: Recent,
    /// The bytes per second that clients write to the led partitions that have traffic.
    pub(crate) rates_in: BTreeMap<PartitionId, u64>,
}

impl Measurements {
    pub(crate) fn sync(&self, now: MonoTime) -> Option<Duration> {
        let (last, _) = self.syncs.0.back()?;
        if now.since(*last) > SYNC_SILENCE {
            return None;
        }
        // Slow syncs that have ended do not count. Nodes forget an overload of all at different
        // times, and the last one would be blamed for it.
        let latest = self.syncs.0.iter().rev().take(OTHER_SAMPLES);
        self.syncs
            .reached_by(SYNC_SAMPLES)
            .min(latest.map(|(_, time)| *time).max())
    }

    pub(crate) fn cpu_wait(&self) -> Option<Duration> {
        self.cpu_waits.reached_by(OTHER_SAMPLES)
    }

    pub(crate) fn waited_for_follower(&mut self, now: MonoTime, wait: Duration, is_copying: bool) {
        self.follower_waits.rotate_right(1);
        self.follower_waits[0] = wait;
        if !is_copying {
            let sample = Some(wait).filter(|wait| !wait.is_zero());
            self.normal_follower_waits.add(now, sample);
        }
    }

    /// Whether in-sync followers keep taking twice as long as they do without copies, or `limit`.
    pub(crate) fn followers_lag(&self, limit: Duration) -> bool {
        let normal = self.normal_follower_waits.reached_by(SAMPLES / 2);
        let limit = normal.map_or(limit, |normal| (2 * normal).max(MIN_LAG).min(limit));
        self.follower_waits.iter().all(|wait| *wait >= limit)
    }

    pub(crate) fn round_trips(&self) -> Vec<(BrokerId, Duration)> {
        let times = self.pings.iter();
        let times = times
            .filter_map(|((peer, _), recent)| Some((*peer, recent.reached_by(OTHER_SAMPLES)?)));
        times.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_counts_once_enough_recent_samples_have_reached_it() {
        let (mut recent, at) = (Recent::default(), |secs| {
            MonoTime::from_origin(Duration::from_secs(secs))
        });
        let mut add = |secs, millis: &[u64]| {
            recent.add(at(secs), None);
            millis
                .iter()
                .for_each(|ms| recent.add(at(secs), Some(Duration::from_millis(*ms))));
            recent.reached_by(SYNC_SAMPLES).map(|time| time.as_millis())
        };
        assert_eq!(add(0, &[1; 12]), Some(1));
        assert_eq!(
            add(1, &[500, 1_000, 1_500, 2_000]),
            Some(1),
            "one long sync"
        );
        assert_eq!(add(2, &[500, 1_000]), Some(500));
        assert_eq!(add(3, &[1; 7]), Some(1));
        assert_eq!(add(64, &[]), None);
    }

    #[test]
    fn slow_syncs_stop_counting_before_a_peer_has_enough_fast_ones_to_compare() {
        let mut measured = Measurements::default();
        let mut add = |count, millis| {
            for _ in 0..count {
                measured
                    .syncs
                    .add(MonoTime::default(), Some(Duration::from_millis(millis)));
            }
            measured
                .sync(MonoTime::default())
                .map(|time| time.as_millis())
        };
        assert_eq!(
            [add(12, 250), add(3, 2), add(1, 2), add(1, 250)],
            [250, 250, 2, 250].map(Some)
        );
    }

    #[test]
    fn slow_syncs_stop_counting_soon_after_the_last_write() {
        let slow = Some(Duration::from_millis(300));
        let mut measured = Measurements::default();
        for _ in 0..SAMPLES {
            measured.syncs.add(MonoTime::default(), slow);
        }
        let after = |secs| measured.sync(MonoTime::from_origin(Duration::from_secs(secs)));
        assert_eq!([after(10), after(11)], [slow, None]);
    }

    #[test]
    fn followers_lag_at_twice_their_wait_without_copies() {
        let lags = |normal: u64, during: u64| {
            let (mut measured, now) = (Measurements::default(), MonoTime::default());
            for (millis, is_copying) in [(normal, false), (during, true)] {
                for _ in 0..SAMPLES {
                    measured.waited_for_follower(now, Duration::from_millis(millis), is_copying);
                }
            }
            measured.followers_lag(Duration::from_millis(150))
        };
        assert_eq!([lags(30, 59), lags(30, 60)], [false, true]);
        assert_eq!([lags(1, 19), lags(1, 20)], [false, true]);
        assert_eq!([lags(100, 149), lags(100, 150)], [false, true]);
        assert_eq!(
            [lags(0, 149), lags(0, 150)],
            [false, true],
            "no writes before"
        );
    }

    #[test]
    fn a_single_long_wait_is_no_lag() {
        let (mut measured, now) = (Measurements::default(), MonoTime::default());
        let lags = [900, 1, 900, 900, 900].map(|millis| {
            measured.waited_for_follower(now, Duration::from_millis(millis), true);
            measured.followers_lag(Duration::from_millis(150))
        });
        assert_eq!(lags, [false, false, false, false, true]);
    }
}
