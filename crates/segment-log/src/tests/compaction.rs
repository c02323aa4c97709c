//! Compaction against a model: the list of all records that were ever appended.

use std::collections::BTreeMap;

use rivven_core_types::{
    CleaningJob, CleaningProgress, CleaningRequest, CleanupConfig, LogStore, Rng, ScrubTicket,
    UnixMillis,
};

use super::*;

/// A record's offset, key and value.
pub(crate) type Row = (i64, u8, Option<u8>);

pub(crate) fn keyed(timestamp: i64, records: &[(u8, Option<u8>)]) -> RecordBatch {
    let add = |builder: BatchBuilder, (key, value): &(u8, Option<u8>)| {
        let value = value.map(|value| [value; 20]);
        builder.record(timestamp, Some(&[*key]), value.as_ref().map(|v| &v[..]))
    };
    let builder = records.iter().fold(BatchBuilder::new(timestamp), add);
    builder.build().unwrap()
}

pub(crate) fn rows(log: &SegmentLog) -> Vec<Row> {
    let records = log.records(log.log_start()).map(Result::unwrap);
    records
        .map(|r| (r.offset.get(), r.key.unwrap()[0], r.value.map(|v| v[0])))
        .collect()
}

/// A request that cleans any dirty data, and keeps tombstones for 100 ms.
pub(crate) fn request(log: &dyn ReplicaLog, now: i64) -> CleaningRequest {
    let mut config = CleanupConfig::compacted().with_min_dirty_ratio(0.0);
    config.delete_retention_ms = 100;
    CleaningRequest::new(config, UnixMillis(now), log.log_end())
}

/// The offset and value of each key that is not deleted.
pub(super) fn table(rows: &[Row]) -> BTreeMap<u8, (i64, u8)> {
    let mut table = BTreeMap::new();
    for (offset, key, value) in rows {
        let _before = match value {
            Some(value) => table.insert(*key, (*offset, *value)),
            None => table.remove(key),
        };
    }
    table
}

/// Checks that `log` has records of `history` in their order, and the latest value of each key.
fn check(log: &SegmentLog, history: &[Row]) {
    log.verify().unwrap();
    let (found, start) = (rows(log), log.log_start().get());
    let history = &history[usize::try_from(start).unwrap()..];
    assert_eq!(log.log_end().since(log.log_start()), history.len() as u64);
    let mut rest = history.iter();
    assert!(found.iter().all(|row| rest.any(|known| known == row)));
    assert_eq!(table(&found), table(history));
    // A follower relies on finding every deletion from the horizon on.
    let latest: BTreeMap<u8, &Row> = history.iter().map(|row| (row.1, row)).collect();
    for row in latest.into_values() {
        assert!(row.0 < log.tombstone_horizon().get() || found.contains(row));
    }
}

struct World {
    vfs: MemVfs,
    logs: SegmentLogStore,
    log: SegmentLog,
    history: Vec<Row>,
    committed: Offset,
    epoch: i32,
    now: i64,
    job: Option<Box<dyn CleaningJob>>,
    scrub: Option<ScrubTicket>,
}

impl World {
    fn on(vfs: MemVfs, mut history: Vec<Row>, committed: Offset, now: i64) -> Self {
        let logs = store(&vfs);
        let (log, _) = logs.open_log(partition()).unwrap();
        assert!(log.log_end() >= committed);
        history.truncate(usize::try_from(log.log_end().get()).unwrap());
        check(&log, &history);
        Self {
            epoch: log.last_epoch().map_or(0, |epoch| epoch.get() + 1),
            vfs,
            logs,
            log,
            history,
            committed,
            now,
            job: None,
            scrub: None,
        }
    }

    fn append(&mut self, rng: &mut Rng) {
        let byte = |rng: &mut Rng, bound| u8::try_from(rng.below(bound)).unwrap();
        let records: Vec<_> = (0..=rng.below(4))
            .map(|_| (byte(rng, 9), (rng.below(4) > 0).then(|| byte(rng, 256))))
            .collect();
        let (epoch, end) = (e(self.epoch), self.log.log_end());
        self.log.assign_epoch(epoch, end).unwrap();
        let batch = keyed(self.now, &records);
        self.log.append_as_leader(epoch, &batch).unwrap();
        let rows = (end.get()..).zip(records);
        self.history.extend(rows.map(|(at, (k, v))| (at, k, v)));
    }

    /// Flushes through the journal where possible, and commits what is durable.
    fn commit(&mut self) {
        if let Some(mut ticket) = self.log.begin_flush() {
            let is_done = ticket.job.join_journal() && self.logs.commit_journal();
            let result = if is_done { Ok(()) } else { ticket.job.run() };
            let finished = self.log.finish_flush(ticket.end, ticket.generation, result);
            finished.unwrap();
            // Only create the journal or make space in it, so that cleanings meet its entries.
            if !is_done && let Some(job) = self.logs.journal_job(false) {
                job().unwrap();
            }
        }
        self.committed = self.log.durable_end();
    }

    fn request(&self, key_map_bytes: usize) -> CleaningRequest {
        let mut request = request(&self.log, self.now);
        (request.committed, request.key_map_bytes) = (self.committed, key_map_bytes);
        request
    }

    fn clean_a_little(&mut self, rng: &mut Rng) {
        let Some(job) = &mut self.job else {
            let request = self.request([0, 1 << 10][usize::from(rng.below(3) > 0)]);
            self.job = self.log.begin_cleaning(&request);
            return;
        };
        let max_bytes = usize::try_from(rng.below(3_000)).unwrap();
        if job.step(max_bytes).is_none() {
            match self.log.install_cleaned(&mut **job, UnixMillis(self.now)) {
                Ok(CleaningProgress::Running) => {}
                Ok(CleaningProgress::Failed(reason)) => panic!("{reason}"),
                ended => self.job = ended.map(|_| None).unwrap(),
            }
            check(&self.log, &self.history);
        }
    }

    fn scrub_a_little(&mut self) {
        match self.scrub.take() {
            None => self.scrub = self.log.begin_scrub(200),
            Some(ticket) => self
                .log
                .finish_scrub(ticket.generation, (ticket.job)())
                .unwrap(),
        }
    }

    fn crash(self, loses_power: bool, rng: &mut Rng) -> Self {
        let vfs = if loses_power {
            self.vfs.lose_power(rng)
        } else {
            self.vfs.restart_process()
        };
        Self::on(vfs, self.history, self.committed, self.now)
    }
}

/// Cleans in small steps between appends, truncations, deletions, scrubs and crashes.
pub(super) fn run(seed: u64) {
    let rng = &mut Rng::new(seed);
    let mut world = World::on(MemVfs::new(), Vec::new(), o(0), 0);
    for _ in 0..300 {
        world.now += 5;
        let (start, committed) = (world.log.log_start(), world.committed);
        match rng.below(50) {
            0..12 => world.append(rng),
            12..18 => world.commit(),
            18..40 => world.clean_a_little(rng),
            40..44 => world.scrub_a_little(),
            44 => world.log.checkpoint(committed, b"producers"),
            45 => {
                let end = world.log.truncate_to(committed).unwrap();
                world.history.truncate(usize::try_from(end.get()).unwrap());
                world.epoch += 1;
            }
            46 => {
                let start = start.checked_add(rng.below(12)).unwrap().min(committed);
                world.log.trim_start(start).unwrap();
            }
            47 => world.epoch += 1,
            _ => {
                world.job = None;
                world.vfs.blow_after(rng.below(30));
                let _interrupted = world.log.compact(&world.request(1 << 10));
                world = world.crash(rng.below(2) == 0, rng);
            }
        }
    }
    world.job = None;
    world.commit();
    let mut request = world.request(0);
    (request.now.0, request.config.max_compaction_lag_ms) = (world.now + 10, 1);
    while world.log.compact(&request).unwrap() == CleaningProgress::KeyMapFull {}
    check(&world.log, &world.history);
    let found = rows(&world.log);
    let keys: BTreeMap<u8, ()> = found.iter().map(|row| (row.1, ())).collect();
    assert_eq!(found.len(), keys.len(), "a superseded record is left");
}

#[test]
fn the_latest_value_of_each_key_survives_and_offsets_and_order_never_change() {
    for seed in 0..25 {
        run(seed);
    }
}

/// A log with clean segments, expired tombstones, dirty segments and journal entries.
fn due_for_a_cleaning() -> World {
    let rng = &mut Rng::new(7);
    let mut world = World::on(MemVfs::new(), Vec::new(), o(0), 0);
    world.log.append_batch(&keyed(0, &[(99, None)])).unwrap();
    world.history.push((0, 99, None));
    for round in 0..2 {
        for _ in 0..12 {
            world.append(rng);
            world.commit();
        }
        if round == 0 {
            world.log.compact(&world.request(1 << 10)).unwrap();
            world.now += 100;
        }
    }
    world
}

#[test]
fn a_crash_at_any_sync_of_a_cleaning_or_of_its_recovery_loses_nothing() {
    let mut world = due_for_a_cleaning();
    let before = (world.vfs.syncs(), world.log.size_bytes());
    world.log.compact(&world.request(1 << 10)).unwrap();
    let (syncs, cleaned) = (world.vfs.syncs() - before.0, rows(&world.log));
    assert!(world.log.size_bytes() < before.1 && world.log.tombstone_horizon() > o(0));
    for (sync, loses_power) in (0..=syncs).flat_map(|n| [(n, false), (n, true)]) {
        let rng = &mut Rng::new(sync);
        let mut world = due_for_a_cleaning();
        world.vfs.blow_after_syncs(sync);
        let progress = world.log.compact(&world.request(1 << 10));
        assert_eq!(
            matches!(progress, Ok(CleaningProgress::Done)),
            sync == syncs
        );
        let crashed = if loses_power {
            world.vfs.lose_power(rng)
        } else {
            world.vfs.restart_process()
        };
        let report = &crate::inspect(&crashed, Path::new(DIR), true).unwrap()[0];
        assert_eq!(report.problem, None, "sync {sync}");
        for again in 0.. {
            let vfs = crashed.copy();
            vfs.blow_after_syncs(again);
            let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config());
            let has_recovered = logs.is_ok_and(|logs| logs.open_log(partition()).is_ok());
            let (history, vfs) = (world.history.clone(), vfs.lose_power(rng));
            let mut next = World::on(vfs, history, world.committed, world.now);
            if has_recovered {
                next.log.compact(&next.request(1 << 10)).unwrap();
                assert_eq!(rows(&next.log), cleaned, "sync {sync}");
                break;
            }
        }
    }
}
