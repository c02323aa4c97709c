//! Converts between a topic's configs as text and the typed values that take effect.

use rivven_core_types::{Durability, LogConfig};

use super::key::items;
use super::keys::NO_LIMIT;
use super::{ConfigKey, Configs, invalid};
use crate::rejection::Rejection;
use crate::topic_options::{TopicCompression, TopicOptions};

pub(super) const MIN_ISR: &str = "min.insync.replicas";

/// The values that are in effect for a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicConfig {
    /// `min.insync.replicas`. A partition with fewer replicas needs all of them in sync.
    pub min_isr: u32,
    /// `durability`.
    pub durability: Durability,
    /// The retention and segment settings.
    pub log: LogConfig,
    /// All other configs that have an effect.
    pub options: TopicOptions,
    pub(crate) tiering: super::Tiering,
}

impl TopicOptions {
    /// Returns the timestamp limits that are set, as config overrides.
    #[doc(hidden)]
    pub fn timestamp_configs(&self) -> Configs {
        let config = TopicConfig::new(1, Durability::default(), LogConfig::default(), *self);
        config.overrides(&Configs::new(), &Configs::new(), 1)
    }
}

impl TopicConfig {
    /// Combines the parts of a topic's config.
    pub const fn new(
        min_isr: u32,
        durability: Durability,
        log: LogConfig,
        options: TopicOptions,
    ) -> Self {
        Self {
            min_isr,
            durability,
            log,
            options,
            tiering: super::Tiering::OFF,
        }
    }

    /// The values of a topic with these overrides, under these cluster defaults.
    pub(crate) fn resolve(overrides: &Configs, cluster: &Configs, default_min_isr: u32) -> Self {
        let (log, options) = (LogConfig::default(), TopicOptions::default());
        let mut config = Self::new(default_min_isr, Durability::default(), log, options);
        if overrides.is_empty() && cluster.is_empty() {
            return config;
        }
        config.tiering = super::Tiering::resolve(overrides, cluster);
        for key in ConfigKey::TOPIC {
            let inherited = || cluster.get(key.cluster_name?);
            if let Some(value) = overrides.get(key.name).or_else(inherited) {
                config.set(key.name, value);
            }
        }
        config
    }

    /// Applies a validated value.
    fn set(&mut self, key: &str, value: &str) {
        // A negative number, which means "no limit", gives `None`.
        let limit = value.parse::<u64>().ok();
        let number = limit.unwrap_or_default();
        let count = u32::try_from(number).unwrap_or(u32::MAX);
        let level = value.parse().unwrap_or_default();
        let finite = limit.filter(|_| value != NO_LIMIT);
        let (log, options) = (&mut self.log, &mut self.options);
        match key {
            MIN_ISR => self.min_isr = count,
            "durability" if value == "replicated" => self.durability = Durability::Replicated,
            "durability" => self.durability = Durability::Fsync,
            "retention.ms" => log.retention_ms = limit,
            "retention.bytes" => log.retention_bytes = limit,
            "segment.bytes" => log.segment_bytes = number,
            "segment.ms" => log.segment_ms = number,
            "message.timestamp.before.max.ms" => options.timestamp_before_max_ms = finite,
            "message.timestamp.after.max.ms" => options.timestamp_after_max_ms = finite,
            "message.timestamp.type" => options.log_append_time = value == "LogAppendTime",
            "max.message.bytes" => options.max_message_bytes = count,
            "compression.type" => options.compression = TopicCompression::named(value),
            "compression.gzip.level" => options.gzip_level = level,
            "compression.lz4.level" => options.lz4_level = level,
            "compression.zstd.level" => options.zstd_level = level,
            "unclean.leader.election.enable" => options.unclean_leader_election = value == "true",
            "cleanup.policy" => {
                options.cleanup.compact = items(value).any(|item| item == "compact");
                options.cleanup.delete = items(value).any(|item| item == "delete");
            }
            "min.compaction.lag.ms" => options.cleanup.min_compaction_lag_ms = number,
            "max.compaction.lag.ms" => options.cleanup.max_compaction_lag_ms = number,
            "delete.retention.ms" => options.cleanup.delete_retention_ms = number,
            "min.cleanable.dirty.ratio" => {
                let ratio = value.parse().unwrap_or_default();
                options.cleanup = options.cleanup.with_min_dirty_ratio(ratio);
            }
            _ => {}
        }
    }

    /// The configs that commands below metadata level 4 can set, as text.
    pub(crate) fn level_3_values(&self) -> [(&'static str, String); 8] {
        let or = |limit: Option<u64>, none: &str| {
            limit.map_or_else(|| none.to_owned(), |limit| limit.to_string())
        };
        let durability = match self.durability {
            Durability::Fsync => "fsync",
            Durability::Replicated => "replicated",
        };
        let (log, options) = (&self.log, &self.options);
        [
            (MIN_ISR, self.min_isr.to_string()),
            ("durability", durability.to_owned()),
            ("retention.ms", or(log.retention_ms, "-1")),
            ("retention.bytes", or(log.retention_bytes, "-1")),
            ("segment.bytes", log.segment_bytes.to_string()),
            ("segment.ms", log.segment_ms.to_string()),
            (
                "message.timestamp.before.max.ms",
                or(options.timestamp_before_max_ms, NO_LIMIT),
            ),
            (
                "message.timestamp.after.max.ms",
                or(options.timestamp_after_max_ms, NO_LIMIT),
            ),
        ]
    }

    /// Adds to `stored` the overrides that commands below metadata level 4 have implied: each
    /// value in effect that differs from what `stored` and the defaults give.
    pub(crate) fn overrides(&self, stored: &Configs, cluster: &Configs, min_isr: u32) -> Configs {
        let mut overrides = stored.clone();
        let expected = Self::resolve(stored, cluster, min_isr);
        if expected != *self {
            let pairs = self
                .level_3_values()
                .into_iter()
                .zip(expected.level_3_values());
            let differing = pairs.filter(|(found, expected)| found != expected);
            overrides.extend(differing.map(|((key, value), _)| (key.to_owned(), value)));
        }
        overrides
    }

    /// Checks the rules that involve several configs.
    pub(crate) fn check(&self, overrides: &Configs) -> Result<(), Rejection> {
        self.check_tiering(overrides)?;
        let cleanup = &self.options.cleanup;
        let (min, max) = (cleanup.min_compaction_lag_ms, cleanup.max_compaction_lag_ms);
        if min > max {
            return Err(invalid(format!(
                "min.compaction.lag.ms {min} exceeds max.compaction.lag.ms {max}"
            )));
        }
        for key in ["flush.messages", "flush.ms"] {
            let limit = overrides.get(key).filter(|value| *value != NO_LIMIT);
            if let (Some(value), Durability::Replicated) = (limit, self.durability) {
                return Err(invalid(format!(
                    "{key}={value} needs durability=fsync: with durability=replicated the broker \
                     flushes on its own schedule"
                )));
            }
        }
        Ok(())
    }
}
