//! The messages of `CLIENT_SHARE`. `docs/internals/formats.md` specifies them. New variants go at
//! the end.

use std::ops::Range;

use bytes::Bytes;
use rivven_core_types::{PartitionId, RpcKind};
use rivven_share_groups::{Assignment, ShareError};
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method};

pub(crate) const SHARE: Method<Request, Response> = Method::new(
    RpcKind::CLIENT_SHARE,
    Codec::body::<MAX_REQUEST_BYTES>(),
    Codec::body::<MAX_RESPONSE_BYTES>(),
);
const MAX_REQUEST_BYTES: usize = 4 << 20;
const MAX_RESPONSE_BYTES: usize = 15 << 20;
/// The most records that one fetch acquires, and the most items in one acknowledgement.
pub(crate) const MAX_RECORDS: u32 = 10_000;

/// A member's request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) group: String,
    pub(crate) member: String,
    pub(crate) call: Call,
}

/// Only `Heartbeat` goes to the group coordinator. The others go to a partition leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Joins, stays or leaves. The answer is [`Answer::Heartbeat`].
    Heartbeat { epoch: i32, topics: Vec<String> },
    /// Gives the group a start offset where it has none. The answer is [`Answer::Results`].
    Start(Vec<PartitionId>),
    /// The answer is [`Answer::Fetched`].
    Fetch(Fetch),
    /// Applies each item on its own. The answer is [`Answer::Results`].
    Acknowledge { items: Vec<Item>, max_wait_ms: u32 },
    /// Ends the session. `received` is as in a fetch. The answer is an empty [`Answer::Results`].
    Close { received: u64 },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The fetch's number. It increases with each fetch, and a higher number ends the member's
    /// earlier fetches.
    pub(crate) number: u64,
    /// The last fetch whose answer has arrived. The leader takes back the records of a later one.
    pub(crate) received: u64,
    pub(crate) partitions: Vec<PartitionId>,
    pub(crate) max_records: u32,
    pub(crate) max_wait_ms: u32,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) partition: PartitionId,
    pub(crate) offsets: Range<i64>,
    pub(crate) verdict: Verdict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Gap,
    Accept,
    Release,
    Reject,
    Renew,
    /// The application has not seen the records, so their delivery does not count.
    GiveBack,
}

pub(crate) type Response = Result<Answer, ShareError>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Heartbeat(Beat),
    Fetched(Fetched),
    /// One result for each partition or item of the request.
    Results(Vec<Result<(), ShareError>>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Beat {
    pub(crate) epoch: i32,
    pub(crate) interval_ms: u32,
    pub(crate) assignment: Assignment,
    /// After a join, the partitions in which the group has a start offset, in order.
    pub(crate) started: Vec<PartitionId>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Fetched {
    pub(crate) lock_ms: u32,
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) errors: Vec<(PartitionId, ShareError)>,
    /// Why some partition delivers nothing for now.
    pub(crate) obstacle: Option<ShareError>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) partition: PartitionId,
    /// The locked offsets in order, each range with its delivery count.
    pub(crate) acquired: Vec<(Range<i64>, i16)>,
    /// The batches that hold the acquired records. `None` if they do not fit into a message; the
    /// member then reads them with `CLIENT_FETCH`.
    pub(crate) batches: Option<Bytes>,
}
