//! The series that name a topic, a group or a finding, and the bound on their number.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use rivven_cluster::types::TopicId;
use rivven_core_types::Arrange as _;
use rivven_core_types::metrics::Metric;
use rivven_health::model::{BucketStatus, Finding, Group, LinkStatus, SubjectKind, Topic};

use super::exposition::{Labels, write};
use crate::metrics;

/// The label value of the series that sums what exceeds the bound. No topic can have this name.
const OTHER: &str = "(other)";
/// The most series of `rivven_health_finding`. Alerts need them, so the configured bound does not
/// apply.
const MAX_FINDINGS: usize = 500;

const TRAFFIC_METRICS: [&Metric; 3] = [
    metrics::TOPIC_PRODUCED_BYTES.metric(),
    metrics::TOPIC_PRODUCED_RECORDS.metric(),
    metrics::TOPIC_FETCHED_BYTES.metric(),
];

/// A topic's counters, in the order of [`TRAFFIC_METRICS`].
pub(super) type Counts = [u64; 3];

/// The traffic of the topics that have no series of their own.
///
/// It adds up increases. A sum of the topics' counters would fall when one is deleted, and
/// Prometheus would take that for a restart.
#[derive(Debug, Default)]
pub(super) struct OtherTraffic {
    sum: Counts,
    /// The counters of all topics at the last scrape.
    last: HashMap<TopicId, Counts>,
}

/// Writes the traffic of `topics`, which are sorted by name so that all nodes label the same ones.
/// Returns how many exceed the bound.
pub(super) fn traffic(
    text: &mut String,
    topics: &[(&str, TopicId)],
    counts: HashMap<TopicId, Counts>,
    other: &mut OtherTraffic,
    max: usize,
) -> usize {
    let (named, folded) = topics.split_at(max.min(topics.len()));
    for (index, metric) in TRAFFIC_METRICS.into_iter().enumerate() {
        let of = |counts: &HashMap<_, Counts>, id| counts.get(id).map_or(0, |c| c[index]);
        for (_, id) in folded {
            other.sum[index] += of(&counts, id).saturating_sub(of(&other.last, id));
        }
        let named = named.iter().map(|(topic, id)| (*topic, of(&counts, id)));
        let series = named.chain([(OTHER, other.sum[index])]);
        write(text, metric, series.map(by_topic));
    }
    other.last = counts;
    folded.len()
}

fn by_topic((topic, value): (&str, u64)) -> (Labels<'_>, u64) {
    (vec![("topic", topic)], value)
}

/// Writes the sizes of `topics`, which are sorted by name.
pub(super) fn sizes(text: &mut String, topics: &[Topic], max: usize) {
    let (named, folded) = topics.split_at(max.min(topics.len()));
    let named = named.iter().map(|topic| (&*topic.name, topic.size_bytes));
    let other = folded.iter().map(|topic| topic.size_bytes);
    let other = other.reduce(u64::saturating_add).map(|sum| (OTHER, sum));
    write(
        text,
        metrics::TOPIC_SIZE_BYTES.metric(),
        named.chain(other).map(by_topic),
    );
}

/// Writes the largest lags, and the sum of the others. Returns how many exceed the bound.
pub(super) fn lags(text: &mut String, groups: &[Group], max: usize) -> usize {
    let pairs = groups.iter().flat_map(|group| {
        let topics = group.topics.iter();
        topics.map(|topic| (Reverse(topic.lag), &*group.name, &*topic.topic))
    });
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort_unstable();
    let (named, folded) = pairs.split_at(max.min(pairs.len()));
    let other = folded.iter().map(|(lag, ..)| lag.0);
    let other = other.reduce(u64::saturating_add);
    let other = other.map(|sum| (Reverse(sum), OTHER, OTHER));
    let series = named.iter().copied().chain(other);
    let series =
        series.map(|(lag, group, topic)| (vec![("group", group), ("topic", topic)], lag.0));
    write(text, metrics::CONSUMER_LAG_RECORDS.metric(), series);
    folded.len()
}

/// Writes the bucket's sizes, and the age of its newest backup.
pub(super) fn bucket(text: &mut String, status: &BucketStatus) {
    for (metric, value) in [
        (
            metrics::BUCKET_TIERED_BYTES.metric(),
            Some(status.tiered_bytes),
        ),
        (
            metrics::BUCKET_PENDING_BYTES.metric(),
            Some(status.pending_bytes),
        ),
        (
            metrics::BUCKET_BACKUP_AGE_SECONDS.metric(),
            status.newest_backup_age_seconds,
        ),
    ] {
        write(text, metric, value.map(|value| (Vec::new(), value)));
    }
}

/// Writes the lags and rates of the links that have not ended.
pub(super) fn mirrors(text: &mut String, links: &[LinkStatus]) {
    let mut gauge = |metric, value: fn(&LinkStatus) -> Option<u64>| {
        let running = links.iter().filter(|link| !link.state.has_ended());
        write(
            text,
            metric,
            running.filter_map(|link| Some((vec![("link", &*link.name)], value(link)?))),
        );
    };
    gauge(metrics::MIRROR_LAG_RECORDS.metric(), |link| {
        link.lag_records
    });
    gauge(metrics::MIRROR_LAG_SECONDS.metric(), |link| {
        link.lag_seconds
    });
    gauge(metrics::MIRROR_OFFSETS_AGE_SECONDS.metric(), |link| {
        link.offsets_age_seconds
    });
    gauge(metrics::MIRROR_BYTES_PER_SECOND.metric(), |link| {
        Some(link.bytes_per_second)
    });
}

/// Writes the counts of the share groups that have archived most. Returns how many exceed the bound.
pub(super) fn queues(text: &mut String, groups: &[Group], max: usize) -> usize {
    let queues = groups.iter().filter_map(|g| Some((&*g.name, g.queue?)));
    let mut queues: Vec<_> = queues.collect();
    queues.arrange_by_key(|(_, counts)| Reverse((counts.exhausted, counts.rejected)));
    let series = queues.iter().take(max).flat_map(|(group, counts)| {
        let outcomes = [
            ("redelivered", counts.redelivered),
            ("rejected", counts.rejected),
            ("exhausted", counts.exhausted),
            ("dead_lettered", counts.dead_lettered),
        ];
        outcomes.map(|(outcome, count)| (vec![("group", *group), ("outcome", outcome)], count))
    });
    write(text, metrics::SHARE_GROUP_RECORDS.metric(), series);
    queues.len().saturating_sub(max)
}

/// Writes one series of `metric` per finding and subject. Returns how many subjects are
/// left out.
pub(super) fn findings<'a>(
    text: &mut String,
    metric: &Metric,
    findings: impl Iterator<Item = &'a Finding>,
) -> usize {
    // A set, because Prometheus refuses a series that a scrape has twice.
    let (mut series, mut left_out) = (BTreeSet::new(), 0);
    for finding in findings {
        let kind = vec![
            ("cause", finding.cause.code()),
            ("severity", finding.severity.name()),
        ];
        left_out += finding.count.saturating_sub(finding.subjects.len());
        let places = finding.subjects.iter();
        let places = places.map(|subject| place(finding.cause.subject_kind(), subject));
        for place in places.chain(finding.subjects.is_empty().then(Vec::new)) {
            if series.len() < MAX_FINDINGS {
                series.insert([kind.clone(), place].concat());
            } else {
                left_out += 1;
            }
        }
    }
    write(text, metric, series.into_iter().map(|labels| (labels, 1)));
    left_out
}

fn place(kind: SubjectKind, subject: &str) -> Labels<'_> {
    match kind {
        SubjectKind::Link => vec![("link", subject)],
        SubjectKind::Group => vec![("group", subject)],
        SubjectKind::Transaction => vec![("transaction", subject)],
        SubjectKind::Partition => {
            let (topic, _) = subject.rsplit_once('-').unwrap_or((subject, ""));
            vec![("topic", topic), ("partition", subject)]
        }
        _ => vec![("node", subject)],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn samples<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
        let lines = text.lines();
        lines.filter_map(|line| line.strip_prefix(name)).collect()
    }

    #[test]
    fn traffic_over_the_bound_is_summed_and_never_decreases() {
        let mut other = OtherTraffic::default();
        let mut scrape = |topics: &[(&str, u64)]| {
            let id = |name: &str| TopicId::from_bytes([name.as_bytes()[0]; 16]);
            let ids: Vec<_> = topics.iter().map(|(name, _)| (*name, id(name))).collect();
            let counts = topics.iter().map(|(name, n)| (id(name), [*n, 0, 0]));
            let mut text = String::new();
            let folded = traffic(&mut text, &ids, counts.collect(), &mut other, 1);
            (samples(&text, TRAFFIC_METRICS[0].name()).join(" "), folded)
        };
        let expected = |name, own, other, folded| {
            let text = format!("{{topic=\"{name}\"}} {own} {{topic=\"(other)\"}} {other}");
            (text, folded)
        };
        assert_eq!(
            scrape(&[("b", 1), ("c", 10), ("d", 100)]),
            expected("b", 1, 110, 2)
        );
        // `d` is deleted.
        assert_eq!(scrape(&[("b", 1), ("c", 15)]), expected("b", 1, 115, 1));
        // `a` takes the series of `b`, whose earlier traffic is not counted again.
        assert_eq!(
            scrape(&[("a", 0), ("b", 3), ("c", 15)]),
            expected("a", 0, 117, 2)
        );
        assert_eq!(scrape(&[("c", 16)]), expected("c", 16, 117, 0));
    }

    #[test]
    fn the_largest_lags_are_named_and_names_are_escaped() {
        let group = |name: &str, lag: u64| {
            let mut group = Group::default();
            group.name = name.to_owned();
            group.topics = from_value(json!([{"topic": "t", "lag": lag}])).unwrap();
            group
        };
        let groups = [group("a", 1), group("b\"\\\n", 50), group("c", 2)];
        let mut text = String::new();
        assert_eq!(lags(&mut text, &groups, 1), 2);
        assert_eq!(
            samples(&text, "rivven_consumer_lag_records"),
            [
                r#"{group="b\"\\\n",topic="t"} 50"#,
                r#"{group="(other)",topic="(other)"} 3"#
            ]
        );
    }

    #[test]
    fn a_finding_has_one_series_per_subject() {
        let finding = json!({
            "cause": "under_min_isr", "severity": "critical", "subjects": ["eu-orders-3"],
            "count": 4, "message": "", "action": "",
        });
        let finding: Finding = from_value(finding).unwrap();
        let mut text = String::new();
        assert_eq!(
            findings(
                &mut text,
                metrics::HEALTH_FINDING.metric(),
                [&finding, &finding].into_iter()
            ),
            6
        );
        assert_eq!(
            samples(&text, "rivven_health_finding"),
            [
                r#"{cause="under_min_isr",severity="critical",topic="eu-orders",partition="eu-orders-3"} 1"#
            ]
        );
    }
}
