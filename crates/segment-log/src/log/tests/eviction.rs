//! What stays in the page cache.

use rivven_core_types::OpenMode;

use crate::tests::*;

/// Which of six segments of 8 MiB are cached once `append` has written them.
fn cached(append: impl Fn(&mut SegmentLog, &RecordBatch)) -> Vec<bool> {
    let vfs = MemVfs::new();
    let long = batch(1, &vec![1; 512 << 10], 0);
    let config = SegmentLogConfig {
        segment_bytes: 16 * long.bytes().len() as u64,
        ..config()
    };
    let store = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config).unwrap();
    let (mut log, _) = store.open_log(partition()).unwrap();
    log.assign_epoch(e(0), o(0)).unwrap();
    for base in 0..90 {
        append(&mut log, &long.restamped(o(base), e(0)));
    }
    flush(&mut log);
    let is_cached = |path: PathBuf| vfs.open(&path, OpenMode::Read).unwrap().is_at_hand(0);
    segment_files(&vfs).into_iter().map(is_cached).collect()
}

#[test]
fn only_old_unread_follower_data_is_evicted() {
    let copied = cached(|log, batch| {
        log.append_replicated_batch(batch).unwrap();
    });
    assert_eq!(copied, [false, false, true, true, true, true]);
    let led = cached(|log, batch| {
        log.append_as_leader(e(0), batch).unwrap();
    });
    assert_eq!(led, [true; 6]);
    let read = cached(|log, batch| {
        let at = log.append_replicated_batch(batch).unwrap();
        log.read(at.base, at.end, 1).unwrap();
    });
    assert_eq!(read, [true; 6]);
}

#[test]
fn an_upload_evicts_only_what_is_far_from_the_log_end() {
    let uploaded = cached(|log, batch| {
        log.append_as_leader(e(0), batch).unwrap();
        if log.log_end() == o(90) {
            flush(log);
            let evictions = (0..90).filter_map(|at| log.evict_behind(o(at), 1 << 20));
            evictions.for_each(|evict| evict());
        }
    });
    assert_eq!(uploaded, [false, false, true, true, true, true]);
}
