//! Batches above the default size limit.

use rivven_core_types::limits::MAX_LARGE_BATCH_BYTES;
use rivven_core_types::{OpenMode, OsVfs};

use crate::tests::*;

#[test]
fn the_largest_batch_is_stored_recovered_scrubbed_and_cut_when_torn() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let logs = SegmentLogStore::open_dir(dir.path()).unwrap();
        logs.open_log(partition()).unwrap()
    };
    let value = vec![7; MAX_LARGE_BATCH_BYTES - 74];
    let builder = BatchBuilder::new(0).record(0, None, Some(&value));
    let large = builder.build_within(usize::MAX).unwrap();
    assert_eq!(large.bytes().len(), MAX_LARGE_BATCH_BYTES);
    assert!(builder.build().is_err());

    open().0.append_batch(&large).unwrap();
    let (mut log, cut) = open();
    let read = log.read(o(0), o(1), 1).unwrap().bytes;
    assert!(cut == 0 && read[21..] == large.bytes()[21..]);
    assert_eq!(
        (log.batch_bytes(o(0)), log.batch_bytes(o(1))),
        (Some(read.len()), None)
    );
    assert_eq!((log.begin_scrub(1).unwrap().job)().unwrap().next, o(1));

    // A torn write of more than the default limit, whose record is itself a batch.
    let inner = at(1, 0, 1);
    let value = [&value[..2 << 20], inner.bytes(), &[7; 100]].concat();
    let builder = BatchBuilder::new(0).record(0, None, Some(&value));
    log.append_batch(&builder.build_within(usize::MAX).unwrap())
        .unwrap();
    let path = log.segments()[0].file.path().to_owned();
    drop(log);
    let file = OsVfs.open(&path, OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() - 50).unwrap();
    let (log, cut) = open();
    assert!(log.log_end() == o(1) && cut > 2 << 20);
}
