//! The older forms of the reads and writes of [`ReplicationManager`].

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, BrokerId, LeaderEpoch, PartitionId, TimestampedOffset};

use super::OffsetSpec;
use crate::core::{FetchPartition, ReadRequest};
use crate::driver::{
    Fetched, Produce, ProduceOptions, Produced, ReadBudget, ReplicationManager, WriteTurn,
};
use crate::error::ReplicationError;

/// A consumer's read of several partitions.
#[derive(Debug, Clone)]
#[deprecated(since = "0.1.1", note = "use `ReadRequest`")]
pub struct Fetch {
    /// What to read, in order of preference.
    pub partitions: Vec<FetchPartition>,
    /// How long to wait for `min_bytes`.
    pub max_wait: Duration,
    /// The wait ends once this many record bytes are available.
    pub min_bytes: usize,
    /// Maximum record bytes in total. Only the first batch of the first partition with records may
    /// exceed this limit or the partition's (KIP-74).
    pub max_bytes: usize,
    /// The brokers in the consumer's rack, if it may read from followers there (KIP-392).
    pub rack_brokers: Arc<[BrokerId]>,
}

/// The result of a consumer's read of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `ReadResult`")]
pub struct FetchedPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The records, or the error.
    pub result: Result<Fetched, ReplicationError>,
}

/// A budget that allows no records, so that a fetch only finds out where there are some.
struct NoRecords;

impl ReadBudget for NoRecords {
    fn reserve(&self) -> Option<usize> {
        Some(0)
    }

    fn release(&self) {}
}

impl ReplicationManager {
    /// Reads committed batches, waiting up to `max_wait` for `min_bytes`.
    #[deprecated(since = "0.1.1", note = "use `read_batches`")]
    pub async fn fetch(&self, fetch: Fetch) -> Vec<FetchedPartition> {
        self.adapt_fetch(fetch, None).await
    }

    /// Like [`ReplicationManager::fetch`], and asks `budget` before each read.
    #[deprecated(since = "0.1.1", note = "use `read_batches`")]
    pub async fn fetch_within(
        &self,
        fetch: Fetch,
        budget: &dyn ReadBudget,
    ) -> Vec<FetchedPartition> {
        self.adapt_fetch(fetch, Some(budget)).await
    }

    /// Waits like [`ReplicationManager::fetch`] until there is any record, but reads none.
    #[deprecated(since = "0.1.1", note = "use `read_batches` with a budget of 0 bytes")]
    pub async fn wait_for_records(&self, fetch: Fetch) {
        drop(self.adapt_fetch(fetch, Some(&NoRecords)).await);
    }

    /// Looks up an offset. Returns `None` if no record has such a timestamp.
    #[deprecated(since = "0.1.1", note = "use `find_offset`")]
    pub async fn list_offset(
        &self,
        partition: PartitionId,
        spec: OffsetSpec,
        current_leader_epoch: Option<LeaderEpoch>,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        self.find_offset(partition, spec.request(current_leader_epoch))
            .await
    }

    /// Writes a batch with [`ProduceOptions::may_resume`].
    #[deprecated(since = "0.1.1", note = "use `produce_with`")]
    pub fn produce_with_resume(
        &self,
        produce: Produce,
        may_resume: bool,
    ) -> BoxFuture<'static, Result<(Produced, Option<i64>), ReplicationError>> {
        let turn = None;
        self.produce_with(
            produce,
            ProduceOptions {
                may_resume,
                turn,
                ..ProduceOptions::default()
            },
        )
    }

    /// Writes a batch with [`ProduceOptions::turn`].
    #[deprecated(since = "0.1.1", note = "use `produce_with`")]
    pub fn produce_in_turn(
        &self,
        produce: Produce,
        turn: &WriteTurn,
    ) -> BoxFuture<'static, Result<(Produced, Option<i64>), ReplicationError>> {
        let (may_resume, turn) = (false, Some(turn));
        self.produce_with(
            produce,
            ProduceOptions {
                may_resume,
                turn,
                ..ProduceOptions::default()
            },
        )
    }

    async fn adapt_fetch(
        &self,
        fetch: Fetch,
        budget: Option<&dyn ReadBudget>,
    ) -> Vec<FetchedPartition> {
        let request = ReadRequest::new(fetch.partitions, fetch.max_bytes)
            .with_wait(fetch.min_bytes, fetch.max_wait)
            .with_rack_brokers(fetch.rack_brokers);
        let results = self.read_batches(&request, budget).await;
        let results = results.into_iter().zip(&request.partitions);
        let fetched = results.map(|(result, wanted)| FetchedPartition {
            partition: wanted.partition,
            result: result.map(|read| Fetched {
                high_watermark: read.high_watermark,
                log_start: read.log_start,
                preferred_read_replica: read.preferred_read_replica,
                bytes: read.bytes,
                has_more: read.has_more,
            }),
        });
        fetched.collect()
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{Offset, TopicId};
    use tokio::time::Instant;

    use super::*;
    use crate::{Acks, BatchBuilder, ReplicationConfig, WriteOrder};

    #[tokio::test(start_paused = true)]
    async fn the_older_calls_of_the_manager_give_the_same_results() {
        let config = ReplicationConfig {
            min_isr: 1,
            ..ReplicationConfig::default()
        };
        let manager = ReplicationManager::new(BrokerId::new(1), config);
        let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
        manager.get_or_create(partition, true);
        manager.append(partition, "x").await.unwrap();
        let fetch = |offset| Fetch {
            partitions: vec![FetchPartition {
                partition,
                offset,
                current_leader_epoch: None,
                max_bytes: 1_000,
            }],
            max_wait: Duration::from_secs(1),
            min_bytes: 1,
            max_bytes: 1_000,
            rack_brokers: Arc::default(),
        };
        let request = ReadRequest::new(fetch(Offset::ZERO).partitions, 1_000);
        let new = manager
            .read_batches(&request, None)
            .await
            .remove(0)
            .unwrap();
        let old = manager.fetch(fetch(Offset::ZERO)).await.remove(0);
        assert_eq!(
            (old.partition, old.result.unwrap().bytes),
            (partition, new.bytes)
        );
        let withheld = manager.fetch_within(fetch(Offset::ZERO), &NoRecords).await;
        assert!(withheld[0].result.as_ref().unwrap().has_more);
        let latest = manager.list_offset(partition, OffsetSpec::Latest, None);
        assert_eq!(latest.await.unwrap().unwrap().offset, new.high_watermark);
        for (offset, waited) in [(Offset::ZERO, 0), (new.high_watermark, 1)] {
            let started = Instant::now();
            manager.wait_for_records(fetch(offset)).await;
            assert_eq!(started.elapsed().as_secs(), waited);
        }
        let batch = BatchBuilder::new(0).record(0, None, Some(b"y"));
        let produce = Produce {
            partition,
            batch: batch.build().unwrap(),
            acks: Acks::All,
            timeout: Duration::from_secs(1),
        };
        let resumed = manager.produce_with_resume(produce.clone(), true);
        let in_turn = manager.produce_in_turn(produce, &WriteOrder::default().next_turn());
        let written = [resumed.await, in_turn.await];
        assert_eq!(written.map(|w| w.unwrap().0.base_offset.get()), [1, 2]);
    }
}
