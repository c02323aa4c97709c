//! The sync of topics, ACLs and quotas.

use super::*;

#[test]
fn new_partitions_and_configs_arrive_and_a_refused_config_is_reported() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    let mut topic = Topic::new(INPUT.topic, name("input"), 2);
    for key in ["retention.ms", "min.insync.replicas", "confluent.x"] {
        topic.configs.insert(key.into(), "1".into());
    }
    w.source.put_topic(topic.clone());
    let added = PartitionId::new(INPUT.topic, 1);
    w.write(added, records(1, "a"));
    assert!(
        matches!(&link.settle()[..], [Notice::ConfigRefused { key, .. }] if key == "confluent.x")
    );
    w.assert_equal(added);
    topic.configs.retain(|key, _| key == "retention.ms");
    assert!(run(w.sink.mirrors()).unwrap().topics.contains(&topic));
}

#[test]
fn the_histories_of_two_topics_never_mix() {
    let w = World::new();
    w.sink.create_local_topic(name("output"));
    w.write(INPUT, records(1, "old"));
    let mut link = w.start();
    link.settle();
    let copy = w.sink.batches(INPUT);

    let new = PartitionId::new(TopicId::from_bytes([9; 16]), 0);
    w.source.delete_topic(&name("input"));
    w.source.put_topic(Topic::new(new.topic, name("input"), 1));
    w.write(new, records(5, "new"));
    let expected = [
        Notice::TopicGone {
            topic: name("input"),
        },
        Notice::NameTaken {
            topic: name("input"),
        },
        Notice::NameTaken {
            topic: name("output"),
        },
    ];
    assert_eq!(link.settle(), expected);
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, expected);
    assert_eq!(w.sink.batches(INPUT), copy);

    let config = LinkConfig {
        excluded_topics: vec!["input".into(), "out*".into()],
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    assert_eq!(link.settle(), []);
    assert_eq!(run(link.link.promote()).unwrap()[&INPUT], at(1));
}

#[test]
fn another_cluster_stops_the_link() {
    let w = World::new();
    w.start().settle();
    let other = World {
        source: Arc::new(MemorySource::new("other")),
        ..w
    };
    other
        .source
        .put_topic(Topic::new(INPUT.topic, name("input"), 1));
    other.write(INPUT, records(1, "a"));
    assert_eq!(
        other.start().settle(),
        [Notice::OtherCluster {
            expected: "old".into(),
            found: "other".into()
        }]
    );
    assert_eq!(other.log(INPUT).end, at(0));
}

#[test]
fn rules_restrict_first_and_only_mirrored_ones_are_changed() {
    let acl = |kind, key| Rule::new(kind, key, "");
    let quota = |limit| Rule::new(RuleKind::Quota, "quota", limit);
    for seed in 0..30 {
        let w = World::new();
        let keys = || -> Vec<String> {
            let rules = (0..100).find_map(|_| run(w.sink.rules()).ok()).unwrap();
            rules
                .into_iter()
                .map(|rule| rule.key + &rule.value)
                .collect()
        };
        run(w.sink.put_rule(acl(RuleKind::Allow, "local"))).unwrap();
        run(w.sink.put_rule(quota("1"))).unwrap();
        let rules = |deny, allow| {
            vec![
                acl(RuleKind::Allow, allow),
                acl(RuleKind::Deny, deny),
                acl(RuleKind::Allow, "kept"),
                quota("2"),
            ]
        };
        w.source.set_rules(rules("not-a", "a"));
        w.start().sync();
        assert_eq!(keys(), ["local", "quota1"], "only on request");
        let config = LinkConfig {
            copies_rules: true,
            ..LinkConfig::default()
        };
        let mut link = w.start_with(config, CopierConfig::default());
        assert_eq!(
            link.sync().notices,
            [
                Notice::RuleDiffers {
                    key: "quota".into()
                },
                Notice::RuleNotAtSource {
                    key: "local".into()
                }
            ]
        );

        w.source.set_rules(rules("not-b", "b"));
        w.source.fail(10, seed);
        w.sink.fail(15, seed + 100);
        for _ in 0..80 {
            link.sync();
            let has = |key: &str| keys().iter().any(|found| found == key);
            assert!(has("kept") && (!has("a") || has("not-a")) && (!has("b") || has("not-b")));
        }
        assert_eq!(keys(), ["not-b", "b", "kept", "local", "quota1"]);
    }
}
