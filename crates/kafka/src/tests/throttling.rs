//! Requests and connections under quotas, on a paused clock.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::Request;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance};

use super::fake::{FakeBroker, TOPIC, batch, call_in, context, decode, encode, open};
use super::handlers::{fetch, produce, produce_to};
use super::pipe::Pipe;
use super::server::{Client as Socket, serve};
use super::topic_creation::create;
use crate::handlers::throttle::{Gate, MAX_HOLD};
use crate::handlers::{self, Context, Reply};
use crate::resources::client::Client;
use crate::security::QuotaKey::{ConsumerByteRate, ProducerByteRate};
use crate::security::QuotaName::{Absent, Default as Any, Named};
use crate::security::{Principal, QuotaChange, QuotaEntity, QuotaKey, QuotaName, SecurityCommand};
use crate::{Identity, KafkaConfig};

const SECOND: Duration = Duration::from_secs(1);

/// A quota of one batch of these tests per second.
fn one_batch() -> u64 {
    batch("v").bytes().len() as u64
}

/// A new connection of `user` to the server of `server`.
pub(super) fn connect(server: &Context, user: &str) -> Context {
    let identity = Identity::new(Principal::user(user), Ipv4Addr::LOCALHOST.into(), "default");
    Context {
        client: Client::with_identity(&server.admission, identity),
        ..server.clone()
    }
}

async fn set(
    server: &Context,
    (user, id): (QuotaName, QuotaName),
    key: QuotaKey,
    rate: Option<u64>,
) {
    let change = QuotaChange::new(QuotaEntity::new(user, id).unwrap(), key, rate).unwrap();
    let command = SecurityCommand::AlterQuotas(vec![change]);
    server.broker.change_security(command).await.unwrap();
}

/// A server with 30 batches in partition 0, where each user may use `key` for one batch a second.
async fn limited(key: QuotaKey) -> (Arc<FakeBroker>, Context) {
    let broker = FakeBroker::new();
    broker.obey_max_bytes();
    let server = context(&broker);
    for _ in 0..30 {
        call_in(&server, 9, &produce("v", 1)).await;
    }
    set(&server, (Any, Absent), key, Some(one_batch())).await;
    (broker, server)
}

/// Sends a request as a connection would read it: after its throttle time.
async fn send<M: Request>(client: &Context, id: &str, version: i16, message: &M) -> Reply {
    Gate::new(client).pass(client).await;
    let frame = encode(version, 1, message);
    let length = i16::try_from(id.len()).unwrap().to_be_bytes();
    let (call, rest) = open(&Bytes::from(
        [&frame[..8], &length, id.as_bytes(), &frame[14..]].concat(),
    ));
    let mut reader = call.open(rest).unwrap();
    let pending = handlers::start(client, call, &mut reader).await.unwrap();
    pending.await.unwrap()
}

async fn ask<M: Request>(client: &Context, id: &str, version: i16, message: &M) -> M::Response {
    let mut frame = send(client, id, version, message).await.frame.unwrap();
    frame.advance(4);
    decode::<M>(version, 1, frame.copy_to_bytes(frame.remaining()))
}

/// Produces one batch. Returns the error code and the throttle time.
async fn write(client: &Context, id: &str) -> (i16, i32) {
    let response = ask(client, id, 9, &produce("v", 1).with_timeout_ms(30_000)).await;
    let code = response.responses[0].partition_responses[0].error_code;
    (code, response.throttle_time_ms)
}

fn record_bytes(response: &kp::FetchResponse) -> u64 {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    partitions
        .map(|p| p.records.as_ref().map_or(0, Bytes::len) as u64)
        .sum()
}

#[tokio::test(start_paused = true)]
async fn a_producer_is_answered_at_once_and_then_muted_at_every_version_and_with_acks_0() {
    for (version, acks) in [(3, 1), (6, -1), (13, 1), (9, 0)] {
        let (broker, server) = limited(ProducerByteRate).await;
        let (client, start) = (connect(&server, "alice"), Instant::now());
        for (throttle_time_ms, sent_at) in [(0, 0), (1_000, 0), (1_000, 1), (1_000, 2)] {
            if acks == 0 {
                assert!(!send(&client, "", version, &produce("v", 0)).await.close);
            } else {
                let response = ask(&client, "", version, &produce("v", acks)).await;
                assert_eq!(response.throttle_time_ms, throttle_time_ms);
            }
            assert_eq!(start.elapsed(), sent_at * SECOND);
        }
        assert_eq!(broker.values(0).len(), 34);
        assert_eq!(
            ask(&client, "", 12, &fetch(12, 0, 0))
                .await
                .throttle_time_ms,
            0
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_matching_entity_decides_who_shares_a_rate() {
    let named = |name: &str| Named(name.into());
    // Whether (alice, a) shares with (alice, b), (bob, a) and (alice, a).
    for (entity, expected) in [
        ((named("alice"), named("a")), [false, false, true]),
        ((named("alice"), Any), [false, false, true]),
        ((named("alice"), Absent), [true, false, true]),
        ((Any, named("a")), [false, false, true]),
        ((Any, Any), [false, false, true]),
        ((Any, Absent), [true, false, true]),
        ((Absent, named("a")), [false, true, true]),
        ((Absent, Any), [false, true, true]),
    ] {
        let server = context(&FakeBroker::new());
        set(&server, entity.clone(), ProducerByteRate, Some(one_batch())).await;
        let others = [("alice", "b"), ("bob", "a"), ("alice", "a")];
        for ((user, id), shares) in others.into_iter().zip(expected) {
            advance(10 * SECOND).await;
            assert_eq!(write(&connect(&server, "alice"), "a").await, (0, 0));
            let (_, throttle_time_ms) = write(&connect(&server, user), id).await;
            assert_eq!(throttle_time_ms > 0, shares, "{entity:?} {user} {id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_connection_for_each_request_gains_nothing() {
    for acks in [0, 1] {
        let (broker, server) = limited(ProducerByteRate).await;
        let start = Instant::now();
        for _ in 0..20 {
            send(&connect(&server, "alice"), "", 9, &produce("v", acks)).await;
        }
        assert_eq!((broker.values(0).len(), start.elapsed()), (50, 18 * SECOND));
    }
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_connections_takes_turns_and_those_at_the_back_pay_afterwards() {
    let hold = MAX_HOLD.as_secs();
    for (timeout_ms, hold) in [(0, 2), (9_000, 6), (i32::MAX, hold)] {
        let (broker, server) = limited(ProducerByteRate).await;
        let (mut crowd, start) = (JoinSet::new(), Instant::now());
        for _ in 0..30 {
            let client = connect(&server, "alice");
            crowd.spawn(async move {
                let request = produce("v", 1).with_timeout_ms(timeout_ms);
                let response = ask(&client, "", 9, &request).await;
                assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
                let served = start.elapsed().as_secs();
                Gate::new(&client).pass(&client).await;
                (served, start.elapsed().as_secs())
            });
        }
        let expected = (0..30).map(|paid: u64| (paid.saturating_sub(1).min(hold), paid));
        assert_eq!(crowd.join_all().await, Vec::from_iter(expected));
        assert_eq!(broker.values(0).len(), 60);
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_that_another_connection_has_used_up_refuses_and_reorders_nothing() {
    for acks in [0, 1] {
        let (broker, server) = limited(ProducerByteRate).await;
        call_in(
            &connect(&server, "alice"),
            9,
            &produce(&"v".repeat(100_000), 1),
        )
        .await;
        let mut client = Pipe::open(&server, "alice", 1 << 16);
        for (value, acks) in [("1", acks), ("2", acks), ("3", 1)] {
            client.send(&produce(value, acks)).await;
        }
        for _ in 0..=2 * acks {
            let response = client.receive::<kp::ProduceRequest>().await.unwrap();
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
            assert!(response.throttle_time_ms > 0);
        }
        assert_eq!(broker.values(0)[31..], ["1", "2", "3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_quota_ends_the_waits_and_another_users_does_not() {
    for rate in [None, Some(1_000_000)] {
        let (_, server) = limited(ProducerByteRate).await;
        let (muted, start) = (connect(&server, "alice"), Instant::now());
        let large = produce_to(TOPIC, 0, batch(&"v".repeat(500)).bytes().clone(), 1);
        assert!(ask(&muted, "", 9, &large).await.throttle_time_ms > 5_000);
        let change = async {
            advance(SECOND).await;
            set(
                &server,
                (Named("bob".into()), Absent),
                ProducerByteRate,
                Some(1),
            )
            .await;
            advance(SECOND).await;
            set(&server, (Any, Absent), ProducerByteRate, rate).await;
        };
        let timed = async |client| (write(client, "").await, start.elapsed());
        let held = connect(&server, "alice");
        let (muted, held, ()) = tokio::join!(timed(&muted), timed(&held), change);
        assert_eq!([muted, held], [((0, 0), 2 * SECOND); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_gets_its_rate_even_if_a_batch_is_larger() {
    for (version, seconds_per_batch) in [(4, 1), (12, 1), (17, 3)] {
        let (_, server) = limited(ConsumerByteRate).await;
        let rate = one_batch() / seconds_per_batch;
        set(&server, (Any, Absent), ConsumerByteRate, Some(rate)).await;
        let (client, start) = (connect(&server, "alice"), Instant::now());
        for offset in 0..10 {
            let request = fetch(version, offset, 500).with_min_bytes(1 << 20);
            let response = ask(&client, "", version, &request).await;
            assert_eq!(record_bytes(&response), one_batch());
            assert!(offset == 0 || response.throttle_time_ms > 0);
        }
        assert_eq!(start.elapsed().as_secs(), 9 * one_batch() / rate - 1);
    }
}

#[tokio::test(start_paused = true)]
async fn pipelined_fetches_new_connections_and_woken_long_polls_get_nothing_above_the_quota() {
    let (_, server) = limited(ConsumerByteRate).await;
    let mut polls = JoinSet::new();
    for _ in 0..10 {
        let client = connect(&server, "alice");
        polls.spawn(async move { call_in(&client, 12, &fetch(12, 30, 20_000)).await });
    }
    advance(SECOND).await;
    call_in(&server, 9, &produce("v", 1)).await;
    let woken = polls.join_all().await;
    assert_eq!(woken.iter().map(record_bytes).sum::<u64>(), 2 * one_batch());
    let client = connect(&server, "alice");
    for _ in 0..3 {
        let response = call_in(&client, 12, &fetch(12, 0, 0)).await;
        assert_eq!(
            (response.responses.len(), response.throttle_time_ms),
            (0, 1_000)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_fetch_session_survives_an_empty_throttled_response() {
    let (_, server) = limited(ConsumerByteRate).await;
    let client = connect(&server, "alice");
    let id = call_in(&client, 12, &fetch(12, 0, 0).with_session_epoch(0))
        .await
        .session_id;
    assert_ne!(id, 0);
    call_in(&connect(&server, "alice"), 12, &fetch(12, 0, 0)).await;
    let next = |epoch| {
        fetch(12, 1, 0)
            .with_session_id(id)
            .with_session_epoch(epoch)
    };
    let empty = ask(&client, "", 12, &next(1)).await;
    assert_eq!((empty.session_id, empty.responses.len()), (id, 0));
    let served = ask(&client, "", 12, &next(2).with_topics(Vec::new())).await;
    assert_eq!(
        (served.session_id, record_bytes(&served)),
        (id, one_batch())
    );
}

/// The throttle time is hours, so real time does not matter.
#[tokio::test]
async fn an_open_connection_obeys_a_new_quota_also_above_the_frame_limit() {
    let config = KafkaConfig {
        max_frame_bytes: 2 << 20,
        ..KafkaConfig::default()
    };
    let (broker, server) = serve(config).await;
    let (mut socket, admin) = (Socket::connect(&server).await, context(&broker));
    socket.send(9, 1, &produce("first", 1)).await;
    socket.receive::<kp::ProduceRequest>(9, 1).await;
    let entity = (Absent, Named("test".into()));
    set(&admin, entity.clone(), ProducerByteRate, Some(1 << 8)).await;
    socket
        .send(9, 2, &produce_to(TOPIC, 0, vec![0; 3 << 20].into(), 1))
        .await;
    socket.send(9, 3, &produce("pipelined", 1)).await;
    let response = socket.receive::<kp::ProduceRequest>(9, 2).await;
    assert_eq!(response.throttle_time_ms, ((3 << 12) - 1) * 1_000);
    assert_eq!(broker.values(0), ["first"]);
    set(&admin, entity, ProducerByteRate, None).await;
    let response = socket.receive::<kp::ProduceRequest>(9, 3).await;
    assert_eq!(response.throttle_time_ms, 0);
    assert_eq!(broker.values(0), ["first", "pipelined"]);
}

#[tokio::test(start_paused = true)]
async fn partitions_beyond_the_quota_are_refused_or_for_old_clients_paid_later() {
    let (broker, key) = (FakeBroker::new(), QuotaKey::ControllerMutationRate);
    let client = connect(&context(&broker), "alice");
    set(&client, (Any, Absent), key, Some(key.scale() / 2)).await;
    let two = async |version, names: [&str; 2], is_dry| {
        let request = kp::CreateTopicsRequest::default()
            .with_topics(names.map(|name| create(name, 10, 1)).into());
        let response = ask(&client, "", version, &request.with_validate_only(is_dry)).await;
        (
            [0, 1].map(|at| response.topics[at].error_code),
            response.throttle_time_ms,
        )
    };
    assert_eq!(two(7, ["a", "b"], true).await, ([0, 0], 0));
    broker.fail(Some(crate::BrokerError::PolicyViolation));
    assert_eq!(two(5, ["c", "d"], false).await, ([44, 44], 0));
    broker.fail(None);
    assert_eq!(two(7, ["e", "f"], false).await, ([0, 89], 9_000));
    assert_eq!(two(5, ["g", "h"], false).await, ([0, 0], 40_000));
}

#[tokio::test(start_paused = true)]
async fn request_time_beyond_the_quota_pauses_only_its_user_for_a_second() {
    let server = context(&FakeBroker::new());
    set(
        &server,
        (Named("alice".into()), Absent),
        QuotaKey::RequestPercentage,
        Some(1),
    )
    .await;
    for (user, millis) in [("alice", 1_000), ("bob", 0)] {
        let (mut pipe, began) = (Pipe::open(&server, user, 1 << 20), Instant::now());
        for _ in 0..2 {
            pipe.send(&kp::MetadataRequest::default()).await;
            assert_eq!(
                pipe.receive::<kp::MetadataRequest>()
                    .await
                    .unwrap()
                    .throttle_time_ms,
                millis
            );
        }
        assert_eq!(began.elapsed() >= SECOND, millis > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn connections_beyond_the_quota_wait_up_to_a_second_and_are_then_refused() {
    let admission = context(&FakeBroker::new()).admission;
    let open = |host| {
        admission
            .pace([192, 0, 2, host].into(), 2)
            .ok()
            .map(|delay| delay.as_millis())
    };
    assert_eq!(
        [1, 1, 1, 1, 1, 2].map(open),
        [Some(0), Some(0), Some(500), Some(1_000), None, Some(0)]
    );
    advance(2 * SECOND).await;
    assert_eq!(open(1), Some(0));
}
