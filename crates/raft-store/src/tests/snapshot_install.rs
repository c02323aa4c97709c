//! A follower acknowledges a snapshot only when it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    Address, Incarnation, Lane, LogIndex, PeerIdentity, RaftGroupId, Reply, Rng, RpcError,
    RpcHandler, RpcKind, RpcRequest, RpcResponse, StateMachine, plant,
};
use serde::Serialize;

use super::support::{DEADLINE, Net, TestNode, name};
use crate::network::messages::{
    AppendMessage, AppendReply, SnapshotMessage, SnapshotReply, decode_reply, encode_entries,
    encode_request,
};
use crate::storage::snapshot::{SnapshotDir, SnapshotHeader};
use crate::types::{
    Command, Entry, LastMembership, LogId, LogIdRecord, Membership, PeerNode, VoteRecord,
};
use crate::{KvCommand, KvStateMachine, RaftHandle, RaftState};

const GROUP: RaftGroupId = RaftGroupId::METADATA;
const LEADER: u64 = 7;

fn at(index: u64) -> LogIdRecord {
    LogIdRecord { term: 1, index }
}

fn vote() -> VoteRecord {
    VoteRecord {
        term: 1,
        node: LEADER,
        committed: true,
    }
}

async fn send<M: Serialize>(
    handle: RaftHandle,
    kind: RpcKind,
    message: M,
    body: Bytes,
) -> Result<RpcResponse, RpcError> {
    let leader = PeerIdentity {
        name: name("node-2"),
        incarnation: Incarnation::from_bytes([0; 16]),
        cluster: None,
    };
    let request = RpcRequest {
        kind,
        lane: Lane::Control,
        meta: encode_request(GROUP, &message)?,
        body,
        deadline: DEADLINE,
    };
    match handle.handle(&leader, request) {
        Reply::Now(reply) => reply,
        Reply::Later(reply) => reply.await,
    }
}

fn membership(own: u64) -> Membership {
    let node = |text: &str| PeerNode {
        name: name(text),
        address: Address::new(text, 1).unwrap(),
    };
    let nodes = BTreeMap::from([(own, node("node-1")), (LEADER, node("node-2"))]);
    Membership::new(vec![BTreeSet::from([own, LEADER])], nodes).unwrap()
}

fn entry(own: u64, index: u64) -> Entry {
    let command = KvCommand::put(index.to_le_bytes().to_vec(), "v");
    let payload = match index {
        0 => EntryPayload::Membership(membership(own)),
        _ => EntryPayload::Normal(Command(command.encode().unwrap())),
    };
    Entry {
        log_id: at(index).into(),
        payload,
    }
}

fn snapshot_file(header: &SnapshotHeader) -> Bytes {
    let vfs = std::sync::Arc::new(MemVfs::new());
    let dir = SnapshotDir::open(vfs, "/leader".as_ref(), GROUP, 1 << 20).unwrap();
    let file = dir.write(header, &*KvStateMachine::new().freeze()).unwrap();
    let mut bytes = vec![0; usize::try_from(file.bytes).unwrap()];
    let source = dir.open_file(&file.path).unwrap();
    source.read_exact_at(&mut bytes, 0).unwrap();
    bytes.into()
}

/// openraft responds immediately to a snapshot that is not ahead of the local commit index, even if
/// those entries are not on disk. The leader takes the response as proof of durability and never
/// resends them, so after a power loss the follower would be stuck.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_not_needed_is_confirmed_only_when_the_log_is_durable() {
    let node = TestNode::start(&Net::default(), "node-1", MemVfs::new(), |_, _| {})
        .await
        .unwrap();
    let (handle, target) = (node.handle(), node.voter.raft_id.get());
    let append = |prev: Option<u64>, commit: u64| AppendMessage {
        target,
        vote: vote(),
        prev: prev.map(at),
        commit: Some(at(commit)),
    };
    let first = encode_entries(&[entry(target, 0)]).unwrap();
    let reply = send(handle.clone(), RpcKind::RAFT_APPEND, append(None, 0), first).await;
    let reply: AppendReply = decode_reply(&reply.unwrap()).unwrap();
    assert!(matches!(reply, AppendReply::Success), "{reply:?}");

    node.scope.set_sync_delay(Duration::from_secs(10));
    let entries: Vec<_> = (1..=25).map(|index| entry(target, index)).collect();
    let body = encode_entries(&entries).unwrap();
    let message = append(Some(0), 20);
    let waiting = tokio::spawn(send(handle.clone(), RpcKind::RAFT_APPEND, message, body));
    let committed = |s: &crate::RaftStatus| s.committed >= Some(LogIndex::new(20));
    handle
        .wait_status(DEADLINE, "the commit index", committed)
        .await
        .unwrap();
    assert!(!waiting.is_finished(), "the disk is slow");

    let id: LogId = at(0).into();
    let header = SnapshotHeader {
        group: GROUP.get(),
        cluster: None,
        last: Some(at(18)),
        membership: (&LastMembership::new(Some(id), membership(target))).into(),
    };
    let file = snapshot_file(&header);
    let message = SnapshotMessage {
        target,
        vote: vote(),
        last: header.last,
        membership: header.membership.clone(),
        transfer: 1,
        offset: 0,
        total: file.len() as u64,
    };
    let reply = send(handle, RpcKind::RAFT_SNAPSHOT, message, file).await;
    let reply: SnapshotReply = decode_reply(&reply.unwrap()).unwrap();
    assert!(matches!(reply, SnapshotReply::Installed(_)), "{reply:?}");

    let node = after_power_loss(node).await;
    let last = node.handle().status().last_log;
    assert!(
        last >= Some(LogIndex::new(18)),
        "confirmed up to 18, kept {last:?}"
    );
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn a_planted_answer_before_the_barrier_loses_a_confirmed_snapshot() {
    let _planted = plant("raft-store.snapshot-without-barrier").unwrap();
    let lost = a_snapshot_that_is_not_needed_is_confirmed_only_when_the_log_is_durable;
    std::panic::catch_unwind(lost).unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_behind_the_unsynced_log_costs_no_core_and_no_entry() {
    let (node, target) = follower().await;
    let handle = node.handle();
    node.scope.set_sync_delay(Duration::from_secs(2));
    let append = |prev: u64, commit: u64| AppendMessage {
        target,
        vote: vote(),
        prev: Some(at(prev)),
        commit: Some(at(commit)),
    };
    let entries: Vec<_> = (1..=25).map(|index| entry(target, index)).collect();
    let body = encode_entries(&entries).unwrap();
    let waiting = tokio::spawn(send(
        handle.clone(),
        RpcKind::RAFT_APPEND,
        append(0, 5),
        body,
    ));
    let committed = |s: &crate::RaftStatus| s.committed >= Some(LogIndex::new(5));
    let committed = handle.wait_status(DEADLINE, "the commit index", committed);
    committed.await.unwrap();
    let (message, file) = chunk(target, 18);
    let installed = send(handle.clone(), RpcKind::RAFT_SNAPSHOT, message, file).await;
    installed.unwrap();
    drop(waiting.await);
    node.scope.set_sync_delay(Duration::ZERO);
    let rebuilt = |s: &crate::RaftStatus| s.restarts == 0 && s.state == RaftState::Follower;
    let rebuilt = handle.wait_status(DEADLINE, "a core that follows", rebuilt);
    rebuilt.await.unwrap();
    let reply = send(handle, RpcKind::RAFT_APPEND, append(25, 25), Bytes::new()).await;
    let reply: AppendReply = decode_reply(&reply.unwrap()).unwrap();
    assert!(matches!(reply, AppendReply::Success), "{reply:?}");
    let node = after_power_loss(node).await;
    let last = node.handle().status().last_log;
    assert_eq!(last, Some(LogIndex::new(25)));
}

async fn after_power_loss(node: TestNode) -> TestNode {
    node.scope.crash();
    let vfs = node.vfs.lose_power(&mut Rng::new(1));
    drop(node);
    TestNode::start(&Net::default(), "node-1", vfs, |_, _| {})
        .await
        .unwrap()
}

/// A follower whose log has one entry, and its Raft id.
async fn follower() -> (TestNode, u64) {
    let node = TestNode::start(&Net::default(), "node-1", MemVfs::new(), |_, _| {})
        .await
        .unwrap();
    let (handle, target) = (node.handle(), node.voter.raft_id.get());
    let first = encode_entries(&[entry(target, 0)]).unwrap();
    let message = AppendMessage {
        target,
        vote: vote(),
        prev: None,
        commit: Some(at(0)),
    };
    send(handle, RpcKind::RAFT_APPEND, message, first)
        .await
        .unwrap();
    (node, target)
}

/// An earlier release sends this where a snapshot is due.
#[tokio::test(start_paused = true)]
async fn entries_that_skip_purged_ones_are_refused() {
    let (node, target) = follower().await;
    let append = |prev: Option<u64>, index| {
        let message = AppendMessage {
            target,
            vote: vote(),
            prev: prev.map(at),
            commit: Some(at(0)),
        };
        let body = encode_entries(&[entry(target, index)]).unwrap();
        send(node.handle(), RpcKind::RAFT_APPEND, message, body)
    };
    for prev in [None, Some(0)] {
        assert!(matches!(append(prev, 5).await, Err(RpcError::Malformed(_))));
    }
    let reply: AppendReply = decode_reply(&append(Some(0), 1).await.unwrap()).unwrap();
    assert!(matches!(reply, AppendReply::Success), "{reply:?}");
}

/// A snapshot up to `last`, as one chunk.
fn chunk(target: u64, last: u64) -> (SnapshotMessage, Bytes) {
    let id: LogId = at(0).into();
    let header = SnapshotHeader {
        group: GROUP.get(),
        cluster: None,
        last: Some(at(last)),
        membership: (&LastMembership::new(Some(id), membership(target))).into(),
    };
    let file = snapshot_file(&header);
    let message = SnapshotMessage {
        target,
        vote: vote(),
        last: header.last,
        membership: header.membership,
        transfer: 1,
        offset: 0,
        total: file.len() as u64,
    };
    (message, file)
}

async fn install(handle: RaftHandle, (message, file): (SnapshotMessage, Bytes)) {
    let reply = send(handle, RpcKind::RAFT_SNAPSHOT, message, file).await;
    let reply: SnapshotReply = decode_reply(&reply.unwrap()).unwrap();
    assert!(matches!(reply, SnapshotReply::Installed(_)), "{reply:?}");
}

/// The transport can drop a handler's future at any await point, when the connection closes or the
/// deadline passes. The sender then retries with the file that the first attempt is about to
/// install.
#[tokio::test(start_paused = true)]
async fn a_sender_that_disconnects_during_installation_corrupts_nothing() {
    let mut gone_early = 0;
    for polls in 1..4 {
        let (node, target) = follower().await;
        let (message, file) = chunk(target, 18);
        let mut first = Box::pin(send(node.handle(), RpcKind::RAFT_SNAPSHOT, message, file));
        let mut is_done = false;
        for _ in 0..polls {
            is_done = is_done || futures_util::poll!(&mut first).is_ready();
            tokio::task::yield_now().await;
        }
        drop(first);
        gone_early += u32::from(!is_done);
        // The next attempt sends only its first bytes.
        let (message, file) = chunk(target, 18);
        let started = send(
            node.handle(),
            RpcKind::RAFT_SNAPSHOT,
            message,
            file.slice(..40),
        );
        started.await.unwrap();
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        node.scope.crash();
        let vfs = node.vfs.clone();
        drop(node);
        let node = TestNode::start(&Net::default(), "node-1", vfs, |_, _| {}).await;
        let node = node.unwrap_or_else(|e| panic!("gone after {polls} polls: {e}"));
        install(node.handle(), chunk(target, 18)).await;
        let node = after_power_loss(node).await;
        let found = node.handle().status().applied;
        assert_eq!(found, Some(LogIndex::new(18)), "gone after {polls} polls");
    }
    assert!(gone_early > 0, "{gone_early}");
}

#[tokio::test(start_paused = true)]
async fn snapshots_with_equal_transfer_ids_are_told_apart_by_what_they_cover() {
    let (node, target) = follower().await;
    install(node.handle(), chunk(target, 18)).await;
    let (message, file) = chunk(target, 20);
    assert_eq!(message.total, chunk(target, 18).0.total);
    install(node.handle(), (message, file)).await;
    let node = after_power_loss(node).await;
    assert_eq!(node.handle().status().applied, Some(LogIndex::new(20)));

    // One transfer also does not resume at the other's offset.
    let (first, second) = (chunk(target, 30), chunk(target, 31));
    let half = first.1.slice(..40);
    let reply = send(node.handle(), RpcKind::RAFT_SNAPSHOT, first.0, half).await;
    let reply: SnapshotReply = decode_reply(&reply.unwrap()).unwrap();
    assert!(matches!(reply, SnapshotReply::Continue { next: 40 }));
    install(node.handle(), second).await;
    assert_eq!(node.handle().status().applied, Some(LogIndex::new(31)));
}
