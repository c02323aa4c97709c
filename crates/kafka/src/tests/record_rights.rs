//! The authorization of Produce and Fetch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf as _;
use kafka_protocol::messages as kp;
use tokio::io::AsyncWriteExt as _;

use super::fake::{FakeBroker, TOPIC, batch, call_in, context, decode, encode, open};
use super::handlers::{fetch, produce, produce_to, text};
use super::throttling::connect;
use crate::handlers::{self, Context};
use crate::security::{
    Acl, Operation, PatternType, Permission, Principal, ResourceType, SecurityCommand,
};
use crate::server::frame_reader::FrameReader;
use crate::{AccessControl, CLUSTER_RESOURCE, KafkaConfig};

const DENIED: i16 = 29;

/// A server that enforces ACLs, with the super user `root`.
pub(super) fn enforcing(broker: &Arc<FakeBroker>) -> Context {
    Context {
        access: AccessControl::enforced([Principal::user("root")]),
        ..context(broker)
    }
}

/// Adds an ACL for `alice`, on the cluster or on a topic.
pub(super) async fn add(
    server: &Context,
    permission: Permission,
    operation: Operation,
    name: &str,
) {
    let kind = if name == CLUSTER_RESOURCE {
        ResourceType::Cluster
    } else {
        ResourceType::Topic
    };
    let alice = Principal::user("alice");
    let acl = Acl::new(
        kind,
        name,
        PatternType::Literal,
        alice,
        "*",
        operation,
        permission,
    );
    let command = SecurityCommand::CreateAcls(vec![acl.unwrap()]);
    server.broker.change_security(command).await.unwrap();
}

fn codes(response: &kp::ProduceResponse) -> Vec<i16> {
    let partitions = response
        .responses
        .iter()
        .flat_map(|t| &t.partition_responses);
    partitions.map(|partition| partition.error_code).collect()
}

/// The error code, the high watermark and whether there are records.
fn read(response: &kp::FetchResponse) -> (i16, i64, bool) {
    let partition = &response.responses[0].partitions[0];
    let has_records = partition.records.as_ref().is_some_and(|r| !r.is_empty());
    (partition.error_code, partition.high_watermark, has_records)
}

#[tokio::test]
async fn a_denied_write_tells_nothing_about_the_topic_and_spares_the_other_topics() {
    let broker = FakeBroker::new();
    let alice = connect(&enforcing(&broker), "alice");
    let to = |name, index| produce_to(name, index, batch("v").bytes().clone(), 1).topic_data;
    let request =
        produce("", 1).with_topic_data([to(TOPIC, 0), to(TOPIC, 99), to("missing", 0)].concat());
    add(&alice, Permission::Allow, Operation::Read, TOPIC).await;
    assert_eq!(codes(&call_in(&alice, 12, &request).await), [DENIED; 3]);
    let by_id = call_in(&alice, 13, &request).await;
    assert_eq!(codes(&by_id), [DENIED, DENIED, 100]);
    assert!(!format!("{by_id:?}").contains(TOPIC));

    let (call, rest) = open(&encode(9, 1, &produce("v", 0)));
    let pending = handlers::start(&alice, call, &mut call.open(rest).unwrap()).await;
    assert!(pending.unwrap().await.unwrap().close);
    assert!(broker.values(0).is_empty());

    add(&alice, Permission::Allow, Operation::Write, TOPIC).await;
    assert_eq!(codes(&call_in(&alice, 12, &request).await), [0, 3, DENIED]);
    assert_eq!(codes(&call_in(&alice, 13, &request).await), [0, 3, 100]);
    let transactional = request.with_transactional_id(Some(text("tx").into()));
    assert_eq!(codes(&call_in(&alice, 12, &transactional).await), [53; 3]);
    assert_eq!(broker.values(0).len(), 2);
}

#[tokio::test]
async fn a_request_above_the_frame_limit_keeps_no_batch_that_may_not_be_written() {
    let server = enforcing(&FakeBroker::new());
    let request = encode(9, 1, &produce(&"v".repeat(2_000), 1));
    let config = Arc::new(KafkaConfig {
        max_frame_bytes: 1_000,
        ..KafkaConfig::default()
    });
    for (user, is_kept, code) in [("alice", false, DENIED), ("root", true, 0)] {
        let client = connect(&server, user);
        let (mut socket, input) = tokio::io::duplex(4_096);
        socket
            .write_u32(request.len().try_into().unwrap())
            .await
            .unwrap();
        socket.write_all(&request).await.unwrap();
        let frames = FrameReader::new(
            input,
            Arc::clone(&config),
            Arc::clone(&client.client.requests),
        );
        let frame = frames
            .with_context(client.clone())
            .next(|| false)
            .await
            .unwrap();
        let (call, request) = frame.large.unwrap();
        assert_eq!(request.topics[0].partitions[0].discarded.is_none(), is_kept);
        let reply = handlers::produce::queue(&client, call, request)
            .await
            .await
            .unwrap();
        let mut frame = reply.frame.unwrap();
        let bytes = frame.copy_to_bytes(frame.remaining());
        let response = decode::<kp::ProduceRequest>(9, 1, bytes.slice(4..));
        assert_eq!(codes(&response), [code]);
    }
}

#[tokio::test]
async fn a_consumer_needs_read_and_a_replica_id_needs_cluster_action() {
    let server = enforcing(&FakeBroker::new());
    call_in(&connect(&server, "root"), 9, &produce("v", 1)).await;
    let alice = connect(&server, "alice");
    let mut missing = fetch(12, 0, 0);
    missing.topics[0].topic = text("missing").into();
    let state = kp::fetch_request::ReplicaState::default().with_replica_id(2.into());
    let requests = [
        (12, fetch(12, 0, 0)),
        (17, fetch(17, 0, 0)),
        (12, missing),
        (12, fetch(12, 0, 0).with_replica_id(2.into())),
        (17, fetch(17, 0, 0).with_replica_state(state)),
    ];
    for (operation, name, expected) in [
        (Operation::Write, TOPIC, [DENIED; 5]),
        (Operation::Read, TOPIC, [0, 0, DENIED, DENIED, DENIED]),
        (
            Operation::ClusterAction,
            CLUSTER_RESOURCE,
            [0, 0, DENIED, 0, 0],
        ),
    ] {
        add(&server, Permission::Allow, operation, name).await;
        for ((version, request), code) in requests.iter().zip(expected) {
            let wanted = if code == 0 {
                (0, 1, true)
            } else {
                (code, -1, false)
            };
            assert_eq!(read(&call_in(&alice, *version, request).await), wanted);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_right_ends_a_long_poll_and_a_session_without_records() {
    for version in [12, 17] {
        let server = enforcing(&FakeBroker::new());
        add(&server, Permission::Allow, Operation::Read, TOPIC).await;
        let (alice, poll) = (
            connect(&server, "alice"),
            fetch(version, 0, 20_000).with_session_epoch(0),
        );
        let revoke = async {
            tokio::time::advance(Duration::from_secs(1)).await;
            add(&server, Permission::Deny, Operation::Read, TOPIC).await;
            call_in(&connect(&server, "root"), 9, &produce("secret", 1)).await;
        };
        let (woken, ()) = tokio::join!(call_in(&alice, version, &poll), revoke);
        assert_eq!(read(&woken), (DENIED, -1, false));
        let next = poll
            .with_session_id(woken.session_id)
            .with_session_epoch(1)
            .with_topics(Vec::new());
        assert_eq!(
            read(&call_in(&alice, version, &next).await),
            (DENIED, -1, false)
        );
    }
}

#[tokio::test]
async fn another_principal_can_neither_use_nor_close_a_session() {
    let server = enforcing(&FakeBroker::new());
    let (root, alice) = (connect(&server, "root"), connect(&server, "alice"));
    let id = call_in(&root, 12, &fetch(12, 0, 0).with_session_epoch(0))
        .await
        .session_id;
    let at = |epoch| {
        kp::FetchRequest::default()
            .with_session_id(id)
            .with_session_epoch(epoch)
    };
    for (epoch, code) in [(1, 70), (5, 70), (-1, 0)] {
        let response = call_in(&alice, 12, &at(epoch)).await;
        assert_eq!((response.error_code, response.responses.len()), (code, 0));
    }
    let own = call_in(&connect(&server, "root"), 12, &at(1)).await;
    assert_eq!((own.error_code, own.session_id), (0, id));
}
