//! Public types that duplicate those of `rivven-coordinator`. They stay because the released
//! [`Broker`](crate::Broker) trait uses them.

pub(crate) mod reads;

use rivven_coordinator::metadata::{TopicConfig, TopicOptions};
use rivven_core_types::{BrokerId, Durability, LogConfig, TopicName};

/// A topic to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic's name.
    pub name: TopicName,
    /// The number of partitions, or `None` for the cluster's default.
    pub partitions: Option<u32>,
    /// The number of replicas per partition, or `None` for the cluster's default.
    pub replication_factor: Option<u16>,
    /// The replicas of each partition in index order, if the client chose them. `partitions` and
    /// `replication_factor` are then `None`. Empty if the cluster should choose.
    pub assignments: Vec<Vec<BrokerId>>,
    /// `min.insync.replicas`, or `None` for the cluster's default.
    pub min_isr: Option<u32>,
    /// The Rivven-specific `durability` config (`fsync` or `replicated`), or `None` for the
    /// cluster's default.
    pub durability: Option<Durability>,
    /// The retention and segment settings.
    pub log: LogConfig,
}

impl NewTopic {
    /// A topic with the cluster's default settings.
    pub(crate) fn with_defaults(name: TopicName) -> Self {
        Self {
            name,
            partitions: None,
            replication_factor: None,
            assignments: Vec::new(),
            min_isr: None,
            durability: None,
            log: LogConfig::default(),
        }
    }

    pub(crate) fn into_coordinator_topic(self) -> rivven_coordinator::NewTopic {
        rivven_coordinator::NewTopic {
            name: self.name,
            partitions: self.partitions,
            replication_factor: self.replication_factor.map(u32::from),
            assignment: (!self.assignments.is_empty()).then_some(self.assignments),
            min_isr: self.min_isr,
            durability: self.durability.unwrap_or_default(),
            log: self.log,
        }
    }
}

/// A topic's settings: its [`TopicConfig`] without the options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TopicSettings {
    /// `min.insync.replicas`.
    pub min_isr: u32,
    /// `durability`.
    pub durability: Durability,
    /// The retention and segment settings.
    pub log: LogConfig,
}

impl TopicSettings {
    pub(crate) const fn with_options(self, options: TopicOptions) -> TopicConfig {
        TopicConfig::new(self.min_isr, self.durability, self.log, options)
    }
}
