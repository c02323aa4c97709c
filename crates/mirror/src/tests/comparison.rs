//! What compares the two sides: the preview, `verify`, and the reversal of a link.

use super::*;

/// The numbers of compared and missing offsets, and the first that differs.
fn compare(w: &World, id: PartitionId) -> (u64, u64, Option<Offset>) {
    let topics = run(w.source.catalog()).unwrap().topics;
    let topic = topics.iter().find(|topic| topic.id == id.topic).unwrap();
    let found = run(verify(&w.ports(), topic, 0, None, None)).unwrap();
    (found.compared, found.missing, found.differs_at)
}

#[test]
fn a_preview_names_a_conflict_and_changes_nothing() {
    let w = World::new();
    w.source.put_group(group("job", INPUT, 0));
    w.sink.create_local_topic(name("output"));
    let preview = run(w.start().link.preview()).unwrap();
    assert_eq!((preview.catalog.topics.len(), preview.groups.len()), (3, 1));
    assert_eq!(run(w.sink.mirrors()).unwrap().topics, []);
    assert_eq!(
        (preview.notices.len(), preview.notices),
        (1, w.start().settle())
    );
}

#[test]
fn verify_tells_missing_records_from_different_ones() {
    let w = World::new();
    w.write(INPUT, records(5, "a"));
    w.write(INPUT, records(5, "b"));
    w.start().settle();
    w.write(INPUT, records(2, "c"));
    assert_eq!(compare(&w, INPUT), (10, 2, None));
    w.source.elect(INPUT, at(5)).unwrap();
    assert_eq!(compare(&w, INPUT), (5, 0, Some(at(5))));
    w.write(INPUT, records(5, "B"));
    assert_eq!(compare(&w, INPUT), (10, 0, Some(at(5))));
}

#[test]
fn verify_accepts_compaction_and_finds_a_missed_deletion() {
    let w = World::new();
    for (key, value) in [(1, "old"), (2, "kept"), (1, "new")] {
        w.write(TABLE, keyed(key, Some(value)));
    }
    w.start().settle();
    w.write(TABLE, keyed(2, None));
    w.write(TABLE, keyed(3, Some("last")));
    for (kept, differs_at) in [([2, 3], None), ([2, 2], Some(at(1)))] {
        w.source
            .compact(TABLE, |batch| kept.contains(&batch.header().base_offset))
            .unwrap();
        assert_eq!(compare(&w, TABLE).2, differs_at);
    }
}

#[test]
fn a_reversed_link_sets_aside_only_what_its_source_lacks() {
    // With the second cut-over, the last batches below it differ.
    for (cut_over, set_aside) in [(5, 1), (10, 2)] {
        let w = World::new();
        w.write(INPUT, records(5, "shared"));
        w.write(INPUT, records(5, "stray"));
        w.start().settle();
        w.source.elect(INPUT, at(5)).unwrap();
        w.write(INPUT, records(7, "new"));
        let checkpoint = reversed_checkpoint(at(cut_over), w.clock.wall()).unwrap();
        run(w.sink.save([(INPUT, checkpoint)].into()));
        let mut link = w.start();
        link.settle();
        if cut_over == 10 {
            // The operator has not agreed to give up the records below the cut-over.
            assert!(matches!(link.settle()[..], [Notice::Diverged { .. }]));
            assert_eq!(w.sink.set_aside(INPUT).unwrap(), []);
            run(link.link.resync("input", 0)).unwrap();
            link.settle();
        }
        assert_eq!(link.settle(), []);
        w.assert_equal(INPUT);
        assert_eq!(w.sink.set_aside(INPUT).unwrap().len(), set_aside);
    }
}

#[test]
fn a_reopened_link_finds_the_deletion_that_it_had_missed() {
    // The source compacts the second topic only for a while.
    for (id, topic) in [(TABLE, "table"), (INPUT, "input")] {
        let w = World::new();
        w.write(id, keyed(1, Some("deleted")));
        w.start().settle();
        w.write(id, keyed(1, None));
        w.write(id, keyed(2, Some("b")));
        w.source.compact(id, |_| false).unwrap();
        assert!(matches!(w.start().settle()[..], [Notice::Stale { .. }]));

        let first = reversed_checkpoint(at(3), w.clock.wall()).unwrap();
        let checkpoint = reopened_checkpoint(&first, &w.log(id).checkpoint).unwrap();
        run(w.sink.save([(id, checkpoint)].into()));
        let mut link = w.start();
        assert!(matches!(link.settle()[..], [Notice::Stale { .. }]));
        run(link.link.resync(topic, 0)).unwrap();
        assert_eq!(link.settle(), []);
        w.assert_equal(id);
    }
}

#[test]
fn a_reversed_link_finds_the_deletion_that_its_source_had_missed() {
    for is_transactional in [false, true] {
        let w = World::new();
        w.write(TABLE, keyed(1, Some("deleted")));
        if is_transactional {
            let tombstone = keyed(1, None).producer(PRODUCER.id, PRODUCER.epoch, 0);
            w.write(TABLE, tombstone.transactional());
            w.commit_transaction(TABLE);
        } else {
            w.write(TABLE, keyed(1, None));
        }
        let end = w.write(TABLE, keyed(2, Some("b")));
        w.start().settle();
        if is_transactional {
            let abort = Marker::new(PRODUCER, TransactionNumber::new(0), Outcome::Abort);
            let stand_in = abort.to_batch(UnixMillis(-1)).unwrap();
            w.source.rewrite(TABLE, at(2), &stand_in);
        } else {
            let is_kept = |batch: &RecordBatch| batch.header().base() != Some(at(1));
            w.source.compact(TABLE, is_kept).unwrap();
        }

        let checkpoint = reversed_checkpoint(end, w.clock.wall()).unwrap();
        run(w.sink.save([(TABLE, checkpoint)].into()));
        assert!(matches!(w.start().settle()[..], [Notice::Stale { .. }]));
    }
}
