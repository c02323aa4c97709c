//! Config overrides: their level, their effect, their inheritance and their snapshot.

use rivven_core_types::PartitionId;

use super::levels::{formed, raise, upgrade};
use super::support::{Cluster, b, topic_id, topic_name};
use super::topic_options::spec;
use crate::ConfigOperation::{Append, Delete, Set, Subtract};
use crate::{
    Command, ConfigChange, ConfigKey, ConfigResource, Configs, LevelRange, Rejection, TopicChange,
    TopicCompression, TopicConfig, TopicSpec,
};

pub(super) fn configs(pairs: &[(&str, &str)]) -> Configs {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

pub(super) fn create(topic: TopicSpec, pairs: &[(&str, &str)]) -> Command {
    Command::CreateTopicWithConfigs(topic, configs(pairs))
}

pub(super) const fn alter(resource: ConfigResource, change: ConfigChange) -> Command {
    Command::AlterConfigs {
        resource,
        change,
        default_min_isr: 2,
    }
}

pub(super) fn set(resource: ConfigResource, key: &str, value: &str) -> Command {
    alter(
        resource,
        ConfigChange::default().with(key, Set(value.into())),
    )
}

pub(super) fn delete(resource: ConfigResource, key: &str) -> Command {
    alter(resource, ConfigChange::default().with(key, Delete))
}

pub(super) fn topic(n: u8) -> ConfigResource {
    ConfigResource::Topic(topic_id(n))
}

fn cluster(level: u16) -> Cluster {
    let mut c = formed(1, 4);
    c.ok(&upgrade(1, 1, 1, 4));
    c.unfence(1);
    c.ok(&raise(1, level));
    c
}

pub(super) fn config(c: &Cluster, n: u8) -> TopicConfig {
    c.state()
        .topic_config(c.state().topic_by_id(&topic_id(n)).unwrap())
}

pub(super) fn overrides(c: &Cluster, n: u8) -> Configs {
    c.state()
        .configs()
        .topic_overrides(topic_id(n), &config(c, n), 1)
}

#[test]
fn configs_need_level_4() {
    let mut c = cluster(3);
    for command in [
        create(spec(1, 1), &[]),
        set(ConfigResource::Cluster, "log.roll.ms", "1"),
    ] {
        let refused = c.refused(&command);
        assert!(matches!(refused, Rejection::LevelTooLow { needed, .. } if needed.get() == 4));
    }
}

#[test]
fn every_default_can_be_set_and_changes_no_value() {
    let mut c = cluster(4);
    let level = c.state().level();
    let defaults = ConfigKey::TOPIC.iter().filter(|key| key.level() <= level);
    let defaults: Vec<_> = defaults
        .filter_map(|key| Some((key.name(), key.default_value()?)))
        .collect();
    c.ok(&create(spec(1, 1), &defaults));
    c.ok(&spec(2, 1).into_command(Vec::new()));
    assert_eq!(config(&c, 1), config(&c, 2));
    assert_eq!(
        (overrides(&c, 1), overrides(&c, 2)),
        (configs(&defaults), Configs::new())
    );
}

#[test]
fn overrides_take_effect_survive_a_snapshot_and_go_with_their_topic() {
    let mut c = cluster(4);
    let empty_hash = c.state().hash();
    let given = [
        ("compression.type", "zstd"),
        ("max.message.bytes", " +67108864"),
        ("min.insync.replicas", "3"),
        ("segment.ms", "100"),
        ("unclean.leader.election.enable", "TRUE"),
    ];
    c.ok(&create(spec(1, 1), &given));
    let (created, partition) = (c.state().clone(), PartitionId::new(topic_id(1), 0));
    assert!(!c.partition(partition).is_under_min_isr());
    let list = |operation| {
        alter(
            topic(1),
            ConfigChange::default().with("cleanup.policy", operation),
        )
    };
    c.ok(&list(Append("compact, delete".into())));
    assert_eq!(c.state().changed_since(&created), [partition]);
    assert_eq!(overrides(&c, 1)["cleanup.policy"], "delete,compact");
    c.ok(&list(Subtract("delete".into())));

    let image = c.image();
    let restored = crate::snapshot::read(&mut image.as_slice(), LevelRange::SUPPORTED).unwrap();
    let options = restored.topic_options(&topic_id(1));
    assert!(options.cleanup.compact && !options.cleanup.delete && options.unclean_leader_election);
    assert_eq!(
        (options.compression, options.max_message_bytes),
        (TopicCompression::Zstd, 64 << 20)
    );
    assert_eq!(
        (config(&c, 1).min_isr, config(&c, 1).log.segment_ms),
        (3, 100)
    );
    assert_eq!(overrides(&c, 1)["segment.ms"], "100");

    let mut replace = ConfigChange::setting(configs(&[("retention.ms", "-1")]));
    replace.replace = true;
    c.ok(&alter(topic(1), replace));
    assert_eq!(overrides(&c, 1), configs(&[("retention.ms", "-1")]));
    assert_eq!(config(&c, 1).min_isr, 1);
    c.ok(&Command::DeleteTopic {
        name: topic_name("topic-1"),
    });
    assert_eq!(c.state().hash(), empty_hash);
}

#[test]
fn a_cluster_default_reaches_exactly_the_topics_without_an_override() {
    let mut c = cluster(3);
    let mut old = spec(1, 1);
    old.log.retention_ms = Some(7);
    c.ok(&old.into_command(Vec::new()));
    c.ok(&spec(2, 1).into_command(Vec::new()));
    c.ok(&raise(3, 4));
    c.ok(&create(spec(3, 1), &[("retention.ms", "-1")]));
    let retention = |c: &Cluster| [1, 2, 3, 4].map(|n| config(c, n).log.retention_ms);
    // The first default equals the old topic's value, which must remain an override.
    c.ok(&set(ConfigResource::Cluster, "log.retention.ms", "7"));
    c.ok(&create(spec(4, 1), &[]));
    assert_eq!(retention(&c), [Some(7), Some(7), None, Some(7)]);
    c.ok(&set(ConfigResource::Cluster, "log.retention.ms", "9"));
    assert_eq!(retention(&c), [Some(7), Some(9), None, Some(9)]);
    c.ok(&delete(topic(3), "retention.ms"));
    let change = TopicChange {
        retention_ms: Some(Some(5)),
        ..TopicChange::default()
    };
    c.ok(&Command::AlterTopic {
        name: topic_name("topic-4"),
        change,
    });
    assert_eq!(retention(&c), [Some(7), Some(9), Some(9), Some(5)]);
    c.ok(&delete(ConfigResource::Cluster, "log.retention.ms"));
    assert_eq!(retention(&c), [Some(7), None, None, Some(5)]);

    let before = c.state().clone();
    c.ok(&set(
        ConfigResource::Cluster,
        "log.cleanup.policy",
        "compact",
    ));
    assert_eq!(c.state().changed_since(&before).len(), 4);
    assert!(config(&c, 2).options.cleanup.compact);
}

#[test]
fn a_refusal_names_the_config() {
    let mut c = cluster(4);
    c.ok(&create(
        spec(1, 1),
        &[("flush.messages", "1"), ("max.compaction.lag.ms", "5")],
    ));
    let (group, long) = (ConfigResource::Group("g".into()), "0:1,".repeat(9_000));
    for (resource, key, value) in [
        (topic(1), "no.such.key", "1"),
        (topic(1), "retention.ms", "-2"),
        (topic(1), "retention.bytes", "9223372036854775808"),
        (topic(1), "segment.bytes", "1000"),
        (topic(1), "max.message.bytes", "67108865"),
        (topic(1), "min.insync.replicas", "0"),
        (topic(1), "min.cleanable.dirty.ratio", "NaN"),
        (topic(1), "min.compaction.lag.ms", "6"),
        (topic(1), "compression.gzip.level", "0"),
        (topic(1), "cleanup.policy", "compact,shred"),
        (topic(1), "remote.storage.enable", "true"),
        (topic(1), "durability", "replicated"),
        (topic(1), "leader.replication.throttled.replicas", "*,0:1"),
        (topic(1), "leader.replication.throttled.replicas", &long),
        (ConfigResource::Broker(b(1)), "log.retention.ms", "1"),
        (ConfigResource::Cluster, "num.partitions", "1"),
        (group, "consumer.session.timeout.ms", "5"),
    ] {
        let refused = c.refused(&set(resource, key, value)).to_string();
        assert!(refused.contains(key), "{refused}");
    }
    let refused = c.refused(&set(
        ConfigResource::Cluster,
        "log.cleaner.min.compaction.lag.ms",
        "6",
    ));
    assert!(refused.to_string().contains("topic-1"), "{refused}");
    c.refused(&create(spec(2, 1), &[("retention.ms", "soon")]));
}

#[test]
fn a_throttle_needs_a_rate_and_a_list_that_names_the_broker() {
    let mut c = cluster(4);
    let (rate, list) = (
        "leader.replication.throttled.rate",
        "leader.replication.throttled.replicas",
    );
    let rates = |c: &Cluster| [1, 2].map(|n| c.state().configs().leader_throttle(b(n)));
    c.ok(&set(ConfigResource::Cluster, rate, "5"));
    c.ok(&set(ConfigResource::Broker(b(1)), rate, "7"));
    assert_eq!(rates(&c), [None, None]);
    c.ok(&create(spec(1, 1), &[(list, "2:1")]));
    assert_eq!(rates(&c), [Some(7), None]);
    c.ok(&set(topic(1), list, "*"));
    assert_eq!(rates(&c), [Some(7), Some(5)]);
    assert_eq!(c.state().configs().follower_throttle(b(1)), None);
}

#[test]
fn names_that_differ_only_in_dots_and_underscores_collide() {
    let mut c = cluster(4);
    let named = |n, name| {
        create(
            TopicSpec {
                name: topic_name(name),
                ..spec(n, 1)
            },
            &[],
        )
    };
    for (first, second) in [("a.b", "a_b"), ("a_b", "a.b"), ("a.b_c", "a_b.c")] {
        c.ok(&named(1, first));
        assert!(matches!(
            c.refused(&named(2, second)),
            Rejection::TopicNameCollides { .. }
        ));
        c.ok(&Command::DeleteTopic {
            name: topic_name(first),
        });
    }
}
