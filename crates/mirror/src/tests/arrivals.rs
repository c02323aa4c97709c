//! Groups that start in the sink before they have the source's offsets.

use super::moving::{moved, promote};
use super::*;

/// The source's job is at 10 of 100. The link has seen that, and has copied no record yet.
fn before_the_copy() -> World {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    w.start().sync();
    w
}

fn early(offset: i64) -> Vec<Notice> {
    vec![Notice::StartedEarly {
        group: "job".into(),
        topic: name("input"),
        partition: 0,
        offset: at(offset),
    }]
}

fn delete_job(w: &World) {
    w.sink
        .put_group(Group::new("job", GroupKind::Consumer, Offsets::new()));
}

fn queue(id: PartitionId, offset: i64) -> Group {
    Group {
        kind: GroupKind::Share,
        ..group("job", id, offset)
    }
}

/// The queue has its offset in `TABLE`, and waits for that in `INPUT`.
fn empty_queue(w: &World) {
    w.sink.put_group(Group {
        emptied: [INPUT].into(),
        ..queue(TABLE, 0)
    });
    run(w
        .sink
        .remember(vec![(Fact::Awaited("job".into(), INPUT), Some(1))]))
    .unwrap();
}

#[test]
fn a_group_that_starts_early_at_the_end_holds_up_only_its_topic() {
    let w = before_the_copy();
    w.sink.put_group(moved("job", INPUT, 100));
    let mut link = w.start();
    assert_eq!(link.settle(), early(10));
    assert_eq!(w.sink.committed("job", INPUT), Some(at(100)));
    assert_eq!(promote(&mut link, "input"), Err(early(10)));
    assert!(
        run(link.link.fail_over())
            .unwrap_err()
            .to_string()
            .contains("job")
    );
    promote(&mut link, "table").unwrap();
}

#[test]
fn each_remedy_for_an_early_start_works() {
    for (remedy, offset) in [("reset", 10), ("delete", 10), ("exclude", 100)] {
        let w = before_the_copy();
        w.sink.put_group(moved("job", INPUT, 100));
        assert_eq!(w.start().settle(), early(10));
        let mut config = LinkConfig::default();
        match remedy {
            "reset" => w.sink.put_group(moved("job", INPUT, 10)),
            "delete" => delete_job(&w),
            _ => config.excluded_groups.push("job".into()),
        }
        let mut link = w.start_with(config, CopierConfig::default());
        assert_eq!(link.settle(), [], "{remedy}");
        assert_eq!(w.sink.committed("job", INPUT), Some(at(offset)));
        w.sink.put_group(moved("job", INPUT, 100));
        run(link.link.promote()).unwrap();
    }
}

#[test]
fn a_commit_on_top_of_a_left_over_offset_does_not_hide_it() {
    for at_source in [Some(10), None] {
        let w = World::new();
        w.write(INPUT, records(100, "a"));
        if let Some(offset) = at_source {
            w.source.put_group(group("job", INPUT, offset));
        }
        w.sink.put_group(Group {
            left_over: [INPUT].into(),
            ..group("job", INPUT, 50)
        });
        w.start().sync();
        w.sink.put_group(moved("job", INPUT, 51));
        let mut link = w.start();
        let mut expected = early(at_source.unwrap_or(0));
        expected.extend(at_source.map(|_| Notice::OffsetsAwaited {
            group: "job".into(),
        }));
        assert_eq!(link.settle(), expected);

        delete_job(&w);
        assert_eq!(link.settle(), []);
        w.sink.put_group(moved("job", INPUT, 60));
        run(link.link.promote()).unwrap();
    }
}

#[test]
fn a_queue_needs_an_offset_in_each_partition_that_it_had_read() {
    let w = World::new();
    w.source.put_group(queue(TABLE, 0));
    empty_queue(&w);
    let mut link = w.start();
    let reported = vec![Notice::NoStart {
        group: "job".into(),
        topic: name("input"),
    }];
    assert_eq!(link.settle(), reported);
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, reported);
    assert!(run(link.link.fail_over()).is_err());
    w.sink.put_group(queue(INPUT, 0));
    run(link.link.promote()).unwrap();
}

#[test]
fn a_returning_group_needs_its_input_to_be_selected() {
    let w = World::new();
    w.start().settle();
    let mut at_source = queue(INPUT, 0);
    at_source.offsets.insert(TABLE, at(0));
    w.source.put_group(at_source);
    empty_queue(&w);
    let config = LinkConfig {
        topics: vec!["output".into()],
        ..LinkConfig::default()
    };
    let mut link = w.start_with(config, CopierConfig::default());
    let reported = vec![Notice::InputNotSelected {
        group: "job".into(),
        topic: name("input"),
    }];
    assert_eq!(link.settle(), reported);
    assert_eq!(promote(&mut link, "output"), Err(reported));
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(0)));
}

#[test]
fn no_topic_is_promoted_while_a_returning_group_waits_for_its_offsets() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(group("job", INPUT, 10));
    w.sink.put_group(Group {
        left_over: [INPUT].into(),
        ..group("job", INPUT, 50)
    });
    assert_eq!(
        link.copy(|id| id != INPUT).completeness,
        Completeness::Incomplete
    );
    assert_eq!(
        promote(&mut link, "output"),
        Err(vec![Notice::OffsetsAwaited {
            group: "job".into()
        }])
    );
    link.settle();
    promote(&mut link, "output").unwrap();
}

#[test]
fn a_group_that_is_deleted_after_an_early_start_gets_all_its_offsets() {
    let w = before_the_copy();
    let mut at_source = group("job", INPUT, 10);
    at_source.offsets.insert(TABLE, at(0));
    w.source.put_group(at_source);
    let mut here = moved("job", INPUT, 100);
    here.offsets.insert(TABLE, at(0));
    here.committed_here.insert(TABLE);
    w.sink.put_group(here);
    let mut link = w.start();
    assert_eq!(link.settle(), early(10));
    delete_job(&w);
    assert_eq!(link.settle(), []);
    assert_eq!(w.sink.committed("job", TABLE), Some(at(0)));
}

#[test]
fn deleted_offsets_are_awaited_only_once_they_change_at_the_source() {
    let w = before_the_copy();
    let mut link = w.start();
    link.settle();
    w.sink.put_group(moved("job", INPUT, 20));
    link.settle();
    delete_job(&w);
    let mut at_source = group("job", INPUT, 10);
    at_source.offsets.insert(TABLE, at(0));
    w.source.put_group(at_source.clone());
    assert_eq!(
        link.settle(),
        [Notice::OffsetsDeleted {
            group: "job".into()
        }]
    );
    assert_eq!(w.sink.committed("job", INPUT), None);

    w.write(OUTPUT, records(1, "a"));
    at_source.offsets.insert(INPUT, at(15));
    w.source.put_group(at_source);
    link.sync();
    w.sink.put_group(moved("job", INPUT, 100));
    assert_eq!(link.settle(), early(15));
}

#[test]
fn a_queue_that_was_excluded_from_a_reversed_link_still_needs_its_offsets() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(queue(INPUT, 10));
    w.sink.put_group(Group {
        left_over: [INPUT].into(),
        ..queue(INPUT, 50)
    });
    let start = |excluded_groups| {
        let config = LinkConfig {
            is_reverse: true,
            excluded_groups,
            ..LinkConfig::default()
        };
        w.start_with(config, CopierConfig::default())
    };
    start(vec!["job".into()]).settle();
    let mut link = start(Vec::new());
    assert!(run(link.link.fail_over()).is_err());
    link.settle();
    assert_eq!(w.sink.committed("job", INPUT), Some(at(10)));
    run(link.link.fail_over()).unwrap();
}

#[test]
fn a_left_over_queue_with_later_acknowledgements_is_awaited_although_its_offset_is_right() {
    let w = World::new();
    w.write(INPUT, records(100, "a"));
    w.source.put_group(queue(INPUT, 10));
    w.sink.put_group(Group {
        left_over: [INPUT].into(),
        finished_to: [(INPUT, at(30))].into(),
        has_members: true,
        ..queue(INPUT, 10)
    });
    assert!(w.start().settle().contains(&Notice::OffsetsAwaited {
        group: "job".into()
    }));
}

#[test]
fn a_queue_whose_worker_runs_on_a_former_source_is_awaited() {
    let with_gap = Group {
        finished_to: [(INPUT, at(30))].into(),
        ..queue(INPUT, 10)
    };
    for mut here in [queue(INPUT, 10), with_gap, queue(INPUT, 30)] {
        here.left_over.insert(INPUT);
        let w = World::new();
        w.write(INPUT, records(100, "a"));
        w.source.put_group(queue(INPUT, 10));
        let config = LinkConfig {
            is_reverse: true,
            ..LinkConfig::default()
        };
        let mut link = w.start_with(config, CopierConfig::default());
        link.settle();
        w.sink.put_group(Group {
            has_members: true,
            ..here.clone()
        });
        link.sync();
        let awaited = Fact::Awaited("job".into(), INPUT);
        assert_eq!(w.sink.recall(&awaited), Some(1), "{here:?}");

        w.sink.put_group(here);
        assert_eq!(link.settle(), []);
        let groups = run(w.sink.groups()).unwrap();
        assert_eq!(groups[0].offsets[&INPUT], at(10));
        assert!(groups[0].finished_to.is_empty());
    }
}
