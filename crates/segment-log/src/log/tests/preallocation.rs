//! Preallocation, on the real file system.
#![cfg(target_os = "linux")]

use std::os::unix::fs::MetadataExt as _;

use rivven_core_types::OsVfs;

use crate::tests::*;

#[test]
fn preallocated_blocks_are_invisible_and_released_when_the_segment_is_closed_or_idle() {
    for becomes_idle in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let store = SegmentLogStore::open(dir.path(), Arc::new(OsVfs), Default::default());
            store.unwrap().open_log(partition()).unwrap()
        };
        let (mut log, _) = open();
        log.assign_epoch(e(0), o(0)).unwrap();
        let path = log.segments[0].file.path().to_owned();
        let spare = || {
            let file = std::fs::metadata(&path).unwrap();
            (file.blocks() * 512).saturating_sub(file.len())
        };
        let long = batch(1, &vec![1; 512 << 10], 0);
        while spare() < 2 << 20 {
            log.append_as_leader(e(0), &long).unwrap();
            assert!(log.size_bytes() < 32 << 20, "nothing is preallocated");
        }
        flush(&mut log);
        let (reopened, cut) = open();
        assert_eq!((reopened.log_end(), cut), (log.log_end(), 0));
        if becomes_idle {
            log.prepare_for_idle();
        } else {
            log.roll().unwrap();
        }
        assert!(spare() < 64 << 10, "{}", spare());
        log.verify().unwrap();
    }
}
