//! Applications that move one at a time.

use super::*;

/// A group that has committed this offset in the sink.
pub(super) fn moved(name: &str, id: PartitionId, offset: i64) -> Group {
    Group {
        has_moved: true,
        committed_here: [id].into(),
        ..group(name, id, offset)
    }
}

pub(super) fn promote(link: &mut Running, pattern: &str) -> Result<Offsets, Vec<Notice>> {
    run(link.link.promote_topics(&[pattern.to_owned()])).map_err(|refusal| refusal.reasons)
}

#[test]
fn a_topic_is_promoted_while_the_others_are_busy_or_stopped() {
    let w = World::new();
    w.write(INPUT, records(5, "a"));
    w.write(OUTPUT, records(5, "b"));
    let mut link = w.start();
    link.settle();
    w.source.elect(OUTPUT, at(0)).unwrap();
    w.source.put_group(group("job", INPUT, 3));
    w.source.put_group(Group {
        has_members: true,
        ..group("other", TABLE, 0)
    });
    link.settle();
    // The job may have written to the stopped partition, so its offsets wait until that counts as stuck.
    let waiting = Notice::OffsetsWaiting {
        group: "job".into(),
    };
    assert_eq!(promote(&mut link, "in*"), Err(vec![waiting]));
    link.settle();
    link.settle();
    w.write(TABLE, keyed(1, Some("busy")));
    let unmatched = Notice::Unmatched {
        pattern: "inptu".into(),
    };
    assert_eq!(promote(&mut link, "inptu"), Err(vec![unmatched]));
    let busy = Notice::TopicBusy {
        topic: name("table"),
    };
    assert!(promote(&mut link, "table").unwrap_err().contains(&busy));
    assert_eq!(promote(&mut link, "in*"), Ok([(INPUT, at(5))].into()));
    assert_eq!(promote(&mut link, "in*"), Ok(Offsets::new()));
    assert_eq!(w.sink.committed("job", INPUT), Some(at(3)));

    w.write(INPUT, records(2, "late"));
    w.source.put_group(group("job", INPUT, 1));
    w.source.delete_group("other");
    run(link.link.resync("output", 0)).unwrap();
    link.settle();
    assert!(matches!(
        link.settle()[..],
        [
            Notice::LeftBehind { offsets: 2, .. },
            Notice::OffsetsNotAtSource { .. }
        ]
    ));
    assert_eq!(
        (w.log(INPUT).end, w.sink.committed("job", INPUT)),
        (at(5), Some(at(3)))
    );
    w.source.fail(100, 0);
    let is_named = |notice: &Notice| matches!(notice, Notice::LeftBehind { .. });
    assert!(
        link.sync().notices.iter().any(is_named),
        "also without the source"
    );
    w.source.fail(0, 0);
    let ends = [(INPUT, at(5)), (OUTPUT, at(0)), (TABLE, at(1))];
    assert_eq!(run(link.link.promote()), Ok(ends.into()));
}

#[test]
fn a_group_that_has_committed_here_follows_only_a_source_on_which_it_runs_again() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    let mut link = w.start();
    for (here, source, expected, is_reported) in [
        (None, 50, 50, false),
        (Some(90), 50, 90, true),
        (None, 60, 90, true),
        // Its own rewind stays too.
        (Some(0), 60, 0, true),
        (None, 70, 70, false),
    ] {
        w.source.put_group(group("job", INPUT, source));
        if let Some(offset) = here {
            w.sink.put_group(moved("job", INPUT, offset));
        }
        assert_eq!(!link.settle().is_empty(), is_reported, "{here:?} {source}");
        assert_eq!(w.sink.committed("job", INPUT), Some(at(expected)));
    }
    w.source.delete_group("job");
    link.settle();
    assert_eq!(
        (link.settle(), w.sink.committed("job", INPUT)),
        (vec![], Some(at(70)))
    );
}

#[test]
fn a_group_that_has_moved_may_run_during_a_promotion() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 50));
    w.sink.put_group(Group {
        has_members: true,
        ..moved("job", INPUT, 80)
    });
    let mut link = w.start();
    assert!(matches!(link.settle()[..], [Notice::OffsetsKept { .. }]));
    run(link.link.promote()).unwrap();
    assert_eq!(w.sink.committed("job", INPUT), Some(at(80)));
}

#[test]
fn offsets_that_the_source_no_longer_lists_are_kept_and_reported() {
    let w = World::new();
    w.source.put_group(group("job", INPUT, 0));
    let mut link = w.start();
    link.settle();
    w.source.delete_group("job");
    let reported = Notice::OffsetsNotAtSource {
        group: "job".into(),
    };
    assert_eq!(link.settle(), [reported]);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(0)));
}

#[test]
fn a_right_that_was_revoked_here_does_not_come_back() {
    let w = World::new();
    w.source
        .set_rules(vec![Rule::new(RuleKind::Allow, "fired", "")]);
    let config = LinkConfig {
        copies_rules: true,
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    assert_eq!(link.settle(), []);
    w.sink.revoke("fired");
    assert_eq!(
        link.settle(),
        [Notice::RuleRevoked {
            key: "fired".into()
        }]
    );
    assert_eq!(run(w.sink.rules()).unwrap(), []);
}

#[test]
fn a_stuck_partition_or_group_holds_up_only_itself() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.write(OUTPUT, records(5, "b"));
    w.write(TABLE, transactional("hangs"));
    w.source.put_group(group("job", INPUT, 50));
    w.source.put_group(group("reader", OUTPUT, 5));
    w.source.put_group(Group {
        error: Some(MirrorError::new("denied")),
        ..group("hidden", INPUT, 1)
    });
    let mut link = w.start();
    link.link.set_failing([OUTPUT]);
    assert_eq!(link.copy(|id| id != OUTPUT).offsets_as_of, None);
    for _ in 0..3 {
        link.copy(|id| id != OUTPUT);
    }
    let report = link.sync();
    let stuck = report
        .notices
        .iter()
        .filter(|it| matches!(it, Notice::Stuck { .. }));
    assert_eq!(
        (stuck.count(), report.completeness),
        (2, Completeness::Incomplete)
    );
    let offsets = [("job", INPUT), ("reader", OUTPUT), ("hidden", INPUT)];
    assert_eq!(
        offsets.map(|(name, id)| w.sink.committed(name, id)),
        [Some(at(50)), None, None]
    );

    w.source.fail(100, 0);
    let named = Notice::Stuck {
        topic: name("output"),
        partition: 0,
    };
    assert!(
        link.sync().notices.contains(&named),
        "also without the source"
    );
}

#[test]
fn an_offline_partition_holds_up_the_groups_that_may_be_blocked_on_it() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    let mut link = w.start();
    link.settle();
    w.write(OUTPUT, records(50, "not copied"));
    w.source.put_group(group("blocked", INPUT, 50));
    w.source.set_offline([OUTPUT]);
    for offset in 0..6 {
        w.source.put_group(group("running", INPUT, offset));
        assert_eq!(link.copy(|_| true).offsets_wait_for, Some(OUTPUT));
    }
    assert_eq!(
        ["blocked", "running"].map(|it| w.sink.committed(it, INPUT)),
        [None, Some(at(5))]
    );
}

#[test]
fn a_group_that_an_outage_hides_at_first_does_not_count_as_running() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    let mut link = w.start();
    link.settle();
    w.write(OUTPUT, records(50, "not copied"));
    w.source.set_offline([OUTPUT]);
    link.sync();
    w.source.put_group(group("blocked", INPUT, 50));
    for _ in 0..6 {
        link.settle();
    }
    assert_eq!(w.sink.committed("blocked", INPUT), None);
    w.source.set_offline([]);
    link.settle();
    w.assert_equal(OUTPUT);
    assert_eq!(w.sink.committed("blocked", INPUT), Some(at(50)));
}

#[test]
fn no_right_on_a_promoted_topic_changes() {
    let w = World::new();
    let acl = |kind, key: &str, topics: &str| Rule {
        topics: Some(topics.to_owned()),
        ..Rule::new(kind, key, "")
    };
    let keys = || {
        Vec::from_iter(
            run(w.sink.rules())
                .unwrap()
                .into_iter()
                .map(|rule| rule.key),
        )
    };
    let config = LinkConfig {
        copies_rules: true,
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    w.source.set_rules(vec![
        acl(RuleKind::Allow, "a", "input"),
        acl(RuleKind::Allow, "b", "output"),
    ]);
    link.settle();
    promote(&mut link, "input").unwrap();

    w.source
        .set_rules(vec![acl(RuleKind::Deny, "closed", "input")]);
    assert!(
        link.settle()
            .iter()
            .all(|it| matches!(it, Notice::RuleKept { .. }))
    );
    assert_eq!(keys(), ["a"]);

    // The denial limits the grant, so neither is copied, and the promotion is refused.
    w.source.set_rules(vec![
        acl(RuleKind::Deny, "all", "*"),
        acl(RuleKind::Allow, "c", "output"),
    ]);
    let reasons = promote(&mut link, "output").unwrap_err();
    assert!(
        matches!(reasons[..], [Notice::RuleShared { .. }]),
        "{reasons:?}"
    );
    assert_eq!(keys(), ["a"]);
}

#[test]
fn a_reversed_link_reports_a_revoked_right_and_takes_over_the_others() {
    let w = World::new();
    let acl = |key| Rule::new(RuleKind::Allow, key, "");
    for key in ["kept", "revoked"] {
        run(w.sink.put_rule(acl(key))).unwrap();
    }
    w.source.set_rules(vec![acl("kept")]);
    let config = LinkConfig {
        copies_rules: true,
        is_reverse: true,
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    let reported = [Notice::RuleNotAtSource {
        key: "revoked".into(),
    }];
    assert_eq!(run(link.link.preview()).unwrap().notices, reported);
    link.settle();
    w.source.set_rules(Vec::new());
    assert_eq!(link.settle(), reported);
    assert_eq!(run(w.sink.rules()).unwrap(), [acl("revoked")]);
}

#[test]
fn a_vendors_topic_is_copied_only_by_name() {
    let w = World::new();
    let metrics = Topic::new(TopicId::from_bytes([7; 16]), name("_confluent-metrics"), 1);
    w.source.put_topic(metrics.clone());
    let left_out = Notice::VendorTopic {
        topic: metrics.name.clone(),
    };
    assert_eq!(run(w.start().link.preview()).unwrap().notices, [left_out]);
    assert_eq!(w.start().sync().topics.len(), 3);
    let config = LinkConfig {
        topics: vec!["*".into(), "_conf*".into()],
        ..LinkConfig::default()
    };
    assert!(
        w.start_with(config, CopierConfig::default())
            .sync()
            .topics
            .contains(&metrics)
    );
    assert!(
        w.start().sync().topics.contains(&metrics),
        "a mirror that exists goes on"
    );
}

#[test]
fn the_promotion_of_an_input_waits_for_the_output_of_its_readers() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    let mut link = w.start();
    link.settle();
    w.write(OUTPUT, records(90, "results"));
    w.source.put_group(group("job", INPUT, 100));
    link.copy(|id| id != OUTPUT);
    let waiting = Notice::OffsetsWaiting {
        group: "job".into(),
    };
    assert_eq!(promote(&mut link, "input"), Err(vec![waiting]));
    assert_eq!(w.sink.committed("job", INPUT), Some(at(10)));
    link.settle();
    promote(&mut link, "input").unwrap();
    assert_eq!(w.sink.committed("job", INPUT), Some(at(100)));
}

#[test]
fn a_moved_group_keeps_a_right_that_it_shares_or_that_another_link_has_copied() {
    let elsewhere = Group {
        has_moved_elsewhere: true,
        ..group("billing-app", INPUT, 0)
    };
    for app in [moved("billing-app", INPUT, 0), elsewhere] {
        let w = World::new();
        let right = Rule {
            groups: Some("billing-*".to_owned()),
            ..Rule::new(RuleKind::Allow, "read", "")
        };
        w.source.set_rules(vec![right]);
        w.source.put_group(group("billing-old", INPUT, 0));
        let config = LinkConfig {
            copies_rules: true,
            ..LinkConfig::default()
        };
        let mut link = w.start_with(config, CopierConfig::default());
        link.settle();
        w.sink.put_group(app);
        w.source.set_rules(Vec::new());
        assert!(matches!(link.settle()[0], Notice::RuleShared { .. }));
        assert_eq!(run(w.sink.rules()).unwrap().len(), 1);
    }
}

#[test]
fn a_named_topic_that_the_source_has_deleted_holds_up_no_other() {
    let w = World::new();
    let config = LinkConfig {
        topics: vec!["input".into(), "output".into()],
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    link.settle();
    w.source.delete_topic(&name("output"));
    link.settle();
    promote(&mut link, "output").unwrap_err();
    promote(&mut link, "input").unwrap();
}
