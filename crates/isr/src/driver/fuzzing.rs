//! Fuzzer entry points for the decoders of peer messages and stored state. Requires the `fuzzing`
//! feature.

use bytes::Bytes;
use rivven_core_types::{
    BrokerId, Durability, LeaderEpoch, NodeEpoch, Offset, PartitionEpoch, PartitionId,
    PartitionState, RecoveryState, RpcResponse, TopicId,
};

use super::fetch::pieces::Piece;
use super::fetch::protocol::{
    FetchEntry, FetchHeader, Outcome, Premise, ResponseEntry, decode_fetch, decode_response,
    encode_fetch, encode_response,
};
use super::manager::network;
use super::manager::state_report::{StateReport, StateResponse};
use super::standalone::static_controller;
use crate::checksummed;
use crate::core::FetchPosition;
use crate::simple_log::adapter;

const PARTITION: PartitionId = PartitionId::new(TopicId::from_bytes([7; 16]), 3);

/// Whether any decoder accepts `bytes`, whose body starts at `body_at`. Only `REPLICA_FETCH` has a
/// `meta` part before the body.
pub fn decodes(body_at: u8, bytes: &[u8]) -> bool {
    let parts = bytes.split_at_checked(body_at.into());
    parts.is_some_and(|(meta, body)| run_decoders(meta, body).contains(&true))
}

/// Runs every decoder, and returns which of them accept the input.
fn run_decoders(meta: &[u8], body: &[u8]) -> Vec<bool> {
    let response = RpcResponse {
        meta: Bytes::copy_from_slice(meta),
        body: Bytes::copy_from_slice(body),
    };
    let mut accepted = vec![
        decode_fetch(meta, body).is_ok(),
        decode_response(&response).is_ok(),
        Piece::decode(meta).is_some(),
        network::decode::<StateReport>(body).is_ok(),
        network::decode::<StateResponse>(body).is_ok(),
        checksummed::fuzzing::decodes::<adapter::State>(body),
    ];
    accepted.extend(static_controller::fuzzing::decodes(body));
    accepted
}

/// Valid inputs of every decoder, each with the position where its body starts.
pub fn samples() -> Vec<(u8, Vec<u8>)> {
    let mut samples = fetch_samples();
    let bodies = standalone_samples().unwrap_or_default();
    samples.extend(bodies.into_iter().map(|body| (0, body)));
    samples
}

/// Samples of the `REPLICA_STATE` and `REPLICA_CONTROL` messages, of the static controller's state
/// file, and of the value that the adapter saves with `SimpleLog::save_state`.
fn standalone_samples() -> Option<Vec<Vec<u8>>> {
    let [leader, follower] = [1, 2].map(BrokerId::new);
    let (epoch, node_epoch) = (LeaderEpoch::new(2), NodeEpoch::new(4));
    let offset = Offset::new(900).ok()?;
    let record = PartitionState {
        id: PARTITION,
        replicas: vec![leader, follower],
        isr: vec![leader],
        elr: vec![follower],
        last_known_isr: vec![leader, follower],
        leader: Some(leader),
        leader_epoch: epoch,
        partition_epoch: PartitionEpoch::new(5),
        recovery: RecoveryState::Recovered,
        min_isr: 2,
        durability: Durability::Fsync,
    };
    let report = StateReport {
        partition: PARTITION,
        leader,
        follower,
        boot_id: 77,
        node_epoch,
        last_epoch: Some(epoch),
        high_watermark: offset,
    };
    let state = adapter::State {
        start: offset,
        last_epoch: Some(epoch),
    };
    let mut samples = static_controller::fuzzing::samples(&record)?;
    samples.push(checksummed::fuzzing::sample(&state)?);
    samples.push(network::encode(&report).ok()?.body.into());
    for response in [
        StateResponse::Accepted(record),
        StateResponse::EpochTaken(node_epoch),
    ] {
        samples.push(network::encode(&response).ok()?.body.into());
    }
    Some(samples)
}

/// The `REPLICA_FETCH` requests and a response.
fn fetch_samples() -> Vec<(u8, Vec<u8>)> {
    let partition = PARTITION;
    let (epoch, log_start) = (LeaderEpoch::new(2), Offset::ZERO);
    let end = Offset::new(900).unwrap_or_default();
    let header = FetchHeader {
        fetcher: 0,
        is_pipelined: false,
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
        horizon: Offset::ZERO,
    };
    let outcomes = [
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
    let entries = outcomes.map(|outcome| ResponseEntry {
        partition,
        outcome,
        premise: None,
    });
    let response = encode_response(&entries, &[Bytes::from_static(b"records")]);
    let premise = Some(Premise {
        position: entry.position,
        horizon: end,
    });
    let entries = entries.map(|entry| ResponseEntry { premise, ..entry });
    let with_premises = encode_response(&entries, &[Bytes::from_static(b"records")]);
    let pipelined = FetchHeader {
        is_pipelined: true,
        ..header
    };
    let fetch = encode_fetch(&header, &[entry, entry]);
    let copying = encode_fetch(
        &header,
        &[FetchEntry {
            horizon: end,
            ..entry
        }],
    );
    let piece = Piece::encode(40, 1 << 21).map(|meta| (meta, Bytes::new()));
    let all = [
        fetch.ok(),
        copying.ok(),
        piece.ok(),
        encode_fetch(&pipelined, &[entry]).ok(),
        with_premises.ok().map(|r| (r.meta, r.body)),
        response.ok().map(|r| (r.meta, r.body)),
    ];
    let join = |(meta, body): (Bytes, Bytes)| {
        (u8::try_from(meta.len()).unwrap_or(0), [meta, body].concat())
    };
    all.map(Option::unwrap_or_default).map(join).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sample_decodes_and_every_decoder_has_a_sample() {
        let mut has_sample = run_decoders(&[], &[]);
        assert!(!has_sample.contains(&true));
        for (body_at, bytes) in samples() {
            assert!(decodes(body_at, &bytes), "{bytes:?}");
            let (meta, body) = bytes.split_at(body_at.into());
            for (has_sample, accepts) in has_sample.iter_mut().zip(run_decoders(meta, body)) {
                *has_sample |= accepts;
            }
        }
        assert_eq!(has_sample, [true; 9]);
    }
}
