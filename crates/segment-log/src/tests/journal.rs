//! Several logs that share a journal, with power losses at random points.

use rivven_core_types::{LogStore, Rng};

use super::*;

const LOGS: u32 = 4;

/// What a log must hold: a prefix of these batches that includes all durable ones.
#[derive(Debug, Clone, Default)]
struct Model {
    batches: Vec<Vec<u8>>,
    durable: usize,
    epoch: i32,
}

/// A store and its logs, from one start to the next crash.
struct Process {
    vfs: MemVfs,
    store: SegmentLogStore,
    logs: Vec<SegmentLog>,
}

fn id(index: usize) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([8; 16]), u32::try_from(index).unwrap())
}

fn config() -> SegmentLogConfig {
    SegmentLogConfig {
        // Above one disk block, so that a tail in memory is written and goes on.
        segment_bytes: 5000,
        index_interval_bytes: 500,
        max_open_files: 6,
        journal_bytes: 32 << 10,
    }
}

fn offset(count: usize) -> Offset {
    o(i64::try_from(count).unwrap())
}

impl Process {
    fn begin(vfs: MemVfs) -> Result<Self, LogError> {
        let store = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config());
        let store = store.map_err(|error| LogError::Io(std::io::Error::other(error)))?;
        let logs = (0..LOGS as usize).map(|index| Ok(store.open_log(id(index))?.0));
        let logs = logs.collect::<Result<_, LogError>>()?;
        Ok(Self { vfs, store, logs })
    }

    fn append(&mut self, i: usize, model: &mut Model, rng: &mut Rng) -> Result<(), LogError> {
        let log = &mut self.logs[i];
        for _ in 0..=rng.below(3) {
            let size = usize::try_from(rng.below(600)).unwrap();
            let value = vec![u8::try_from(rng.below(250)).unwrap(); size];
            let batch = batch(1, &value, 0);
            let stamped = batch.restamped(log.log_end(), e(model.epoch));
            // The batch may survive a crash during this append.
            model.batches.push(stamped.bytes().to_vec());
            log.append_as_leader(e(model.epoch), &batch)?;
        }
        Ok(())
    }

    fn next_epoch(&mut self, i: usize, model: &mut Model) -> Result<(), LogError> {
        model.epoch += 1;
        let end = self.logs[i].log_end();
        self.logs[i].assign_epoch(e(model.epoch), end)
    }

    /// Flushes these logs with one group commit, as the replication driver does.
    fn flush_together(&mut self, models: &mut [Model], these: &[usize]) -> Result<(), LogError> {
        let (mut together, mut alone) = (Vec::new(), Vec::new());
        for i in these {
            let Some(mut ticket) = self.logs[*i].begin_flush() else {
                continue;
            };
            match ticket.job.join_journal() {
                true => together.push((*i, ticket)),
                false => alone.push((*i, ticket)),
            }
        }
        let is_committed = self.store.commit_journal();
        for (i, ticket) in together {
            let result = if is_committed {
                Ok(())
            } else {
                ticket.job.run()
            };
            self.finish(&mut models[i], i, (ticket.end, ticket.generation), result)?;
        }
        for (i, ticket) in alone {
            let result = ticket.job.run();
            self.finish(&mut models[i], i, (ticket.end, ticket.generation), result)?;
        }
        Ok(())
    }

    fn finish(
        &mut self,
        model: &mut Model,
        i: usize,
        (end, generation): (Offset, u64),
        result: std::io::Result<()>,
    ) -> Result<(), LogError> {
        self.logs[i].finish_flush(end, generation, result)?;
        model.durable = usize::try_from(self.logs[i].durable_end().get()).unwrap();
        Ok(())
    }

    fn truncate(&mut self, i: usize, model: &mut Model, to: usize) -> Result<(), LogError> {
        // After a crash during the truncation, the removed batches may or may not exist.
        model.durable = model.durable.min(to);
        self.logs[i].truncate_to(offset(to))?;
        model.batches.truncate(to);
        self.next_epoch(i, model)
    }

    /// Removes the log, and recreates it for the same partition.
    fn replace(&mut self, i: usize, model: &mut Model, rng: &mut Rng) -> Result<(), LogError> {
        model.durable = 0;
        let spare = self.store.open_log(id(LOGS as usize))?.0;
        drop(std::mem::replace(&mut self.logs[i], spare));
        self.store.remove(id(i))?;
        model.batches.clear();
        if let Some(job) = self.store.removal_job().filter(|_| rng.below(2) == 0) {
            job()?;
        }
        self.logs[i] = self.store.open_log(id(i))?.0;
        self.next_epoch(i, model)
    }

    fn step(&mut self, models: &mut [Model], rng: &mut Rng) -> Result<(), LogError> {
        let i = usize::try_from(rng.below(LOGS.into())).unwrap();
        let all: Vec<usize> = (0..LOGS as usize).collect();
        match rng.below(20) {
            0 => self.flush_together(models, &[i]),
            1..=6 => self.flush_together(models, &all),
            7 | 8 => {
                let kept = u64::try_from(models[i].batches.len()).unwrap();
                let to = usize::try_from(rng.below(kept + 1)).unwrap();
                self.truncate(i, &mut models[i], to)
            }
            9 => {
                models[i].durable = 0;
                self.logs[i].reset_to(o(0))?;
                models[i].batches.clear();
                self.next_epoch(i, &mut models[i])
            }
            10 => self.replace(i, &mut models[i], rng),
            11 => match self.store.journal_job(rng.below(2) == 0) {
                Some(job) => job(),
                None => Ok(()),
            },
            12 => {
                // A flush that starts before a truncation and joins the journal after it.
                let Some(mut late) = self.logs[i].begin_flush() else {
                    return Ok(());
                };
                let to = models[i].batches.len() / 2;
                self.truncate(i, &mut models[i], to)?;
                self.append(i, &mut models[i], rng)?;
                let _joined = late.job.join_journal();
                let _committed = self.store.commit_journal();
                Ok(())
            }
            13 => {
                let spare = self.store.open_log(id(LOGS as usize))?.0;
                drop(std::mem::replace(&mut self.logs[i], spare));
                self.logs[i] = self.store.open_log(id(i))?.0;
                models[i].durable = models[i].batches.len();
                self.next_epoch(i, &mut models[i])
            }
            14 if rng.below(4) == 0 => self.store.mark_stopped(),
            _ => self.append(i, &mut models[i], rng),
        }
    }
}

/// How many starts replayed data that only the journal had.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    completed: u32,
}

/// Restarts a store six times. Panics if a log lacks a durable batch, or has a truncated one.
pub(super) fn run(seed: u64) -> Outcome {
    let rng = &mut Rng::new(seed);
    let mut outcome = Outcome::default();
    let mut models = vec![Model::default(); LOGS as usize];
    let mut vfs = MemVfs::new();
    for process in 0..6 {
        let name = format!("seed {seed}, process {process}");
        let dir = Path::new(DIR);
        let before = vfs.read_file(&dir.join("journal-settled"), 100).ok();
        let mut now = Process::begin(vfs.clone()).unwrap_or_else(|error| panic!("{name}: {error}"));
        let after = vfs.read_file(&dir.join("journal-settled"), 100).ok();
        outcome.completed += u32::from(before.is_some() && before != after);
        for (i, model) in models.iter_mut().enumerate() {
            let log = &now.logs[i];
            log.verify().unwrap_or_else(|e| panic!("{name}: {e}"));
            let kept = usize::try_from(log.log_end().get()).unwrap();
            assert!(kept >= model.durable, "{name}: log {i} has lost records");
            assert!(kept <= model.batches.len(), "{name}: log {i} has too much");
            model.batches.truncate(kept);
            assert!(
                everything(log) == model.batches.concat(),
                "{name}: log {i} has other records"
            );
            model.durable = kept;
            now.next_epoch(i, model).unwrap();
        }
        if rng.below(2) == 0 {
            vfs.blow_after(rng.below(300));
        }
        for _ in 0..rng.below(60) {
            if let Err(error) = now.step(&mut models, rng) {
                assert!(vfs.is_blown(), "{name}: {error}");
                break;
            }
        }
        vfs = match rng.below(4) {
            0 => now.vfs.restart_process(),
            _ => now.vfs.lose_power(rng),
        };
    }
    outcome
}

#[test]
fn logs_that_share_a_journal_lose_nothing_durable_and_get_nothing_back_that_was_cut() {
    let seeds = power_loss::seeds(1_000);
    let completed: u32 = (0..seeds).map(|seed| run(seed).completed).sum();
    assert!(
        completed > 500,
        "{completed} processes started with a journal"
    );
}
