//! The copy of group offsets.

use super::*;

#[test]
fn offsets_wait_for_the_output_and_its_marker() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.write(OUTPUT, transactional("result"));
    w.source.put_group(group("job", INPUT, 50));
    let mut link = w.start();
    assert_eq!(link.copy(|id| id != OUTPUT).offsets_wait_for, Some(OUTPUT));
    assert_eq!(link.copy(|_| true).offsets_wait_for, Some(OUTPUT));
    assert_eq!(w.sink.committed("job", INPUT), None);
    w.commit_transaction(OUTPUT);
    assert_eq!(link.copy(|_| true).offsets_as_of, Some(w.clock.wall()));
    assert_eq!(w.sink.committed("job", INPUT), Some(at(50)));
}

#[test]
fn offsets_advance_although_the_copy_is_always_behind() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    for end in 1..10 {
        w.write(INPUT, records(1, "a"));
        w.source.put_group(group("job", INPUT, end));
        let report = link.sync();
        assert_eq!(
            w.sink.committed("job", INPUT).unwrap_or_default(),
            at(end - 1),
            "{report:?}"
        );
        w.clock.advance(SECOND);
        run(link.copier.round());
    }
}

#[test]
fn rewinds_are_copied_and_no_offset_lies_beyond_its_log() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    let mut link = w.start();
    for (offset, copied, notices) in [(50, 50, 0), (10, 10, 0), (400, 100, 1)] {
        w.source.put_group(Group {
            kind: GroupKind::Share,
            ..group("queue", INPUT, offset)
        });
        assert_eq!(link.settle().len(), notices);
        assert_eq!(w.sink.committed("queue", INPUT), Some(at(copied)));
    }
}

#[test]
fn a_group_with_local_members_is_left_alone() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    for name in ["busy", "job", "test-1"] {
        w.source.put_group(group(name, INPUT, 50));
    }
    w.sink.put_group(Group {
        has_members: true,
        ..group("busy", INPUT, 7)
    });
    let config = LinkConfig {
        excluded_groups: vec!["test-*".into()],
        ..LinkConfig::default()
    };
    let notices = w.start_with(config, CopierConfig::default()).settle();
    assert_eq!(
        notices,
        [Notice::GroupInUse {
            group: "busy".into()
        }]
    );
    let offsets = ["busy", "job", "test-1"].map(|name| w.sink.committed(name, INPUT));
    assert_eq!(offsets, [Some(at(7)), Some(at(50)), None]);
}

#[test]
fn a_refused_group_holds_up_only_the_topics_that_it_reads() {
    let w = World::new();
    w.source.put_group(group("job", INPUT, 0));
    w.sink.refuse_group("job");
    let mut link = w.start();
    let notices = link.settle();
    assert!(matches!(notices[..], [Notice::GroupRefused { .. }]));
    assert_eq!(moving::promote(&mut link, "input"), Err(notices));
    moving::promote(&mut link, "table").unwrap();
}

#[test]
fn a_group_is_named_while_its_first_offsets_in_a_topic_wait() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    w.write(OUTPUT, records(1, "result"));
    w.source.put_group(group("job", INPUT, 0));
    let waiting = Notice::FirstOffsetsWaiting {
        group: "job".into(),
        topic: name("input"),
    };
    assert!(link.copy(|id| id != OUTPUT).notices.contains(&waiting));
    link = w.start();
    assert!(link.copy(|id| id != OUTPUT).notices.contains(&waiting));
    // An operator decides on a failover when the source is gone.
    w.source.fail(100, 0);
    assert!(link.sync().notices.contains(&waiting));
    w.source.fail(0, 0);
    assert_eq!(link.settle(), []);
}

#[test]
fn the_offsets_get_no_newer_time_while_a_group_cannot_be_read() {
    let w = World::new();
    w.source.put_group(group("job", INPUT, 0));
    let mut link = w.start();
    let before = link.copy(|_| true).offsets_as_of;
    assert!(before.is_some());
    w.source.put_group(Group {
        error: Some(MirrorError::new("denied")),
        ..group("job", INPUT, 0)
    });
    let report = link.copy(|_| true);
    assert_eq!(report.offsets_as_of, before);
    let shown = report.notices[0].to_string();
    assert!(shown.contains("may repeat or skip input"), "{shown}");
}
