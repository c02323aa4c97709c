//! Promotion and failover.

use super::*;

fn reasons(link: &mut Running) -> Vec<Notice> {
    run(link.link.promote()).unwrap_err().reasons
}

#[test]
fn a_promotion_says_what_it_waits_for() {
    let w = World::new();
    w.write(INPUT, records(10, "a"));
    w.write(OUTPUT, transactional("b"));
    let new_group = Group::new("job", GroupKind::Consumer, Offsets::new());
    w.source.put_group(Group {
        has_members: true,
        subscribed: [INPUT.topic].into(),
        ..new_group
    });
    let mut link = w.start();
    let expected = [
        Notice::Behind {
            topic: name("input"),
            partition: 0,
            offsets: 10,
        },
        Notice::OpenTransaction {
            topic: name("output"),
            partition: 0,
        },
        Notice::GroupActive {
            group: "job".into(),
        },
        Notice::NotQuiet,
    ];
    assert_eq!(reasons(&mut link), expected);

    w.commit_transaction(OUTPUT);
    link.settle();
    w.source.put_group(group("job", INPUT, 4));
    assert_eq!(reasons(&mut link), [Notice::NotQuiet]);
    w.clock.advance(2 * SECOND);
    let cut_over: Offsets = [(INPUT, at(10)), (OUTPUT, at(2)), (TABLE, at(0))].into();
    assert_eq!(run(link.link.promote()), Ok(cut_over.clone()));
    assert_eq!(run(w.start().link.promote()), Ok(cut_over));

    w.write(INPUT, records(3, "late"));
    w.source.put_group(group("job", INPUT, 9));
    assert_eq!(
        link.settle(),
        [Notice::LeftBehind {
            topic: name("input"),
            partition: 0,
            offsets: 3
        }]
    );
    assert_eq!(w.sink.committed("job", INPUT), Some(at(4)));
}

#[test]
fn a_promotion_sees_a_rewritten_log_before_the_copier_does() {
    let w = World::new();
    w.write(INPUT, records(5, "old"));
    let mut link = w.start();
    link.settle();
    w.source.elect(INPUT, at(0)).unwrap();
    w.write(INPUT, records(5, "new"));
    assert_eq!(
        reasons(&mut link),
        [Notice::Diverged {
            topic: name("input"),
            partition: 0
        }]
    );
}

#[test]
fn a_link_that_selects_nothing_is_not_promoted() {
    let config = LinkConfig {
        topics: Vec::new(),
        ..LinkConfig::default()
    };
    let mut link = World::new().start_with(config, CopierConfig::default());
    link.settle();
    assert_eq!(reasons(&mut link), [Notice::NoTopics]);
    assert!(run(link.link.fail_over()).is_err());
}

#[test]
fn a_failed_call_does_not_end_the_quiet_period() {
    let w = World::new();
    w.write(INPUT, records(10, "a"));
    let mut link = w.start();
    link.settle();
    w.source.set_offline([INPUT]);
    link.sync();
    w.source.set_offline([]);
    assert_eq!(run(link.link.promote()).unwrap()[&INPUT], at(10));
}

#[test]
fn a_failover_needs_no_source() {
    let w = World::new();
    w.write(OUTPUT, transactional("open"));
    let mut link = w.start();
    link.settle();
    let outage = w.clock.wall();
    w.source.fail(100, 0);
    assert_eq!(link.copy(|_| true).topics.len(), 3);
    assert!(matches!(reasons(&mut link)[..], [Notice::Failed { .. }]));
    let progress = link.progress(OUTPUT);
    assert_eq!(
        (progress.complete_as_of, progress.error.is_some()),
        (Some(outage), true)
    );
    for _ in 0..2 {
        assert_eq!(run(link.link.fail_over()).unwrap()[&OUTPUT], at(1));
    }
}

#[test]
fn a_mistyped_pattern_prevents_the_promotion() {
    let config = LinkConfig {
        topics: vec!["input".into(), "outptu".into()],
        excluded_topics: vec!["*put".into(), "later-*".into()],
        ..LinkConfig::default()
    };
    let mut link = World::new().start_with(config, CopierConfig::default());
    let expected = ["outptu", "*put"].map(|pattern| Notice::Unmatched {
        pattern: pattern.into(),
    });
    assert_eq!(link.settle(), expected);
    assert_eq!(reasons(&mut link), expected);
}

#[test]
fn incomplete_copies_are_reported_before_and_after_a_failover() {
    let w = World::new();
    w.write(INPUT, records(5, "old"));
    w.write(OUTPUT, records(5, "old"));
    let mut link = w.start();
    link.settle();
    w.source.elect(OUTPUT, at(0)).unwrap();
    link.settle();
    run(link.link.resync("output", 0)).unwrap();
    w.source.elect(INPUT, at(0)).unwrap();
    w.write(INPUT, records(5, "new"));

    w.source.fail(100, 0);
    let resyncing = Notice::Resyncing {
        topic: name("output"),
        partition: 0,
    };
    assert_eq!(w.start().sync().notices[0], resyncing);
    run(link.link.fail_over()).unwrap();
    w.source.fail(0, 0);
    assert_eq!(
        link.sync().notices,
        [
            Notice::Diverged {
                topic: name("input"),
                partition: 0
            },
            resyncing
        ]
    );
}
