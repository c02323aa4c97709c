//! Scrubbing: verification in the background.

use crate::SegmentLog;
use crate::tests::*;

fn scrub_all(log: &mut SegmentLog) -> Result<usize, LogError> {
    let mut pieces = 0;
    for _ in 0..40 {
        let Some(ticket) = log.begin_scrub(100) else {
            break;
        };
        pieces += 1;
        log.finish_scrub(ticket.generation, (ticket.job)())?;
    }
    Ok(pieces)
}

#[test]
fn verification_finds_a_flipped_bit_in_a_closed_segment() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    assert!(log.begin_scrub(100).is_none());
    fill(&mut log, 0, 12);
    assert!(log.begin_scrub(100).is_none(), "not durable yet");
    flush(&mut log);
    assert_eq!(scrub_all(&mut log).unwrap(), 40);
    let second = &segment_files(&vfs)[1];
    vfs.flip_bit(second, 90, 3).unwrap();
    let found = scrub_all(&mut log);
    assert!(matches!(found, Err(LogError::Corrupt { .. })), "{found:?}");
}

/// For most partitions, the active segment is the only one.
#[test]
fn verification_finds_a_flipped_bit_in_what_is_durable_of_the_active_segment() {
    let (vfs, mut log) = filled(0, 2);
    flush(&mut log);
    let durable = usize::try_from(log.size_bytes()).unwrap();
    fill(&mut log, 0, 1);
    let [active] = segment_files(&vfs).try_into().unwrap();
    vfs.flip_bit(&active, durable + 70, 3).unwrap();
    assert_eq!(scrub_all(&mut log).unwrap(), 40);
    flush(&mut log);
    let found = scrub_all(&mut log);
    assert!(matches!(found, Err(LogError::Corrupt { .. })), "{found:?}");
}

#[test]
fn verification_comes_back_to_old_records_of_a_log_that_keeps_growing() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    let piece = |log: &mut SegmentLog| {
        fill(log, 0, 1);
        flush(log);
        let ticket = log.begin_scrub(1_000).unwrap();
        log.finish_scrub(ticket.generation, (ticket.job)())
    };
    piece(&mut log).unwrap();
    vfs.flip_bit(&segment_files(&vfs)[0], 70, 3).unwrap();
    assert!(matches!(piece(&mut log), Err(LogError::Corrupt { .. })));
}

/// Scrubbing must not stop at deleted records, or it would never verify the later ones.
#[test]
fn corruption_below_the_log_start_hides_none_above_it() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    let files = segment_files(&vfs);
    let base = crate::segment::Segment::parse_name(&files[1]).unwrap();
    let half = vfs.read_file(&files[1], 1 << 20).unwrap().len() / 2;
    log.trim_start(o(base.get() + 2)).unwrap();
    vfs.flip_bit(&files[1], 90, 3).unwrap();
    let mut furthest = None;
    for _ in 0..40 {
        let ticket = log.begin_scrub(100).unwrap();
        log.finish_scrub(ticket.generation, (ticket.job)()).unwrap();
        furthest = furthest.max(log.scrubber.scrubbed().map(|to| to.next));
    }
    assert_eq!(furthest, Some(log.log_end()));
    vfs.flip_bit(&files[1], half + 90, 3).unwrap();
    let found = scrub_all(&mut log);
    assert!(matches!(found, Err(LogError::Corrupt { .. })), "{found:?}");
}

#[test]
fn corruption_in_records_deleted_meanwhile_is_not_reported() {
    let (vfs, mut log) = filled(0, 12);
    flush(&mut log);
    let ticket = log.begin_scrub(1_000).unwrap();
    vfs.flip_bit(&segment_files(&vfs)[0], 90, 3).unwrap();
    let outcome = (ticket.job)();
    assert!(outcome.is_err());
    log.trim_start(log.log_end()).unwrap();
    log.finish_scrub(ticket.generation, outcome).unwrap();
}

#[test]
fn verification_finds_a_flipped_bit_that_no_checksum_covers() {
    // Base offset, length, leader epoch and magic byte.
    for byte in 0..17 {
        let (vfs, mut log) = filled(0, 12);
        flush(&mut log);
        vfs.flip_bit(&segment_files(&vfs)[1], byte, 0).unwrap();
        let found = scrub_all(&mut log);
        assert!(
            matches!(found, Err(LogError::Corrupt { .. })),
            "{byte}: {found:?}"
        );
    }
}

#[test]
fn verification_leaves_the_page_cache_as_it_was() {
    let (vfs, mut log) = filled(0, 2);
    flush(&mut log);
    let file = log.segments()[0].file.opened().unwrap();
    for is_cached in [true, false] {
        (log.begin_scrub(1 << 20).unwrap().job)().unwrap();
        assert_eq!(file.is_at_hand(0), is_cached);
        vfs.drop_caches();
    }
}
