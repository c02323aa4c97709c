//! Fetch sessions (KIP-227).

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages as kp;
use proptest::prelude::*;
use rivven_core_types::{PartitionId, TopicId};
use uuid::Uuid;

use super::fake::{FakeBroker, batch, call, call_in, cluster, context, topic};
use super::handlers::text;
use crate::handlers::Context;
use crate::resources::admission::Admission;
use crate::resources::fetch_sessions::{EVICTABLE_AFTER, FetchKind, MAX_SESSIONS};
use crate::{Acks, Broker, BrokerError, KafkaConfig};

/// A topic's number, which gives its name and its id, and a partition index.
type Key = (u8, i32);

fn request(
    (id, epoch): (i32, i32),
    partitions: impl IntoIterator<Item = (Key, i64)>,
    forgotten: &[Key],
) -> kp::FetchRequest {
    let topics = partitions.into_iter().map(|((topic, index), offset)| {
        let partition = kp::fetch_request::FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20);
        kp::fetch_request::FetchTopic::default()
            .with_topic(text(&topic.to_string()).into())
            .with_topic_id(Uuid::from_bytes([topic; 16]))
            .with_partitions(vec![partition])
    });
    let forgotten = forgotten.iter().map(|(topic, index)| {
        kp::fetch_request::ForgottenTopic::default()
            .with_topic(text(&topic.to_string()).into())
            .with_topic_id(Uuid::from_bytes([*topic; 16]))
            .with_partitions(vec![*index])
    });
    kp::FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch)
        .with_topics(topics.collect())
        .with_forgotten_topics_data(forgotten.collect())
}

fn entries(response: kp::FetchResponse) -> Vec<(Key, kp::fetch_response::PartitionData)> {
    let topics = response.responses.into_iter().flat_map(|topic| {
        let number = topic.topic.parse().unwrap_or(topic.topic_id.as_bytes()[0]);
        let partitions = topic.partitions.into_iter();
        partitions.map(move |p| ((number, p.partition_index), p))
    });
    topics.collect()
}

/// Topics 1 and 2, with two partitions each.
fn broker() -> Arc<FakeBroker> {
    let broker = FakeBroker::new();
    let topics = [1, 2].map(|n| topic(&n.to_string(), [n; 16], Some(1)));
    broker.set_cluster(cluster(topics.to_vec()));
    broker
}

fn append(broker: &Arc<FakeBroker>, (topic, index): Key) {
    let partition = PartitionId::new(TopicId::from_bytes([topic; 16]), index.unsigned_abs());
    drop(broker.produce(partition, batch("v"), Acks::All, Default::default()));
}

#[derive(Debug, Clone)]
enum Step {
    Append(Key),
    Fail(bool),
    /// Moves or adds some partitions, forgets others, and fetches.
    Fetch(BTreeMap<Key, i64>, Vec<Key>),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // Topic 3 and partition 2 do not exist.
    let key = || (1..=3_u8, 0..3_i32);
    let moved = prop::collection::btree_map(key(), 0..3_i64, 0..4);
    let step = prop_oneof![
        2 => key().prop_map(Step::Append),
        1 => prop::bool::weighted(0.3).prop_map(Step::Fail),
        5 => (moved, prop::collection::vec(key(), 0..2)).prop_map(|(m, f)| Step::Fetch(m, f)),
    ];
    prop::collection::vec(step, 0..30)
}

/// Each response must hold exactly the partitions for which a full fetch has records, an error or
/// other offsets than before, in the order in which they last got records.
async fn follow(version: i16, steps: Vec<Step>) {
    let broker = broker();
    let context = context(&broker);
    let (mut id, mut epoch) = (0, 0);
    let mut wanted: Vec<(Key, i64)> = Vec::new();
    let mut known = BTreeMap::new();
    for step in steps {
        let (moved, mut forgotten) = match step {
            Step::Append(key) => {
                append(&broker, key);
                continue;
            }
            Step::Fail(fails) => {
                broker.fail(fails.then_some(BrokerError::Storage));
                continue;
            }
            Step::Fetch(moved, forgotten) => (moved, forgotten),
        };
        forgotten.retain(|_| epoch > 0);
        for (key, offset) in &moved {
            match wanted.iter_mut().find(|(other, _)| other == key) {
                Some(entry) => entry.1 = *offset,
                None => wanted.push((*key, *offset)),
            }
        }
        wanted.retain(|(key, _)| !forgotten.contains(key));
        known.retain(|key, _| !forgotten.contains(key));
        let full = call(&broker, version, &request((0, -1), wanted.clone(), &[])).await;
        let mut expected = entries(full);
        let served = expected
            .iter()
            .filter(|(_, p)| p.records != Some("".into()));
        let served: Vec<Key> = served.map(|(key, _)| *key).collect();
        expected.retain(|(key, p)| {
            let is_known = known.insert(*key, p.high_watermark) == Some(p.high_watermark);
            !is_known || p.error_code != 0 || served.contains(key)
        });
        wanted.sort_by_key(|(key, _)| served.contains(key));

        let response = call_in(&context, version, &request((id, epoch), moved, &forgotten)).await;
        assert_eq!(response.error_code, 0);
        // A session ends with its last partition.
        assert_eq!(response.session_id == 0, epoch > 0 && wanted.is_empty());
        assert!(id == 0 || [0, id].contains(&response.session_id));
        (id, epoch) = (
            response.session_id,
            if response.session_id == 0 {
                0
            } else {
                epoch + 1
            },
        );
        assert_eq!(entries(response), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn a_session_tells_the_client_what_full_fetches_would(version in 7..=18_i16, steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.unwrap().block_on(follow(version, steps));
    }
}

/// Opens a session of `count` partitions, and returns its id.
async fn open(context: &Context, count: i32) -> i32 {
    let partitions = (0..count).map(|index| ((1, index), 0));
    let response = call_in(context, 12, &request((0, 0), partitions, &[])).await;
    assert_eq!(response.error_code, 0);
    response.session_id
}

async fn code(context: &Context, version: i16, session: (i32, i32)) -> i16 {
    let response = call_in(context, version, &request(session, [], &[])).await;
    assert!(response.error_code == 0 || response.session_id == 0);
    response.error_code
}

#[tokio::test]
async fn wrong_ids_epochs_and_topic_names_get_kafkas_errors() {
    let context = context(&broker());
    let id = open(&context, 1).await;
    for (version, session, expected) in [
        (12, (id ^ 1, 1), 70),
        (12, (id, 2), 71),
        (12, (id, -2), 71),
        (13, (id, 1), 106),
        (12, (id, 1), 0),
        (12, (id, 1), 71),
        (12, (id, -1), 0),
        (12, (id, 2), 70),
    ] {
        assert_eq!(
            code(&context, version, session).await,
            expected,
            "{session:?}"
        );
    }
    let responses = &context.admission.responses;
    assert_eq!(responses.free(), responses.capacity());
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_that_another_request_of_its_session_overtakes_fails() {
    let broker = broker();
    let context = context(&broker);
    let id = open(&context, 1).await;
    let poll = request((id, 1), [], &[])
        .with_min_bytes(1)
        .with_max_wait_ms(100)
        .with_max_bytes(1_000);
    let (first, second) =
        tokio::join!(biased; call_in(&context, 12, &poll), code(&context, 12, (id, 2)));
    assert_eq!((first.error_code, second), (71, 0));
}

#[tokio::test(start_paused = true)]
async fn a_full_cache_gives_up_only_unused_sessions_and_old_smaller_ones() {
    let mut context = context(&broker());
    let config = KafkaConfig {
        request_memory_bytes: 25_000,
        ..KafkaConfig::default()
    };
    context.admission = Arc::new(Admission::new(&config));
    let (unused, small) = (open(&context, 100).await, open(&context, 90).await);
    assert!(context.admission.responses.free() < 85_000);
    assert_eq!(open(&context, 100).await, 0);
    tokio::time::advance(EVICTABLE_AFTER).await;
    assert_eq!(code(&context, 12, (small, 1)).await, 0);
    let third = open(&context, 100).await;
    assert_eq!(code(&context, 12, (unused, 1)).await, 70);
    assert_eq!(
        (open(&context, 80).await, open(&context, 1_000).await),
        (0, 0)
    );
    assert_eq!(code(&context, 12, (small, 2)).await, 0);
    assert_ne!(open(&context, 100).await, 0);
    assert_eq!(code(&context, 12, (small, 3)).await, 70);
    // A session that outgrows the cache ends.
    let more = request((third, 1), (0..100).map(|index| ((2, index), 0)), &[]);
    assert_eq!(call_in(&context, 12, &more).await.error_code, 70);
    assert_eq!(code(&context, 12, (third, 2)).await, 70);
}

#[tokio::test]
async fn the_number_of_sessions_is_bounded() {
    use crate::protocol::fetch_response::FetchResponse;

    let sessions = Admission::new(&KafkaConfig::default()).fetch_sessions;
    let (call, rest) = super::fake::open(&super::fake::encode(12, 1, &request((0, 0), [], &[])));
    let request =
        crate::protocol::requests::FetchRequest::decode(&mut call.open(rest).unwrap(), 12);
    let opened = (0..=MAX_SESSIONS).filter(|_| {
        let (kind, mut response) = (
            FetchKind::Opening {
                owner: crate::security::Principal::anonymous(),
                by_id: false,
            },
            FetchResponse::default(),
        );
        sessions
            .finish(kind, request.as_ref().unwrap(), &mut response)
            .unwrap();
        response.session_id != 0
    });
    assert_eq!(opened.count(), MAX_SESSIONS);
}
