//! Turns counters into rates, and keeps the samples of the last minutes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rivven_cluster::types::{Gather as _, TopicId};

use super::model::{Rates, Sample};

/// The shortest time between two samples.
const MIN_GAP: Duration = Duration::from_millis(1_900);
/// How long samples are kept.
const SPAN: Duration = Duration::from_secs(600);

/// The throughput of the cluster. Times are measured from any fixed origin.
#[derive(Debug, Default)]
pub(super) struct History {
    samples: VecDeque<(Duration, Sample)>,
    /// When the current sample began.
    started: Duration,
    records: BTreeMap<TopicId, u64>,
    /// Each node's bytes in and out in the current sample.
    bytes: BTreeMap<String, (u64, u64)>,
    /// The same per second, in the latest sample.
    traffic: BTreeMap<String, (u64, u64)>,
    /// Each node's latest totals of bytes in and out.
    totals: BTreeMap<String, (u64, u64)>,
    topic_rates: BTreeMap<TopicId, f64>,
}

impl History {
    pub(super) fn add_records(&mut self, records: &BTreeMap<TopicId, u64>) {
        for (topic, count) in records.iter().filter(|(_, count)| **count > 0) {
            let total = self.records.entry(*topic).or_default();
            *total = total.saturating_add(*count);
        }
    }

    /// Takes in a node's totals of bytes in and out. They fall when the node restarts.
    pub(super) fn add_totals(&mut self, node: &str, totals: (u64, u64)) {
        let before = self.totals.insert(node.to_owned(), totals);
        let before = before.unwrap_or(totals);
        let add = |sum: u64, now: u64, before| sum.saturating_add(now.saturating_sub(before));
        let bytes = self.bytes.entry(node.to_owned()).or_default();
        bytes.0 = add(bytes.0, totals.0, before.0);
        bytes.1 = add(bytes.1, totals.1, before.1);
    }

    /// Completes the current sample if it is long enough. Returns whether a topic's rate changed.
    pub(super) fn sample(&mut self, now: Duration, time_ms: u64, lag: u64) -> bool {
        let elapsed = now.saturating_sub(self.started);
        if elapsed < MIN_GAP {
            return false;
        }
        self.started = now;
        let rate = |count: u64| (count as f64 / elapsed.as_secs_f64() * 100.0).round() / 100.0;
        let records = std::mem::take(&mut self.records);
        self.traffic = std::mem::take(&mut self.bytes);
        let bytes_in = super::tables::sum(self.traffic.values().map(|bytes| bytes.0));
        let bytes_out = super::tables::sum(self.traffic.values().map(|bytes| bytes.1));
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        for bytes in self.traffic.values_mut() {
            bytes.0 = bytes.0.saturating_mul(1_000) / millis;
            bytes.1 = bytes.1.saturating_mul(1_000) / millis;
        }
        let rates = Rates {
            records_per_second: rate(super::tables::sum(records.values().copied())),
            bytes_in_per_second: rate(bytes_in),
            bytes_out_per_second: rate(bytes_out),
        };
        let sample = Sample {
            time_ms,
            rates,
            lag,
        };
        self.samples.retain(|(at, _)| now - *at < SPAN);
        self.samples.push_back((now, sample));
        let topic_rates = records.into_iter().map(|(id, n)| (id, rate(n))).gather();
        std::mem::replace(&mut self.topic_rates, topic_rates) != self.topic_rates
    }

    /// A node's bytes in and out per second, if it has reported in the latest sample.
    pub(super) fn traffic(&self, node: &str) -> Option<(u64, u64)> {
        self.traffic.get(node).copied()
    }

    pub(super) fn samples(&self) -> Vec<Sample> {
        self.samples.iter().map(|(_, sample)| *sample).collect()
    }

    /// The records per second of the topics that got any in the latest sample.
    pub(super) const fn topic_rates(&self) -> &BTreeMap<TopicId, f64> {
        &self.topic_rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_ignore_a_restart_and_old_samples_are_dropped() {
        let topic = TopicId::from_bytes([1; 16]);
        let mut history = History::default();
        for totals in [(5_000, 0), (5_400, 20), (0, 0), (200, 0)] {
            history.add_totals("node-1", totals);
        }
        history.add_records(&[(topic, 50)].into());
        assert!(!history.sample(Duration::from_secs(1), 1, 0));
        assert!(history.sample(Duration::from_secs(2), 2, 7));
        let rates = Rates {
            records_per_second: 25.0,
            bytes_in_per_second: 300.0,
            bytes_out_per_second: 10.0,
        };
        assert_eq!(history.samples()[0].rates, rates);
        assert_eq!(history.traffic("node-1"), Some((300, 10)));
        for second in (4..2_000).step_by(2) {
            let has_changed = history.sample(Duration::from_secs(second), second, 0);
            assert_eq!(has_changed, second == 4);
        }
        assert_eq!(history.samples().len(), 300);
    }
}
