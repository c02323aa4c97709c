//! The Raft messages between the members of a group. Each request starts with the group id, so that
//! a dispatcher can route it without decoding it.

use bytes::{BufMut, Bytes, BytesMut};
use rivven_core_types::limits::{MAX_CONTROL_FRAME_BYTES, MAX_RPC_META_BYTES};
use rivven_core_types::wire;
use rivven_core_types::{RaftGroupId, RpcError, RpcRequest, RpcResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::storage::history::Digest;
use crate::types::{Entry, EntryRecord, LastMembershipRecord, LogIdRecord, VoteRecord};

/// Version byte of every message.
pub(crate) const VERSION: u8 = 1;

/// AppendEntries; the entries are in the body.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendMessage {
    /// The recipient's Raft id. A node that lost its data directory has another id and must refuse
    /// the message.
    pub(crate) target: u64,
    pub(crate) vote: VoteRecord,
    pub(crate) prev: Option<LogIdRecord>,
    pub(crate) commit: Option<LogIdRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    PartialSuccess(Option<LogIdRecord>),
    Conflict,
    HigherVote(VoteRecord),
}

/// RequestVote and pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub(crate) target: u64,
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    pub(crate) transfer: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    pub(crate) vote: VoteRecord,
    pub(crate) granted: bool,
    pub(crate) last: Option<LogIdRecord>,
}

/// One chunk of a snapshot file; the bytes are in the body.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotMessage {
    pub(crate) target: u64,
    pub(crate) vote: VoteRecord,
    pub(crate) last: Option<LogIdRecord>,
    pub(crate) membership: LastMembershipRecord,
    /// Identifies the snapshot. It is the same in every attempt, so that a transfer can resume
    /// where the last one stopped.
    pub(crate) transfer: u64,
    pub(crate) offset: u64,
    pub(crate) total: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// The sender should continue at this offset.
    Continue { next: u64 },
    /// The snapshot is installed and durable, or was not needed.
    Installed(VoteRecord),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferMessage {
    pub(crate) target: u64,
    pub(crate) from: VoteRecord,
    pub(crate) to: u64,
    pub(crate) last: Option<LogIdRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferReply {
    Accepted,
    VoteChanged {
        expected: VoteRecord,
        actual: VoteRecord,
    },
    LogNotFlushed {
        expected: Option<LogIdRecord>,
        actual: Option<LogIdRecord>,
    },
}

/// Asks the leader for the index that the sender must have applied before a linearizable read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadIndexMessage {
    pub(crate) target: u64,
    pub(crate) from: u64,
    /// How long the sender waits.
    pub(crate) deadline_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadIndexReply {
    /// A quorum confirmed the leader after the request arrived.
    Confirmed { index: u64 },
    /// The responder is not the leader, or no quorum confirmed it in time.
    Unconfirmed(String),
}

/// Asks the leader to respond after `hold_ms`, or as soon as it loses leadership. The open request
/// lets a follower notice at once when the leader's process exits.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderWatchMessage {
    pub(crate) target: u64,
    pub(crate) from: u64,
    pub(crate) hold_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderWatchReply {
    pub(crate) leads: bool,
}

/// Asks whether the receiver has the sender's history.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HistoryMessage {
    pub(crate) target: u64,
    pub(crate) from: u64,
    /// The sender's current term.
    pub(crate) term: u64,
    pub(crate) digest: Digest,
    /// Whether the sender has found that its history is not the group's, and stops.
    pub(crate) is_stopping: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HistoryReply {
    Same,
    Differs,
    /// The receiver has not applied the entry yet, or did so too long ago.
    Unknown,
    /// The digests cannot be compared. This is the receiver's.
    OtherOrigin(Digest),
}

fn malformed(error: impl ToString) -> RpcError {
    RpcError::Malformed(error.to_string())
}

/// Returns the group that a Raft request is addressed to.
///
/// # Errors
/// [`RpcError::Malformed`] if the message is too short to hold a group id.
pub fn raft_group_of(request: &RpcRequest) -> Result<RaftGroupId, RpcError> {
    let (group, _) = request
        .meta
        .split_first_chunk::<4>()
        .ok_or_else(|| malformed("no Raft group"))?;
    Ok(RaftGroupId::new(u32::from_le_bytes(*group)))
}

pub(crate) fn encode_request<T: Serialize>(
    group: RaftGroupId,
    message: &T,
) -> Result<Bytes, RpcError> {
    let encoded = wire::encode(VERSION, message, MAX_RPC_META_BYTES - 4).map_err(malformed)?;
    let mut meta = BytesMut::with_capacity(4 + encoded.len());
    meta.put_u32_le(group.get());
    meta.extend_from_slice(&encoded);
    Ok(meta.freeze())
}

pub(crate) fn decode_request<T: DeserializeOwned>(request: &RpcRequest) -> Result<T, RpcError> {
    let message = request.meta.get(4..).unwrap_or_default();
    wire::decode(VERSION, message, MAX_RPC_META_BYTES).map_err(malformed)
}

pub(crate) fn encode_reply<T: Serialize>(reply: &T) -> Result<RpcResponse, RpcError> {
    let meta = wire::encode(VERSION, reply, MAX_RPC_META_BYTES).map_err(malformed)?;
    Ok(RpcResponse {
        meta,
        body: Bytes::new(),
    })
}

pub(crate) fn decode_reply<T: DeserializeOwned>(response: &RpcResponse) -> Result<T, RpcError> {
    wire::decode(VERSION, &response.meta, MAX_RPC_META_BYTES).map_err(malformed)
}

pub(crate) fn encode_entries(entries: &[Entry]) -> Result<Bytes, RpcError> {
    if entries.is_empty() {
        return Ok(Bytes::new());
    }
    let records: Vec<EntryRecord> = entries.iter().map(Into::into).collect();
    wire::encode(VERSION, &records, MAX_CONTROL_FRAME_BYTES).map_err(malformed)
}

pub(crate) fn decode_entries(body: &Bytes) -> Result<Vec<Entry>, RpcError> {
    if body.is_empty() {
        return Ok(Vec::new());
    }
    let records: Vec<EntryRecord> =
        wire::decode(VERSION, body, MAX_CONTROL_FRAME_BYTES).map_err(malformed)?;
    records
        .into_iter()
        .map(|record| record.decode().map_err(malformed))
        .collect()
}
