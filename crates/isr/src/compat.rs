//! Older released forms of calls, as adapters to the current ones.
#![allow(deprecated, reason = "the adapters use the deprecated types")]

#[cfg(feature = "tokio")]
pub(crate) mod manager;

use rivven_core_types::{BrokerId, LeaderEpoch, Offset, ReplicaLog, TimestampedOffset};

use crate::core::{
    ClusterView, FetchPartition, OffsetRequest, OffsetTarget, Output, PartitionReplica, ReadOptions,
};
use crate::error::ReplicationError;

/// A consumer's read request.
#[derive(Debug, Clone, Copy)]
#[deprecated(since = "0.1.1", note = "use `FetchPartition` and `ReadOptions`")]
pub struct ReadIn<'a> {
    /// The first offset to read.
    pub offset: Offset,
    /// The consumer's current leader epoch (KIP-320).
    pub epoch: Option<LeaderEpoch>,
    /// Maximum record bytes to return.
    pub max_bytes: usize,
    /// The brokers in the consumer's rack. If empty, the consumer reads only from leaders.
    pub rack_brokers: &'a [BrokerId],
    /// Whether this broker's session with the controller is still valid.
    pub contact: bool,
}

/// The result of a consumer's read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `ReadResult`")]
pub struct ConsumerRead {
    /// This replica's high watermark.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The follower from which the consumer should read instead. If set, there are no records.
    pub preferred_read_replica: Option<BrokerId>,
    /// Whole batches below the high watermark.
    pub bytes: bytes::Bytes,
    /// Whether more committed batches follow.
    pub has_more: bool,
}

/// Which offset a client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[deprecated(since = "0.1.1", note = "use `OffsetRequest` and `OffsetTarget`")]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The end of the range that consumers may read.
    Latest,
    /// The first record whose timestamp is at least this (Unix milliseconds).
    Timestamp(i64),
    /// The record with the greatest timestamp (KIP-734).
    MaxTimestamp,
}

impl OffsetSpec {
    const fn request(self, epoch: Option<LeaderEpoch>) -> OffsetRequest {
        let target = match self {
            Self::Earliest => OffsetTarget::Earliest,
            Self::Latest => OffsetTarget::Latest,
            Self::Timestamp(at) => OffsetTarget::Timestamp(at),
            Self::MaxTimestamp => OffsetTarget::MaxTimestamp,
        };
        OffsetRequest::new(target).with_leader_epoch(epoch)
    }
}

impl PartitionReplica {
    /// Reads committed records for a consumer.
    #[deprecated(since = "0.1.1", note = "use `read_batches`")]
    pub fn consumer_read(
        &mut self,
        read: &ReadIn<'_>,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<ConsumerRead, ReplicationError> {
        let wanted = FetchPartition {
            partition: self.record().id,
            offset: read.offset,
            current_leader_epoch: read.epoch,
            max_bytes: read.max_bytes,
        };
        let options = ReadOptions {
            rack_brokers: read.rack_brokers.into(),
            ..ReadOptions::default()
        };
        let read = self.read_batches(&wanted, &options, read.contact, view, log, out)?;
        Ok(ConsumerRead {
            high_watermark: read.high_watermark,
            log_start: read.log_start,
            preferred_read_replica: read.preferred_read_replica,
            bytes: read.bytes,
            has_more: read.has_more,
        })
    }

    /// Looks up an offset for a client.
    #[deprecated(since = "0.1.1", note = "use `find_offset`")]
    pub fn list_offset(
        &mut self,
        spec: OffsetSpec,
        epoch: Option<LeaderEpoch>,
        contact: bool,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        self.find_offset(spec.request(epoch), contact, log, out)
    }
}
