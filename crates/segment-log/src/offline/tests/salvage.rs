//! The salvage of a corrupt log.

use rivven_core_types::transaction::Outcome;
use rivven_core_types::{OpenMode, Rng, UnixMillis, split_stored_batches};

use crate::Salvage;
use crate::tests::transactions::{committed_rows, data, marker};
use crate::tests::*;

fn plan(vfs: &MemVfs) -> Result<Salvage, LogError> {
    Salvage::plan(vfs, Path::new(DIR), partition())
}

/// Salvages the log, and returns the lost offsets.
fn salvage(vfs: &MemVfs) -> Vec<i64> {
    let found = plan(vfs).unwrap();
    let lost = found
        .damage()
        .flat_map(|d| d.lost.start.get()..d.lost.end.get());
    let lost = lost.collect();
    found.apply(vfs, UnixMillis(1)).unwrap();
    assert_eq!(plan(vfs).unwrap().damage().count(), 0);
    lost
}

/// The batches with records.
fn batches(vfs: &MemVfs) -> Vec<RecordBatch> {
    let mut all = split_stored_batches(everything(&open(vfs).0).into()).unwrap();
    all.retain(|batch| !batch.header().is_salvaged());
    all
}

fn overwrite(vfs: &MemVfs, segment: usize, at: usize, bytes: &[u8]) {
    let file = vfs
        .open(&segment_files(vfs)[segment], OpenMode::ReadWrite)
        .unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
    file.sync_data().unwrap();
}

/// Three segments of four batches, each of two records and 95 bytes. Epoch 1 starts at offset 12.
fn three_segments() -> MemVfs {
    let (vfs, mut log) = filled(0, 6);
    fill(&mut log, 1, 6);
    flush(&mut log);
    assert_eq!(segment_files(&vfs).len(), 3);
    vfs
}

fn log_of(batches: &[RecordBatch]) -> MemVfs {
    let (vfs, mut log) = filled(0, 0);
    for batch in batches {
        log.append_as_leader(e(0), batch).unwrap();
    }
    flush(&mut log);
    vfs
}

#[test]
fn a_flipped_bit_anywhere_costs_at_most_its_batch() {
    let intact = three_segments();
    let all = batches(&intact);
    for byte in 0..12 * 95 {
        let (vfs, mut expected) = (intact.copy(), all.clone());
        let bit = u8::try_from(byte % 8).unwrap();
        vfs.flip_bit(&segment_files(&vfs)[byte / 380], byte % 380, bit)
            .unwrap();
        let mut lost = Vec::new();
        if byte % 95 >= 17 {
            let base = expected.remove(byte / 95).header().base_offset;
            lost = vec![base, base + 1];
        }
        assert_eq!(salvage(&vfs), lost, "byte {byte}");
        assert_eq!(batches(&vfs), expected, "byte {byte}");
        let (log, cut_bytes) = open(&vfs);
        assert!(log.log_end() == o(24) && cut_bytes > 0, "byte {byte}");
    }
}

#[test]
fn a_follower_copies_a_log_that_lost_the_start_of_an_epoch_and_its_end() {
    let vfs = three_segments();
    overwrite(&vfs, 1, 100, &[0; 150]);
    overwrite(&vfs, 2, 285, &[0; 95]);
    assert_eq!(salvage(&vfs), [10, 11, 12, 13, 22, 23]);
    let (mut log, _) = open(&vfs);
    fill(&mut log, 2, 1);
    let (mut follower, _) = open(&MemVfs::new());
    let copied = split_stored_batches(everything(&log).into()).unwrap();
    follower.append_replicated_batches(&copied).unwrap();
    assert_eq!(everything(&follower), everything(&log));
    assert_eq!(follower.epoch_end(e(0)), log.epoch_end(e(0)));
}

#[test]
fn a_missing_segment_and_a_shortened_one_become_gaps() {
    let vfs = three_segments();
    let files = segment_files(&vfs);
    vfs.remove_file(&files[1]).unwrap();
    vfs.open(&files[2], OpenMode::ReadWrite)
        .unwrap()
        .set_len(300)
        .unwrap();
    assert_eq!(salvage(&vfs), Vec::from_iter((8..16).chain(22..24)));
    assert_eq!(batches(&vfs).len(), 7);
}

#[test]
fn a_batch_inside_a_record_does_not_become_part_of_the_log() {
    let inner = at(1, 0, 1);
    let outer = BatchBuilder::new(0).record(0, None, None);
    let outer = outer.record(0, None, Some(inner.bytes())).build().unwrap();
    for ends_the_batch in [false, true] {
        let vfs = log_of(&[outer.clone(), at(2, 0, 1)]);
        if ends_the_batch {
            // As the value of a record header does.
            overwrite(&vfs, 0, 1, &outer.bytes()[..outer.bytes().len() - 1]);
        }
        overwrite(&vfs, 0, 0, &[0xaa; 61]);
        assert_eq!(
            plan(&vfs)
                .unwrap()
                .damage()
                .next()
                .unwrap()
                .doubtful_batches,
            1
        );
        assert_eq!(salvage(&vfs), [0, 1]);
        assert_eq!(batches(&vfs), [at(2, 0, 1)]);
    }
}

#[test]
fn a_salvage_never_commits_aborted_records() {
    let record = |key| data(Some(7), &[(key, Some(1))]);
    let (abort, commit) = (marker(7, Outcome::Abort, 0), marker(7, Outcome::Commit, 0));
    let (size, marker_size) = (record(0).bytes().len(), abort.bytes().len());
    let intact = log_of(&[record(1), record(2), abort, record(3), commit]);
    for byte in 0..2 * size + marker_size {
        let vfs = intact.copy();
        vfs.flip_bit(&segment_files(&vfs)[0], byte, 0).unwrap();
        if let Err(error) = plan(&vfs) {
            assert!(error.to_string().contains("producer 7"), "{error}");
            let hides_extent = (size + 23..size + 61).contains(&byte);
            assert!(hides_extent || byte >= 2 * size + 17, "byte {byte}");
            continue;
        }
        salvage(&vfs);
        let rows = committed_rows(&open(&vfs).0, o(5), 1_000);
        assert_eq!(rows, [(3, 3, Some(1))], "byte {byte}");
    }
}

#[test]
fn a_producer_snapshot_stays_unless_it_may_wait_for_a_lost_marker() {
    for (damaged, stays) in [(70..72, true), (0..150, false)] {
        let vfs = log_of(&[data(Some(7), &[(1, Some(1))])]);
        let (mut log, _) = open(&vfs);
        log.checkpoint(o(1), b"open");
        log.append_as_leader(e(0), &marker(7, Outcome::Abort, 0))
            .unwrap();
        flush(&mut log);
        drop(log);
        overwrite(&vfs, 0, damaged.start, &vec![0xaa; damaged.len()]);
        salvage(&vfs);
        assert_eq!(open(&vfs).0.producers().is_some(), stays);
    }
}

#[test]
fn no_producer_snapshot_waits_for_the_marker_of_records_that_an_earlier_salvage_gave_up() {
    let vfs = log_of(&[data(Some(7), &[(1, Some(1))])]);
    let (mut log, _) = open(&vfs);
    log.checkpoint(o(1), b"open");
    for batch in [marker(7, Outcome::Abort, 0), data(None, &[(2, Some(2))])] {
        log.append_as_leader(e(0), &batch).unwrap();
    }
    flush(&mut log);
    drop(log);
    overwrite(&vfs, 0, 70, &[0xaa; 2]);
    assert_eq!(salvage(&vfs), [0]);
    assert!(open(&vfs).0.producers().is_some());
    // The marker now follows a gap, which is only a header.
    overwrite(&vfs, 0, rivven_core_types::HEADER_BYTES + 70, &[0xaa; 2]);
    assert_eq!(salvage(&vfs), [1]);
    assert!(open(&vfs).0.producers().is_none());
}

#[test]
fn a_torn_tail_is_left_to_recovery_and_damaged_state_files_are_refused() {
    let vfs = three_segments();
    overwrite(&vfs, 2, 380, &at(24, 1, 2).bytes()[..70]);
    assert_eq!(
        plan(&vfs).unwrap().apply(&vfs, UnixMillis(1)).unwrap(),
        None
    );
    for name in ["epochs", "meta"] {
        vfs.flip_bit(&file(name), 12, 0).unwrap();
        let before = vfs.digest();
        assert!(matches!(plan(&vfs), Err(LogError::Corrupt { .. })));
        assert_eq!(vfs.digest(), before);
    }
}

#[test]
fn a_power_loss_at_any_step_of_a_salvage_keeps_the_originals_and_lets_it_be_repeated() {
    let damaged = three_segments();
    // Without the mark, zeros are a lost write and not damage.
    let mark = damaged.open(&file("durable-mark"), OpenMode::ReadWrite);
    mark.unwrap().sync_data().unwrap();
    overwrite(&damaged, 0, 95, &[0; 40]);
    overwrite(&damaged, 1, 80, b"rot");
    let finished = damaged.copy();
    assert_eq!(salvage(&finished), [2, 3, 8, 9]);
    let kept = Path::new(DIR).join(format!("salvaged/{}.1", partition()));
    for step in 0.. {
        let vfs = damaged.copy();
        let found = plan(&vfs).unwrap();
        vfs.blow_after(step / 8);
        if found.apply(&vfs, UnixMillis(1)).is_ok() {
            assert!(step > 80);
            break;
        }
        let vfs = vfs.lose_power(&mut Rng::new(step));
        salvage(&vfs);
        assert_eq!(batches(&vfs), batches(&finished), "step {step}");
        assert!(open(&vfs).1 > 0);
        for path in &segment_files(&damaged)[..2] {
            let copy = vfs.read_file(&kept.join(path.file_name().unwrap()), 400);
            assert_eq!(copy.unwrap(), damaged.read_file(path, 400).unwrap());
        }
    }
}
