//! Segment files that shrink or disappear under an open log, on the real file system.

use std::fs;

use rivven_core_types::{LogStore, OsVfs};

use crate::tests::*;

struct Fixture {
    dir: tempfile::TempDir,
    logs: SegmentLogStore,
    log: SegmentLog,
}

impl Fixture {
    /// A durable log of several segments.
    fn new(max_open_files: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = SegmentLogConfig {
            max_open_files,
            ..config()
        };
        let logs = SegmentLogStore::open(dir.path(), Arc::new(OsVfs), config).unwrap();
        let (mut log, _) = logs.open_log(partition()).unwrap();
        fill(&mut log, 0, 13);
        flush(&mut log);
        assert!(log.segments.len() > 3);
        Self { dir, logs, log }
    }

    fn segment(&self, index: usize) -> PathBuf {
        self.log.segments[index].file.path().to_owned()
    }

    fn active(&self) -> PathBuf {
        self.segment(self.log.segments.len() - 1)
    }

    /// One whole round of the scrubber.
    fn scrub(&mut self) -> Result<(), LogError> {
        for _ in 0..self.log.segments.len() {
            let ticket = self.log.begin_scrub(usize::MAX).unwrap();
            self.log.finish_scrub(ticket.generation, (ticket.job)())?;
        }
        Ok(())
    }

    fn append(&mut self) -> Result<(), LogError> {
        let appended = self.log.append_as_leader(e(0), &batch(1, b"v", 0));
        appended.map(|_| ())
    }
}

fn shrink(path: &Path) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(30).unwrap();
}

fn delete(path: &Path) {
    fs::remove_file(path).unwrap();
}

#[track_caller]
fn assert_corrupt<T: std::fmt::Debug>(result: Result<T, LogError>) {
    assert!(
        matches!(result, Err(LogError::Corrupt { .. })),
        "{result:?}"
    );
}

#[test]
fn a_closed_segment_that_shrinks_or_disappears_is_corruption_for_every_reader() {
    for fault in [shrink, delete] {
        let mut fixture = Fixture::new(2);
        fault(&fixture.segment(0));
        let (log, end) = (&mut fixture.log, o(26));
        assert_corrupt(contents(log, end));
        assert_corrupt(log.offset_for_timestamp(0, end));
        assert_corrupt(log.scan(o(0), &mut |_| std::ops::ControlFlow::Continue(())));
        assert_corrupt(log.truncate_to(o(2)));
    }
}

#[test]
fn the_scrubber_finds_a_segment_that_shrinks_or_disappears_whether_it_is_open_or_not() {
    for fault in [shrink, delete] {
        for max_open_files in [2, 100] {
            for is_active in [false, true] {
                let mut fixture = Fixture::new(max_open_files);
                fixture.scrub().unwrap();
                let (closed, active) = (fixture.segment(1), fixture.active());
                fault(if is_active { &active } else { &closed });
                assert_corrupt(fixture.scrub());
            }
        }
    }
}

#[test]
fn nothing_is_appended_to_an_active_segment_that_has_shrunk_or_disappeared() {
    for fault in [shrink, delete] {
        let mut fixture = Fixture::new(100);
        fault(&fixture.active());
        assert_corrupt(fixture.append());
        assert_corrupt(fixture.append());
        assert_eq!(fixture.log.log_end(), o(26));
    }
}

#[test]
fn a_log_whose_directory_has_disappeared_is_corrupt_and_can_be_replaced() {
    let mut fixture = Fixture::new(100);
    fs::remove_dir_all(fixture.dir.path().join(partition().to_string())).unwrap();
    assert_corrupt(fixture.log.assign_epoch(e(1), o(26)));
    drop(fixture.log);
    fixture.logs.remove(partition()).unwrap();
    let mut log = fixture.logs.open(partition()).unwrap().log;
    fill(&mut *log, 1, 1);
    assert_eq!(log.log_end(), o(2));
}

#[test]
fn deleting_a_segment_that_has_disappeared_is_no_failure() {
    let mut fixture = Fixture::new(2);
    delete(&fixture.segment(0));
    fixture.log.trim_start(o(20)).unwrap();
    fixture.scrub().unwrap();
    fixture.append().unwrap();
}

#[test]
fn one_piece_of_scrubbing_notices_a_missing_file_anywhere_in_the_log() {
    for fault in [shrink, delete] {
        let mut fixture = Fixture::new(100);
        fault(&fixture.segment(2));
        let ticket = fixture.log.begin_scrub(1).unwrap();
        assert_corrupt(fixture.log.finish_scrub(ticket.generation, (ticket.job)()));
    }
}

#[test]
fn a_file_that_retention_removes_during_a_piece_of_scrubbing_is_not_missed() {
    let mut fixture = Fixture::new(100);
    let ticket = fixture.log.begin_scrub(1).unwrap();
    fixture.log.trim_start(o(20)).unwrap();
    let outcome = (ticket.job)();
    fixture
        .log
        .finish_scrub(ticket.generation, outcome)
        .unwrap();
}

#[test]
fn the_scrubber_returns_to_the_start_of_a_log_that_grows_faster_than_it_reads() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    let mut grow_and_scrub = || {
        fill(&mut log, 0, 9);
        flush(&mut log);
        let ticket = log.begin_scrub(usize::MAX).unwrap();
        log.finish_scrub(ticket.generation, (ticket.job)())
    };
    grow_and_scrub().unwrap();
    vfs.flip_bit(&segment_files(&vfs)[0], 70, 0).unwrap();
    assert_corrupt((0..10).try_for_each(|_| grow_and_scrub()));
}
