//! The reader against a plain list of records, and models of the cores.

mod backups;
mod cost;
mod damage;
mod deletion;
mod reading;
mod restores;
mod schedules;
mod sweeps;
mod truncation;
mod twins;
mod uploads;

use std::sync::{Arc, Mutex};

use rivven_core_types::Rng;

use crate::sim::MemoryStore;
use crate::*;

#[derive(Debug)]
struct Seeded(Mutex<Rng>);

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.0.lock().unwrap().next_u64().to_le_bytes()[0]);
    }
}

const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);
const PARTITION: PartitionId = PartitionId::new(TopicId::from_bytes([2; 16]), 3);
const NOW: UnixMillis = UnixMillis(1_000_000);

fn second(seconds: u64) -> MonoTime {
    MonoTime::from_origin(std::time::Duration::from_secs(seconds))
}

/// A moment on which both clocks agree.
fn time(seconds: u64) -> schedule::Time {
    schedule::Time {
        wall: UnixMillis((seconds * 1_000).cast_signed()),
        uptime_ms: seconds * 1_000,
    }
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

/// One record. The epoch rises by 2 after each ten offsets.
fn batch(offset: Offset, time: i64) -> Bytes {
    let batch = BatchBuilder::new(time)
        .record(time, None, Some(&[7; 32]))
        .build()
        .unwrap();
    batch
        .restamped(
            offset,
            LeaderEpoch::new(i32::try_from(offset.get() / 10 * 2).unwrap()),
        )
        .bytes()
        .clone()
}

struct Bucket {
    store: Arc<MemoryStore>,
    entropy: Seeded,
    log: RemoteLog,
}

impl Bucket {
    /// A record for each time, in objects of two chunks with two batches each.
    async fn with(times: impl IntoIterator<Item = i64>) -> Self {
        let mut bucket = Self {
            store: Arc::new(MemoryStore::new(1)),
            entropy: Seeded(Mutex::new(Rng::new(1))),
            log: RemoteLog::default(),
        };
        let (mut writer, mut head) = (
            Writer::new(CLUSTER, PARTITION, Offset::ZERO, &bucket.entropy),
            ObjectId::default(),
        );
        for object in Vec::from_iter(times).chunks(4) {
            let chain = bucket.upload(&mut writer, object).await.unwrap();
            assert!(
                bucket
                    .log
                    .extend(std::mem::replace(&mut head, chain.head), chain)
            );
        }
        bucket
    }

    async fn upload(&self, writer: &mut Writer, times: &[i64]) -> Result<Chain, BlobError> {
        for chunk in times.chunks(2) {
            let bytes = (writer.end().get()..)
                .zip(chunk)
                .flat_map(|(offset, time)| batch(at(offset), *time));
            writer.push(bytes.collect(), Vec::new()).unwrap();
        }
        writer.seal(NOW, &self.entropy)?.store(&*self.store).await
    }

    fn reader(&self) -> Arc<Reader> {
        let reader = Arc::new(Reader::new(self.store.clone(), 2 << 20));
        let running = reader.clone();
        tokio::spawn(async move { running.run().await });
        reader
    }

    async fn objects(&self) -> Vec<StoredObject> {
        Layout::of(CLUSTER)
            .objects(&*self.store, PARTITION.topic)
            .await
            .unwrap()
    }

    /// Deletes all that the chains do not need, and returns the number of objects left.
    async fn sweep(&self, chains: &[Chain]) -> usize {
        let (objects, mut pins) = (self.objects().await, planner::Pins::default());
        chains.iter().for_each(|chain| pins.keep(*chain));
        for (object, verdict) in objects.iter().zip(pins.judge(&objects)) {
            if verdict == planner::Verdict::Delete {
                self.store.delete(&object.name()).await.unwrap();
            }
        }
        self.objects().await.len()
    }
}
