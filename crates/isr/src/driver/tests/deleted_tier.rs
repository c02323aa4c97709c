//! A tiered topic is deleted, and its local log is still there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use rivven_core_types::remote::{BlobError, RemoteLog};
use rivven_core_types::{
    BoxFuture, Durability, EpochEnd, LeaderEpoch, Offset, PartitionId, TimestampedOffset,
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
        LocalLimits::default()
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
    let (leader, partition) = (cluster.node(1), cluster.partition);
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
