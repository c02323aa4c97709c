//! The Raft command: a batch of operations, each with its own result.

use bytes::Bytes;
use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::transaction::{
    Inquiry, LogPoint, Outcome, Producer, Protocol, Resolution, TransactionError,
    TransactionNumber, TransactionalId,
};
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{PartitionId, ProducerId, UnixMillis};
use serde::{Deserialize, Serialize};

/// The first byte of a command and of its results. It is high, so that another state machine can
/// share the Raft log.
pub(crate) const VERSION: u8 = 128;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Command<O = Op> {
    /// The proposer's wall clock.
    pub(crate) at: UnixMillis,
    /// The proposer's limit on the state's size. It is in the command, so that all nodes refuse the
    /// same operations.
    pub(crate) max_bytes: u64,
    pub(crate) ops: Vec<O>,
}

impl Command {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(VERSION, bytes, MAX_COMMAND_BYTES)
    }
}

/// New variants go at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Changes nothing. Its result proves that all earlier commands are applied.
    Barrier,
    /// Starts a producer, and fences its predecessor.
    Init {
        id: TransactionalId,
        timeout_ms: u32,
        /// What the caller holds, if it only wants a new epoch (KIP-360).
        current: Option<Producer>,
        /// An unused producer id, in case one is needed.
        spare: Option<ProducerId>,
    },
    /// A request of the producer that holds the id.
    Act {
        id: TransactionalId,
        producer: Producer,
        action: Action,
    },
    /// Aborts this transaction if it is still open.
    TimeOut(TransactionalId, TransactionKey),
    /// Forgets this decided transaction and earlier ones, because their markers are durable.
    Complete(TransactionalId, TransactionKey),
    Resolve(Inquiry),
    /// Removes the id if it has been idle since that time.
    Expire(TransactionalId, UnixMillis),
    /// Retires every producer id, unless this or a later generation has already done so.
    Renew(u64),
    /// Aborts the open transaction, if there is one, and fences its producer.
    Abort(TransactionalId),
    /// Begins to record where transactions start. The operations below need it.
    TrackStarts,
    /// Like `Resolve`, with the transaction's first record.
    ResolveFrom(Inquiry, LogPoint),
    /// Removes the id before its expiration time, if it has been idle since `since`. Its producers
    /// stay fenced until that time.
    Remove {
        id: TransactionalId,
        since: UnixMillis,
        expiration_ms: i64,
    },
    /// Like `Resolve` or `ResolveFrom`. If the transaction is open, `log_end` becomes its anchor.
    Anchor {
        inquiry: Inquiry,
        first_record: Option<LogPoint>,
        log_end: LogPoint,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Action {
    AddPartitions(Vec<PartitionId>),
    Verify(Vec<PartitionId>),
    AddGroup(String),
    Stage {
        group: String,
        data: Bytes,
        protocol: Protocol,
    },
    End {
        outcome: Outcome,
        protocol: Protocol,
        spare: Option<ProducerId>,
    },
    /// Like `Verify` for V1, and like `AddPartitions` for V2.
    Enlist {
        partitions: Vec<PartitionId>,
        /// Where the log of each partition ended when its leader asked.
        log_ends: Vec<LogPoint>,
        protocol: Protocol,
    },
    /// Like `AddPartitions`, but only while the transaction with this number is open.
    AddTo(TransactionNumber, Vec<PartitionId>),
}

#[cfg(feature = "tokio")]
impl Action {
    /// The partitions and log ends of an action that only checks that a transaction has them.
    pub(crate) fn verification(&self) -> Option<(&[PartitionId], &[LogPoint])> {
        match self {
            Self::Verify(partitions) => Some((partitions, &[])),
            Self::Enlist {
                partitions,
                log_ends,
                protocol: Protocol::V1,
            } => Some((partitions, log_ends)),
            _ => None,
        }
    }

    /// The partitions to which the producer may write once the action has succeeded.
    pub(crate) fn partitions(&self) -> Option<&[PartitionId]> {
        match self {
            Self::AddPartitions(partitions)
            | Self::AddTo(_, partitions)
            | Self::Verify(partitions)
            | Self::Enlist { partitions, .. } => Some(partitions),
            Self::AddGroup(_) | Self::Stage { .. } | Self::End { .. } => None,
        }
    }
}

/// Identifies a transaction among all others.
pub(crate) type TransactionKey = (ProducerId, TransactionNumber);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Producer(Producer),
    /// The open transaction.
    Open(TransactionNumber),
    /// The participant's result.
    Staged(Bytes),
    /// The id that an inquiry concerns, and the answer.
    Resolved(Option<TransactionalId>, Resolution),
    /// Nothing has changed. Repeat the operation with a spare producer id.
    NeedsProducerId,
    /// A timeout or an operator has aborted a transaction.
    Aborted,
}

pub(crate) type OpResult = Result<Reply, TransactionError>;
