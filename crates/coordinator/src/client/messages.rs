//! The messages of `CLIENT_PRODUCE` and `CLIENT_FETCH`. `docs/internals/formats.md` specifies them.

use bytes::Bytes;
use rivven_core_types::transaction::{IsolationLevel, TransactionError, TransactionalId};
use rivven_core_types::{LeaderEpoch, LogIndex, Offset, PartitionId, RpcError, RpcKind, TopicId};
use rivven_isr::ReplicationError;
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method};

pub(super) const PRODUCE: Method<(ProduceRequest, Bytes), ProduceReply> =
    Method::new(RpcKind::CLIENT_PRODUCE, Codec::WITH_BODY, Codec::META);
pub(super) const TRANSACTIONAL_PRODUCE: Method<
    ((ProduceRequest, TransactionalId), Bytes),
    ProduceReply,
> = Method::new(
    RpcKind::CLIENT_TRANSACTIONAL_PRODUCE,
    Codec::WITH_BODY,
    Codec::META,
);
pub(super) const FETCH: Method<(FetchRequest, Bytes), (FetchReply, Bytes)> =
    Method::new(RpcKind::CLIENT_FETCH, Codec::WITH_BODY, Codec::WITH_BODY);
/// For [`FetchRequest::Offsets`].
pub(super) const OFFSETS: Method<(FetchRequest, Bytes), OffsetsReply> =
    Method::new(RpcKind::CLIENT_FETCH, Codec::WITH_BODY, Codec::META);

/// Maximum number of partitions in one fetch. The response must fit into the 64 KiB of a message
/// even if every partition fails.
pub(super) const MAX_FETCH_PARTITIONS: usize = 256;
/// Maximum length of the reason in a [`Refusal`], in bytes.
const MAX_REASON_BYTES: usize = 200;

/// `CLIENT_PRODUCE`: append the record batch in the body with acks=all. In
/// `CLIENT_TRANSACTIONAL_PRODUCE`, the transactional id follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProduceRequest {
    pub(crate) partition: PartitionId,
    pub(crate) timeout_ms: u32,
}

/// The offset of the batch's first record.
pub(crate) type ProduceReply = Result<Offset, Refusal>;

/// `CLIENT_FETCH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FetchRequest {
    /// Read committed records. The response is a [`FetchReply`].
    Records {
        partitions: Vec<FetchFrom>,
        max_wait_ms: u32,
    },
    /// Wait until the receiver has opened its replicas of `topic` as of the metadata log index
    /// `index`. The response is an empty [`FetchReply`].
    AwaitReplicas {
        topic: TopicId,
        index: LogIndex,
        max_wait_ms: u32,
    },
    /// Read one partition again, for a batch that exceeds a frame. The response is a [`FetchReply`]
    /// with one entry, and its body is the part of the records from byte `position` on.
    Piece { from: FetchFrom, position: u32 },
    /// Look up offsets. Those in `partitions` are ignored. The response is an [`OffsetsReply`].
    Offsets {
        partitions: Vec<FetchFrom>,
        timestamp: Option<i64>,
    },
    /// Read at most `max_bytes` or one batch, without waiting. The response is a [`FetchReply`].
    Slice { from: FetchFrom, max_bytes: u32 },
}

/// Encodes the isolation level as the body of `CLIENT_FETCH`. A node that ignores the body is too
/// old to have transactions.
pub(super) const fn encode_isolation(isolation: IsolationLevel) -> Bytes {
    match isolation {
        IsolationLevel::ReadUncommitted => Bytes::new(),
        _ => Bytes::from_static(&[1]),
    }
}

pub(super) fn decode_isolation(body: &[u8]) -> Result<IsolationLevel, RpcError> {
    match body {
        [] => Ok(IsolationLevel::ReadUncommitted),
        [1] => Ok(IsolationLevel::ReadCommitted),
        _ => Err(RpcError::Malformed("unknown isolation level".to_owned())),
    }
}

/// One entry for each requested partition, in the order of the request.
pub(crate) type OffsetsReply = Vec<Result<PartitionOffsets, Refusal>>;

/// A partition's readable range, in the result of [`crate::TopicReader::offsets`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionOffsets {
    /// The first offset of the log.
    pub log_start: Offset,
    /// The offset after the last readable record.
    pub end: Offset,
    /// Where to read for the first record with at least the given timestamp, if there is one. In a
    /// compressed batch, earlier records may come first.
    pub at_timestamp: Option<Offset>,
}

/// Where to read one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FetchFrom {
    pub(crate) partition: PartitionId,
    pub(crate) offset: Offset,
    /// The leader epoch in the client's metadata (KIP-320).
    pub(crate) leader_epoch: LeaderEpoch,
}

/// One entry for each requested partition, in the order of the request. The body holds their
/// record batches in the same order. If one batch exceeds a frame, the body has only its start.
pub(crate) type FetchReply = Vec<Result<FetchedSlice, Refusal>>;

/// The result of reading one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchedSlice {
    pub(crate) log_start: Offset,
    /// The high watermark or, with `read_committed`, the last stable offset.
    pub(crate) high_watermark: Offset,
    /// How many bytes of the body belong to this partition.
    pub(crate) length: u32,
}

/// Why a partition leader did not serve a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The request may succeed later or at another leader. A batch may have been appended.
    #[error("{0}")]
    Retry(String),
    /// The request can never succeed. Nothing was appended.
    #[error("{0}")]
    Invalid(String),
    /// The batch does not continue the producer's sequence and is not in the log.
    #[error("the batch does not continue the producer's sequence")]
    OutOfOrderSequence,
    #[error("the offset is outside {log_start}..={log_end}")]
    OffsetOutOfRange { log_start: Offset, log_end: Offset },
    /// Only for a transactional batch. A retry cannot help.
    #[error(transparent)]
    Transaction(TransactionError),
}

impl Refusal {
    pub(super) fn retry(reason: impl std::fmt::Display) -> Self {
        Self::Retry(truncated(reason.to_string()))
    }

    pub(super) fn invalid(reason: impl std::fmt::Display) -> Self {
        Self::Invalid(truncated(reason.to_string()))
    }
}

impl From<ReplicationError> for Refusal {
    fn from(error: ReplicationError) -> Self {
        match error {
            ReplicationError::OutOfOrderSequence { .. } | ReplicationError::SalvagedBatch => {
                Self::OutOfOrderSequence
            }
            ReplicationError::OffsetOutOfRange {
                log_start, log_end, ..
            } => Self::OffsetOutOfRange { log_start, log_end },
            error if error.is_retriable() => Self::retry(error),
            ReplicationError::Transaction(error) => Self::Transaction(error),
            error => Self::invalid(error),
        }
    }
}

fn truncated(mut reason: String) -> String {
    while reason.len() > MAX_REASON_BYTES {
        reason.pop();
    }
    reason
}

/// Converts a duration to the milliseconds of a message field, saturating at `u32::MAX`.
pub(super) fn millis(duration: std::time::Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
