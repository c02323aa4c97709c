//! Consumer groups: every request is decoded to what was sent, and every response, errors included,
//! encodes at every advertised version.

use std::cell::Cell;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::consumer_groups::{
    Group, GroupError, GroupPhase, GroupsState, HeartbeatAnswer, Joined, MemberId, Op, Request,
    Response, Synced,
};
use rivven_core_types::{BoxFuture, BrokerId};

use super::fake::{FakeBroker, TOPIC_ID, call, encode, open};
use crate::broker::groups::GroupBroker;
use crate::protocol::api::ApiKey;
use crate::protocol::reader::Reader;
use crate::protocol::requests::{
    ConsumerHeartbeatRequest, FindCoordinatorRequest, JoinGroupRequest, LeaveGroupRequest,
    OffsetCommitRequest, OffsetFetchRequest, OffsetTopic, SyncGroupRequest,
};

/// Rejects the group `bad`, reports the group `loading` as loading, and accepts all others.
pub(super) struct FakeGroups {
    /// If set, reading the groups fails with this error.
    pub(super) unread: Option<GroupError>,
}

thread_local! {
    /// How many requests this thread has passed to a [`FakeGroups`].
    pub(super) static CALLS: Cell<usize> = const { Cell::new(0) };
}

const BAD: &str = "bad";
const LOADING: &str = "loading";

impl GroupBroker for FakeGroups {
    fn coordinator(&self) -> BoxFuture<'static, Option<BrokerId>> {
        Box::pin(async { Some(BrokerId::new(2)) })
    }

    fn call(&self, request: Request) -> BoxFuture<'static, Response> {
        CALLS.set(CALLS.get() + 1);
        let id = |text: &str| MemberId::new(text).unwrap();
        let joined = Joined {
            generation: Default::default(),
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            leader: "a".to_owned(),
            member: id("a"),
            members: vec![(id("a"), None, Bytes::from_static(b"m"))],
            skip_assignment: true,
        };
        let synced = Synced {
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            assignment: Bytes::from_static(b"mine"),
        };
        let reply = HeartbeatAnswer {
            member: id("a"),
            epoch: Default::default(),
            interval_ms: 1_000,
            assignment: Some(Default::default()),
        };
        let unknown = GroupError::UnknownMember;
        let response = match request {
            Request::Join(j) if j.group.as_str() == BAD => {
                Response::Joined(Err(GroupError::MemberIdRequired(id("fresh"))))
            }
            Request::Join(_) => Response::Joined(Ok(joined)),
            Request::Sync(s) if s.group.as_str() == BAD => Response::Synced(Err(unknown)),
            Request::Sync(s) if s.group.as_str() == LOADING => {
                Response::Synced(Err(GroupError::LoadInProgress))
            }
            Request::Sync(_) => Response::Synced(Ok(synced)),
            Request::Leave(l) if l.group.as_str() == BAD => Response::Left(Err(unknown)),
            Request::Leave(l) => Response::Left(Ok(vec![Ok(()); l.members.len()])),
            Request::Heartbeat(h) if h.group.as_str() == BAD => Response::Heartbeat(Err(unknown)),
            Request::Heartbeat(_) | Request::HeartbeatOf(..) => Response::Heartbeat(Ok(reply)),
            Request::ClassicHeartbeat(h) if h.group.as_str() == BAD => Response::Done(Err(unknown)),
            Request::Propose(Op::Commit { offsets, .. }) if offsets.is_empty() => {
                panic!("a commit of nothing is not for the log")
            }
            Request::Propose(op) if op.group().is_some_and(|g| g.as_str() == BAD) => {
                Response::Done(Err(unknown))
            }
            _ => Response::Done(Ok(())),
        };
        Box::pin(async move { response })
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<GroupsState>, GroupError>> {
        let read = self.unread.clone().map_or_else(|| Ok(Arc::default()), Err);
        Box::pin(async { read })
    }

    fn phase(&self, group: &Group) -> GroupPhase {
        group.phase()
    }

    fn random_id(&self) -> [u8; 16] {
        [7; 16]
    }
}

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

fn reader<M: kafka_protocol::protocol::Request>(version: i16, message: &M) -> Reader {
    let (call, rest) = open(&encode(version, 1, message));
    call.open(rest).unwrap()
}

fn join_request(version: i16, group: &'static str) -> kp::JoinGroupRequest {
    let protocol = kp::join_group_request::JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from_static(b"topics"));
    let request = kp::JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(if version >= 1 { 20_000 } else { -1 })
        .with_member_id(text("m"))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    if version >= 5 {
        request.with_group_instance_id(Some(text("i")))
    } else {
        request
    }
}

#[tokio::test]
async fn joining_and_syncing() {
    for version in ApiKey::JoinGroup.versions() {
        let sent = join_request(version, "g");
        let got = JoinGroupRequest::decode(&mut reader(version, &sent), version).unwrap();
        assert_eq!((got.group.as_str(), got.member.as_str()), ("g", "m"));
        assert_eq!(got.instance.is_some(), version >= 5);
        assert_eq!(got.protocols[0].1, "topics");
        let good = call(&FakeBroker::new(), version, &sent).await;
        assert_eq!((good.error_code, good.member_id.as_str()), (0, "a"));
        let bad = call(&FakeBroker::new(), version, &join_request(version, BAD)).await;
        assert_eq!((bad.error_code, bad.member_id.as_str()), (79, "fresh"));
    }
    for version in ApiKey::SyncGroup.versions() {
        let assignment = kp::sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(text("m"))
            .with_assignment(Bytes::from_static(b"x"));
        // Here the Java consumer throws COORDINATOR_LOAD_IN_PROGRESS from `poll`, but rejoins on
        // REBALANCE_IN_PROGRESS.
        for (group, code) in [("g", 0), (BAD, 25), (LOADING, 27)] {
            let sent = kp::SyncGroupRequest::default()
                .with_group_id(text(group).into())
                .with_generation_id(3)
                .with_member_id(text("m"))
                .with_assignments(vec![assignment.clone()]);
            let got = SyncGroupRequest::decode(&mut reader(version, &sent), version).unwrap();
            assert_eq!((got.generation, got.assignments.len()), (3, 1));
            assert_eq!(
                call(&FakeBroker::new(), version, &sent).await.error_code,
                code
            );
        }
    }
}

#[tokio::test]
async fn staying_and_leaving() {
    for (group, code) in [("g", 0), (BAD, 25)] {
        for version in ApiKey::Heartbeat.versions() {
            let sent = kp::HeartbeatRequest::default()
                .with_group_id(text(group).into())
                .with_member_id(text("m"));
            assert_eq!(
                call(&FakeBroker::new(), version, &sent).await.error_code,
                code
            );
        }
        for version in ApiKey::LeaveGroup.versions() {
            let sent = kp::LeaveGroupRequest::default().with_group_id(text(group).into());
            let sent = if version < 3 {
                sent.with_member_id(text("m"))
            } else {
                let member = kp::leave_group_request::MemberIdentity::default();
                sent.with_members(vec![member.with_member_id(text("m"))])
            };
            let got = LeaveGroupRequest::decode(&mut reader(version, &sent), version).unwrap();
            assert_eq!(got.members[0].0.as_str(), "m");
            assert_eq!(
                call(&FakeBroker::new(), version, &sent).await.error_code,
                code
            );
        }
        for version in ApiKey::ConsumerGroupHeartbeat.versions() {
            let owned = kp::consumer_group_heartbeat_request::TopicPartitions::default()
                .with_partitions(vec![1, 2]);
            let sent = kp::ConsumerGroupHeartbeatRequest::default()
                .with_group_id(text(group).into())
                .with_member_id(text("m"))
                .with_member_epoch(4)
                .with_rebalance_timeout_ms(-1)
                // Invalid rack and topic names match nothing, and must not terminate the client.
                .with_subscribed_topic_names(Some(vec![text("not a topic!").into()]))
                .with_rack_id(Some(text("/dc1/r2")))
                .with_topic_partitions(Some(vec![owned]));
            let got =
                ConsumerHeartbeatRequest::decode(&mut reader(version, &sent), version).unwrap();
            assert_eq!((got.epoch, got.owned.unwrap()[0].1.len()), (4, 2));
            assert_eq!(
                call(&FakeBroker::new(), version, &sent).await.error_code,
                code
            );
        }
    }
}

/// The versions that name their topics.
fn by_name(api: ApiKey) -> impl Iterator<Item = i16> {
    api.versions().filter(|v| *v < OffsetTopic::FIRST_WITH_IDS)
}

/// Sends version 10, which the client library cannot encode, given the body that precedes the
/// topics, each topic's partitions, and the rest. The first topic exists, the second does not.
async fn call_by_id<M: kafka_protocol::protocol::Request>(parts: [&[u8]; 3]) -> M::Response {
    let [before, partitions, after] = parts;
    let header = [
        &M::KEY.to_be_bytes()[..],
        &[0, 10, 0, 0, 0, 42, 0xff, 0xff, 0],
    ]
    .concat();
    let topics = [&[3][..], &TOPIC_ID, partitions, &[9; 16], partitions].concat();
    let (call, rest) = open(&[&header, before, &topics, after].concat().into());
    let mut reader = call.open(rest).unwrap();
    let context = super::fake::context(&FakeBroker::new());
    let pending = crate::handlers::start(&context, call, &mut reader).await;
    let mut frame = pending.unwrap().await.unwrap().frame.unwrap();
    frame.advance(4);
    super::fake::decode::<M>(10, 42, frame.copy_to_bytes(frame.remaining()))
}

#[tokio::test]
async fn offsets_by_topic_id() {
    assert_eq!(ApiKey::OffsetCommit.versions().last(), Some(10));
    let partition = [&[2][..], &[0; 16], &[0, 0, 0]].concat();
    let parts: [&[u8]; 3] = [b"\x02g\xff\xff\xff\xff\x01\x00", &partition, &[0]];
    let reply = call_by_id::<kp::OffsetCommitRequest>(parts).await;
    let topics = reply.topics.iter();
    let found = topics.map(|t| (*t.topic_id.as_bytes(), t.partitions[0].error_code));
    assert_eq!(found.collect::<Vec<_>>(), [(TOPIC_ID, 0), ([9; 16], 100)]);

    assert_eq!(ApiKey::OffsetFetch.versions().last(), Some(10));
    let parts: [&[u8]; 3] = [
        b"\x02\x02g\x00\xff\xff\xff\xff",
        &[2, 0, 0, 0, 0, 0],
        &[0; 3],
    ];
    let reply = call_by_id::<kp::OffsetFetchRequest>(parts).await;
    let topics = reply.groups[0].topics.iter();
    let found = topics.map(|t| (*t.topic_id.as_bytes(), t.partitions[0].error_code));
    assert_eq!(found.collect::<Vec<_>>(), [(TOPIC_ID, 0), ([9; 16], 100)]);
}

#[tokio::test]
async fn coordinators_that_do_not_exist_are_refused_with_the_reason() {
    for (key_type, version, code, reason) in [
        (1, 2, 53, "transactions are not supported"),
        (1, 3, 0, ""),
        (1, 6, 35, "transactions are not supported"),
        (2, 6, 0, ""),
        (7, 6, 42, "unknown coordinator key type 7"),
    ] {
        let sent = kp::FindCoordinatorRequest::default().with_key_type(key_type);
        let (found, message) = if version < 4 {
            let reply = call(&FakeBroker::new(), version, &sent.with_key(text("k"))).await;
            (reply.error_code, reply.error_message)
        } else {
            let sent = sent.with_coordinator_keys(vec![text("k")]);
            let reply = call(&FakeBroker::new(), version, &sent)
                .await
                .coordinators
                .remove(0);
            (reply.error_code, reply.error_message)
        };
        assert_eq!(found, code);
        assert!(message.unwrap_or_default().starts_with(reason));
    }
}

#[tokio::test]
async fn authorized_operations_are_listed_on_request() {
    for (asked, operations) in [(true, 3400), (false, i32::MIN)] {
        let sent = kp::DescribeGroupsRequest::default()
            .with_groups(vec![text("g").into()])
            .with_include_authorized_operations(asked);
        let reply = call(&FakeBroker::new(), 5, &sent).await;
        assert_eq!(reply.groups[0].authorized_operations, operations);
    }
}

#[tokio::test]
async fn offsets() {
    for version in by_name(ApiKey::OffsetCommit) {
        let partition = |index| {
            kp::offset_commit_request::OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_offset(5)
                .with_committed_metadata(Some(text("note")))
        };
        let topic = kp::offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(text(super::fake::TOPIC).into())
            .with_partitions(vec![partition(0), partition(99)]);
        for (group, code) in [("g", 0), (BAD, 25)] {
            let sent = kp::OffsetCommitRequest::default()
                .with_group_id(text(group).into())
                .with_topics(vec![topic.clone()]);
            let got = OffsetCommitRequest::decode(&mut reader(version, &sent), version).unwrap();
            assert_eq!(got.topics[0].1[1].index, 99);
            let reply = call(&FakeBroker::new(), version, &sent).await;
            let codes: Vec<i16> = reply.topics[0]
                .partitions
                .iter()
                .map(|p| p.error_code)
                .collect();
            assert_eq!(codes, [code, 3]);
        }
        // A commit with only unknown partitions does not create a group.
        let nowhere = topic.with_partitions(vec![partition(99)]);
        let sent = kp::OffsetCommitRequest::default()
            .with_group_id(text("g").into())
            .with_topics(vec![nowhere]);
        let reply = call(&FakeBroker::new(), version, &sent).await;
        assert_eq!(reply.topics[0].partitions[0].error_code, 3);
    }
    for version in by_name(ApiKey::OffsetFetch) {
        let sent = offset_fetch(version);
        let got = OffsetFetchRequest::decode(&mut reader(version, &sent), version).unwrap();
        assert_eq!(got.groups.len(), 1);
        let reply = call(&FakeBroker::new(), version, &sent).await;
        let offset = if version < 8 {
            reply.topics[0].partitions[0].committed_offset
        } else {
            reply.groups[0].topics[0].partitions[0].committed_offset
        };
        assert_eq!(offset, -1);
    }
}

/// Asks for the offset of the first partition.
fn offset_fetch(version: i16) -> kp::OffsetFetchRequest {
    if version < 8 {
        let topic = kp::offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(text(super::fake::TOPIC).into())
            .with_partition_indexes(vec![0]);
        kp::OffsetFetchRequest::default()
            .with_group_id(text("g").into())
            .with_topics(Some(vec![topic]))
    } else {
        let topic = kp::offset_fetch_request::OffsetFetchRequestTopics::default()
            .with_name(text(super::fake::TOPIC).into())
            .with_partition_indexes(vec![0]);
        let group = kp::offset_fetch_request::OffsetFetchRequestGroup::default()
            .with_group_id(text("g").into())
            .with_topics(Some(vec![topic]));
        kp::OffsetFetchRequest::default().with_groups(vec![group])
    }
}

/// A client that mistakes an error for "no committed offset" would reset its position.
#[tokio::test]
async fn offsets_that_cannot_be_read_do_not_look_like_none() {
    let broker = FakeBroker::new();
    broker.without_groups(GroupError::LoadInProgress);
    let loading = GroupError::LoadInProgress.code();
    for version in by_name(ApiKey::OffsetFetch) {
        let reply = call(&broker, version, &offset_fetch(version)).await;
        let code = match version {
            ..2 => reply.topics[0].partitions[0].error_code,
            2..8 => reply.error_code,
            _ => reply.groups[0].error_code,
        };
        assert_eq!(code, loading, "version {version}");
    }
    broker.without_groups(GroupError::NotCoordinator);
    for version in by_name(ApiKey::OffsetFetch) {
        let reply = super::fake::reply(&broker, version, &offset_fetch(version)).await;
        assert!(reply.frame.is_none() && reply.close);
    }
}

#[tokio::test]
async fn what_tools_ask() {
    for version in ApiKey::FindCoordinator.versions() {
        let sent = if version < 4 {
            kp::FindCoordinatorRequest::default().with_key(text("g"))
        } else {
            kp::FindCoordinatorRequest::default().with_coordinator_keys(vec![text("g")])
        };
        let got = FindCoordinatorRequest::decode(&mut reader(version, &sent), version).unwrap();
        assert_eq!(got.keys[0].as_str(), "g");
        let reply = call(&FakeBroker::new(), version, &sent).await;
        let node = if version < 4 {
            reply.node_id
        } else {
            reply.coordinators[0].node_id
        };
        assert_eq!(node.0, 2);
    }
    for version in ApiKey::ListGroups.versions() {
        let reply = call(
            &FakeBroker::new(),
            version,
            &kp::ListGroupsRequest::default(),
        )
        .await;
        assert!(reply.groups.is_empty());
    }
    for version in ApiKey::DescribeGroups.versions() {
        let sent = kp::DescribeGroupsRequest::default().with_groups(vec![text("g").into()]);
        let reply = call(&FakeBroker::new(), version, &sent).await;
        let code = if version < 6 { 0 } else { 69 };
        assert_eq!(reply.groups[0].error_code, code);
        assert_eq!(reply.groups[0].group_state.as_str(), "Dead");
    }
    for version in ApiKey::ConsumerGroupDescribe.versions() {
        let sent =
            kp::ConsumerGroupDescribeRequest::default().with_group_ids(vec![text("g").into()]);
        let reply = call(&FakeBroker::new(), version, &sent).await;
        assert_eq!(reply.groups[0].error_code, 69);
    }
    for version in ApiKey::DeleteGroups.versions() {
        let names = ["g", BAD].map(|name| text(name).into()).to_vec();
        let sent = kp::DeleteGroupsRequest::default().with_groups_names(names);
        let reply = call(&FakeBroker::new(), version, &sent).await;
        let codes: Vec<i16> = reply.results.iter().map(|r| r.error_code).collect();
        assert_eq!(codes, [0, 25]);
    }
    let sent = kp::OffsetDeleteRequest::default().with_group_id(text("g").into());
    assert_eq!(call(&FakeBroker::new(), 0, &sent).await.error_code, 69);
}

/// A request of 40 kB can ask for all offsets of a group ten thousand times.
#[tokio::test]
async fn a_repeated_group_or_partition_is_listed_once() {
    let broker = FakeBroker::new();
    let mut request = offset_fetch(8);
    request.groups[0].topics.as_mut().unwrap()[0].partition_indexes = vec![0, 1, 0, 0, 1];
    let all = request.groups[0].clone().with_topics(None);
    request.groups.extend(vec![all; 9_999]);
    let reply = call(&broker, 8, &request).await;
    assert_eq!(reply.groups.len(), 2);
    assert_eq!(reply.groups[0].topics[0].partitions.len(), 2);
    let request = kp::DescribeGroupsRequest::default().with_groups(vec![text("g").into(); 10_000]);
    assert_eq!(call(&broker, 5, &request).await.groups.len(), 1);
}
