//! Topic configs under their Kafka names: parsing and describing them.

use rivven_coordinator::metadata::{TopicChange, TopicOption, TopicOptions};
use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{Durability, LogConfig};

use crate::quote::Quoted;

pub(crate) const MIN_ISR: &str = "min.insync.replicas";
pub(crate) const DURABILITY: &str = "durability";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const SEGMENT_BYTES: &str = "segment.bytes";
const SEGMENT_MS: &str = "segment.ms";
pub(crate) const TIMESTAMP_BEFORE_MAX_MS: &str = "message.timestamp.before.max.ms";
pub(crate) const TIMESTAMP_AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";

/// Kafka's value for "no limit" in the two timestamp limits.
const NO_TIMESTAMP_LIMIT: u64 = i64::MAX.unsigned_abs();

/// The value that disables a retention limit.
const UNLIMITED: &str = "-1";

/// Kafka configs that have only one supported value. Setting that value is accepted and has no
/// effect.
const FIXED: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("compression.type", "producer"),
    ("message.timestamp.type", "CreateTime"),
    ("unclean.leader.election.enable", "false"),
];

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

/// A config value's type, with the numbering of DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueType {
    String = 2,
    Int = 3,
    Long = 5,
}

/// One config, as DescribeConfigs reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConfigEntry {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) read_only: bool,
    /// Whether the config has its default value.
    pub(crate) is_default: bool,
    pub(crate) value_type: ValueType,
    pub(crate) documentation: &'static str,
}

/// Parses one config into `change` or `options`. A `value` of `None` selects the default. The error
/// describes the problem.
pub(crate) fn set(
    (change, options): &mut (TopicChange, Vec<TopicOption>),
    key: &str,
    value: Option<&str>,
    default_min_isr: u32,
) -> Result<(), String> {
    let default = LogConfig::default();
    match key {
        MIN_ISR => {
            change.min_isr = Some(match value {
                None => default_min_isr,
                Some(text) => at_least_one(key, text)?,
            });
        }
        DURABILITY => {
            change.durability = Some(match value {
                None | Some("fsync") => Durability::Fsync,
                Some("replicated") => Durability::Replicated,
                Some(text) => {
                    return Err(format!(
                        "{key} {} is neither \"fsync\" nor \"replicated\"",
                        Quoted(text)
                    ));
                }
            });
        }
        RETENTION_MS => change.retention_ms = Some(limit(key, value)?),
        RETENTION_BYTES => change.retention_bytes = Some(limit(key, value)?),
        SEGMENT_BYTES => {
            change.segment_bytes = Some(number(key, value)?.unwrap_or(default.segment_bytes));
        }
        SEGMENT_MS => change.segment_ms = Some(number(key, value)?.unwrap_or(default.segment_ms)),
        TIMESTAMP_BEFORE_MAX_MS => {
            options.push(TopicOption::TimestampBeforeMaxMs(timestamp_limit(
                key, value,
            )?));
        }
        TIMESTAMP_AFTER_MAX_MS => {
            options.push(TopicOption::TimestampAfterMaxMs(timestamp_limit(
                key, value,
            )?));
        }
        _ => return fixed(key, value),
    }
    match change.apply_to(default).out_of_range() {
        Some((key, range)) => Err(format!("{key} is out of range {range}")),
        None => Ok(()),
    }
}

fn fixed(key: &str, value: Option<&str>) -> Result<(), String> {
    match FIXED.iter().find(|(name, _)| *name == key) {
        Some((_, only)) if value.is_none_or(|value| value == *only) => Ok(()),
        Some((_, only)) => Err(format!("{key} can only be {only:?} here")),
        None => {
            let known = [
                MIN_ISR,
                DURABILITY,
                RETENTION_MS,
                RETENTION_BYTES,
                SEGMENT_BYTES,
                SEGMENT_MS,
                TIMESTAMP_BEFORE_MAX_MS,
                TIMESTAMP_AFTER_MAX_MS,
            ];
            let known = known.join(", ");
            Err(format!(
                "unknown topic configuration {}; the supported ones are {known}",
                Quoted(key)
            ))
        }
    }
}

fn at_least_one(key: &str, text: &str) -> Result<u32, String> {
    let parsed = text.parse().ok().filter(|count| *count >= 1);
    parsed.ok_or_else(|| format!("{key} {} is not a number of at least 1", Quoted(text)))
}

fn number(key: &str, value: Option<&str>) -> Result<Option<u64>, String> {
    let parsed = value.map(str::parse).transpose();
    parsed.map_err(|_| {
        format!(
            "{key} {} is not a number",
            Quoted(value.unwrap_or_default())
        )
    })
}

/// Parses a retention limit. The default is unlimited.
fn limit(key: &str, value: Option<&str>) -> Result<Option<u64>, String> {
    number(key, value.filter(|text| *text != UNLIMITED))
}

fn timestamp_limit(key: &str, value: Option<&str>) -> Result<Option<u64>, String> {
    match number(key, value)? {
        Some(ms) if ms > NO_TIMESTAMP_LIMIT => {
            Err(format!("{key} is out of range 0..={NO_TIMESTAMP_LIMIT}"))
        }
        ms => Ok(ms.filter(|ms| *ms != NO_TIMESTAMP_LIMIT)),
    }
}

/// Describes the configs that are stored as [`TopicOptions`].
pub(crate) fn describe_options(options: &TopicOptions) -> [ConfigEntry; 2] {
    let entry = |name, limit: Option<u64>, documentation| ConfigEntry {
        name,
        value: limit.unwrap_or(NO_TIMESTAMP_LIMIT).to_string(),
        read_only: false,
        is_default: limit.is_none(),
        value_type: ValueType::Long,
        documentation,
    };
    [
        entry(
            TIMESTAMP_BEFORE_MAX_MS,
            options.timestamp_before_max_ms,
            "How far a record's timestamp may lie before the broker's time, in milliseconds.",
        ),
        entry(
            TIMESTAMP_AFTER_MAX_MS,
            options.timestamp_after_max_ms,
            "How far a record's timestamp may lie after the broker's time, in milliseconds.",
        ),
    ]
}

/// Describes the configs that are stored as [`TopicSettings`], and those that have only one
/// supported value.
pub(crate) fn describe(settings: &TopicSettings, default_min_isr: u32) -> Vec<ConfigEntry> {
    let entry = |name, value: String, default: String, value_type, documentation| ConfigEntry {
        name,
        is_default: value == default,
        value,
        read_only: false,
        value_type,
        documentation,
    };
    let durability = |durability| match durability {
        Durability::Fsync => "fsync".to_owned(),
        Durability::Replicated => "replicated".to_owned(),
    };
    let limit = |limit: Option<u64>| limit.map_or_else(|| UNLIMITED.to_owned(), |l| l.to_string());
    let (log, default) = (&settings.log, LogConfig::default());
    let mut all = vec![
        entry(
            MIN_ISR,
            settings.min_isr.to_string(),
            default_min_isr.to_string(),
            ValueType::Int,
            "How many in-sync replicas a write with acks=all needs.",
        ),
        entry(
            DURABILITY,
            durability(settings.durability),
            durability(Durability::default()),
            ValueType::String,
            "When a record counts as stored: on stable storage (fsync) or in the page cache \
             (replicated).",
        ),
        entry(
            RETENTION_MS,
            limit(log.retention_ms),
            limit(default.retention_ms),
            ValueType::Long,
            "A segment is deleted once its newest record is older, in milliseconds; -1 keeps it.",
        ),
        entry(
            RETENTION_BYTES,
            limit(log.retention_bytes),
            limit(default.retention_bytes),
            ValueType::Long,
            "The oldest segments are deleted while the rest of the partition is as long as this, \
             in bytes; -1 keeps them.",
        ),
        entry(
            SEGMENT_BYTES,
            log.segment_bytes.to_string(),
            default.segment_bytes.to_string(),
            ValueType::Int,
            "A segment is closed before it would grow beyond this, in bytes.",
        ),
        entry(
            SEGMENT_MS,
            log.segment_ms.to_string(),
            default.segment_ms.to_string(),
            ValueType::Long,
            "A segment is closed once its first record is older, in milliseconds.",
        ),
    ];
    let constant = |name, value: &str, value_type| ConfigEntry {
        name,
        value: value.to_owned(),
        read_only: true,
        is_default: true,
        value_type,
        documentation: "The only supported value.",
    };
    all.extend(FIXED.map(|(name, value)| constant(name, value, ValueType::String)));
    let max_bytes = MAX_RECORD_BATCH_BYTES.to_string();
    all.push(constant("max.message.bytes", &max_bytes, ValueType::Int));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(key: &str, value: Option<&str>) -> Result<TopicChange, String> {
        let mut change = Default::default();
        set(&mut change, key, value, 2).map(|()| change.0)
    }

    #[test]
    fn described_configs_can_be_set_to_the_same_values() {
        let settings = TopicSettings {
            min_isr: 3,
            durability: Durability::Replicated,
            log: LogConfig {
                retention_ms: Some(1),
                retention_bytes: Some(0),
                segment_bytes: 1 << 20,
                segment_ms: 1_000,
            },
        };
        let options = [
            TopicOption::TimestampBeforeMaxMs(Some(0)),
            TopicOption::TimestampAfterMaxMs(Some(7)),
        ];
        let mut all = describe(&settings, 2);
        all.extend(describe_options(&TopicOptions::default().with(&options)));
        let mut change = Default::default();
        for entry in all.iter().filter(|entry| !entry.read_only) {
            assert!(!entry.is_default);
            set(&mut change, entry.name, Some(&entry.value), 2).unwrap();
        }
        let (change, read_options) = change;
        assert_eq!(read_options, options);
        assert_eq!(change.min_isr, Some(3));
        assert_eq!(change.durability, Some(Durability::Replicated));
        assert_eq!(change.apply_to(LogConfig::default()), settings.log);
        for entry in describe(&settings, 2) {
            if entry.name != "max.message.bytes" {
                read(entry.name, None).unwrap();
            }
        }
    }

    #[test]
    fn an_error_names_the_config() {
        for (key, value) in [
            ("retention.ms", "-2"),
            ("retention.ms", "soon"),
            ("retention.bytes", "9223372036854775808"),
            ("segment.bytes", "-1"),
            ("segment.bytes", "1000"),
            ("segment.ms", "999"),
            ("message.timestamp.before.max.ms", "-1"),
            ("message.timestamp.after.max.ms", "9223372036854775808"),
            ("min.insync.replicas", "0"),
            ("durability", "maybe"),
            ("cleanup.policy", "compact"),
            ("no.such.thing", "1"),
        ] {
            let error = read(key, Some(value)).unwrap_err();
            assert!(error.contains(key), "{error}");
        }
        assert_eq!(read("min.insync.replicas", None).unwrap().min_isr, Some(2));
        assert_eq!(
            read("retention.ms", Some("-1")).unwrap().retention_ms,
            Some(None)
        );
    }
}
