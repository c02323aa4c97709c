//! The choice of what a link copies.

use std::time::Duration;

use crate::notice::Notice;
use crate::ports::values::Topic;

/// The topics that Kafka's vendors and tools keep for themselves. ksqlDB's hold an application's state, and are
/// not among them.
const VENDOR_TOPICS: [&str; 18] = [
    "__CruiseControlMetrics",
    "__KafkaCruiseControl*",
    "__amazon_msk_*",
    "__redpanda.*",
    "__remote_log_metadata",
    "__strimzi*",
    "_confluent-command",
    "_confluent-controlcenter*",
    "_confluent-license",
    "_confluent-link-metadata",
    "_confluent-metrics",
    "_confluent-monitoring",
    "_confluent-quotas",
    "_confluent-telemetry-metrics",
    "_confluent-tier-state",
    "_confluent_balancer_*",
    "_redpanda.*",
    "strimzi.cruisecontrol.*",
];

/// What a [`crate::Link`] copies. A pattern is a name, or the beginning of names followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkConfig {
    /// The patterns of the topics to copy. The default is `*`, which adds no topic that a vendor of Kafka
    /// keeps for itself, such as `_confluent-metrics`.
    pub topics: Vec<String>,
    /// The patterns of the topics to leave out. If one has a mirror already, that stays as it is.
    pub excluded_topics: Vec<String>,
    /// The patterns of the groups to leave out. They do not delay a promotion either.
    pub excluded_groups: Vec<String>,
    /// Whether to copy ACLs and quotas. The default is `false`.
    pub copies_rules: bool,
    /// How long the source's offsets must rest before a promotion. The default is 2 s.
    pub quiet_period: Duration,
    /// How long a partition that fails, has stopped, or has one transaction open holds back the offsets of
    /// all groups. The default is 30 s.
    pub stuck_after: Duration,
    /// Whether the sink was the source before. The link then takes over the rules that both sides have,
    /// and reports the others.
    pub is_reverse: bool,
}

impl Default for LinkConfig {
    fn default() -> Self {
        Self {
            topics: vec!["*".to_owned()],
            excluded_topics: Vec::new(),
            excluded_groups: Vec::new(),
            copies_rules: false,
            quiet_period: Duration::from_secs(2),
            stuck_after: Duration::from_secs(30),
            is_reverse: false,
        }
    }
}

impl LinkConfig {
    /// The patterns that are probably mistakes. One that excludes may wait for a future name.
    pub(super) fn unmatched(&self, topics: &[Topic]) -> impl Iterator<Item = Notice> {
        let is_unused = |pattern: &&String| {
            !topics
                .iter()
                .any(|topic| matches(std::slice::from_ref(pattern), topic.name.as_str()))
        };
        let is_malformed =
            |pattern: &&String| pattern.strip_suffix('*').unwrap_or(pattern).contains('*');
        let excluded = self.excluded_topics.iter().chain(&self.excluded_groups);
        let wrong = self
            .topics
            .iter()
            .filter(is_unused)
            .chain(excluded.filter(is_malformed));
        wrong.cloned().map(|pattern| Notice::Unmatched { pattern })
    }

    /// Whether the link copies the offsets of this group.
    pub fn selects_group(&self, name: &str) -> bool {
        !matches(&self.excluded_groups, name)
    }

    /// Whether the link copies the topic of this name.
    pub fn selects(&self, name: &str) -> bool {
        matches(&self.topics, name) && !matches(&self.excluded_topics, name)
    }

    /// Whether only the pattern `*` selects this topic of a vendor.
    pub(super) fn is_vendors(&self, name: &str) -> bool {
        let mut others = self.topics.iter().filter(|pattern| *pattern != "*");
        VENDOR_TOPICS.iter().any(|pattern| covers(pattern, name))
            && !others.any(|pattern| covers(pattern, name))
    }
}

fn matches(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| covers(pattern, name))
}

pub(super) fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name,
    }
}
