//! Entry points for the fuzzer: the decoders of peer messages, and a way to make openraft panic.
//! Requires the `fuzzing` feature.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use rivven_core_types::limits::MAX_RPC_META_BYTES;
use rivven_core_types::{
    Address, ClusterId, NodeName, RaftGroupId, RaftNodeId, StateMachine, Vfs, wire,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::membership_change::{Change, ChangeOutcome};
use crate::cluster::{bootstrap, forward};
use crate::error::RaftStoreError;
use crate::handle::RaftHandle;
use crate::network::messages::{
    AppendMessage, AppendReply, SnapshotMessage, SnapshotReply, TransferMessage, TransferReply,
    VERSION, VoteMessage, VoteReply, decode_entries, encode_entries,
};
use crate::storage::snapshot::{SnapshotDir, SnapshotHeader};
use crate::types::{
    Command, Entry, LastMembership, LastMembershipRecord, LogId, LogIdRecord, Membership, PeerNode,
    VoteRecord,
};

/// Makes the running openraft instance panic after it next commits entries and before it applies
/// them, as in openraft issue 2116. Returns `false` if no instance is running.
pub fn panic_at_next_commit(raft: &RaftHandle) -> bool {
    let running = raft.instance();
    running
        .map(|core| core.store.log.panic_at_next_commit())
        .is_ok()
}

/// Maximum size of a fuzzed snapshot, in bytes.
const MAX_SNAPSHOT_BYTES: usize = 16 << 20;

fn snapshots(vfs: Arc<dyn Vfs>) -> Result<SnapshotDir, RaftStoreError> {
    SnapshotDir::open(
        vfs,
        Path::new("/fuzz"),
        RaftGroupId::METADATA,
        MAX_SNAPSHOT_BYTES as u64,
    )
}

/// Writes a snapshot of `state` to the empty file system `vfs` and returns the file's bytes.
///
/// # Errors
/// Those of the file system.
pub fn snapshot_file(
    vfs: &Arc<dyn Vfs>,
    state: &dyn StateMachine,
) -> Result<Vec<u8>, RaftStoreError> {
    let last = LogIdRecord { term: 3, index: 70 };
    let header = SnapshotHeader {
        group: RaftGroupId::METADATA.get(),
        cluster: Some([2; 16]),
        last: Some(last),
        membership: (&LastMembership::new(Some(last.into()), membership())).into(),
    };
    let file = snapshots(Arc::clone(vfs))?.write(&header, &*state.freeze())?;
    let bytes = vfs.read_file(&file.path, MAX_SNAPSHOT_BYTES);
    bytes.map_err(RaftStoreError::io("read", &file.path))
}

/// Stores `bytes` as a received snapshot on the empty file system `vfs` and restores its state.
///
/// # Errors
/// If the bytes are not a valid snapshot.
pub fn restore_snapshot(
    vfs: Arc<dyn Vfs>,
    prototype: &dyn StateMachine,
    bytes: &[u8],
) -> Result<(), RaftStoreError> {
    let dir = snapshots(vfs)?;
    let path = dir.temporary("arriving");
    let written = dir.create(&path)?.write_all_at(bytes, 0);
    written.map_err(RaftStoreError::io("write", &path))?;
    let opened = dir.open_snapshot(&path)?;
    let meta = opened.header.meta();
    meta.map_err(|reason| RaftStoreError::corrupt(&path, "snapshot", reason))?;
    opened.restore(prototype).map(drop)
}

/// The number of message kinds.
pub const KINDS: u8 = 15;

/// Whether `bytes` decode completely as a message of this kind.
pub fn decodes(kind: u8, bytes: &[u8]) -> bool {
    match kind % KINDS {
        0 => is::<AppendMessage>(bytes),
        1 => decode_entries(&Bytes::copy_from_slice(bytes)).is_ok(),
        2 => is::<VoteMessage>(bytes),
        3 => decode::<SnapshotMessage>(bytes)
            .is_some_and(|message| message.membership.decode().is_ok()),
        4 => is::<TransferMessage>(bytes),
        5 => is::<AppendReply>(bytes),
        6 => is::<VoteReply>(bytes),
        7 => is::<SnapshotReply>(bytes),
        8 => is::<TransferReply>(bytes),
        9 => is::<bootstrap::Request>(bytes),
        10 => is::<bootstrap::Report>(bytes),
        11 => is::<forward::Request>(bytes),
        12 => forward::decode_commands(bytes).is_ok(),
        13 => forward::decode_outcomes(bytes).is_ok(),
        _ => is::<ChangeOutcome>(bytes),
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    wire::decode(VERSION, bytes, MAX_RPC_META_BYTES).ok()
}

fn is<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    decode::<T>(bytes).is_some()
}

/// One valid message of each kind.
pub fn samples() -> Vec<(u8, Vec<u8>)> {
    let id = LogIdRecord { term: 3, index: 70 };
    let vote = VoteRecord {
        term: 3,
        node: 9,
        committed: true,
    };
    let (last, target, commit, prev) = (Some(id), 5, Some(id), Some(id));
    let membership = membership();
    let known = LastMembership::new(Some(LogId::from(id)), membership.clone());
    let entries = [
        EntryPayload::Blank,
        EntryPayload::Normal(Command(Bytes::from_static(b"a command"))),
        EntryPayload::Membership(membership),
    ]
    .map(|payload| Entry {
        log_id: id.into(),
        payload,
    });
    let snapshot = SnapshotMessage {
        target,
        vote,
        last,
        membership: LastMembershipRecord::from(&known),
        transfer: 77,
        offset: 0,
        total: 1_000,
    };
    let append = AppendMessage {
        target,
        vote,
        prev,
        commit,
    };
    let ask = VoteMessage {
        target,
        vote,
        last,
        transfer: false,
    };
    let transfer = TransferMessage {
        target,
        from: vote,
        to: 5,
        last,
    };
    let granted = VoteReply {
        vote,
        granted: true,
        last,
    };
    let refused = TransferReply::VoteChanged {
        expected: vote,
        actual: vote,
    };
    let encoded = [
        encode(&append),
        encode_entries(&entries)
            .map(|bytes| bytes.to_vec())
            .unwrap_or_default(),
        encode(&ask),
        encode(&snapshot),
        encode(&transfer),
        encode(&AppendReply::PartialSuccess(last)),
        encode(&granted),
        encode(&SnapshotReply::Installed(vote)),
        encode(&refused),
    ];
    let encoded = encoded.into_iter().chain(bootstrap_samples());
    (0..KINDS).zip(encoded.chain(forward_samples())).collect()
}

/// A `RAFT_BOOTSTRAP` request and its response.
fn bootstrap_samples() -> [Vec<u8>; 2] {
    let cluster = ClusterId::from_bytes([2; 16]);
    let members = ["a", "b"].into_iter().filter_map(peer);
    let roster: BTreeMap<_, _> = members.map(|m| (m.name, Some(m.address))).collect();
    let report = bootstrap::Report {
        raft_id: RaftNodeId::new(5),
        cluster: Some(cluster),
        initialized: true,
        roster: roster.clone(),
        caller: Some(RaftNodeId::new(9)),
    };
    let request = bootstrap::Request::Found { cluster, roster };
    [encode(&request), encode(&report)]
}

/// A `RAFT_PROPOSE` request, a body of commands, their outcomes, and the outcome of a membership
/// change.
fn forward_samples() -> [Vec<u8>; 4] {
    let add = |PeerNode { name, address }| forward::Request::Change(Change::Add { name, address });
    let commands = vec![Bytes::from_static(b"a command"), Bytes::new()];
    let outcomes: forward::WireOutcomes = Ok(vec![
        Ok((70, Bytes::from_static(b"a result"))),
        Err(forward::Failure::NotLeader(NodeName::new("b").ok())),
    ]);
    [
        encode(&peer("c").map_or(forward::Request::Commands, add)),
        encode(&commands),
        encode(&outcomes),
        encode(&ChangeOutcome::Refused("a reason".to_owned())),
    ]
}

fn membership() -> Membership {
    let nodes = [(9, "a"), (5, "b")].into_iter();
    let nodes: BTreeMap<_, _> = nodes
        .filter_map(|(id, name)| Some((id, peer(name)?)))
        .collect();
    let voters = nodes.keys().copied().collect();
    Membership::new(vec![voters], nodes).unwrap_or_default()
}

fn peer(name: &str) -> Option<PeerNode> {
    let (name, address) = NodeName::new(name)
        .ok()
        .zip(Address::new(name, 9093).ok())?;
    Some(PeerNode { name, address })
}

fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    let encoded = wire::encode(VERSION, message, MAX_RPC_META_BYTES);
    encoded.map(|bytes| bytes.to_vec()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sample_decodes() {
        let samples = samples();
        assert_eq!(samples.len(), usize::from(KINDS));
        for (kind, bytes) in samples {
            assert!(!bytes.is_empty() && decodes(kind, &bytes), "kind {kind}");
            assert!(!decodes(kind, &bytes[1..]), "kind {kind}");
        }
    }
}
