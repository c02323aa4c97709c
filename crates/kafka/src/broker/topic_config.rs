//! A topic's configs as the server sees them, and their form below metadata level 4.

use rivven_coordinator::metadata::{
    ConfigChange, ConfigKey, Configs, TopicChange, TopicConfig, TopicOption, TopicOptions,
};
use rivven_core_types::{Durability, LogConfig};

pub(crate) const MIN_ISR: &str = "min.insync.replicas";
pub(crate) const TIMESTAMP_BEFORE_MAX_MS: &str = "message.timestamp.before.max.ms";
pub(crate) const TIMESTAMP_AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";

/// A topic's settings.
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

/// Translates `change` for a cluster below metadata level 4, which stores values and no overrides.
/// `overrides` and `new` are the result of the change. Returns `None` if it sets a config of level
/// 4 to anything but its default.
pub(crate) fn below_level_4(
    change: &ConfigChange,
    overrides: &Configs,
    new: &TopicConfig,
) -> Option<(TopicChange, Vec<TopicOption>)> {
    let is_named = |name: &str| change.operations.iter().any(|(key, _)| key == name);
    let (mut settings, mut options) = (TopicChange::default(), Vec::new());
    let (before, after) = (
        new.options.timestamp_before_max_ms,
        new.options.timestamp_after_max_ms,
    );
    for key in ConfigKey::TOPIC
        .iter()
        .filter(|key| change.replace || is_named(key.name()))
    {
        match key.name() {
            MIN_ISR => settings.min_isr = Some(new.min_isr),
            "durability" => settings.durability = Some(new.durability),
            "retention.ms" => settings.retention_ms = Some(new.log.retention_ms),
            "retention.bytes" => settings.retention_bytes = Some(new.log.retention_bytes),
            "segment.bytes" => settings.segment_bytes = Some(new.log.segment_bytes),
            "segment.ms" => settings.segment_ms = Some(new.log.segment_ms),
            TIMESTAMP_BEFORE_MAX_MS => options.push(TopicOption::TimestampBeforeMaxMs(before)),
            TIMESTAMP_AFTER_MAX_MS => options.push(TopicOption::TimestampAfterMaxMs(after)),
            name => {
                let value = overrides.get(name).map(String::as_str);
                if value.is_some() && value != key.default_value() {
                    return None;
                }
            }
        }
    }
    let is_in_range = settings
        .apply_to(LogConfig::default())
        .out_of_range()
        .is_none();
    is_in_range.then_some((settings, options))
}
