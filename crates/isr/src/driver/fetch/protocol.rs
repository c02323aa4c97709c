//! The `REPLICA_FETCH` messages. Partition tables and records travel in the RPC body, because a
//! large table exceeds the size limit of the `meta` part.

use bytes::{Bytes, BytesMut};
use rivven_core_types::limits::{
    MAX_BULK_FRAME_BYTES, MAX_PARTITIONS_PER_REQUEST, MAX_RPC_META_BYTES,
};
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{LeaderEpoch, NodeEpoch, Offset, PartitionId, RpcError, RpcResponse};
use serde::{Deserialize, Serialize};

use crate::core::FetchPosition;

/// The version of all messages in this module.
const VERSION: u8 = 2;
/// The version of a fetch's body that has a tombstone horizon after each entry. It is sent only
/// while a compacted log is being copied, so a node without compaction never receives it.
const WITH_HORIZONS: u8 = 3;
/// The version of a fetch's `meta` part that ends with the number of a further fetcher.
const WITH_FETCHER: u8 = 5;
/// The version of a pipelined poll's `meta` part, and of the table in its response.
const PIPELINED: u8 = 6;
/// Maximum pipelined polls of one session that have no confirmed response.
pub(crate) const MAX_PIPELINED: usize = 8;
/// Maximum fetchers, and thus fetch sessions, of one follower at one leader.
pub(crate) const MAX_FETCHERS: u8 = 8;
/// The session id of a fetch without a session, which only reports progress.
pub(crate) const NO_SESSION: u64 = 0;

/// The `meta` part of a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchHeader {
    /// Which of the follower's fetchers asks.
    #[serde(skip)]
    pub(crate) fetcher: u8,
    /// Whether earlier polls may still be in flight. `max_bytes` then includes their responses.
    #[serde(skip)]
    pub(crate) is_pipelined: bool,
    /// The follower's node epoch.
    pub(crate) node_epoch: NodeEpoch,
    /// The fetch session's id (KIP-227). The follower chooses it, increasing within a node epoch.
    pub(crate) session_id: u64,
    /// The fetch's sequence number in its session; 0 opens the session. A partition that a fetch
    /// omits keeps its last reported position.
    pub(crate) sequence: u64,
    /// The sequence number of the last fetch whose response arrived. Later responses were lost, unless the poll is pipelined.
    pub(crate) last_received: u64,
    /// Increases with every fetch in this node epoch, across sessions, unlike Kafka's session
    /// epoch. The leader ignores a partition's position if it has one with a higher number.
    pub(crate) session_epoch: u64,
    /// How long the leader may hold the fetch, in milliseconds.
    pub(crate) max_wait_ms: u32,
    /// Maximum record bytes; 0 in a fetch that only reports progress.
    pub(crate) max_bytes: u32,
    /// Maximum record bytes per partition.
    pub(crate) partition_max_bytes: u32,
}

/// One partition of a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchEntry {
    pub(crate) partition: PartitionId,
    pub(crate) position: FetchPosition,
    /// The follower's high watermark. The response omits the partition if nothing has changed.
    pub(crate) high_watermark: Offset,
    /// The follower's tombstone horizon while its log ends below it, and otherwise 0.
    #[serde(skip)]
    pub(crate) horizon: Offset,
}

/// One partition of a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResponseEntry {
    pub(crate) partition: PartitionId,
    pub(crate) outcome: Outcome,
    /// Set in the response to a pipelined poll.
    #[serde(skip)]
    pub(crate) premise: Option<Premise>,
}

/// The state in which the leader expects a follower's log when a response arrives. In any other state, the follower
/// ignores the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Premise {
    pub(crate) position: FetchPosition,
    /// See [`FetchEntry::horizon`].
    pub(crate) horizon: Offset,
}

/// The leader's response for one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The logs match. The next `bytes` bytes of the body are this partition's records.
    Data {
        high_watermark: Offset,
        log_start: Offset,
        bytes: u32,
    },
    /// The logs diverge.
    Diverging { epoch: LeaderEpoch, end: Offset },
    /// The offset lies outside the leader's log.
    OutOfRange { log_start: Offset, log_end: Offset },
    /// Rejected with this Kafka error code.
    Refused(i16),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct ResponseHeader {
    /// Length in bytes of the encoded `ResponseEntry` list that precedes the records in the body.
    table_bytes: u32,
}

/// Encodes a request as its `meta` part and its body.
pub(crate) fn encode_fetch(
    header: &FetchHeader,
    entries: &[FetchEntry],
) -> Result<(Bytes, Bytes), WireError> {
    let body = if entries.iter().all(|entry| entry.horizon == Offset::ZERO) {
        wire::encode(VERSION, &entries, MAX_BULK_FRAME_BYTES)?
    } else {
        let entries: Vec<_> = entries.iter().map(|entry| (entry, entry.horizon)).collect();
        wire::encode(WITH_HORIZONS, &entries, MAX_BULK_FRAME_BYTES)?
    };
    let meta = match header.fetcher {
        fetcher if header.is_pipelined => {
            wire::encode(PIPELINED, &(header, fetcher), MAX_RPC_META_BYTES)?
        }
        0 => wire::encode(VERSION, header, MAX_RPC_META_BYTES)?,
        fetcher => wire::encode(WITH_FETCHER, &(header, fetcher), MAX_RPC_META_BYTES)?,
    };
    Ok((meta, body))
}

/// Decodes a request.
pub(crate) fn decode_fetch(
    meta: &[u8],
    body: &[u8],
) -> Result<(FetchHeader, Vec<FetchEntry>), RpcError> {
    let malformed = |e: WireError| RpcError::Malformed(e.to_string());
    let header = if let Some(&version @ (WITH_FETCHER | PIPELINED)) = meta.first() {
        let is_pipelined = version == PIPELINED;
        let (header, fetcher): (FetchHeader, u8) =
            wire::decode(version, meta, MAX_RPC_META_BYTES).map_err(malformed)?;
        if fetcher >= MAX_FETCHERS || fetcher == 0 && !is_pipelined {
            return Err(RpcError::Malformed(format!(
                "there is no further fetcher {fetcher}"
            )));
        }
        FetchHeader {
            fetcher,
            is_pipelined,
            ..header
        }
    } else {
        wire::decode(VERSION, meta, MAX_RPC_META_BYTES).map_err(malformed)?
    };
    let entries: Vec<FetchEntry> = if body.first() == Some(&WITH_HORIZONS) {
        let pairs: Vec<(FetchEntry, Offset)> =
            wire::decode(WITH_HORIZONS, body, MAX_BULK_FRAME_BYTES).map_err(malformed)?;
        let join = |(entry, horizon)| FetchEntry { horizon, ..entry };
        pairs.into_iter().map(join).collect()
    } else {
        wire::decode(VERSION, body, MAX_BULK_FRAME_BYTES).map_err(malformed)?
    };
    if entries.len() > MAX_PARTITIONS_PER_REQUEST {
        return Err(RpcError::Malformed(format!(
            "{} partitions in one fetch; at most {MAX_PARTITIONS_PER_REQUEST}",
            entries.len()
        )));
    }
    if header.session_id == NO_SESSION && header.max_bytes > 0 {
        let text = "a fetch outside of any session requests records".to_owned();
        return Err(RpcError::Malformed(text));
    }
    Ok((header, entries))
}

fn encode_table(entries: &[ResponseEntry]) -> Result<Bytes, WireError> {
    if entries.iter().all(|entry| entry.premise.is_none()) {
        return wire::encode(VERSION, &entries, MAX_BULK_FRAME_BYTES);
    }
    let pairs: Vec<_> = entries.iter().map(|entry| (entry, entry.premise)).collect();
    wire::encode(PIPELINED, &pairs, MAX_BULK_FRAME_BYTES)
}

fn decode_table(table: &[u8]) -> Result<Vec<ResponseEntry>, WireError> {
    if table.first() != Some(&PIPELINED) {
        return wire::decode(VERSION, table, MAX_BULK_FRAME_BYTES);
    }
    let pairs: Vec<(ResponseEntry, Option<Premise>)> =
        wire::decode(PIPELINED, table, MAX_BULK_FRAME_BYTES)?;
    let join = |(entry, premise)| ResponseEntry { premise, ..entry };
    Ok(pairs.into_iter().map(join).collect())
}

/// Encodes a response. `records` holds the bytes of the data entries, in their order.
pub(crate) fn encode_response(
    entries: &[ResponseEntry],
    records: &[Bytes],
) -> Result<RpcResponse, RpcError> {
    let malformed = |e: WireError| RpcError::Malformed(e.to_string());
    let table = encode_table(entries).map_err(malformed)?;
    let header = ResponseHeader {
        table_bytes: u32::try_from(table.len()).unwrap_or(u32::MAX),
    };
    let total = table.len() + records.iter().map(Bytes::len).sum::<usize>();
    let mut body = BytesMut::with_capacity(total);
    body.extend_from_slice(&table);
    for bytes in records {
        body.extend_from_slice(bytes);
    }
    Ok(RpcResponse {
        meta: wire::encode(VERSION, &header, MAX_RPC_META_BYTES).map_err(malformed)?,
        body: body.freeze(),
    })
}

/// Decodes a response into its entries, each with its records. Declared lengths are checked against
/// the body.
pub(crate) fn decode_response(
    response: &RpcResponse,
) -> Result<Vec<(ResponseEntry, Bytes)>, RpcError> {
    let malformed = |e: WireError| RpcError::Malformed(e.to_string());
    let short =
        || RpcError::Malformed("the response is shorter than its declared length".to_owned());
    let header: ResponseHeader =
        wire::decode(VERSION, &response.meta, MAX_RPC_META_BYTES).map_err(malformed)?;
    let table_bytes = usize::try_from(header.table_bytes).unwrap_or(usize::MAX);
    let table = response.body.get(..table_bytes).ok_or_else(short)?;
    let entries = decode_table(table).map_err(malformed)?;
    let mut rest = response.body.slice(table_bytes..);
    let mut responses = Vec::with_capacity(entries.len());
    for entry in entries {
        let length = match &entry.outcome {
            Outcome::Data { bytes, .. } => usize::try_from(*bytes).unwrap_or(usize::MAX),
            Outcome::Diverging { .. } | Outcome::OutOfRange { .. } | Outcome::Refused(_) => 0,
        };
        if length > rest.len() {
            return Err(short());
        }
        responses.push((entry, rest.split_to(length)));
    }
    if rest.is_empty() {
        Ok(responses)
    } else {
        Err(RpcError::Malformed(format!(
            "{} bytes left over after the records",
            rest.len()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn data(bytes: u32) -> ResponseEntry {
        ResponseEntry {
            premise: None,
            partition: PartitionId::new(rivven_core_types::TopicId::from_bytes([1; 16]), 0),
            outcome: Outcome::Data {
                high_watermark: Offset::ZERO,
                log_start: Offset::ZERO,
                bytes,
            },
        }
    }

    #[test]
    fn an_answer_that_lies_about_its_lengths_is_refused() {
        let records = Bytes::from_static(b"abc");
        let good = encode_response(&[data(3)], std::slice::from_ref(&records)).unwrap();
        assert_eq!(
            decode_response(&good).unwrap(),
            vec![(data(3), records.clone())]
        );
        let long = encode_response(&[data(4)], std::slice::from_ref(&records)).unwrap();
        assert!(decode_response(&long).is_err());
        let short = encode_response(&[data(2)], &[records]).unwrap();
        assert!(decode_response(&short).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            meta in proptest::collection::vec(any::<u8>(), 0..40),
            body in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let _request = decode_fetch(&meta, &body);
            let response = RpcResponse { meta: meta.into(), body: body.into() };
            let _response = decode_response(&response);
        }
    }
}
