//! Produce requests above the frame limit, and fetches of large batches.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages as kp;
use proptest::prelude::*;
use rivven_coordinator::metadata::TopicOptions;
use rivven_core_types::BatchBuilder;
use tokio::io::AsyncWriteExt as _;

use super::fake::{FakeBroker, TOPIC, TOPIC_ID, call, call_in, context, encode, open, topic};
use super::handlers::{fetch, produce, produce_to};
use super::server::{Client, serve};
use crate::protocol::api::ApiKey;
use crate::protocol::requests::ProduceRequest;
use crate::resources::memory::{Account, MemoryPool};
use crate::server::frame_reader::{FrameReader, large_produce};
use crate::{ClusterSnapshot, KafkaConfig};

const MIB: usize = 1 << 20;

pub(super) fn allow(broker: &FakeBroker, max_message_bytes: usize) {
    let (mut cluster, mut options) = (ClusterSnapshot::default(), TopicOptions::default());
    options.max_message_bytes = u32::try_from(max_message_bytes).unwrap();
    cluster.put_topic(topic(TOPIC, TOPIC_ID, Some(1)), options);
    broker.set_cluster(Arc::new(cluster));
}

/// A request with one batch of about each size.
pub(super) fn batches(sizes: &[usize]) -> kp::ProduceRequest {
    let topics = sizes.iter().flat_map(|size| {
        let batch = BatchBuilder::new(0).record(0, None, Some(&vec![b'x'; *size]));
        let batch = batch.build_within(usize::MAX).unwrap();
        produce_to(TOPIC, 0, batch.bytes().clone(), 1).topic_data
    });
    produce("", 1).with_topic_data(topics.collect())
}

#[tokio::test]
async fn each_batch_is_held_to_its_topics_limit_and_the_memory_budget_not_to_the_frame_limit() {
    let config = KafkaConfig {
        max_frame_bytes: 2 * MIB,
        request_memory_bytes: 4 * MIB,
        ..KafkaConfig::default()
    };
    let (broker, server) = serve(config).await;
    let mut client = Client::connect(&server).await;
    for (version, limit, sizes, expected, reason) in [
        (3, MIB, &[1, 3 * MIB, 1][..], &[0, 10, 0][..], ""),
        (9, 100, &[100], &[10], "max.message.bytes is 100"),
        (
            13,
            8 * MIB,
            &[3 * MIB, 3 * MIB],
            &[0, 7],
            "smaller requests",
        ),
        (9, 8 * MIB, &[5 * MIB], &[10], "give the broker more memory"),
    ] {
        allow(&broker, limit);
        client.send(version, 1, &batches(sizes)).await;
        let response = client.receive::<kp::ProduceRequest>(version, 1).await;
        let partitions = response
            .responses
            .iter()
            .flat_map(|t| &t.partition_responses);
        assert_eq!(
            Vec::from_iter(partitions.clone().map(|p| p.error_code)),
            expected
        );
        let mut messages = partitions.filter_map(|p| p.error_message.as_ref());
        assert!(
            messages.all(|message| message.contains(reason)),
            "{response:?}"
        );
    }
    assert_eq!(
        Vec::from_iter(broker.values(0).iter().map(String::len)),
        [1, 1, 3 * MIB]
    );
}

#[tokio::test]
async fn a_batch_that_is_too_large_takes_no_memory() {
    let (mut client, server) = tokio::io::duplex(MIB);
    let frame = encode(9, 1, &produce_to(TOPIC, 0, vec![0; 17 * MIB].into(), 1));
    tokio::spawn(async move {
        client
            .write_u32(u32::try_from(frame.len()).unwrap())
            .await
            .unwrap();
        client.write_all(&frame).await.unwrap();
    });
    let memory = Account::new(&MemoryPool::new(64 * MIB));
    let reader = FrameReader::new(server, Arc::default(), memory);
    let mut reader = reader.with_context(context(&FakeBroker::new()));
    let frame = reader.next(|| false).await.unwrap();
    assert!(frame.memory.bytes() + reader.capacity() < 100_000);
    let (_, request) = frame.large.unwrap();
    assert_eq!(request.topics[0].partitions[0].discarded, Some(17 * MIB));
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_for_large_batches_reads_only_once_there_is_memory() {
    let broker = FakeBroker::new();
    allow(&broker, 8 * MIB);
    let context = context(&broker);
    context.client.set_caught_up(true);
    let started = tokio::time::Instant::now();
    let pool = &context.admission.responses;
    let others = Account::new(pool).charge(pool.capacity());
    let request = fetch(12, 0, 20_000).with_max_bytes(1);
    let (response, ()) = tokio::join!(call_in(&context, 12, &request), async {
        call(&broker, 9, &batches(&[3 * MIB])).await;
        // sleep-ok: the clock is paused.
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(others);
    });
    let records = response.responses[0].partitions[0].records.as_ref();
    assert!(records.unwrap().len() > 3 * MIB);
    assert_eq!(started.elapsed().as_secs(), 2);
    // One batch is less than `min_bytes`.
    call(&broker, 9, &produce("small", 1)).await;
    let response = call_in(&context, 12, &fetch(12, 1, 3_000).with_min_bytes(100)).await;
    assert_ne!(response.responses[0].partitions[0].records, Some("".into()));
    assert_eq!(started.elapsed().as_secs(), 5);
}

proptest! {
    #[test]
    fn both_decoders_of_produce_agree(
        version in ApiKey::Produce.versions(),
        changes in prop::collection::vec((8..200_usize, any::<u8>()), 0..3),
        length in 8..400_usize,
    ) {
        let mut frame = encode(version, 1, &batches(&[1, 2])).to_vec();
        for (at, byte) in changes {
            let at = at.min(frame.len() - 1);
            frame[at] = byte;
        }
        frame.truncate(length);
        let (call, rest) = open(&frame.clone().into());
        let whole = call.open(rest).and_then(|mut reader| ProduceRequest::decode(&mut reader, version));
        let whole = whole.ok().map(|request| (request.transactional_id, request.acks, request.timeout_ms, request.topics));
        let streamed = large_produce::decode(&frame);
        prop_assert_eq!(streamed.map(|request| (request.transactional_id, request.acks, request.timeout_ms, request.topics)), whole);
    }
}
