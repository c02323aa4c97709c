//! The settings of a run with compacted topics, and the metrics of its cleaners.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use rivven_core_types::{LogConfig, Rng, Unpoisoned};
use rivven_isr::CleanerConfig;
use rivven_metadata::Configs;

use super::trace::mix;
use crate::compacted::Codecs;

/// Separates this random stream from the others of a seed.
const STREAM: u64 = 0xc1ea;

/// The compaction settings that a seed draws. They are so short that a tombstone expires while a
/// node is down.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CompactionPlan {
    delete_retention_ms: u64,
    segment_ms: u64,
    min_lag_ms: u64,
    /// Without a maximum lag, the minimum dirty ratio is 0, so that every record is cleaned too.
    max_lag_ms: Option<u64>,
    also_deletes: bool,
    key_map_bytes: usize,
    bytes_per_second: u64,
    backoff_ms: u64,
}

impl CompactionPlan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(mix(seed, STREAM));
        Self {
            delete_retention_ms: 500 * rng.below(4),
            segment_ms: LogConfig::MIN_SEGMENT_MS << rng.below(2),
            min_lag_ms: 500 * rng.below(2),
            max_lag_ms: (rng.below(2) == 0).then_some(3_000),
            also_deletes: rng.below(4) == 0,
            key_map_bytes: 1024 << (6 * rng.below(2)),
            // At the lowest rate, a cleaning lasts long enough for faults to interrupt it.
            bytes_per_second: (256 << 10) << (4 * rng.below(3)),
            backoff_ms: 250 << rng.below(3),
        }
    }

    pub(crate) fn topic_configs(&self) -> Configs {
        let policy = if self.also_deletes {
            "compact,delete"
        } else {
            "compact"
        };
        let trigger = match self.max_lag_ms {
            Some(millis) => ("max.compaction.lag.ms", millis),
            None => ("min.cleanable.dirty.ratio", 0),
        };
        let numbers = [
            ("delete.retention.ms", self.delete_retention_ms),
            ("segment.ms", self.segment_ms),
            ("min.compaction.lag.ms", self.min_lag_ms),
            trigger,
        ];
        let numbers = numbers.map(|(name, value)| (name.to_owned(), value.to_string()));
        let mut configs = Configs::from(numbers);
        configs.insert("cleanup.policy".to_owned(), policy.to_owned());
        configs
    }

    pub(crate) fn cleaner(&self) -> CleanerConfig {
        let mut config = CleanerConfig::default();
        config.key_map_bytes = self.key_map_bytes;
        config.bytes_per_second = self.bytes_per_second;
        config.backoff = Duration::from_millis(self.backoff_ms);
        config.codecs = Some(Arc::new(Codecs));
        config
    }
}

/// The cleaner of a run whose clients write no compacted topic: the default, without its long pauses.
pub(crate) fn prompt_cleaner() -> CleanerConfig {
    let mut config = CleanerConfig::default();
    config.backoff = Duration::from_millis(500);
    config
}

/// Sums the cleanings, truncations and moves of all nodes of a run, by their result or reason.
#[derive(Debug, Default)]
pub(crate) struct CleanerMetrics(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl CleanerMetrics {
    /// The counts above 0, under names such as `cleanings: done`.
    pub(crate) fn counts(&self) -> Vec<(String, u64)> {
        let counters = self.0.lock().unpoisoned();
        let counts = counters.iter();
        let counts = counts.map(|(name, count)| (name.clone(), count.load(Ordering::Relaxed)));
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

impl Recorder for CleanerMetrics {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let name = match (key.name(), key.labels().next()) {
            ("rivven_isr_cleanings_total", Some(l)) => format!("cleanings: {}", l.value()),
            ("rivven_isr_truncations_total", Some(l)) => format!("truncations: {}", l.value()),
            ("rivven_balancer_moves_total", Some(l)) => format!("moves: {}", l.value()),
            _ => return Counter::noop(),
        };
        let mut counters = self.0.lock().unpoisoned();
        Counter::from_arc(Arc::clone(counters.entry(name).or_default()))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
