//! What was deleted in the sink, or is left over there from before its topic became a mirror.

use super::moving::{moved, promote};
use super::*;

fn left_over(name: &str, id: PartitionId, offset: i64) -> Group {
    Group {
        left_over: [id].into(),
        ..group(name, id, offset)
    }
}

#[test]
fn a_right_that_was_here_before_the_link_stays_revoked() {
    let w = World::new();
    let right = Rule::new(RuleKind::Allow, "fired", "");
    run(w.sink.put_rule(right.clone())).unwrap();
    w.source.set_rules(vec![right]);
    let config = LinkConfig {
        copies_rules: true,
        ..LinkConfig::default()
    };
    let start = || w.start_with(config.clone(), CopierConfig::default());
    assert_eq!(start().settle(), []);
    w.sink.revoke("fired");
    let key = "fired".into();
    assert_eq!(start().settle(), [Notice::RuleRevoked { key }]);
    assert_eq!(run(w.sink.rules()).unwrap(), []);
}

#[test]
fn a_right_that_the_source_takes_away_and_grants_again_is_copied_again() {
    let w = World::new();
    let right = Rule::new(RuleKind::Allow, "hired", "");
    let config = LinkConfig {
        copies_rules: true,
        is_reverse: true,
        ..LinkConfig::default()
    };
    run(w.sink.put_rule(right.clone())).unwrap();
    let mut link = w.start_with(config, CopierConfig::default());
    for rules in [vec![right.clone()], Vec::new(), vec![right]] {
        w.source.set_rules(rules.clone());
        assert_eq!(link.settle(), []);
        assert_eq!(run(w.sink.rules()).unwrap().len(), rules.len());
    }
}

#[test]
fn the_preview_of_a_reversal_names_each_right_that_it_would_grant() {
    let w = World::new();
    w.source
        .set_rules(vec![Rule::new(RuleKind::Allow, "fired", "")]);
    let config = LinkConfig {
        copies_rules: true,
        is_reverse: true,
        ..LinkConfig::default()
    };
    let link = w.start_with(config, CopierConfig::default()).link;
    let key = "fired".into();
    assert_eq!(
        run(link.preview()).unwrap().notices,
        [Notice::RuleReturns { key }]
    );
}

#[test]
fn a_promoted_topic_that_is_deleted_is_not_copied_again() {
    let w = World::new();
    w.write(OUTPUT, records(5, "old"));
    let mut link = w.start();
    link.settle();
    promote(&mut link, "output").unwrap();
    w.sink.delete_promoted(OUTPUT.topic);

    let mut link = w.start();
    let topic = name("output");
    assert_eq!(link.settle(), [Notice::TopicDeleted { topic }]);
    assert!(w.sink.batches(OUTPUT).is_err());
    run(link.link.promote()).unwrap();
    assert_eq!(link.sync().notices, []);
}

#[test]
fn a_moved_group_that_is_deleted_follows_only_a_source_on_which_it_runs_again() {
    let w = World::new();
    w.source.offer_cuts();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    w.sink.put_group(moved("job", INPUT, 90));
    w.start().settle();
    w.sink
        .put_group(Group::new("job", GroupKind::Consumer, Offsets::new()));

    let mut link = w.start();
    let reported = Notice::OffsetsDeleted {
        group: "job".into(),
    };
    assert_eq!(link.settle(), [reported]);
    assert_eq!(w.sink.committed("job", INPUT), None);
    w.source.put_group(group("job", INPUT, 20));
    assert_eq!(link.settle(), []);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(20)));
}

#[test]
fn a_left_over_offset_is_replaced_even_if_its_group_has_moved_in_another_topic() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    let mut here = moved("job", TABLE, 0);
    here.offsets.insert(INPUT, at(50));
    here.left_over.insert(INPUT);
    w.sink.put_group(here);
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(10)));
}

#[test]
fn a_left_over_offset_that_the_source_lacks_prevents_each_promotion() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.sink.put_group(left_over("job", INPUT, 50));
    let mut link = w.start();
    let reported = vec![Notice::OffsetsLeftOver {
        group: "job".into(),
    }];
    assert_eq!(link.settle(), reported);
    assert_eq!(link.sync().completeness, Completeness::Incomplete);
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, reported);
    assert_eq!(promote(&mut link, "input"), Err(reported.clone()));
    assert_eq!(promote(&mut link, "table"), Err(reported.clone()));

    w.source.fail(100, 0);
    assert!(
        link.sync().notices.contains(&reported[0]),
        "also without the source"
    );
    w.source.fail(0, 0);
    w.sink
        .put_group(Group::new("job", GroupKind::Consumer, Offsets::new()));
    run(link.link.promote()).unwrap();
}

#[test]
fn a_left_over_offset_that_nothing_replaces_is_named() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    let config = LinkConfig {
        excluded_groups: vec!["job".into()],
        ..LinkConfig::default()
    };
    w.sink.put_group(left_over("job", INPUT, 50));
    let named = Notice::OffsetsNotReplaced {
        group: "job".into(),
    };
    let mut excluding = w.start_with(config, CopierConfig::default());
    assert_eq!(excluding.settle(), std::slice::from_ref(&named));
    w.source.fail(100, 0);
    assert!(w.start().sync().notices.contains(&named));
}

#[test]
fn a_moved_group_keeps_its_place_in_a_compacted_log_that_is_copied_again() {
    let w = World::new();
    for key in 0..6 {
        w.write(TABLE, keyed(key, Some("a")));
    }
    let mut link = w.start();
    link.settle();
    w.sink.put_group(moved("within", TABLE, 3));
    w.sink.put_group(moved("beyond", TABLE, 6));
    w.source.elect(TABLE, at(5)).unwrap();
    link.settle();
    assert_eq!(run(link.link.resync("table", 0)), Ok(Some(at(0))));
    let offsets = ["within", "beyond"].map(|name| w.sink.committed(name, TABLE));
    assert_eq!(offsets, [Some(at(3)), Some(at(5))]);

    let config = LinkConfig {
        excluded_topics: vec!["table".into()],
        quiet_period: Duration::ZERO,
        ..LinkConfig::default()
    };
    let mut without = w.start_with(config, CopierConfig::default());
    without.settle();
    let refusal = run(without.link.promote()).unwrap_err().to_string();
    assert!(refusal.contains("within in table:0"), "{refusal}");
    for name in ["beyond", "within"] {
        let refusal = run(link.link.fail_over()).unwrap_err().to_string();
        assert!(refusal.contains(&format!("{name} in table:0")), "{refusal}");
        w.sink.put_group(moved(name, TABLE, 0));
    }
    assert_eq!(run(link.link.fail_over()).unwrap()[&TABLE], at(0));
}

#[test]
fn a_moved_group_goes_back_if_the_source_loses_its_records_during_a_resync() {
    for source_end in [4, 5] {
        let w = World::new();
        for key in 0..6 {
            w.write(TABLE, keyed(key, Some("a")));
        }
        let mut link = w.start();
        link.settle();
        w.sink.put_group(moved("within", TABLE, 3));
        w.sink.put_group(moved("beyond", TABLE, 6));
        w.source.elect(TABLE, at(5)).unwrap();
        link.settle();
        run(link.link.resync("table", 0)).unwrap();
        w.source.elect(TABLE, at(source_end)).unwrap();
        for key in 6..9 {
            w.write(TABLE, keyed(key, Some("b")));
        }
        let mut restarted = w.start();
        restarted.settle();
        restarted.settle();
        let offsets = ["within", "beyond"].map(|name| w.sink.committed(name, TABLE));
        assert_eq!(offsets, [Some(at(3)), Some(at(source_end))]);
        assert_eq!(w.sink.recall(&Fact::KeptOffset(TABLE)), None);
    }
}

#[test]
fn a_resync_makes_a_queue_forget_the_removed_records_that_it_has_finished() {
    let w = World::new();
    for key in 0..10 {
        w.write(TABLE, keyed(key, Some("a")));
    }
    let mut link = w.start();
    link.settle();
    w.sink.put_group(Group {
        kind: GroupKind::Share,
        finished_to: [(TABLE, at(10))].into(),
        ..moved("queue", TABLE, 0)
    });
    w.source.elect(TABLE, at(6)).unwrap();
    link.settle();
    run(link.link.resync("table", 0)).unwrap();
    let groups = run(w.sink.groups()).unwrap();
    assert_eq!(groups[0].offsets[&TABLE], at(0));
    assert!(groups[0].finished_to.is_empty());
}

#[test]
fn a_group_that_cannot_go_back_holds_up_a_failover_but_no_other_group() {
    let w = World::new();
    for key in 0..6 {
        w.write(TABLE, keyed(key, Some("a")));
    }
    let mut link = w.start();
    link.settle();
    w.sink.put_group(moved("idle", TABLE, 5));
    w.source.elect(TABLE, at(5)).unwrap();
    link.settle();
    run(link.link.resync("table", 0)).unwrap();
    w.sink.put_group(Group {
        has_members: true,
        ..moved("busy", TABLE, 5)
    });
    w.source.elect(TABLE, at(4)).unwrap();
    w.write(TABLE, keyed(7, Some("b")));
    link.settle();
    assert_eq!(w.sink.committed("idle", TABLE), Some(at(4)));
    let refusal = run(link.link.fail_over()).unwrap_err().to_string();
    assert!(
        refusal.contains("group busy") && refusal.ends_with("to 4"),
        "{refusal}"
    );
    w.sink.put_group(moved("busy", TABLE, 4));
    run(link.link.fail_over()).unwrap();
}

#[test]
fn a_reopened_log_that_cannot_be_compared_stops_if_the_source_has_lost_records() {
    for (source_end, stops) in [(5, true), (10, false)] {
        let w = World::new();
        w.write(INPUT, records(5, "a"));
        w.write(INPUT, records(5, "b"));
        w.start().settle();
        w.source.elect(INPUT, at(source_end)).unwrap();
        w.write(INPUT, records(9, "c"));
        let log = run(w.sink.logs(vec![INPUT]))
            .remove(&INPUT)
            .unwrap()
            .unwrap();
        let first = recopied_checkpoint(at(10), w.clock.wall()).unwrap();
        let checkpoint = reopened_checkpoint(&first, &log.checkpoint).unwrap();
        run(w.sink.save([(INPUT, checkpoint)].into()));
        let notices = w.start().settle();
        assert_eq!(
            notices
                .iter()
                .any(|it| matches!(it, Notice::Diverged { .. })),
            stops
        );
    }
}

#[test]
fn a_reversal_that_waits_lifts_a_retention_on_which_the_sides_differ() {
    let w = World::new();
    w.write(INPUT, records(5, "shared"));
    w.write(INPUT, records(5, "stray"));
    w.start().settle();
    w.source.elect(INPUT, at(5)).unwrap();
    let own = || {
        run(w.sink.mirrors())
            .unwrap()
            .topics
            .into_iter()
            .find(|it| it.id == INPUT.topic)
            .unwrap()
    };
    let of_source = own();
    let mut local = own();
    local.configs.insert("retention.ms".into(), "5".into());
    let cluster = run(w.sink.mirrors()).unwrap().cluster_id.unwrap();
    run(Sink::put_topic(&*w.sink, cluster, local.clone())).unwrap();
    local.configs.insert("retention.ms".into(), "-1".into());
    let checkpoint = recopied_checkpoint(at(5), w.clock.wall()).unwrap();
    run(w.sink.save([(INPUT, checkpoint)].into()));
    let config = LinkConfig {
        excluded_groups: vec!["job".into()],
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    for (has_members, expected) in [(true, local), (false, of_source)] {
        w.sink.put_group(Group {
            has_members,
            ..left_over("job", INPUT, 4)
        });
        link.settle();
        link.settle();
        assert_eq!(own(), expected);
    }
    // An offset beyond the emptied log would skip the records that follow a failover.
    assert_eq!(w.sink.committed("job", INPUT), Some(at(0)));
}

#[test]
fn a_moved_group_keeps_its_place_if_a_reversal_cannot_compare_the_logs() {
    let w = World::new();
    w.write(INPUT, records(5, "shared"));
    w.write(INPUT, records(5, "stray"));
    w.start().settle();
    w.source.elect(INPUT, at(5)).unwrap();
    w.sink.delete_records(INPUT, at(5)).unwrap();
    w.sink.put_group(moved("reader", INPUT, 4));
    let checkpoint = reversed_checkpoint(at(5), w.clock.wall()).unwrap();
    run(w.sink.save([(INPUT, checkpoint)].into()));
    let mut link = w.start();
    link.settle();
    link.settle();
    w.assert_equal(INPUT);
    assert_eq!(w.sink.committed("reader", INPUT), Some(at(4)));
}

#[test]
fn a_failover_waits_until_left_over_offsets_are_replaced_or_their_group_is_excluded() {
    for kind in [GroupKind::Consumer, GroupKind::Share] {
        for excludes in [false, true] {
            let w = World::new();
            w.write(INPUT, records(100, "a"));
            w.start().settle();
            w.source.put_group(Group {
                kind,
                ..group("job", INPUT, 10)
            });
            w.sink.put_group(Group {
                kind,
                ..left_over("job", INPUT, 90)
            });
            let mut config = LinkConfig {
                is_reverse: true,
                ..LinkConfig::default()
            };
            let mut link = w.start_with(config.clone(), CopierConfig::default());
            let refusal = run(link.link.fail_over()).unwrap_err();
            assert!(refusal.to_string().contains(": job;"), "{refusal}");

            if excludes {
                config.excluded_groups = vec!["job".into()];
            } else {
                link.settle();
            }
            let mut link = w.start_with(config, CopierConfig::default());
            run(link.link.fail_over()).unwrap();
            let expected = if excludes { 90 } else { 10 };
            assert_eq!(w.sink.committed("job", INPUT), Some(at(expected)));
        }
    }
}

#[test]
fn a_paused_link_names_what_the_sink_knows_and_says_that_the_rest_is_unknown() {
    let w = World::new();
    w.start().settle();
    w.sink.put_group(left_over("job", INPUT, 90));
    let report = run(w.start().link.recall());
    let group = "job".into();
    assert_eq!(report.notices, [Notice::OffsetsNotReplaced { group }]);
    assert!(!report.has_reached_source);
    assert_eq!(report.completeness, Completeness::Incomplete);
}

#[test]
fn a_deleted_group_that_runs_at_the_source_again_also_gets_its_idle_offsets() {
    let w = World::new();
    let both = |mut group: Group| {
        group.offsets.insert(OUTPUT, at(0));
        group.committed_here.insert(OUTPUT);
        group
    };
    w.write(INPUT, records(100, "a"));
    w.source.put_group(both(group("job", INPUT, 10)));
    w.sink.put_group(both(moved("job", INPUT, 90)));
    w.start().settle();
    w.sink
        .put_group(Group::new("job", GroupKind::Consumer, Offsets::new()));
    w.source.put_group(both(group("job", INPUT, 20)));
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.sink.committed("job", OUTPUT), Some(at(0)));
}
