//! An in-memory `SimpleLog` for tests, which can be given one flaw.

use std::collections::BTreeMap;
use std::sync::Mutex;

use rivven_core_types::{LeaderEpoch, TopicId, split_batches};

use super::*;

mod adapted_log;
mod flaws;

const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Flaw {
    #[default]
    None,
    DropsEpochs,
    SkipsContainingBatch,
    IgnoresMaxBytes,
    NeverSyncs,
    TruncatesTooLittle,
    TruncatesInMemory,
    StartsAtZero,
    StateInMemory,
    DiscardsTooMuch,
    IgnoresTopics,
    ListsNothing,
    RemoveKeepsState,
    SyncFailsOnce,
}

#[derive(Debug, Default)]
struct Files {
    batches: Vec<RecordBatch>,
    synced: Vec<RecordBatch>,
    state: Option<Vec<u8>>,
}

/// A store in memory that loses unsynced batches when it loses power. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct TestStore(Arc<Mutex<BTreeMap<PartitionId, Files>>>, Flaw);

pub(crate) struct TestLog(TestStore, PartitionId, bool);

impl TestStore {
    pub(crate) fn lose_power(&self) {
        for files in self.0.lock().unwrap().values_mut() {
            files.batches.clone_from(&files.synced);
            files.state.take_if(|_| self.1 == Flaw::StateInMemory);
        }
    }

    /// The values of the synced records.
    pub(crate) fn values(&self, partition: PartitionId) -> Vec<String> {
        let all = self.0.lock().unwrap();
        let batches = all.get(&partition).into_iter().flat_map(|f| &f.synced);
        let values = batches.flat_map(|b| b.records().map(|r| r.unwrap().value.unwrap()));
        values.map(|v| String::from_utf8_lossy(v).into()).collect()
    }
}

impl TestLog {
    fn with<T>(&self, step: impl FnOnce(&mut Files, Flaw) -> T) -> io::Result<T> {
        let mut all = self.0.0.lock().unwrap();
        Ok(step(all.entry(self.1).or_default(), self.0.1))
    }
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn base(batch: &RecordBatch) -> Offset {
    batch.header().base().unwrap()
}

impl SimpleLog for TestLog {
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> io::Result<()> {
        self.with(|files, flaw| {
            let batch = match flaw {
                Flaw::DropsEpochs => batch.restamped(base(batch), LeaderEpoch::new(0)),
                Flaw::StartsAtZero if files.batches.is_empty() => {
                    batch.restamped(Offset::ZERO, batch.header().epoch().unwrap())
                }
                _ => batch.clone(),
            };
            files.batches.push(batch);
        })
    }

    fn read(&mut self, from: Offset, max_bytes: usize) -> io::Result<Vec<RecordBatch>> {
        self.with(|files, flaw| {
            let is_wanted = |b: &&RecordBatch| match flaw {
                Flaw::SkipsContainingBatch => base(b) >= from,
                _ => b.header().end_offset() > Some(from),
            };
            let mut bytes = 0;
            let fits = |b: &&RecordBatch| {
                let fits = bytes < max_bytes || flaw == Flaw::IgnoresMaxBytes;
                bytes += b.bytes().len();
                fits
            };
            let wanted = files.batches.iter().filter(is_wanted);
            wanted.take_while(fits).cloned().collect()
        })
    }

    fn truncate(&mut self, from: Offset) -> io::Result<()> {
        self.with(|files, flaw| {
            let stays = |b: &RecordBatch| {
                base(b) < from || flaw == Flaw::TruncatesTooLittle && base(b) == from
            };
            files.batches.retain(stays);
            if flaw != Flaw::TruncatesInMemory {
                files.synced.retain(stays);
            }
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.0.1 == Flaw::SyncFailsOnce && !std::mem::replace(&mut self.2, true) {
            return Err(io::Error::other("the disk failed"));
        }
        self.with(|files, flaw| {
            if flaw != Flaw::NeverSyncs {
                files.synced.clone_from(&files.batches);
            }
        })
    }

    fn save_state(&mut self, state: &[u8]) -> io::Result<()> {
        self.with(|files, _| files.state = Some(state.to_vec()))
    }

    fn load_state(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.with(|files, _| files.state.clone())
    }

    fn discard_before(&mut self, offset: Offset) -> io::Result<()> {
        self.with(|files, flaw| {
            files.batches.retain(|b| match flaw {
                Flaw::DiscardsTooMuch => base(b) >= offset,
                _ => b.header().end_offset() > Some(offset),
            });
        })
    }
}

impl SimpleLogStore for TestStore {
    type Log = TestLog;

    fn open(&self, mut partition: PartitionId) -> io::Result<TestLog> {
        if self.1 == Flaw::IgnoresTopics {
            partition.topic = ID.topic;
        }
        Ok(TestLog(self.clone(), partition, false))
    }

    fn list(&self) -> io::Result<Vec<PartitionId>> {
        let all = self.0.lock().unwrap();
        let listed = all.keys().filter(|_| self.1 != Flaw::ListsNothing);
        Ok(listed.copied().collect())
    }

    fn remove(&self, partition: PartitionId) -> io::Result<()> {
        let mut all = self.0.lock().unwrap();
        let state = all.remove(&partition).and_then(|files| files.state);
        if self.1 == Flaw::RemoveKeepsState {
            all.entry(partition).or_default().state = state;
        }
        Ok(())
    }
}
