//! The point at which transactions are whole.

use super::*;

/// One transaction writes to both logs, and commits the job's offset.
fn transact(w: &World, offset: i64) {
    for id in [OUTPUT, TABLE] {
        w.write(id, transactional("result"));
        w.commit_transaction(id);
    }
    w.source.put_group(group("job", INPUT, offset));
}

fn running() -> (World, Running) {
    let w = World::new();
    w.source.offer_cuts();
    w.write(INPUT, records(100, "a"));
    transact(&w, 10);
    let mut link = w.start();
    link.settle();
    (w, link)
}

#[test]
fn a_failover_goes_back_to_the_last_cut_that_all_logs_have() {
    let (w, mut link) = running();
    transact(&w, 20);
    w.source.put_group(group("new", INPUT, 5));
    w.source.delete_records(INPUT, at(20)).unwrap();
    link.copy(|id| id != TABLE);
    link.copy(|id| id != TABLE);
    w.source.fail(100, 0);

    let ends = [(INPUT, at(100)), (OUTPUT, at(2)), (TABLE, at(2))];
    for _ in 0..2 {
        assert_eq!(run(w.start().link.fail_over_at_cut()), Ok(ends.into()));
    }
    assert_eq!(w.sink.set_aside(OUTPUT).unwrap().len(), 2);
    assert_eq!(
        w.log(INPUT).start,
        at(0),
        "the job reads these records again"
    );
    assert_eq!(
        ["job", "new"].map(|it| w.sink.committed(it, INPUT)),
        [Some(at(10)), None]
    );
}

#[test]
fn a_later_cut_releases_the_deletions_and_lets_the_link_be_promoted() {
    let (w, mut link) = running();
    w.source.delete_records(INPUT, at(10)).unwrap();
    link.settle();
    assert!(link.copy(|_| true).is_idle);
    w.assert_equal(INPUT);
    run(link.link.promote()).unwrap();
}

#[test]
fn a_cut_whose_records_were_deleted_before_the_copy_had_them_is_not_stored() {
    let (w, mut link) = running();
    w.write(INPUT, records(50, "unread"));
    link.copy(|_| false);
    w.source.delete_records(INPUT, at(150)).unwrap();
    for _ in 0..3 {
        link.settle();
        let CutState::Stored(cut) = run(w.sink.cut()).unwrap() else {
            panic!("the cut was dropped");
        };
        let point = cut.logs[&INPUT];
        assert!(point.end == at(100) || point.start == at(150), "{point:?}");
    }
}

#[test]
fn a_cut_is_not_stored_if_the_source_has_settled_a_transaction_that_was_open_at_it() {
    for is_settled in [false, true] {
        let (w, mut link) = running();
        w.write(TABLE, transactional("open"));
        link.copy(|id| id != TABLE);
        link.copy(|id| id != TABLE);
        // No later cut can be reached.
        w.write(OUTPUT, records(1, "lags"));
        w.commit_transaction(TABLE);
        if is_settled {
            w.source.rewrite(TABLE, at(2), &settled(records(1, "open")));
        }
        link.copy(|id| id != OUTPUT);
        let ends = run(link.link.fail_over_at_cut()).unwrap();
        assert_eq!(ends[&TABLE], if is_settled { at(2) } else { at(3) });
    }
}

/// The link's first cut waits for the output. Meanwhile the job commits for the first time, and deletes its input.
fn deletion_before_the_first_cut() -> (World, Running) {
    let w = World::new();
    w.source.offer_cuts();
    w.write(INPUT, records(100, "a"));
    w.write(OUTPUT, records(1, "lags"));
    let mut link = w.start();
    link.copy(|id| id == INPUT);
    w.source.put_group(group("job", INPUT, 30));
    w.source.delete_records(INPUT, at(20)).unwrap();
    copy_briefly(&mut link, |id| id == INPUT);
    (w, link)
}

/// Copies for a second, which is too short for a later cut to become due.
fn copy_briefly(link: &mut Running, is_mine: impl Fn(PartitionId) -> bool) {
    let topics = link.sync().topics;
    link.copier.assign(&topics, is_mine);
    for _ in 0..10 {
        link.clock.advance(SECOND / 10);
        run(link.copier.round());
    }
    link.sync();
}

#[test]
fn the_input_of_the_first_cut_stays_while_the_copy_lags() {
    let (w, mut link) = deletion_before_the_first_cut();
    copy_briefly(&mut link, |_| true);
    run(link.link.fail_over_at_cut()).unwrap();
    assert_eq!(w.sink.committed("job", INPUT), None);
    assert_eq!(w.log(INPUT).start, at(0));
}

#[test]
fn a_cut_is_not_stored_if_the_copy_has_followed_a_later_deletion() {
    let (w, mut link) = deletion_before_the_first_cut();
    // A full disk does that.
    w.sink.delete_records(INPUT, at(20)).unwrap();
    copy_briefly(&mut link, |_| true);
    assert_eq!(run(w.sink.cut()), Ok(CutState::Awaited));
    link.settle();
    run(link.link.fail_over_at_cut()).unwrap();
    assert_eq!(w.sink.committed("job", INPUT), Some(at(30)));
}

#[test]
fn a_topic_is_promoted_with_its_deletions_while_another_one_lags() {
    let (w, mut link) = deletion_before_the_first_cut();
    // Its offsets would wait for the output.
    w.source.delete_group("job");
    let is_promoted = (0..10).any(|_| {
        link.copy(|id| id == INPUT);
        run(link.link.promote_topics(&["input".to_owned()])).is_ok()
    });
    assert!(is_promoted);
    w.assert_equal(INPUT);
}

#[test]
fn a_copy_that_is_overtaken_again_and_again_gives_its_cut_up_and_deletes() {
    let (w, mut link) = running();
    for _ in 0..20 {
        let end = w.write(INPUT, records(10, "unread"));
        link.copy(|_| false);
        w.write(OUTPUT, records(1, "lags"));
        w.source.delete_records(INPUT, end).unwrap();
        link.copy(|id| id == INPUT);
    }
    assert_eq!(run(w.sink.cut()), Ok(CutState::Unavailable));
    assert_eq!(w.log(INPUT).start, at(300));
}

#[test]
fn there_is_no_way_back_without_a_cut() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    assert!(run(link.link.fail_over_at_cut()).is_err());

    let (w, mut link) = running();
    w.source.elect(OUTPUT, at(0)).unwrap();
    link.settle();
    run(link.link.resync("output", 0)).unwrap();
    assert_eq!(run(w.sink.cut()), Ok(CutState::Awaited));
    assert!(run(link.link.fail_over_at_cut()).is_err());
}

#[test]
fn a_cut_that_none_can_replace_is_given_up() {
    let (w, mut link) = running();
    w.source.elect(OUTPUT, at(0)).unwrap();
    for _ in 0..10 {
        link.settle();
    }
    assert!(matches!(run(w.sink.cut()), Ok(CutState::Stored(_))));
    for _ in 0..30 {
        link.settle();
    }
    assert_eq!(run(w.sink.cut()), Ok(CutState::Unavailable));
}

#[test]
fn a_cut_with_records_of_a_topic_that_has_no_copy_is_not_stored() {
    let (w, mut link) = running();
    let before = run(w.sink.cut());
    let taken = PartitionId::new(TopicId::from_bytes([9; 16]), 0);
    w.sink.create_local_topic(name("taken"));
    w.source
        .put_topic(Topic::new(taken.topic, name("taken"), 1));
    w.write(taken, records(1, "half"));
    transact(&w, 20);
    link.settle();
    link.settle();
    assert_eq!(run(w.sink.cut()), before);
}

#[test]
fn a_cut_whose_records_were_compacted_before_the_copy_had_them_is_not_stored() {
    let (w, mut link) = running();
    let before = run(w.sink.cut());
    let end = w.write(TABLE, keyed(1, Some("at the cut")));
    link.copy(|_| false);
    w.write(TABLE, keyed(1, Some("later")));
    w.write(INPUT, records(1, "lags"));
    w.source
        .compact(TABLE, |batch| batch.header().end_offset() != Some(end))
        .unwrap();
    for _ in 0..2 {
        link.copy(|id| id != INPUT);
    }
    assert_eq!(run(w.sink.cut()), before);
}

#[test]
fn a_cut_is_not_stored_if_a_stand_in_has_aborted_records_that_the_source_deleted_later() {
    for learns_start_first in [false, true] {
        abort_deleted_records(learns_start_first);
    }
}

fn abort_deleted_records(learns_start_first: bool) {
    let (w, mut link) = running();
    let open = keyed(1, Some("committed")).producer(PRODUCER.id, PRODUCER.epoch, 0);
    w.write(TABLE, open.transactional());
    link.settle();
    w.write(TABLE, keyed(2, Some("replaced")));
    w.write(TABLE, keyed(2, Some("b")));
    w.commit_transaction(TABLE);
    let is_kept = |batch: &RecordBatch| batch.header().base() != Some(at(3));
    w.source.compact(TABLE, is_kept).unwrap();
    link.copy(|_| false);

    // The copy reaches no cut from after the deletion.
    w.source.delete_records(TABLE, at(3)).unwrap();
    w.write(INPUT, records(1, "late"));
    if learns_start_first {
        w.write(OUTPUT, records(1, "takes the whole fetch"));
        let config = CopierConfig {
            max_bytes: 1,
            ..CopierConfig::default()
        };
        link.copier = Copier::new(config, w.ports());
    }
    link.copy(|id| id != INPUT);
    link.copy(|id| id == TABLE);
    assert_eq!(w.log(TABLE).end, at(6));
    assert_eq!(run(link.link.fail_over_at_cut()).unwrap()[&TABLE], at(3));
}

#[test]
fn a_group_that_the_source_hides_keeps_its_offset_at_a_later_cut() {
    let (w, mut link) = running();
    w.source.delete_group("job");
    let end = w.write(INPUT, records(1, "later"));
    link.settle();
    link.settle();
    assert_eq!(run(link.link.fail_over_at_cut()).unwrap()[&INPUT], end);
    assert_eq!(w.sink.committed("job", INPUT), Some(at(10)));
}

#[test]
fn input_that_a_moved_group_has_read_is_not_set_aside() {
    let (w, mut link) = running();
    w.write(INPUT, records(10, "read here"));
    transact(&w, 20);
    link.copy(|id| id == INPUT);
    w.sink.put_group(moving::moved("reader", INPUT, 110));
    let refusal = run(link.link.fail_over_at_cut()).unwrap_err();
    assert!(
        refusal.to_string().contains("the group reader"),
        "{refusal}"
    );
    assert_eq!(w.log(INPUT).end, at(110));
}

#[test]
fn a_group_that_reads_here_must_stop_before_the_logs_go_back() {
    let (w, mut link) = running();
    let mut reader = moving::moved("reader", INPUT, 100);
    reader.has_members = true;
    w.sink.put_group(reader);
    let refusal = run(link.link.fail_over_at_cut()).unwrap_err();
    assert!(refusal.to_string().contains("has members"), "{refusal}");
}

#[test]
fn no_cut_from_before_the_promotion_of_a_topic_stays() {
    let (w, mut link) = running();
    moving::promote(&mut link, "output").unwrap();
    assert_eq!(run(w.sink.cut()), Ok(CutState::Awaited));
    link.settle();
    run(link.link.fail_over_at_cut()).unwrap();
}

#[test]
fn a_group_that_has_committed_here_in_one_partition_goes_back_in_the_others() {
    let (w, mut link) = running();
    let mut job = moving::moved("job", TABLE, 1);
    job.offsets.insert(INPUT, at(20));
    w.sink.put_group(job);
    run(link.link.fail_over_at_cut()).unwrap();
    let offsets = [INPUT, TABLE].map(|id| w.sink.committed("job", id));
    assert_eq!(offsets, [Some(at(10)), Some(at(1))]);
}

#[test]
fn a_group_that_was_excluded_at_the_cut_does_not_lose_its_offsets() {
    let (w, _) = running();
    let config = LinkConfig {
        excluded_groups: vec!["job".into()],
        ..LinkConfig::default()
    };
    let mut excluding = w.start_with(config, CopierConfig::default());
    excluding.settle();
    let refusal = run(w.start().link.fail_over_at_cut()).unwrap_err();
    assert!(refusal.to_string().contains(": job; exclude"), "{refusal}");
    run(excluding.link.fail_over_at_cut()).unwrap();
    assert_eq!(w.sink.committed("job", INPUT), Some(at(10)));
}

#[test]
fn a_copy_that_loses_its_beginning_while_the_source_is_gone_is_named() {
    let (w, mut link) = running();
    let named = Notice::LacksStart {
        topic: name("input"),
        partition: 0,
    };
    w.source.fail(100, 0);
    assert!(!link.sync().notices.contains(&named));
    w.sink.delete_records(INPUT, at(50)).unwrap();
    assert!(link.sync().notices.contains(&named));
}

#[test]
fn a_queue_that_is_newer_than_the_cut_stays_at_the_beginning_of_an_empty_log() {
    let w = World::new();
    w.source.offer_cuts();
    let mut link = w.start();
    link.settle();
    w.write(INPUT, records(10, "job"));
    link.copy(|_| false);
    w.sink.put_group(Group {
        kind: GroupKind::Share,
        ..group("queue", INPUT, 5)
    });
    assert_eq!(run(link.link.fail_over_at_cut()).unwrap()[&INPUT], at(0));
    assert_eq!(w.sink.committed("queue", INPUT), Some(at(0)));
}

#[test]
fn a_group_that_is_newer_than_the_cut_loses_its_offsets_and_is_named() {
    let w = World::new();
    w.source.offer_cuts();
    w.write(INPUT, records(10, "order"));
    let mut link = w.start();
    link.settle();
    w.sink.put_group(group("job", INPUT, 5));
    run(link.link.fail_over_at_cut()).unwrap();
    assert_eq!(w.sink.committed("job", INPUT), None);
    let named = Notice::OffsetsAfterCut {
        group: "job".into(),
    };
    assert_eq!(link.link.report().notices, [named]);
}
