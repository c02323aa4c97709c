//! Both ends of each log, and the deletions of compacted ones.

use super::*;

fn table(retention: &str) -> Topic {
    let mut topic = Topic::new(TABLE.topic, name("table"), 1);
    topic
        .configs
        .insert("cleanup.policy".into(), "compact".into());
    topic
        .configs
        .insert("delete.retention.ms".into(), retention.into());
    topic
}

#[test]
fn a_shortfall_has_both_ends_and_counts_no_offset_twice() {
    for (start, end, before, after) in [
        (10, 20, 0, 0),
        (0, 30, 0, 0),
        (12, 17, 2, 3),
        (0, 5, 0, 10),
        (25, 30, 10, 0),
        (15, 12, 2, 8),
    ] {
        let found = Shortfall::between(&(at(start)..at(end)), &(at(10)..at(20)));
        let count = |range: std::ops::Range<Offset>| range.end.since(range.start);
        assert_eq!(
            (count(found.before), count(found.after)),
            (before, after),
            "{start} {end}"
        );
    }
}

#[test]
fn a_copy_without_its_beginning_is_incomplete_until_it_is_copied_again() {
    let w = World::new();
    w.write(INPUT, records(5, "a"));
    w.write(INPUT, records(5, "b"));
    w.source.put_group(group("job", INPUT, 2));
    assert_eq!(
        w.start().copy(|_| true).completeness,
        Completeness::Complete
    );
    w.sink.delete_records(INPUT, at(5)).unwrap();

    let mut link = w.start();
    let lacks_start = Notice::LacksStart {
        topic: name("input"),
        partition: 0,
    };
    assert_eq!(link.sync().completeness, Completeness::Incomplete);
    w.clock.advance(2 * SECOND);
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, [lacks_start]);
    let topic = Topic::new(INPUT.topic, name("input"), 1);
    let found = run(verify(&w.ports(), &topic, 0, None, None)).unwrap();
    assert_eq!((found.missing_at_start, found.differs_at), (5, Some(at(0))));

    link.settle();
    assert_eq!(link.copy(|_| true).completeness, Completeness::Complete);
    w.assert_equal(INPUT);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(2)));
}

#[test]
fn a_beginning_that_has_expired_is_not_copied_again() {
    let w = World::new();
    let mut topic = Topic::new(INPUT.topic, name("input"), 1);
    topic.configs.insert("retention.ms".into(), "1000".into());
    w.source.put_topic(topic);
    w.write(INPUT, records(5, "expired"));
    w.write(INPUT, records(5, "b"));
    w.start().settle();
    w.sink.delete_records(INPUT, at(5)).unwrap();
    assert_eq!(
        w.start().copy(|_| true).completeness,
        Completeness::Complete
    );
    assert_eq!(
        (w.log(INPUT).start, w.sink.set_aside(INPUT).unwrap().len()),
        (at(5), 0)
    );
}

#[test]
fn a_deletion_that_was_purged_during_a_short_pause_stops_the_copy() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("a")));
    w.start().settle();
    w.write(TABLE, keyed(1, None));
    w.write(TABLE, keyed(2, Some("b")));
    w.source.compact(TABLE, |_| false).unwrap();
    let stale = Notice::Stale {
        topic: name("table"),
        partition: 0,
    };
    assert_eq!(w.start().settle(), [stale]);
}

#[test]
fn a_late_copy_that_has_missed_no_deletion_goes_on() {
    let w = World::new();
    w.source.put_topic(table("100"));
    // More keys than one pass holds.
    for value in ["a", "b", "c"] {
        for key in 0..10 {
            w.write(TABLE, keyed(key, Some(value)));
        }
        let end = w.write(TABLE, keyed(99, None)).get();
        let keeps = |batch: &RecordBatch| batch.header().base_offset >= end - 11;
        if value != "a" {
            w.source
                .compact(TABLE, |batch| {
                    keeps(batch) && batch.header().base_offset != end - 11
                })
                .unwrap();
            w.write(TABLE, keyed(0, Some(value)));
        }
        assert_eq!(w.start().settle(), [], "{value}");
        w.assert_equal(TABLE);
    }
    let notices = run(w.start().link.preview()).unwrap().notices;
    assert!(matches!(
        notices[..],
        [Notice::ShortTombstones { millis: 100, .. }]
    ));
}

#[test]
fn a_hole_at_the_end_of_a_compacted_log_is_copied() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("a")));
    w.write(TABLE, keyed(2, Some("b")));
    w.write(TABLE, keyed(2, None));
    w.source.elect(TABLE, Offset::MAX).unwrap();
    w.source.remove_batches(TABLE, at(1)).unwrap();
    let mut link = w.start();
    assert_eq!(link.settle(), []);
    w.assert_equal(TABLE);
    let found = run(verify(&w.ports(), &table("1"), 0, None, None)).unwrap();
    assert_eq!((found.compared, found.differs_at), (3, None));
    w.write(TABLE, keyed(3, Some("c")));
    assert_eq!(w.start().settle(), []);
    w.assert_equal(TABLE);
}

#[test]
fn an_empty_fetch_skips_nothing_in_a_log_that_is_not_compacted() {
    let w = World::new();
    w.write(INPUT, records(3, "slow"));
    w.source.remove_batches(INPUT, at(0)).unwrap();
    assert_eq!(
        w.start().copy(|_| true).completeness,
        Completeness::Incomplete
    );
    assert_eq!(w.log(INPUT).end, at(0));
}

#[test]
fn a_copy_that_was_compacted_after_its_source_stopped_that_is_never_complete() {
    let w = World::new();
    w.start().settle();
    w.sink.note_cleaning(TABLE.topic);
    assert_eq!(w.start().settle(), []);
    w.source
        .put_topic(Topic::new(TABLE.topic, name("table"), 1));
    for _restart in 0..2 {
        let mut link = w.start();
        link.settle();
        let reasons = run(link.link.promote()).unwrap_err().reasons;
        assert_eq!(
            reasons,
            [Notice::Thinned {
                topic: name("table")
            }]
        );
    }
}

fn compact_the_copy_of_the_input(w: &World) -> [Notice; 1] {
    w.sink.note_cleaning(INPUT.topic);
    [Notice::Thinned {
        topic: name("input"),
    }]
}

#[test]
fn a_copy_that_was_compacted_during_a_pause_is_reported() {
    let w = World::new();
    w.start().settle();
    let expected = compact_the_copy_of_the_input(&w);
    let mut link = w.start();
    for _round in 0..2 {
        let report = run(link.link.sync());
        assert_eq!(report.notices, expected);
        assert_eq!(report.completeness, Completeness::Incomplete);
    }
}

#[test]
fn a_copy_that_was_compacted_between_two_rounds_is_not_promoted() {
    let w = World::new();
    let mut link = w.start();
    assert_eq!(link.settle(), []);
    let expected = compact_the_copy_of_the_input(&w);
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, expected);
}

#[test]
fn a_copy_with_a_gap_is_never_complete() {
    let w = World::new();
    w.write(INPUT, records(3, "copied"));
    let mut link = w.start();
    assert_eq!(link.settle(), []);
    w.sink.note_gap(INPUT, at(1));
    let expected = [Notice::Gap {
        topic: name("input"),
        partition: INPUT.index.get(),
        offset: at(1),
    }];
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, expected);
    assert_eq!(link.link.report().completeness, Completeness::Incomplete);
    // An operator who must decide on a failover learns of it without the source.
    assert_eq!(run(link.link.recall()).notices, expected);
}

#[test]
fn a_compacted_copy_stays_incomplete_on_a_new_replica_until_it_is_deleted() {
    let w = World::new();
    w.start().settle();
    let expected = compact_the_copy_of_the_input(&w);
    assert_eq!(run(w.start().link.sync()).notices, expected);
    w.sink.forget_cleanings();
    let mut link = w.start();
    link.settle();
    assert_eq!(run(link.link.promote()).unwrap_err().reasons, expected);
    w.sink.delete_copy(INPUT.topic);
    assert_eq!(w.start().settle(), []);
}

#[test]
fn a_copy_that_cannot_be_checked_blocks_only_its_own_promotion() {
    let w = World::new();
    let mut link = w.start();
    assert_eq!(link.settle(), []);
    w.sink.hide_cleanings(INPUT.topic);
    let refusal = run(link.link.promote_topics(&["input".to_owned()])).unwrap_err();
    assert!(
        refusal.to_string().contains("check the copy of input"),
        "{refusal}"
    );
    run(link.link.promote_topics(&["table".to_owned()])).unwrap();
}

#[test]
fn a_compacted_copy_is_complete_once_a_resync_has_copied_it_anew() {
    let w = World::new();
    w.write(INPUT, records(3, "thinned"));
    w.start().settle();
    let expected = compact_the_copy_of_the_input(&w);
    assert_eq!(run(w.start().link.sync()).notices, expected);

    // A log whose checkpoint is unreadable is emptied.
    let saved = run(w.ports().sink.save([(INPUT, vec![0xff].into())].into()));
    assert_eq!(saved[&INPUT], Ok(()));
    let mut link = w.start();
    assert_eq!(run(link.link.resync("input", 0)), Ok(Some(at(0))));
    w.sink.forget_cleanings();
    assert_eq!(link.settle(), []);
    w.assert_equal(INPUT);
}

#[test]
fn no_advice_deletes_a_compacted_copy_while_it_has_records_that_its_source_has_lost() {
    let w = World::new();
    w.write(INPUT, records(5, "only here"));
    w.start().settle();
    w.source.elect(INPUT, at(0)).unwrap();
    w.write(INPUT, records(5, "new"));
    let diverged = w.start().settle();
    assert!(matches!(diverged[..], [Notice::Diverged { .. }]));
    let [thinned] = compact_the_copy_of_the_input(&w);
    let notices = w.start().settle();
    assert!(notices.contains(&diverged[0]), "{notices:?}");
    assert!(!notices.contains(&thinned), "{notices:?}");
}
