//! Records on a real node: producer sequences, topic configs and lookups by timestamp.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages as kp;
use rivven_coordinator::metadata::TopicOptions;
use rivven_coordinator::{NewTopic, codecs};
use rivven_core_types::{
    BatchBuilder, Clock as _, Compression, LeaderEpoch, ProducerEpoch, ProducerId, RecordBatch,
    SystemClock,
};

use super::embedded::node;
use super::fake::{FakeBroker, call_in, context};
use super::handlers::{fetch, produce_to, text};
use crate::handlers::Context;
use crate::resources::client::Client;
use crate::{ClusterCoordinator, CoordinatorBroker};

const DEADLINE: Duration = Duration::from_secs(60);

struct Node {
    node: ClusterCoordinator,
    context: Context,
    dir: tempfile::TempDir,
}

type PartitionResponse = kp::produce_response::PartitionProduceResponse;

impl Node {
    async fn start(dir: tempfile::TempDir) -> Self {
        let node = node(&dir, None).await;
        node.ready(DEADLINE).await.unwrap();
        let mut context = context(&FakeBroker::new());
        context.broker = Arc::new(CoordinatorBroker::new(node.clone()));
        Self { node, context, dir }
    }

    async fn create(&self, name: &str, configs: &[(&str, &str)]) {
        let mut topic = NewTopic::new(name.parse().unwrap());
        (topic.partitions, topic.replication_factor) = (Some(1), Some(1));
        let configs = configs.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let created = self
            .node
            .create_topic_with_configs(&topic, configs.collect(), DEADLINE);
        created.await.unwrap();
        self.wait_until_led(name).await;
    }

    async fn wait_until_led(&self, name: &str) {
        let led = async {
            while self.offset(name, -1).await.error_code != 0 {
                // sleep-ok: polls a condition, with a deadline around it.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, led).await.unwrap();
    }

    /// Produces with `acks=1` and a timeout of 0.
    async fn produce(&self, topic: &str, batch: &RecordBatch) -> PartitionResponse {
        let request = produce_to(topic, 0, batch.bytes().clone(), 1).with_timeout_ms(0);
        let mut response = call_in(&self.context, 9, &request).await;
        response.responses.remove(0).partition_responses.remove(0)
    }

    async fn codes(&self, topic: &str, producer: i64, sequences: &[i32]) -> Vec<i16> {
        let mut codes = Vec::new();
        for sequence in sequences {
            let batch = idempotent(producer, *sequence);
            codes.push(self.produce(topic, &batch).await.error_code);
        }
        codes
    }

    async fn read(&self, version: i16, topic: &str, offset: i64) -> Result<Bytes, i16> {
        let mut request = fetch(version, offset, 0);
        request.topics[0].topic = text(topic).into();
        let mut response = call_in(&self.context, version, &request).await;
        let partition = response.responses.remove(0).partitions.remove(0);
        let records = partition.records.filter(|_| partition.error_code == 0);
        records.ok_or(partition.error_code)
    }

    async fn stored(&self, topic: &str, offset: i64) -> RecordBatch {
        RecordBatch::split_stored(&mut self.read(12, topic, offset).await.unwrap()).unwrap()
    }

    async fn offset(
        &self,
        topic: &str,
        time: i64,
    ) -> kp::list_offsets_response::ListOffsetsPartitionResponse {
        let partition = kp::list_offsets_request::ListOffsetsPartition::default();
        let topic = kp::list_offsets_request::ListOffsetsTopic::default()
            .with_name(text(topic).into())
            .with_partitions(vec![partition.with_timestamp(time)]);
        let request = kp::ListOffsetsRequest::default().with_topics(vec![topic]);
        let mut response = call_in(&self.context, 7, &request).await;
        response.topics.remove(0).partitions.remove(0)
    }

    async fn delete_records(&self, topic: &str, before: i64) -> i16 {
        let partition = kp::delete_records_request::DeleteRecordsPartition::default();
        let topic = kp::delete_records_request::DeleteRecordsTopic::default()
            .with_name(text(topic).into())
            .with_partitions(vec![partition.with_offset(before)]);
        let request = kp::DeleteRecordsRequest::default().with_topics(vec![topic]);
        let response = call_in(&self.context, 2, &request.with_timeout_ms(60_000)).await;
        response.topics[0].partitions[0].error_code
    }
}

fn idempotent(producer: i64, sequence: i32) -> RecordBatch {
    let batch =
        BatchBuilder::new(5).producer(ProducerId::new(producer), ProducerEpoch::new(0), sequence);
    batch.record(5, None, Some(b"v")).build().unwrap()
}

fn timed(codec: Compression, timestamps: &[i64]) -> RecordBatch {
    let add = |batch: BatchBuilder, at: &i64| batch.record(*at, None, Some(&[7; 100]));
    let batch = timestamps
        .iter()
        .fold(BatchBuilder::new(timestamps[0]), add)
        .build()
        .unwrap();
    let payload = codecs::compress(codec, batch.payload(), &TopicOptions::default());
    batch.with_payload(codec, &payload.unwrap()).unwrap()
}

#[tokio::test]
async fn an_unknown_producer_starts_at_any_sequence_but_never_overtakes_an_earlier_batch() {
    let mut node = Node::start(tempfile::tempdir().unwrap()).await;
    assert_eq!(node.codes("t", 1, &[5]).await, [3]);
    node.create("t", &[]).await;
    assert_eq!(node.codes("t", 1, &[6, 5, 6, 5, 9]).await, [6, 0, 0, 0, 45]);
    assert_eq!(node.codes("t", 2, &[70, 71]).await, [0, 0]);
    assert_eq!(node.offset("t", -1).await.offset, 4);

    // After a change of leader, an earlier batch may have gone to another broker.
    node.node.shutdown().await;
    drop((node.node, node.context));
    node = Node::start(node.dir).await;
    node.wait_until_led("t").await;
    let epoch = node.context.broker.cluster().topic("t").unwrap().partitions[0].leader_epoch;
    assert!(epoch > LeaderEpoch::new(0));
    assert_eq!(node.codes("t", 3, &[1, 0, 1]).await, [6, 0, 0]);
    assert_eq!(node.codes("t", 4, &[8, 8]).await, [6, 0]);
    assert_eq!(node.codes("t", 1, &[9, 9, 7]).await, [6, 45, 0]);
    node.node.shutdown().await;
}

#[tokio::test]
async fn a_batch_behind_a_refused_one_is_retried_with_it_or_reports_the_gap() {
    let node = Node::start(tempfile::tempdir().unwrap()).await;
    node.create("t", &[("max.message.bytes", "200")]).await;
    let code_of = async |bytes: Vec<u8>| {
        let request = produce_to("t", 0, bytes.into(), 1);
        let response = call_in(&node.context, 9, &request).await;
        response.responses[0].partition_responses[0].error_code
    };
    let damaged = |producer, sequence| {
        let mut bytes = idempotent(producer, sequence).bytes().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        bytes
    };
    let large = |producer, sequence| {
        let (id, epoch) = (ProducerId::new(producer), ProducerEpoch::new(0));
        let batch = BatchBuilder::new(5).producer(id, epoch, sequence);
        let batch = batch.record(5, None, Some(&[0; 300])).build();
        batch.unwrap().bytes().to_vec()
    };
    assert_eq!(node.codes("t", 1, &[0]).await, [0]);
    assert_eq!(code_of(damaged(1, 1)).await, 2);
    assert_eq!(node.codes("t", 1, &[2, 3, 1, 2]).await, [6, 6, 0, 0]);
    assert_eq!(code_of(damaged(1, 3)).await, 2);
    assert_eq!(node.codes("t", 1, &[4, 4]).await, [6, 45], "3 is given up");
    assert_eq!(code_of(large(1, 3)).await, 10);
    assert_eq!(node.codes("t", 1, &[4, 5]).await, [45, 45]);

    // The partition does not know these producers, and may have deleted their batches.
    assert_eq!(node.delete_records("t", 2).await, 0);
    assert_eq!(code_of(damaged(2, 0)).await, 2);
    assert_eq!(node.codes("t", 2, &[1, 0, 1]).await, [6, 0, 0]);
    assert_eq!(code_of(large(3, 0)).await, 10);
    assert_eq!(node.codes("t", 3, &[1]).await, [45]);
    node.node.shutdown().await;
}

#[tokio::test]
async fn batches_are_stored_with_the_topics_timestamps_codec_and_keys() {
    let mut node = Node::start(tempfile::tempdir().unwrap()).await;
    let append_time = [
        ("message.timestamp.type", "LogAppendTime"),
        ("message.timestamp.before.max.ms", "1"),
    ];
    node.create("timed", &append_time).await;
    let now = || SystemClock::default().wall().0;
    let before = now();
    let time = node
        .produce("timed", &idempotent(1, 0))
        .await
        .log_append_time_ms;
    assert!((before..=now()).contains(&time));
    let stored = node.stored("timed", 0).await;
    assert_eq!(stored.records().next().unwrap().unwrap().timestamp, time);
    while now() == time {
        tokio::task::yield_now().await;
    }
    node.context.client = Client::new(&node.context.admission, None);
    let duplicate = node.produce("timed", &idempotent(1, 0)).await;
    assert_eq!(
        (duplicate.base_offset, duplicate.log_append_time_ms),
        (0, time)
    );

    // The second batch is large enough to be compressed on another thread.
    let sent = [(Compression::Gzip, 1), (Compression::None, 200)];
    for (name, codec) in [
        ("uncompressed", Compression::None),
        ("gzip", Compression::Gzip),
        ("snappy", Compression::Snappy),
        ("lz4", Compression::Lz4),
        ("zstd", Compression::Zstd),
    ] {
        node.create(name, &[("compression.type", name)]).await;
        for (sent_as, count) in sent {
            let timestamps = vec![1; count];
            let offset = node
                .produce(name, &timed(sent_as, &timestamps))
                .await
                .base_offset;
            let stored = node.stored(name, offset).await;
            assert_eq!(
                stored.bytes()[16..],
                timed(codec, &timestamps).bytes()[16..]
            );
        }
    }
    assert_eq!(node.read(9, "zstd", 0).await, Err(76));

    let large = timed(Compression::None, &Vec::from_iter(0..200));
    let fast = [
        ("compression.type", "zstd"),
        ("compression.zstd.level", "-1000"),
    ];
    node.create("fast", &fast).await;
    node.produce("fast", &large).await;
    let usual = timed(Compression::Zstd, &Vec::from_iter(0..200));
    assert!(node.stored("fast", 0).await.bytes().len() > usual.bytes().len());
    let small = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "9999"),
    ];
    node.create("small", &small).await;
    assert_eq!(node.produce("small", &usual).await.error_code, 10);

    node.create("keyed", &[("cleanup.policy", "compact")]).await;
    let batch = BatchBuilder::new(0)
        .record(0, Some(b"k"), None)
        .record(0, None, None);
    let refused = node.produce("keyed", &batch.build().unwrap()).await;
    let indexes = Vec::from_iter(refused.record_errors.iter().map(|e| e.batch_index));
    assert_eq!((refused.error_code, indexes), (87, vec![1]));
    assert_eq!(node.offset("keyed", -1).await.offset, 0);
    assert_eq!(node.delete_records("keyed", 0).await, 44);
    node.node.shutdown().await;
}

#[tokio::test]
async fn a_lookup_by_timestamp_finds_the_record_inside_a_compressed_batch() {
    let node = Node::start(tempfile::tempdir().unwrap()).await;
    node.create("t", &[]).await;
    for timestamps in [&[10, 40, 20][..], &[15], &[30, 50, 90, 90, 60]] {
        let produced = node
            .produce("t", &timed(Compression::Zstd, timestamps))
            .await;
        assert_eq!(produced.error_code, 0);
    }
    let find = async |time| {
        let found = node.offset("t", time).await;
        (found.offset, found.timestamp)
    };
    for (time, expected) in [
        (0, (0, 10)),
        (11, (1, 40)),
        (55, (6, 90)),
        (91, (-1, -1)),
        (-3, (6, 90)),
    ] {
        assert_eq!(find(time).await, expected, "{time}");
    }
    assert_eq!(node.delete_records("t", 2).await, 0);
    assert_eq!((find(11).await, find(35).await), ((2, 20), (5, 50)));
    node.node.shutdown().await;
}
