//! The local log of a tiered partition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use rivven_core_types::remote::{BlobError, RemoteLog};
use rivven_core_types::{
    BoxFuture, DiskRoom, Durability, EpochEnd, LeaderEpoch, LogConfig, Offset, PartitionId,
    TimestampedOffset,
};

use super::support::*;
use crate::{
    Acks, ControllerError, FetchPartition, LocalLimits, OffsetRequest, OffsetTarget, ReadResult,
    RemoteTier, ReplicationError,
};

/// A tier without any remote log.
#[derive(Debug, Default)]
struct Empty {
    is_deleted: AtomicBool,
    limits: Mutex<LocalLimits>,
}

type Lookup<'a, T> = BoxFuture<'a, Result<Option<T>, BlobError>>;

impl RemoteTier for Empty {
    fn is_used(&self) -> bool {
        true
    }

    fn log(&self, _: PartitionId) -> Option<RemoteLog> {
        None
    }

    fn is_deleted(&self, _: PartitionId) -> bool {
        self.is_deleted.load(Ordering::Relaxed)
    }

    fn local_limits(&self, _: PartitionId, _: LeaderEpoch) -> LocalLimits {
        *self.limits.lock().unwrap()
    }

    fn holds_logs(&self) -> bool {
        false
    }

    fn poll_read(
        &self,
        _: &RemoteLog,
        _: &FetchPartition,
        _: &mut ReadResult,
        _: &Waker,
    ) -> Poll<Result<Offset, BlobError>> {
        Poll::Pending
    }

    fn find_time<'a>(&'a self, _: &'a RemoteLog, _: i64) -> Lookup<'a, TimestampedOffset> {
        Box::pin(std::future::pending())
    }

    fn find_newest<'a>(&'a self, _: &'a RemoteLog, _: i64) -> Lookup<'a, TimestampedOffset> {
        Box::pin(std::future::pending())
    }

    fn epoch_end<'a>(&'a self, _: &'a RemoteLog, _: LeaderEpoch) -> Lookup<'a, EpochEnd> {
        Box::pin(std::future::pending())
    }

    fn trim(
        &self,
        _: PartitionId,
        _: LeaderEpoch,
        _: Offset,
    ) -> BoxFuture<'_, Result<(), ControllerError>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_hears_that_the_topic_is_gone_and_not_that_its_offset_is_out_of_range() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let leader = cluster.node(1);
    let partition = cluster.partition;
    let tier = Arc::new(Empty::default());
    leader.set_remote_tier(tier.clone());
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    let start = leader.delete_records(partition, None, WAIT).await;
    assert_eq!(start, Ok(at(1)));
    let earliest = || leader.find_offset(partition, OffsetRequest::new(OffsetTarget::Earliest));

    let below_start = read(&leader, partition, 0, Duration::ZERO).await;
    assert!(matches!(
        below_start,
        Err(ReplicationError::OffsetOutOfRange { .. })
    ));
    assert_eq!(earliest().await.unwrap().unwrap().offset, at(1));

    tier.is_deleted.store(true, Ordering::Relaxed);
    let unknown = ReplicationError::UnknownPartition { partition };
    let below_start = read(&leader, partition, 0, Duration::ZERO).await;
    assert_eq!(below_start, Err(unknown.clone()));
    assert_eq!(earliest().await, Err(unknown));
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_the_uploaded_batches_that_a_producer_may_retry() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let leader = cluster.node(1);
    let partition = cluster.partition;
    let tier = Arc::new(Empty::default());
    tier.limits.lock().unwrap().uploaded = Some(Offset::ZERO);
    leader.set_remote_tier(tier.clone());
    let mut update = update(broker(1), vec![cluster.record()]);
    let config = LogConfig {
        retention_bytes: Some(0),
        segment_bytes: 1,
        ..LogConfig::default()
    };
    update.log_configs.insert(partition.topic, config);
    leader.apply(update).await.unwrap();
    for batch in [batch("a"), idempotent(0), batch("b"), batch("c")] {
        let _done = cluster.produce(1, batch, Acks::All).await.unwrap();
    }
    let full = DiskRoom {
        free: 0,
        total: 1_000_000_000,
    };
    cluster.stores[&broker(1)].set_room(full);
    until("the disk is full", || !leader.takes_records()).await;

    tier.limits.lock().unwrap().uploaded = Some(at(3));
    cluster.until("trimmed", 1, |s| s.log_start > at(0)).await;
    assert_eq!(leader.status(partition).unwrap().log_start, at(1));
    tier.limits.lock().unwrap().recent = at(2);
    cluster.until("trimmed", 1, |s| s.log_start == at(3)).await;
}
