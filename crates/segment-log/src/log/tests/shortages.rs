//! A shortage of file descriptors or disk space, at every call that can meet one.

use std::io;
use std::sync::Mutex;

use rivven_core_types::{
    CleaningProgress, DiskRoom, Durability, LogConfig, LogStore, OpenMode, Rng, Shortage, VfsFile,
};

use crate::tests::compaction::{keyed, request, rows};
use crate::tests::*;

/// The resource that runs out, and how many more calls get it.
#[derive(Debug, Clone, Default)]
struct Supply(Arc<Mutex<Option<(Shortage, usize)>>>);

impl Supply {
    fn set(&self, left: Option<(Shortage, usize)>) {
        *self.0.lock().unwrap() = left;
    }

    fn take(&self, needed: Shortage) -> io::Result<()> {
        match &mut *self.0.lock().unwrap() {
            Some((Shortage::Descriptors, 0)) if needed == Shortage::Descriptors => {
                Err(io::Error::from_raw_os_error(24))
            }
            Some((Shortage::Space, 0)) if needed == Shortage::Space => {
                Err(io::ErrorKind::StorageFull.into())
            }
            Some((scarce, left)) if *scarce == needed => {
                *left -= 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// A disk on which directories need descriptors too, renames need space, and a write without space
/// is cut short.
#[derive(Debug, Clone, Default)]
struct Scarce {
    vfs: MemVfs,
    supply: Supply,
    /// The size from which [`Vfs::room`] subtracts the log's files.
    capacity: Arc<Mutex<Option<u64>>>,
}

impl Scarce {
    fn store(&self) -> SegmentLogStore {
        SegmentLogStore::open(DIR, Arc::new(self.clone()), config()).unwrap()
    }

    fn used(&self) -> u64 {
        let length = |path: &PathBuf| self.vfs.open(path, OpenMode::Read).unwrap().len().unwrap();
        segment_files(&self.vfs).iter().map(length).sum()
    }
}

impl Vfs for Scarce {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        self.supply.take(Shortage::Descriptors)?;
        if mode == OpenMode::CreateNew {
            self.supply.take(Shortage::Space)?;
        }
        Ok(Arc::new(ScarceFile(
            self.vfs.open(path, mode)?,
            self.supply.clone(),
        )))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.supply.take(Shortage::Space)?;
        self.vfs.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.vfs.remove_file(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.supply.take(Shortage::Space)?;
        self.vfs.create_dir_all(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.vfs.remove_dir_all(path)
    }
    fn read_dir(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.supply.take(Shortage::Descriptors)?;
        self.vfs.read_dir(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.vfs.exists(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.supply.take(Shortage::Descriptors)?;
        self.vfs.sync_dir(path)
    }
    fn room(&self, _path: &Path) -> io::Result<Option<DiskRoom>> {
        let room = |total: u64| DiskRoom {
            free: total - self.used(),
            total,
        };
        Ok(self.capacity.lock().unwrap().map(room))
    }
}

#[derive(Debug)]
struct ScarceFile(Arc<dyn VfsFile>, Supply);

impl VfsFile for ScarceFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        if offset + buffer.len() as u64 > self.0.len()?
            && let Err(error) = self.1.take(Shortage::Space)
        {
            self.0.write_all_at(&buffer[..buffer.len() / 2], offset)?;
            return Err(error);
        }
        self.0.write_at(buffer, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}

type Step = fn(&mut dyn ReplicaLog) -> Result<(), LogError>;

/// Appends and flushes batches with two alternating keys, until the log ends at `end`.
fn write_to(log: &mut dyn ReplicaLog, epoch: i32, end: i64) -> Result<(), LogError> {
    let one = |at: i64| keyed(at, &[(u8::from(at % 2 == 0), Some(1))]).restamped(o(at), e(epoch));
    log.append_replicated_batches(&Vec::from_iter((log.log_end().get()..end).map(one)))?;
    match log.begin_flush() {
        Some(ticket) => log.finish_flush(ticket.end, ticket.generation, ticket.job.run()),
        None => Ok(()),
    }
}

fn clean(log: &mut dyn ReplicaLog) -> Result<(), LogError> {
    let request = request(log, 100);
    if let Some(mut job) = log.begin_cleaning(&request) {
        while job.step(100).is_some()
            || log.install_cleaned(&mut *job, request.now)? == CleaningProgress::Running
        {}
    }
    match log.cleaned_to() {
        Offset::ZERO => Err(LogError::NoSpace(io::Error::other(
            "the cleaning has failed",
        ))),
        _ => Ok(()),
    }
}

/// Each step has the same result if it is repeated.
const SCRIPT: [Step; 12] = [
    |log| write_to(log, 0, 6),
    |log| write_to(log, 1, 15),
    |log| log.truncate_to(o(5)).map(drop),
    |log| log.assign_epoch(e(2), o(5)),
    |log| write_to(log, 2, 14),
    |log| {
        log.configure(
            &LogConfig {
                segment_bytes: 400,
                ..LogConfig::default()
            },
            Durability::Replicated,
        )
    },
    |log| write_to(log, 2, 18),
    |log| log.trim_start(o(6)),
    clean,
    |log| log.trim_start(o(18)),
    |log| log.reset_for_copy(o(18), o(40)),
    |log| write_to(log, 3, 20),
];

fn state(log: &dyn ReplicaLog) -> impl PartialEq + std::fmt::Debug + use<> {
    let offsets = [log.log_start(), log.durable_end(), log.tombstone_horizon()];
    (offsets, log.last_epoch(), everything(log))
}

#[test]
fn a_shortage_at_any_call_only_delays_a_change() {
    for (number, step) in SCRIPT.into_iter().enumerate() {
        let before = || {
            let disk = Scarce::default();
            let store = disk.store();
            store.remember_stored().unwrap();
            let mut log = store.open(partition()).unwrap().log;
            SCRIPT[..number]
                .iter()
                .for_each(|step| step(&mut *log).unwrap());
            (disk, log)
        };
        let (_, mut log) = before();
        step(&mut *log).unwrap();
        let expected = state(&*log);
        for scarce in [Shortage::Descriptors, Shortage::Space] {
            for calls in 0.. {
                let (disk, mut log) = before();
                let at = format!("step {number}, {scarce:?} for {calls} calls");
                disk.supply.set(Some((scarce, calls)));
                let outcomes = [step(&mut *log), step(&mut *log), log.resume()];
                let errors = Vec::from_iter(outcomes.iter().filter_map(|o| o.as_ref().err()));
                assert!(errors.iter().all(|e| e.is_shortage()), "{at}: {errors:?}");
                disk.supply.set(None);
                contents(&*log, log.log_end()).expect(&at);
                let crashed = disk.vfs.copy().lose_power(&mut Rng::new(calls as u64));
                open(&crashed).0.verify().expect(&at);

                step(&mut *log).and_then(|()| log.resume()).expect(&at);
                assert_eq!(state(&*log), expected, "{at}");
                drop(log);
                let vfs = disk.vfs.lose_power(&mut Rng::new(calls as u64));
                let (log, cut) = open(&vfs);
                assert_eq!(state(&log), expected, "{at}");
                // Only a log with `durability=replicated` reports a possible loss.
                assert_eq!(cut, u64::from(number >= 5), "{at}");
                assert_eq!(
                    store(&vfs).remembered().unwrap(),
                    Some([partition()].into()),
                    "{at}"
                );
                if errors.is_empty() {
                    assert!(calls > 0, "{at}");
                    break;
                }
            }
        }
    }
}

#[test]
fn a_full_disk_is_cleaned_from_the_segments_whose_remainder_fits() {
    let disk = Scarce::default();
    let (mut log, _) = disk.store().open_log(partition()).unwrap();
    // Three records of the first segment stay, and none of the second.
    for key in [1, 2, 3, 9, 9, 9, 9, 9, 9, 9] {
        log.append_batch(&keyed(0, &[(key, Some(1))])).unwrap();
    }
    log.flush().unwrap();
    let mut request = request(&log, 100);
    request.is_disk_short = true;
    request.config = request.config.with_min_dirty_ratio(1.0);
    let mut clean_with = |free: Option<u64>| {
        if let Some(free) = free {
            *disk.capacity.lock().unwrap() = Some(disk.used() + free);
        }
        let is_done = log.compact(&request).unwrap() == CleaningProgress::Done;
        (is_done, Vec::from_iter(rows(&log).iter().map(|row| row.0)))
    };
    assert_eq!(clean_with(Some(0)), (false, Vec::from_iter(0..10)));
    assert_eq!(clean_with(Some(100)), (false, vec![0, 1, 2, 3, 9]));
    assert_eq!(clean_with(None), (true, vec![0, 1, 2, 9]));

    log.append_batch(&keyed(0, &[(9, Some(1))])).unwrap();
    request.committed = log.flush().unwrap();
    assert!(log.cleaning_due(&request).is_some(), "whatever the ratio");
}

#[test]
fn a_corrupt_log_on_a_full_disk_loses_only_the_segments_that_were_replaced() {
    let disk = Scarce::default();
    let store = disk.store();
    fill(&mut store.open_log(partition()).unwrap().0, 0, 12);
    let set_free = |free| *disk.capacity.lock().unwrap() = Some(disk.used() + free);
    set_free(100);
    let now = rivven_core_types::UnixMillis(7);
    store.kept().keep_corrupt(partition(), now).unwrap();
    let _replacement = store.open_log(partition()).unwrap();
    let [kept] = store.kept().list().unwrap().try_into().unwrap();
    let left = |free, replaced_to| {
        set_free(free);
        store.kept().make_room(&kept, o(replaced_to)).unwrap();
        let segments = crate::segment::Segment::list(&disk.vfs, &kept.path).unwrap();
        Vec::from_iter(segments.iter().map(|(base, _)| base.get()))
    };
    assert_eq!(left(1 << 20, 24), [0, 8, 16]);
    assert_eq!(left(100, 7), [0, 8, 16]);
    assert_eq!(left(100, 15), [8, 16]);
    assert_eq!(left(100, 24), [16]);
}
