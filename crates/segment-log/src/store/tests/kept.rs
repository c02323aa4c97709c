//! Logs that are set aside, and truncated records.

use rivven_core_types::{LogStore, OpenMode, Rng, UnixMillis};

use crate::KeptReason;
use crate::tests::*;

fn written(vfs: &MemVfs) -> (SegmentLogStore, Vec<u8>) {
    let logs = store(vfs);
    logs.remember_stored().unwrap();
    let mut log = logs.open(partition()).unwrap().log;
    fill(&mut *log, 0, 9);
    flush(&mut *log);
    (logs, everything(&*log))
}

#[test]
fn a_log_that_is_set_aside_returns_whole_at_the_next_start_unless_it_has_a_time() {
    for since in [None, Some(UnixMillis(7))] {
        let vfs = MemVfs::new();
        let (logs, records) = written(&vfs);
        let path = logs.kept().set_aside(partition(), since).unwrap().unwrap();
        assert_eq!(logs.list().unwrap(), []);
        assert_eq!(logs.remembered().unwrap().unwrap().len(), 0);
        let [kept] = &logs.kept().list().unwrap()[..] else {
            panic!("one log was set aside");
        };
        let found = (kept.partition, kept.reason, kept.since, &kept.path);
        assert_eq!(found, (partition(), KeptReason::SetAside, since, &path));

        let vfs = vfs.lose_power(&mut Rng::new(1));
        let left = store(&vfs).kept().list().unwrap();
        assert_eq!(left.len(), usize::from(since.is_some()));
        if since.is_some() {
            let original = Path::new(DIR).join(partition().to_string());
            vfs.rename(&path, &original).unwrap();
        }
        assert_eq!(everything(&open(&vfs).0), records);
    }
}

#[test]
fn truncated_records_survive_a_power_loss_and_the_removal_of_their_log() {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    let is_kept = logs.keep_truncated(partition(), UnixMillis(7), o(4), &records);
    assert!(is_kept.unwrap());
    logs.remove(partition()).unwrap();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    let logs = store(&vfs);
    let kept = logs.kept().list().unwrap().remove(0);
    let expected = (KeptReason::Truncated, Some(UnixMillis(7)));
    assert_eq!((kept.reason, kept.since), expected);
    let file = kept.path.join("00000000000000000004.log");
    assert_eq!(vfs.read_file(&file, 1 << 20).unwrap(), records);
    logs.kept().delete(&kept).unwrap();
    assert_eq!(logs.kept().list().unwrap(), []);
}

#[test]
fn an_interrupted_copy_of_truncated_records_is_deleted_at_the_next_start() {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    for time in [7, 8] {
        let is_kept = logs.keep_truncated(partition(), UnixMillis(time), o(4), &records);
        assert!(is_kept.unwrap());
    }
    let [whole, interrupted] = &logs.kept().list().unwrap()[..] else {
        panic!("two copies were made");
    };
    let file = interrupted.path.join("00000000000000000004.log");
    vfs.rename(&file, &file.with_extension("tmp")).unwrap();
    vfs.sync_dir(&interrupted.path).unwrap();

    let vfs = vfs.lose_power(&mut Rng::new(1));
    assert_eq!(
        store(&vfs).kept().list().unwrap(),
        std::slice::from_ref(whole)
    );
}

#[test]
fn a_corrupt_log_is_kept_beside_its_replacement() {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    let half_cleaned = "00000000000000000000.tmp";
    let dir = Path::new(DIR).join(partition().to_string());
    drop(
        vfs.open(&dir.join(half_cleaned), OpenMode::CreateNew)
            .unwrap(),
    );
    vfs.sync_dir(&dir).unwrap();
    logs.kept()
        .keep_corrupt(partition(), UnixMillis(7))
        .unwrap();
    logs.remove(partition()).unwrap();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    assert_eq!(open(&vfs).0.log_end(), o(0));
    let [kept] = store(&vfs).kept().list().unwrap().try_into().unwrap();
    assert_eq!(kept.reason, KeptReason::Corrupt);
    assert!(!vfs.exists(&kept.path.join(half_cleaned)).unwrap());
    let segments = crate::segment::Segment::list(&vfs, &kept.path).unwrap();
    let bytes = segments
        .iter()
        .flat_map(|(_, path)| vfs.read_file(path, 1 << 20).unwrap());
    assert!(bytes.eq(records));
}
