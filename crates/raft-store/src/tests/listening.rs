//! Nodes with a listener, over the real transport on loopback.

mod groups;
mod hosts;
mod members;
mod remote;
mod upgrades;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_transport::Listener;
use serde::{Deserialize, Serialize};

use self::hosts::{ABC, Hosts, SECRET, config, not_ready, options};
use super::support::{DEADLINE, name};
use crate::{
    Bytes, Identity, InitialMember, KvCommand, KvStateMachine, Lane, PeerIdentity, ProposeError,
    RaftNode, RaftNodeConfig, RaftStoreError, ReplicatedState, Reply, RpcError, RpcHandler,
    RpcKind, RpcRequest, RpcResponse,
};

fn put(value: &'static str) -> Bytes {
    KvCommand::put("k", value).encode().unwrap()
}

/// Writes through an election, which may leave the outcome of an attempt unknown.
async fn write(node: &RaftNode, value: &'static str) {
    let client = node.client().with_deadline(DEADLINE);
    while let Err(error) = client.propose(put(value)).await {
        assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    }
}

async fn read(node: &RaftNode) -> Bytes {
    node.kv_get(b"k").await.unwrap().unwrap()
}

/// Moves the leader to the front.
async fn leader_first(nodes: &mut [RaftNode]) {
    for node in &*nodes {
        node.ready(DEADLINE).await.unwrap();
    }
    nodes.sort_by_key(|node| !node.handle().is_leader());
}

#[tokio::test]
async fn initial_members_form_a_group_that_fails_over_and_restarts() {
    let hosts = Hosts::default();
    // The founder and one other member do not list themselves.
    let mut nodes = vec![
        hosts.start("a", "b=b:1,c=c:1").await,
        hosts.start("b", ABC).await,
        hosts.start("c", "b=b:1, a=a:1").await,
    ];
    write(&nodes[2], "before there is a leader").await;
    leader_first(&mut nodes).await;
    let batch = nodes[1].propose_batch(vec![put("1"), put("2")]).await;
    let batch: Vec<_> = batch.unwrap().into_iter().map(Result::unwrap).collect();
    assert_eq!(batch[1].index.get(), batch[0].index.get() + 1);
    assert_eq!(read(&nodes[2]).await, "2");
    let garbage = nodes[1].propose(Bytes::from_static(b"?")).await;
    assert!(matches!(garbage, Err(ProposeError::NotUnderstood { .. })));

    let leader = nodes[0].client().name;
    nodes[0].shutdown().await;
    write(&nodes[1], "3").await;
    nodes[0] = hosts.start(leader.as_str(), ABC).await;
    assert_eq!(read(&nodes[0]).await, "3");
}

#[tokio::test]
async fn a_proposal_whose_response_is_lost_is_not_sent_again() {
    let hosts = Hosts::default();
    let mut nodes = hosts.start_three().await;
    leader_first(&mut nodes).await;
    hosts.lose_propose_responses.store(true, Ordering::SeqCst);
    let outcome = nodes[1].propose(put("1")).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown { .. })));
    assert_eq!(hosts.lost.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn start_names_what_is_wrong_with_the_network() {
    let vfs = MemVfs::new();
    let listener = |address: &str| Listener::with_secret(address, SECRET).unwrap();
    let open = |config| RaftNode::with_options(config, options(&vfs));
    let mut node = open(config("a", ABC)).await.unwrap();
    let error = node.start().await.unwrap_err().to_string();
    assert!(error.contains("node.listen("), "{error}");
    node.listen(listener("127.0.0.1:no-port"));
    assert!(matches!(node.start().await, Err(RaftStoreError::Listen(_))));
    node.shutdown().await;

    let build = |config| RaftNode::builder(config).options(options(&vfs));
    let refused = async |config, expected: &str| {
        let started = build(config).listen(listener("127.0.0.1:0")).start().await;
        let error = started.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    let standalone = RaftNodeConfig {
        standalone: true,
        ..config("a", "")
    };
    let error = build(config("a", "")).start().await.unwrap_err();
    assert!(error.to_string().contains("`listen`"), "{error}");
    refused(config("a", "a=0.0.0.0:1"), "a=0.0.0.0:1").await;
    refused(standalone.clone(), "standalone").await;
    let alone = build(standalone).state_machine(KvStateMachine::new());
    let mut node = alone.start().await.unwrap();
    node.propose(put("1")).await.unwrap();
    node.shutdown().await;
    refused(config("a", ABC), "formed without `listen`").await;

    for bad in ["a", "a=host", "=host:1"] {
        let error = bad.parse::<InitialMember>().unwrap_err().to_string();
        assert!(error.contains(&format!("{bad:?}")), "{error}");
    }
}

#[tokio::test]
async fn ready_names_each_peer_that_holds_up_the_group() {
    let hosts = Hosts::default();
    let members = "a=a:1,b=b:1,c=c:1,d=d:1,e=e:1";
    let stranger = hosts.builder("b", members, "b:1", "another secret of 16 bytes");
    let _b = stranger.start().await.unwrap();
    let _c = hosts.start("c", ABC).await;
    let _e = hosts.start("e", &members.replace("d:1", "x:1")).await;
    let a = hosts.start("a", members).await;
    let expected = [
        "b at b:1 failed: handshake with b refused: authentication failed",
        "c at c:1 has a different member list",
        "d at d:1 failed: cannot reach d",
        "e at e:1 has a different member list",
    ];
    not_ready(&a, &expected).await;
    let client = a.client().with_deadline(Duration::from_millis(50));
    let error = client.propose(put("1")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn a_member_that_lost_its_data_is_refused_until_it_is_replaced() {
    let hosts = Hosts::default();
    let mut nodes = hosts.start_three().await;
    write(&nodes[0], "1").await;
    assert_eq!(read(&nodes[1]).await, "1");
    assert_eq!(read(&nodes[2]).await, "1");
    nodes[0].shutdown().await;
    hosts.wipe("a");
    nodes[0] = hosts.start("a", ABC).await;
    let error = nodes[0].ready(DEADLINE).await.unwrap_err();
    assert!(matches!(error, RaftStoreError::NameTaken { .. }), "{error}");

    write(&nodes[1], "2").await;
    leader_first(&mut nodes[1..]).await;
    let follower = nodes[2].client().with_deadline(DEADLINE);
    let error = follower.add_member("a=a:1").await.unwrap_err();
    assert!(error.to_string().contains("remove it first"), "{error}");
    assert!(!nodes[0].handle().is_initialized());
    follower.remove_member("a").await.unwrap();
    follower.add_member("a=a:1").await.unwrap();
    assert_eq!(read(&nodes[0]).await, "2");
    assert_eq!(nodes[0].handle().status().voters.len(), 3);
}

#[tokio::test]
async fn a_majority_that_lost_its_data_does_not_form_a_second_group() {
    let hosts = Hosts::default();
    let mut nodes = hosts.start_three().await;
    leader_first(&mut nodes).await;
    for node in &mut nodes {
        node.shutdown().await;
    }
    hosts.wipe("a");
    hosts.wipe("b");
    let b = hosts.start("b", ABC).await;
    let a = hosts.start("a", ABC).await;
    not_ready(&a, &["c at c:1 failed"]).await;
    let c = hosts.start("c", ABC).await;
    not_ready(&c, &["a at a:1 has lost its data", "b at b:1 has lost"]).await;
    assert!(!a.handle().is_initialized() && !b.handle().is_initialized());
}

#[tokio::test]
async fn only_the_data_directory_that_began_a_formation_completes_it() {
    // The disks after a crash in which `a` and `b` stored the cluster id and `c` did not.
    let interrupted = || {
        let hosts = Hosts::default();
        let identity = |node| {
            let (options, dir) = (options(&hosts.disk(node)), config(node, "").data_dir);
            Identity::load_or_create(&options.vfs, &dir, &name(node), &*options.entropy).unwrap()
        };
        let incarnation = identity("a").incarnation;
        let cluster = rivven_core_types::ClusterId::from_bytes(*incarnation.as_bytes());
        for node in ["a", "b"] {
            identity(node).set_cluster_id(cluster).unwrap();
        }
        hosts
    };
    leader_first(&mut interrupted().start_three().await).await;

    let hosts = interrupted();
    hosts.wipe("a");
    let nodes = hosts.start_three().await;
    not_ready(&nodes[0], &["this data directory did not found"]).await;
}

#[tokio::test]
async fn another_cluster_with_the_same_secret_is_refused() {
    let hosts = Hosts::default();
    let a = hosts.start("a", "a=a:1").await;
    let b = hosts.start("b", "b=b:1").await;
    b.ready(DEADLINE).await.unwrap();
    let error = a.client().add_member("b=b:1").await.unwrap_err();
    assert!(error.to_string().contains("foreign cluster"), "{error}");
    // A node that is configured for the other cluster does not join this one either.
    let c = hosts.start("c", "b=b:1,c=c:1").await;
    let error = a.client().add_member("c=c:1").await.unwrap_err();
    assert!(error.to_string().contains("lists none of"), "{error}");
    not_ready(&c, &["b at b:1 is in a group without this node"]).await;
}

#[tokio::test]
async fn a_member_that_moved_is_found_at_its_configured_address() {
    let hosts = Hosts::default();
    let mut a = hosts.start("a", "a=a:1,b=b:1").await;
    let mut b = hosts.start("b", "a=a:1,b=b:1").await;
    write(&b, "1").await;
    a.shutdown().await;
    b.shutdown().await;
    let moved = |node, at| hosts.builder(node, "a=a:2,b=b:2", at, SECRET).start();
    let _a = moved("a", "a:2").await.unwrap();
    assert_eq!(read(&moved("b", "b:2").await.unwrap()).await, "1");
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl ReplicatedState for Counters {
    type Command = String;
    type Output = u64;

    fn apply(&mut self, key: String) -> u64 {
        let counter = self.0.entry(key).or_default();
        *counter += 1;
        *counter
    }
}

#[tokio::test]
async fn a_typed_state_reaches_a_new_member_by_snapshot_and_outlives_the_founder() {
    let hosts = Hosts::default();
    let start = |node: &str, members| {
        let builder = hosts.builder(node, members, &format!("{node}:1"), SECRET);
        builder.state(Counters::default()).start()
    };
    let a = start("a", "a=a:1").await.unwrap();
    let outputs = a.client().propose_batch(vec!["n".to_owned(); 3]).await;
    assert_eq!(outputs, Ok(vec![Ok(1), Ok(2), Ok(3)]));
    let handle = a.raft().handle();
    handle.trigger_snapshot().await.unwrap();
    let snapshot = |status: &crate::RaftStatus| status.snapshot.is_some();
    let waited = handle.wait_status(DEADLINE, "a snapshot", snapshot).await;
    waited.unwrap();

    // `b` has no configured peers, so it learns the address of `a` from the membership.
    let mut b = start("b", "").await.unwrap();
    a.raft().client().add_member("b=b:1").await.unwrap();
    assert!(b.raft().handle().status().snapshot.is_some());
    let client = b.client();
    let task = tokio::spawn(async move {
        let output = client.propose("n".to_owned()).await;
        (output, client.read(|state| state.0["n"]).await)
    });
    assert_eq!(task.await.unwrap(), (Ok(4), Ok(4)));
    assert_eq!(b.read_local(|state| state.0["n"]), 4);
    let hash = |node: &RaftNode| node.handle().state_hash().unwrap().1;
    assert_eq!(hash(a.raft()), hash(b.raft()));

    b.raft().client().remove_member("a").await.unwrap();
    b.shutdown().await;
    let b = tokio::spawn(start("b", "")).await.unwrap().unwrap();
    assert_eq!(b.propose("n".to_owned()).await, Ok(5));
}

#[tokio::test]
async fn an_application_shares_the_endpoint() {
    struct Greeter;
    impl RpcHandler for Greeter {
        fn handle(&self, peer: &PeerIdentity, _: RpcRequest) -> Reply {
            let (meta, body) = (Bytes::new(), format!("hello {}", peer.name).into());
            Reply::Now(Ok(RpcResponse { meta, body }))
        }
    }
    let nodes = Hosts::default().start_three().await;
    nodes[2].ready(DEADLINE).await.unwrap();
    let request = RpcRequest {
        kind: RpcKind::user(1),
        lane: Lane::Rpc,
        meta: Bytes::new(),
        body: Bytes::new(),
        deadline: DEADLINE,
    };
    let endpoint = nodes[2].endpoint().unwrap();
    let unserved = endpoint.call(&name("b"), request.clone()).await;
    assert!(matches!(unserved, Err(RpcError::UnknownKind { .. })));
    nodes[1].serve(Arc::new(Greeter));
    let response = endpoint.call(&name("b"), request).await.unwrap();
    assert_eq!(response.body, "hello c");
}

#[tokio::test]
async fn the_log_does_not_keep_the_buffer_that_a_command_came_in() {
    let hosts = Hosts::default();
    let mut nodes = hosts.start_three().await;
    leader_first(&mut nodes).await;
    let command = put("1");
    let buffer = Bytes::from([&command[..], &[0; 4096]].concat());
    let slice = || buffer.slice(..command.len());
    nodes[0].propose(slice()).await.unwrap();
    nodes[0]
        .propose_batch(vec![slice(), slice()])
        .await
        .unwrap();
    assert!(buffer.is_unique());
}
