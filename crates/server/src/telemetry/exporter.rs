//! Renders `/metrics`.

use std::sync::{Arc, Mutex};

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::metrics::PrometheusHandle;
use rivven_cluster::types::Unpoisoned;
use rivven_health::Monitor;
use rivven_kafka::Traffic;

use super::series::{self, OtherTraffic};
use super::{exposition, process};
use crate::metrics;

/// Joins the recorder's series with those that are computed for each scrape.
#[derive(Debug, Clone)]
pub(crate) struct Exporter {
    recorder: PrometheusHandle,
    coordinator: ClusterCoordinator,
    monitor: Monitor,
    traffic: Traffic,
    other_traffic: Arc<Mutex<OtherTraffic>>,
    /// The most topics, or group-topic pairs, that one metric names.
    max_series: usize,
}

impl Exporter {
    pub(crate) fn new(
        recorder: PrometheusHandle,
        coordinator: ClusterCoordinator,
        monitor: Monitor,
        traffic: Traffic,
        max_series: usize,
    ) -> Self {
        Self {
            recorder,
            coordinator,
            monitor,
            traffic,
            other_traffic: Arc::default(),
            max_series,
        }
    }

    /// All series in the Prometheus text format. It blocks, for a time that grows with the number
    /// of topics and groups.
    pub(crate) fn render(&self) -> String {
        let mut text = self.recorder.render();
        process::write(&mut text);
        let folded_topics = self.write_traffic(&mut text);
        let snapshot = self.monitor.snapshot();
        let overview = snapshot.overview();
        let (finding, notice) = (metrics::HEALTH_FINDING, metrics::HEALTH_NOTICE);
        let folded_findings = series::findings(&mut text, finding.metric(), snapshot.findings())
            + series::findings(&mut text, notice.metric(), overview.notices.iter());
        // Sizes and lags are the same on all nodes. Only one exports them, so that a sum over the
        // nodes counts them once. A stale view names no controller.
        let mut folded_lags = 0;
        if overview.controller.as_ref() == Some(&overview.node) {
            series::mirrors(&mut text, &overview.mirrors);
            if let Some(bucket) = &overview.bucket {
                series::bucket(&mut text, bucket);
            }
            series::sizes(&mut text, snapshot.topics(), self.max_series);
            folded_lags = series::lags(&mut text, snapshot.groups(), self.max_series)
                + series::queues(&mut text, snapshot.groups(), self.max_series);
        }
        let folded = [
            ("topic", folded_topics),
            ("lag", folded_lags),
            ("finding", folded_findings),
        ];
        let folded = folded.map(|(kind, count)| (vec![("kind", kind)], count));
        exposition::write(&mut text, metrics::METRICS_FOLDED_SERIES.metric(), folded);
        text
    }

    fn write_traffic(&self, text: &mut String) -> usize {
        // Lock before reading, so that concurrent scrapes add their increases in order.
        let other = self.other_traffic.lock();
        let mut other = other.unpoisoned();
        let state = self.coordinator.cluster_state();
        let mut topics: Vec<_> = state.topics().map(|t| (t.name.as_str(), t.id)).collect();
        topics.sort_unstable();
        let counts = self.traffic.topics().into_iter();
        let counts = counts.map(|(id, t)| (id, [t.bytes_in, t.records_in, t.bytes_out]));
        series::traffic(text, &topics, counts.collect(), &mut other, self.max_series)
    }
}
