//! Fuzzer entry points for the decoders of peer messages. Requires the `fuzzing` feature.

use bytes::Bytes;
use rivven_core_types::{LeaderEpoch, NodeEpoch, Offset, PartitionId, RpcResponse, TopicId};

use super::fetch::protocol::{
    FetchEntry, FetchHeader, Outcome, ResponseEntry, decode_fetch, decode_response, encode_fetch,
    encode_response,
};
use crate::core::FetchPosition;

/// Whether `bytes` decode as a fetch request or response whose body starts at `body_at`.
pub fn decodes(body_at: u8, bytes: &[u8]) -> bool {
    let Some((meta, body)) = bytes.split_at_checked(body_at.into()) else {
        return false;
    };
    let response = RpcResponse {
        meta: Bytes::copy_from_slice(meta),
        body: Bytes::copy_from_slice(body),
    };
    decode_fetch(meta, body).is_ok() || decode_response(&response).is_ok()
}

/// A valid fetch request and a valid response, each with the position where its body starts.
pub fn samples() -> Vec<(u8, Vec<u8>)> {
    let partition = PartitionId::new(TopicId::from_bytes([7; 16]), 3);
    let (epoch, log_start) = (LeaderEpoch::new(2), Offset::ZERO);
    let end = Offset::new(900).unwrap_or_default();
    let header = FetchHeader {
        node_epoch: NodeEpoch::default(),
        session_id: 5,
        sequence: 2,
        last_received: 1,
        session_epoch: 40,
        max_wait_ms: 500,
        max_bytes: 1 << 20,
        partition_max_bytes: 1 << 16,
    };
    let entry = FetchEntry {
        partition,
        position: FetchPosition {
            leader_epoch: epoch,
            fetch_offset: end,
            durable_end: end,
            last_fetched_epoch: Some(epoch),
            log_start,
        },
        high_watermark: end,
    };
    let answers = [
        Outcome::Data {
            high_watermark: end,
            log_start,
            bytes: 7,
        },
        Outcome::Diverging { epoch, end },
        Outcome::OutOfRange {
            log_start,
            log_end: end,
        },
        Outcome::Refused(6),
    ];
    let answers = answers.map(|outcome| ResponseEntry { partition, outcome });
    let answer = encode_response(&answers, &[Bytes::from_static(b"records")]);
    let fetch = encode_fetch(&header, &[entry, entry]);
    let both = [fetch.ok(), answer.ok().map(|a| (a.meta, a.body))];
    let join = |(meta, body): (Bytes, Bytes)| {
        (u8::try_from(meta.len()).unwrap_or(0), [meta, body].concat())
    };
    both.map(Option::unwrap_or_default).map(join).to_vec()
}
