//! The configs of topics, groups and the cluster under their Kafka names. The broker decides which
//! keys and values are valid.

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use rivven_cluster::metadata::ConfigKey;
use rivven_cluster::types::Arrange as _;
use serde::Serialize;

use crate::console::table;
use crate::failure::Failure;
use crate::kafka_client::{Client, ClientError, Operation, Resource, reason, text};
use crate::refusal::Refusal;
use crate::spelling::closest;

const DESCRIBE_CONFIGS_VERSION: i16 = 4;
const ALTER_CONFIGS_VERSION: i16 = 1;
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Configs to set, or without a value to return to their defaults.
pub(super) type Changes<'a> = Vec<(&'a str, Option<&'a str>)>;

/// The flags that change configs.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct ChangeArgs {
    /// Set a config by its Kafka name. It takes durations and sizes, such as 7d and 1GiB
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = setting)]
    pub(super) set: Vec<Setting>,
    /// Return a config to its default
    #[arg(short, long, value_name = "KEY")]
    pub(super) unset: Vec<String>,
}

impl ChangeArgs {
    pub(super) fn changes(&self) -> Result<Changes<'_>, Failure> {
        changes(&self.set, &self.unset)
    }
}

/// Fails if a config is named twice.
pub(super) fn changes<'a>(set: &'a [Setting], unset: &'a [String]) -> Result<Changes<'a>, Failure> {
    let set = set.iter().map(|s| (s.key.as_str(), Some(s.value.as_str())));
    let all: Changes<'_> = set
        .chain(unset.iter().map(|k| (k.as_str(), None)))
        .collect();
    check_distinct("the config", all.iter().map(|(key, _)| *key))?;
    Ok(all)
}

/// A config to set, with its value as Kafka writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
}

/// Parses `KEY=VALUE`. A key that ends in `.ms` also takes a duration, and one in `.bytes` or
/// `.rate` a size.
pub(super) fn setting(pair: &str) -> Result<Setting, String> {
    let split = pair.split_once('=').map(|(k, v)| (k.trim(), v.trim()));
    let split = split.filter(|(key, _)| !key.is_empty());
    let (key, value) = split.ok_or("expected KEY=VALUE, such as retention.ms=7d")?;
    let value = if value.parse::<i128>().is_ok() {
        value.to_owned()
    } else if key.ends_with(".ms") {
        let duration = humantime::parse_duration(value).ok();
        let duration = duration.filter(|d| d.subsec_nanos().is_multiple_of(1_000_000));
        let duration = duration.ok_or("expected whole milliseconds, or a duration such as 7d")?;
        duration.as_millis().to_string()
    } else if is_size(key) {
        let size = value.parse::<ByteSize>().ok();
        let size = size.ok_or("expected a number of bytes, or a size such as 1GiB")?;
        size.as_u64().to_string()
    } else {
        value.to_owned()
    };
    let key = key.to_owned();
    Ok(Setting { key, value })
}

/// The failure for a config that does not exist, and that may misspell `meant`.
pub(super) fn unknown(key: &str, meant: Option<&str>) -> Failure {
    let hint = meant.map(|meant| format!("; did you mean {meant}?"));
    Failure::BadInput(format!(
        "there is no config {key}{}",
        hint.unwrap_or_default()
    ))
}

fn is_size(key: &str) -> bool {
    key.ends_with(".bytes") || key.ends_with(".rate")
}

pub(super) fn check_distinct<'a>(
    what: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    let repeated = names.find(|name| !seen.insert(*name));
    repeated.map_or(Ok(()), |name| {
        Err(Failure::BadInput(format!("{what} {name} is given twice")))
    })
}

/// A config as the broker reports it.
#[derive(Debug, Serialize)]
pub(super) struct Config {
    pub(super) name: String,
    pub(super) value: Option<String>,
    /// Whether its owner does not set it.
    pub(super) is_default: bool,
    /// `topic`, `group`, `cluster` or `default`.
    source: &'static str,
    /// The value that it has if its owner does not set it.
    #[serde(skip)]
    pub(super) inherited: Option<String>,
}

pub(super) fn render(configs: &[Config]) -> String {
    let row = |config: &Config| {
        let value = readable(&config.name, config.value.as_deref());
        vec![config.name.clone(), value, config.source.to_owned()]
    };
    table(&["CONFIG", "VALUE", "SOURCE"], configs.iter().map(row))
}

/// The value of the config `key`, followed by the duration or size that it stands for.
pub(super) fn readable(key: &str, value: Option<&str>) -> String {
    let value = value.unwrap_or("-");
    let (is_time, is_size) = (key.ends_with(".ms"), is_size(key));
    let meaning = match value.parse::<i64>() {
        Ok(-1 | i64::MAX) if is_time || is_size => "unlimited".to_owned(),
        Ok(ms @ 1_000..) if is_time => days(Duration::from_millis(ms.unsigned_abs())),
        Ok(bytes @ 1_024..) if is_size => ByteSize(bytes.unsigned_abs()).to_string(),
        _ => return value.to_owned(),
    };
    format!("{value} ({meaning})")
}

/// How the change of a topic config can cost records, if it can. `None` is a value that each node's
/// own configuration supplies.
pub(super) fn danger(key: &str, from: Option<&str>, to: Option<&str>) -> Option<&'static str> {
    // A negative limit is none.
    let limit = |value: Option<&str>| value?.parse::<u64>().ok();
    let is_lower = limit(to).is_some_and(|to| limit(from).is_none_or(|from| to < from));
    let has = |list: Option<&str>, word: &str| {
        let mut items = list.unwrap_or_default().split(',');
        items.any(|item| item.trim().eq_ignore_ascii_case(word))
    };
    let gains = |word| has(to, word) && !has(from, word);
    match key {
        "retention.ms" if is_lower => Some("older records are deleted"),
        "retention.bytes" if is_lower => {
            Some("the oldest records of larger partitions are deleted")
        }
        "cleanup.policy" if gains("compact") => {
            Some("all but the last record of each key are deleted")
        }
        "cleanup.policy" if gains("delete") => Some("records beyond the retention are deleted"),
        "unclean.leader.election.enable" if gains("true") => {
            Some("an election can lose committed records")
        }
        "durability" if gains("replicated") => {
            Some("a power loss on all replicas can lose acknowledged records")
        }
        "min.insync.replicas" if (from.is_some() && (is_lower || to.is_none())) || gains("1") => {
            Some("records may be acknowledged with fewer copies")
        }
        _ => None,
    }
}

/// Formats a duration without months and years, whose lengths are only averages.
fn days(duration: Duration) -> String {
    const DAY: u64 = 24 * 3_600;
    let days = duration.as_secs() / DAY;
    let rest = humantime::format_duration(duration - Duration::from_secs(days * DAY));
    match days {
        0 => rest.to_string(),
        _ if rest.get_ref().is_zero() => format!("{days}d"),
        _ => format!("{days}d {rest}"),
    }
}

/// What has configs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Owner<'a> {
    Topic(&'a str),
    Group(&'a str),
    /// The defaults for all brokers.
    Cluster,
}

impl<'a> Owner<'a> {
    /// Its resource type and name in a request, and what its rights apply to.
    const fn parts(self) -> (i8, &'a str, Resource<'a>) {
        match self {
            Self::Topic(name) => (2, name, Resource::Topic(name)),
            Self::Cluster => (4, "", Resource::Cluster),
            Self::Group(name) => (32, name, Resource::Group(name)),
        }
    }

    /// Its configs, sorted by name. The cluster has only those that are set.
    pub(super) fn describe(self, client: &mut Client) -> Result<Vec<Config>, Failure> {
        let described = describe_all(client, &[self], &[])?.pop();
        described.ok_or_else(ClientError::no_result)?
    }

    fn read(self, client: &Client, result: DescribeConfigsResult) -> Result<Vec<Config>, Failure> {
        let (_, _, resource) = self.parts();
        client.require(result.error_code, Operation::DescribeConfigs, resource)?;
        if result.error_code != 0 {
            let reason = reason(result.error_code, result.error_message.as_ref());
            return Err(Failure::Failed(format!(
                "the configs of {resource}: {reason}"
            )));
        }
        let source = |number: i8| match number {
            1 => "topic",
            3 => "cluster",
            8 => "group",
            _ => "default",
        };
        let is_inherited = |number: i8| matches!(source(number), "cluster" | "default");
        let configs = result.configs.into_iter().map(|config| {
            let inherited = config.synonyms.iter().find(|s| is_inherited(s.source));
            Config {
                name: config.name.to_string(),
                value: config.value.as_ref().map(ToString::to_string),
                is_default: is_inherited(config.config_source),
                source: source(config.config_source),
                inherited: inherited.and_then(|s| s.value.as_ref().map(ToString::to_string)),
            }
        });
        let mut configs: Vec<Config> = configs.collect();
        configs.arrange_by(|a, b| a.name.cmp(&b.name));
        Ok(configs)
    }

    /// Makes all `changes` or none. The outer error is a request without a response.
    pub(super) fn alter(
        self,
        client: &mut Client,
        changes: &Changes<'_>,
        validate_only: bool,
    ) -> Result<Result<(), Refusal>, Failure> {
        if changes.is_empty() {
            return Ok(Ok(()));
        }
        let configs = changes.iter().map(|(key, value)| {
            AlterableConfig::default()
                .with_name(text(key))
                .with_config_operation(if value.is_some() { SET } else { DELETE })
                .with_value(value.map(text))
        });
        let (kind, name, resource) = self.parts();
        let altered = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![altered])
            .with_validate_only(validate_only);
        let result = client.any(ALTER_CONFIGS_VERSION, &request)?.responses.pop();
        let result = result.ok_or_else(ClientError::no_result)?;
        let (right, message) = ((Operation::AlterConfigs, resource), result.error_message);
        Ok(Refusal::check(
            client,
            right,
            result.error_code,
            message.as_ref(),
        ))
    }

    /// The config of a topic or a group that one of `changes` misspells.
    pub(super) fn misspelt(self, changes: &Changes<'_>) -> Option<&'static str> {
        let known = match self {
            Self::Group(_) => ConfigKey::GROUP,
            Self::Topic(_) | Self::Cluster => ConfigKey::TOPIC,
        };
        let names = || known.iter().map(ConfigKey::name);
        let mut unknown = changes
            .iter()
            .filter(|(key, _)| names().all(|name| name != *key));
        unknown.find_map(|(key, _)| closest(key, names()))
    }
}

/// The configs of a topic, sorted by name.
pub(super) fn describe(client: &mut Client, topic: &str) -> Result<Vec<Config>, Failure> {
    Owner::Topic(topic).describe(client)
}

/// The configs `keys` of each owner, or all if there are no keys.
pub(super) fn describe_all(
    client: &mut Client,
    owners: &[Owner<'_>],
    keys: &[&str],
) -> Result<Vec<Result<Vec<Config>, Failure>>, Failure> {
    let keys = (!keys.is_empty()).then(|| keys.iter().copied().map(text).collect());
    let resources = owners.iter().map(|owner| {
        let (kind, name, _) = owner.parts();
        DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configuration_keys(keys.clone())
    });
    let request = DescribeConfigsRequest::default()
        .with_resources(resources.collect())
        .with_include_synonyms(true);
    let results = client.any(DESCRIBE_CONFIGS_VERSION, &request)?.results;
    let read = |(owner, result): (&Owner<'_>, _)| owner.read(client, result);
    Ok(owners.iter().zip(results).map(read).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_become_numbers_and_other_values_pass_through() {
        for (pair, value) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms = 1h 30m", "5400000"),
            ("retention.ms=-1", "-1"),
            ("segment.bytes=1GiB", "1073741824"),
            ("segment.bytes=2 MB", "2000000"),
            ("cleanup.policy=compact,delete", "compact,delete"),
            ("some.future.key=1h", "1h"),
        ] {
            assert_eq!(setting(pair).unwrap().value, value, "{pair}");
        }
        for pair in ["a", "=1", "a.ms=1GiB", "a.ms=1us", "a.ms=", "a.bytes=1d"] {
            assert!(setting(pair).is_err(), "{pair}");
        }
    }

    #[test]
    fn numbers_are_shown_with_their_meaning() {
        for (name, value, shown) in [
            ("retention.ms", "7776000000", "7776000000 (90d)"),
            ("retention.ms", "90000000", "90000000 (1d 1h)"),
            ("retention.bytes", "-1", "-1 (unlimited)"),
            ("segment.bytes", "1048576", "1048576 (1.0 MiB)"),
            ("min.insync.replicas", "2000", "2000"),
        ] {
            assert_eq!(readable(name, Some(value)), shown);
        }
    }

    #[test]
    fn only_a_change_that_can_cost_records_is_dangerous() {
        for (key, from, to, is_dangerous) in [
            ("retention.ms", "-1", "604800000", true),
            ("retention.ms", "10", "9", true),
            ("retention.ms", "10", "10", false),
            ("retention.ms", "10", "-1", false),
            ("retention.bytes", "-2", "0", true),
            ("cleanup.policy", "delete", "delete, compact", true),
            ("cleanup.policy", "compact", "delete", true),
            ("cleanup.policy", "compact,delete", "compact", false),
            ("unclean.leader.election.enable", "false", "TRUE", true),
            ("unclean.leader.election.enable", "true", "false", false),
            ("min.insync.replicas", "3", "2", true),
            ("min.insync.replicas", "3", "", true),
            ("min.insync.replicas", "", "1", true),
            ("min.insync.replicas", "", "2", false),
            ("durability", "fsync", "replicated", true),
            ("durability", "replicated", "fsync", false),
            ("segment.ms", "10", "9", false),
        ] {
            let [old, new] = [from, to].map(|value| Some(value).filter(|v| !v.is_empty()));
            assert_eq!(
                danger(key, old, new).is_some(),
                is_dangerous,
                "{key} {from} {to}"
            );
        }
    }
}
