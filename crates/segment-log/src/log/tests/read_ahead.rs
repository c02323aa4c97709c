use crate::tests::*;

#[test]
fn a_read_that_would_wait_for_the_disk_is_made_by_a_job_first() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    let end = log.log_end();
    let ahead = |log: &SegmentLog, from| log.read_ahead(from, 300);
    assert!(ahead(&log, o(39)).is_none(), "just written");
    assert!(ahead(&log, end).is_none(), "nothing there");
    vfs.drop_caches();
    let first = segment_files(&vfs).remove(0);
    let file = vfs.open(&first, rivven_core_types::OpenMode::Read).unwrap();
    ahead(&log, o(3)).unwrap()();
    assert!(file.is_at_hand(0));
    let slice = log.read(o(3), end, 100).unwrap();
    assert!(
        ahead(&log, slice.next).is_none(),
        "a reader goes on in memory"
    );
    vfs.drop_caches();
    assert!(
        ahead(&log, slice.next).is_some(),
        "and waits where it was dropped"
    );
}
