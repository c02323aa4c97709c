//! The copy of records.

use super::*;
use crate::partition::checkpoint::Checkpoint;
use crate::partition::copy::{PartitionCopy, Step, Timing};

fn diverged() -> Notice {
    Notice::Diverged {
        topic: name("input"),
        partition: 0,
    }
}

#[test]
fn a_large_batch_and_a_high_start_keep_their_offsets_and_bytes() {
    let w = World::new();
    w.write(INPUT, records(1, &"x".repeat(2 << 20)));
    w.source.delete_records(OUTPUT, at(5 << 31)).unwrap();
    w.write(OUTPUT, records(10, "a"));
    w.source.delete_records(OUTPUT, at((5 << 31) + 4)).unwrap();
    let limits = CopierConfig {
        max_bytes: 1_000,
        max_rate: None,
    };
    assert_eq!(w.start_with(LinkConfig::default(), limits).settle(), []);
    w.assert_equal(INPUT);
    w.assert_equal(OUTPUT);
}

#[test]
fn the_start_follows_an_idle_source_and_a_lost_range_is_reported() {
    let w = World::new();
    w.write(INPUT, records(10, "a"));
    let mut link = w.start();
    link.settle();
    w.source.delete_records(INPUT, at(10)).unwrap();
    assert_eq!(link.settle(), []);
    w.assert_equal(INPUT);

    w.write(INPUT, records(5, "b"));
    w.source.delete_records(INPUT, at(15)).unwrap();
    let lost = [Notice::Overtaken {
        topic: name("input"),
        partition: 0,
        offsets: at(10)..at(15),
    }];
    assert_eq!(link.settle(), lost);
    assert_eq!(w.start().settle(), lost, "it outlives a restart");
    w.assert_equal(INPUT);
}

#[test]
fn a_lost_range_inside_one_batch_is_reported() {
    let w = World::new();
    w.start().settle();
    w.write(INPUT, records(10, "a"));
    w.source.delete_records(INPUT, at(5)).unwrap();
    let (topic, offsets) = (name("input"), at(0)..at(5));
    assert_eq!(
        w.start().settle(),
        [Notice::Overtaken {
            topic,
            partition: 0,
            offsets
        }]
    );
}

#[test]
fn a_source_from_a_snapshot_stops_the_copy_although_its_epochs_agree() {
    for sizes in [&[4][..], &[4, 2], &[2, 2, 2]] {
        let w = World::new();
        w.write(INPUT, records(4, "lost"));
        w.start().settle();
        let w = World {
            sink: w.sink,
            ..World::new()
        };
        for size in sizes {
            w.write(INPUT, records(*size, "new"));
        }
        assert_eq!(w.start().settle(), [diverged()]);
        assert_eq!(w.log(INPUT).end, at(4));
    }
}

#[test]
fn a_failed_read_does_not_skip_the_comparison_of_the_last_batch() {
    for seed in 0..20 {
        let w = World::new();
        w.write(INPUT, records(4, "lost"));
        w.start().settle();
        let w = World {
            sink: w.sink,
            ..World::new()
        };
        w.write(INPUT, records(4, "new"));
        w.write(INPUT, records(4, "new"));
        w.sink.fail(20, seed);
        w.start().settle();
        assert_eq!(w.log(INPUT).end, at(4), "{seed}");
    }
}

#[test]
fn a_source_that_loses_records_never_destroys_the_copy() {
    let w = World::new();
    w.write(INPUT, records(5, "kept"));
    w.write(INPUT, records(5, "lost"));
    w.source.put_group(group("job", INPUT, 10));
    let mut link = w.start();
    link.settle();
    let copy = w.sink.batches(INPUT).unwrap();
    assert_eq!(run(link.link.resync("input", 0)), Ok(None));
    assert!(run(link.link.resync("input", 1)).is_err());

    w.source.elect(INPUT, at(5)).unwrap();
    for id in [INPUT, INPUT, OUTPUT] {
        w.write(id, records(5, "new"));
    }
    assert_eq!(link.settle(), [diverged()]);
    assert_eq!(w.sink.batches(INPUT).unwrap(), copy);
    w.assert_equal(OUTPUT);

    assert_eq!(run(link.link.resync("input", 0)), Ok(Some(at(5))));
    assert_eq!(w.sink.committed("job", INPUT), Some(at(5)));
    assert_eq!(w.sink.set_aside(INPUT).unwrap(), copy[1..]);
    assert_eq!(link.settle(), []);
    w.assert_equal(INPUT);
}

#[test]
fn a_loss_before_the_remembered_epochs_copies_the_log_again() {
    let w = World::new();
    for _ in 0..20 {
        w.write(INPUT, records(1, "a"));
        w.source.elect(INPUT, Offset::MAX).unwrap();
    }
    let mut link = w.start();
    assert_eq!(link.settle(), []);
    w.source.elect(INPUT, at(3)).unwrap();
    assert_eq!(link.settle(), [diverged()]);
    assert_eq!(run(link.link.resync("input", 0)), Ok(Some(at(0))));
    link.settle();
    w.assert_equal(INPUT);
}

#[test]
fn a_copy_that_may_have_missed_a_tombstone_stops() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("a")));
    let mut link = w.start();
    link.settle();
    w.clock.advance(2 * DAY);
    w.write(TABLE, keyed(2, Some("b")));
    assert_eq!(link.settle(), [], "nothing was removed during this pause");

    w.write(TABLE, keyed(1, None));
    w.write(TABLE, keyed(2, Some("c")));
    w.clock.advance(2 * DAY);
    w.source.compact(TABLE, |_| false).unwrap();
    assert_eq!(
        link.settle(),
        [Notice::Stale {
            topic: name("table"),
            partition: 0
        }]
    );
    assert_eq!(run(link.link.resync("table", 0)), Ok(Some(at(0))));
    assert_eq!(link.settle(), []);
    w.assert_equal(TABLE);
}

#[test]
fn a_copy_that_has_kept_up_is_not_stale_after_a_restart() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("a")));
    let mut link = w.start();
    for _ in 0..30 {
        link.settle();
        w.clock.advance(DAY / 10);
    }
    w.write(TABLE, keyed(1, Some("b")));
    w.write(TABLE, keyed(1, Some("c")));
    w.source.compact(TABLE, |_| false).unwrap();
    assert_eq!(w.start().settle(), []);
    w.assert_equal(TABLE);
}

#[test]
fn the_rate_is_bounded_and_shared() {
    let w = World::new();
    for id in [INPUT, OUTPUT].repeat(50) {
        w.write(id, records(1, &"x".repeat(930)));
    }
    assert_eq!(w.source.batches(INPUT).unwrap()[0].bytes().len(), 1_000);
    let limits = CopierConfig {
        max_rate: 500.try_into().ok(),
        ..CopierConfig::default()
    };
    let mut link = w.start_with(LinkConfig::default(), limits);
    link.settle();
    assert_eq!(
        [INPUT, OUTPUT].map(|id| link.progress(id).lag),
        [Some(45); 2]
    );
}

#[test]
fn an_unreadable_checkpoint_stops_its_partition_until_a_resync() {
    let w = World::new();
    w.write(INPUT, records(5, "a"));
    w.start().settle();
    run(w.sink.save([(INPUT, Bytes::from_static(&[9]))].into()));
    let mut link = w.start();
    assert!(
        link.settle()[0]
            .to_string()
            .contains("checkpoint is unreadable")
    );
    assert_eq!(run(link.link.resync("input", 0)), Ok(Some(at(0))));
    assert_eq!(link.settle(), []);
    w.assert_equal(INPUT);
}

/// What a copy that ends at offset 5 does with these bytes.
fn take(bytes: &[u8], source_end: Offset) -> Result<Step, MirrorError> {
    let log = LocalLog::new(at(5), at(5), at(5), Bytes::new());
    let source = Bounds::new(LeaderEpoch::new(0), at(0), source_end, source_end);
    let timing = Timing {
        asked: UnixMillis(0),
        answered: UnixMillis(0),
    };
    let fetched = Fetched::new(at(0), source_end, Bytes::copy_from_slice(bytes));
    PartitionCopy::resume(&log, Checkpoint::default(), source).take(fetched, timing, DAY)
}

#[test]
fn unusable_bytes_are_refused() {
    let batch = |base| {
        records(1, "a")
            .build()
            .unwrap()
            .restamped(at(base), LeaderEpoch::new(0))
            .bytes()
            .to_vec()
    };
    let error = |bytes: &[u8], end| take(bytes, end).unwrap_err().to_string();
    let mut damaged = batch(6);
    damaged[65] ^= 1;
    assert!(error(&damaged, at(9)).contains("CRC"));
    assert!(error(&[1; 40], at(9)).contains("magic byte 1"));
    assert!(error(&batch(9), at(9)).contains("beyond its high watermark"));
    assert!(error(&batch(1 << 60), Offset::MAX).contains("too far"));
    let step = take(&[batch(5), damaged].concat(), at(9)).unwrap();
    assert_eq!(step.append.unwrap().batches.len(), 1);
}

#[test]
fn a_batch_without_a_leader_epoch_is_copied() {
    let converted = records(1, "a")
        .build()
        .unwrap()
        .restamped(at(5), LeaderEpoch::new(-1));
    let step = take(converted.bytes(), at(6)).unwrap();
    assert_eq!(step.append.unwrap().batches, [converted]);
}

#[test]
fn a_gap_of_the_source_is_shortened_to_the_log_end() {
    let gap = |base| {
        RecordBatch::gap(at(base), at(8))
            .unwrap()
            .restamped(at(base), LeaderEpoch::new(0))
    };
    let step = take(gap(2).bytes(), at(9)).unwrap();
    assert_eq!(step.append.unwrap().batches, [gap(5)]);
}

#[test]
fn appends_that_fail_halfway_do_not_raise_the_wait() {
    let w = World::new();
    let mut link = w.start();
    link.settle();
    for _ in 0..500 {
        w.write(INPUT, records(1, "a"));
    }
    w.sink.fail(5, 1);
    for _ in 0..100 {
        w.clock.advance(SECOND / 20);
        run(link.copier.round());
    }
    w.assert_equal(INPUT);
}

#[test]
fn a_copy_that_stops_at_lost_offsets_says_so_after_every_round() {
    let w = World::new();
    w.write(OUTPUT, transactional("aborted"));
    let lost = RecordBatch::lost(at(1), at(2)).unwrap();
    w.source.produce(OUTPUT, &lost).unwrap();
    w.commit_transaction(OUTPUT);
    let mut link = w.start();
    link.settle();
    for _ in 0..20 {
        link.clock.advance(SECOND);
        run(link.copier.round());
        assert!(link.progress(OUTPUT).error.is_some());
    }
    assert_eq!(w.log(OUTPUT).end, at(1));
}
