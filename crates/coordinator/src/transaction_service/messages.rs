//! The messages of `TRANSACTIONS`. `docs/internals/formats.md` specifies them.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_consumer_groups::{GroupError, GroupOffsets};
use rivven_core_types::limits::MAX_RPC_FRAME_BYTES;
use rivven_core_types::{Lane, PartitionId, RpcKind};
use rivven_transactions::{
    Enlistment, Inquiry, LogPoint, Marker, Outcome, Producer, Resolution, TransactionError,
    TransactionNumber, TransactionalId,
};
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method};

/// Its lane runs on the data runtime, like both ends of the calls.
pub(crate) const TRANSACTIONS: Method<Vec<Call>, Answers> = Method::new(
    RpcKind::TRANSACTIONS,
    Codec::body::<MAX_RPC_FRAME_BYTES>(),
    Codec::body::<MAX_RPC_FRAME_BYTES>(),
)
.on(Lane::Bulk);
/// The maximum number of calls in one request.
pub(super) const MAX_CALLS: usize = 1024;

/// One call of a request. Each is safe to repeat. New variants go at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    /// From the coordinator to the partitions' leader. All other calls go to the coordinator.
    WriteMarker(Marker, Vec<PartitionId>),
    Enlist(Enlistment),
    Resolve(Inquiry),
    Abort(TransactionalId),
    /// This call and the next two are those of an in-process producer, which follows V2.
    Init(TransactionalId, Duration),
    Stage(TransactionalId, Producer, GroupOffsets),
    End(TransactionalId, Producer, Outcome),
    /// From metadata level 10: `Enlist`, with its log ends.
    EnlistAt(Enlistment, BTreeMap<PartitionId, LogPoint>),
    /// From metadata level 10: `Resolve`, with the transaction's first record.
    ResolveFrom(Inquiry, LogPoint),
    /// From metadata level 16: `Resolve`, with all that the inquiry does not serialize.
    ResolveAt {
        inquiry: Inquiry,
        first_record: Option<LogPoint>,
        log_end: Option<LogPoint>,
        whole_from: Option<LogPoint>,
    },
}

impl Call {
    /// An upper bound of the encoded size, in bytes.
    pub(super) fn size(&self) -> usize {
        const ITEM_BYTES: usize = 48;
        let (text, items) = match self {
            Self::WriteMarker(_, partitions) => (0, partitions.len()),
            Self::Enlist(asked) => (asked.id.as_str().len(), asked.partitions.len()),
            Self::EnlistAt(asked, ends) => {
                (asked.id.as_str().len(), asked.partitions.len() + ends.len())
            }
            Self::Resolve(_) => (0, 0),
            Self::ResolveFrom(..) => (0, 1),
            Self::ResolveAt { .. } => (0, 2),
            Self::Abort(id) | Self::Init(id, _) | Self::End(id, ..) => (id.as_str().len(), 0),
            Self::Stage(..) => {
                let encoded = (Codec::body::<MAX_RPC_FRAME_BYTES>().encode)(self);
                return encoded.map_or(MAX_RPC_FRAME_BYTES, |frame| frame.body.len());
            }
        };
        text + (items + 1) * ITEM_BYTES
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The partitions in which the marker is not known to be durable.
    Missing(Vec<PartitionId>),
    Enlisted(TransactionNumber),
    Resolved(Resolution),
    /// Whether a transaction was open.
    Aborted(bool),
    Producer(Producer),
    /// The first refusal of an offset, if there is one.
    Staged(Result<(), GroupError>),
}

pub(crate) type CallResult = Result<Answer, TransactionError>;

/// One entry for each call, in order. `None` means that the call has not ended yet.
pub(crate) type Answers = Vec<Option<CallResult>>;
