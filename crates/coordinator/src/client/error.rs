//! The errors of the in-process client.

use std::time::Duration;

use rivven_consumer_groups::MemberError;
use rivven_core_types::TopicName;
use rivven_share_groups::ShareError;
use rivven_transactions::TransactionError;

/// Why a call of a [`crate::Client`] failed. The client has already retried what can be retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An argument is not valid. Nothing changed.
    #[error("invalid argument: {0}")]
    InvalidArgument(String),
    /// The topic does not exist, or was deleted during the call.
    #[error("topic {topic} does not exist")]
    UnknownTopic {
        /// The topic.
        topic: TopicName,
    },
    /// The topic has no such partition. Nothing changed.
    #[error("topic {topic} has {partitions} partitions, so partition {partition} does not exist")]
    UnknownPartition {
        /// The topic.
        topic: TopicName,
        /// The requested partition.
        partition: u32,
        /// The topic's partition count.
        partitions: u32,
    },
    /// A topic of that name exists. Nothing changed.
    #[error("topic {topic} exists already")]
    TopicExists {
        /// The topic.
        topic: TopicName,
    },
    /// A record does not fit into a batch. Nothing was written.
    #[error("a record's key and value have {bytes} bytes; the limit is {max}")]
    RecordTooLarge {
        /// The size of key and value together.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The offset is before the start of the log or after its end.
    #[error("offset {offset} is outside {log_start}..={log_end} in {topic}-{partition}")]
    OffsetOutOfRange {
        /// The topic.
        topic: TopicName,
        /// The partition.
        partition: u32,
        /// The requested offset.
        offset: i64,
        /// The first offset of the log.
        log_start: i64,
        /// The offset after the last readable record.
        log_end: i64,
    },
    /// A record batch cannot be decoded, for example because it is compressed and the feature
    /// `record-codecs` is off. The client never skips such a batch by itself.
    #[error("cannot read offsets {offset}..{next_offset} of {topic}-{partition}: {reason}")]
    UnreadableBatch {
        /// The topic.
        topic: TopicName,
        /// The partition.
        partition: u32,
        /// The first unreadable offset.
        offset: i64,
        /// The offset after the batch. Continue from here to skip the batch.
        next_offset: i64,
        /// Why decoding failed.
        reason: String,
    },
    /// The cluster refused the request, and would refuse it again. Nothing changed.
    #[error("cannot {operation}: {reason}")]
    Rejected {
        /// What the client tried to do.
        operation: String,
        /// Why it was refused.
        reason: String,
    },
    /// The call did not succeed within the client's timeout. A write may still take effect.
    #[error("cannot {operation} within {timeout:?}: {cause}")]
    Timeout {
        /// What the client tried to do.
        operation: String,
        /// The client's timeout.
        timeout: Duration,
        /// Why the last attempt failed.
        cause: String,
    },
    /// A retry was refused after an attempt whose outcome is unknown. The records may have been
    /// written.
    #[error("the records may or may not have been written: {reason}")]
    OutcomeUnknown {
        /// Why the retry was refused.
        reason: String,
    },
    /// The only attempt of a read has failed, for example because a leader is down. A retry may help.
    /// It also reports an acknowledgement of a [`crate::ShareRecord`] whose response was lost.
    #[error("{reason}")]
    Unavailable {
        /// Why the attempt failed.
        reason: String,
    },
    /// A consumer could not join its group, commit or leave.
    #[error(transparent)]
    Group(#[from] MemberError),
    /// The node has stopped. A write that was in flight may still take effect.
    #[error("the node has stopped")]
    Shutdown,
    /// The transaction coordinator or a leader has refused a [`crate::TransactionalProducer`].
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// The group coordinator or a leader has refused a [`crate::ShareConsumer`].
    #[error(transparent)]
    Share(ShareError),
}

impl ClientError {
    pub(super) fn rejected(operation: String, reason: impl std::fmt::Display) -> Self {
        let reason = reason.to_string();
        Self::Rejected { operation, reason }
    }
}
