//! Tests of transactions on a real node, and their fixtures.

mod admin;
mod producing;
mod reading;

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use rivven_coordinator::NewTopic;
use rivven_core_types::{BatchBuilder, ProducerEpoch, RecordBatch};

use super::access::errors;
use super::access::rules::m;
use super::fake::{FakeBroker, TOPIC, call_in, context};
use super::handlers::{fetch, produce_to, text};
use crate::handlers::Context;
use crate::{ClusterCoordinator, CoordinatorBroker};

const DEADLINE: Duration = Duration::from_secs(60);
const ID: &str = "tx";
const TIMEOUT_MS: i32 = 600_000;
const COMMIT: bool = true;
const ABORT: bool = false;
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
const LATEST: i64 = -1;

/// A producer id and its epoch.
type Producer = (i64, i16);

/// A transactional batch with one record.
pub(super) fn batch((id, epoch): Producer, sequence: i32, timestamp: i64) -> RecordBatch {
    let (id, epoch) = (crate::ProducerId::new(id), ProducerEpoch::new(epoch));
    let batch = BatchBuilder::new(timestamp).producer(id, epoch, sequence);
    batch
        .transactional()
        .record(timestamp, None, None)
        .build()
        .unwrap()
}

fn id() -> TransactionalId {
    text(ID).into()
}

fn topic() -> TopicName {
    text(TOPIC).into()
}

fn init(id: &str) -> InitProducerIdRequest {
    m!(InitProducerIdRequest, transactional_id: Some(text(id).into()), transaction_timeout_ms: TIMEOUT_MS)
}

fn add(producer: Producer, partitions: &[i32]) -> AddPartitionsToTxnRequest {
    let asked = m!(add_partitions_to_txn_request::AddPartitionsToTxnTopic, name: topic(), partitions: partitions.to_vec());
    m!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: id(), v3_and_below_topics: vec![asked],
        v3_and_below_producer_id: producer.0.into(), v3_and_below_producer_epoch: producer.1)
}

fn add_group(producer: Producer) -> AddOffsetsToTxnRequest {
    m!(AddOffsetsToTxnRequest, transactional_id: id(), group_id: text("g").into(),
        producer_id: producer.0.into(), producer_epoch: producer.1)
}

fn stage(producer: Producer, offset: i64) -> TxnOffsetCommitRequest {
    use txn_offset_commit_request::*;
    let partition = m!(TxnOffsetCommitRequestPartition, committed_offset: offset);
    let asked = m!(TxnOffsetCommitRequestTopic, name: topic(), partitions: vec![partition]);
    m!(TxnOffsetCommitRequest, transactional_id: id(), group_id: text("g").into(), topics: vec![asked],
        producer_id: producer.0.into(), producer_epoch: producer.1)
}

/// Writes one record to partition 0.
fn write(producer: Producer, sequence: i32) -> ProduceRequest {
    let now = rivven_core_types::Clock::wall(&rivven_core_types::SystemClock::default());
    let records = batch(producer, sequence, now.0).bytes().clone();
    let request = produce_to(TOPIC, 0, records, -1).with_timeout_ms(60_000);
    request.with_transactional_id(Some(id()))
}

fn end(producer: Producer, committed: bool) -> EndTxnRequest {
    m!(EndTxnRequest, transactional_id: id(), committed: committed,
        producer_id: producer.0.into(), producer_epoch: producer.1)
}

/// A node with a topic of one partition, and a connection to it.
struct Node {
    node: ClusterCoordinator,
    context: Context,
    _dir: tempfile::TempDir,
}

impl Node {
    async fn start() -> Self {
        Self::with_budget(64 << 20).await
    }

    async fn with_budget(bytes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let builder = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path());
        let builder = builder.configure(|config| config.limits.max_group_state_bytes = Some(bytes));
        let node = builder.standalone().start().await.unwrap();
        node.ready(DEADLINE).await.unwrap();
        let mut topic = NewTopic::new(TOPIC.parse().unwrap());
        (topic.partitions, topic.replication_factor) = (Some(1), Some(1));
        let created = node.create_topic_with_configs(&topic, Default::default(), DEADLINE);
        created.await.unwrap();
        let mut context = context(&FakeBroker::new());
        context.broker = Arc::new(CoordinatorBroker::new(node.clone()));
        let node = Self {
            node,
            context,
            _dir: dir,
        };
        let serving = async {
            while node.offset(READ_COMMITTED, LATEST).await != 0
                || node.node.transactions().read().await.is_err()
            {
                // sleep-ok: polls a condition, with a deadline around it.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, serving).await.unwrap();
        node
    }

    async fn call<M: Request>(&self, version: i16, request: M) -> M::Response {
        call_in(&self.context, version, &request).await
    }

    /// The names of the response's errors, separated by spaces.
    async fn errors<M: Request<Response: std::fmt::Debug>>(
        &self,
        version: i16,
        request: M,
    ) -> String {
        let name = |code| {
            kafka_protocol::ResponseError::try_from_code(code)
                .unwrap()
                .to_string()
        };
        let codes = errors(&self.call(version, request).await);
        codes.into_iter().map(name).collect::<Vec<_>>().join(" ")
    }

    async fn ok<M: Request<Response: std::fmt::Debug>>(
        &self,
        version: i16,
        request: M,
    ) -> M::Response {
        let response = self.call(version, request).await;
        assert!(errors(&response).is_empty(), "v{version}: {response:?}");
        response
    }

    async fn init(&self, id: &str) -> Producer {
        let response = self.ok(5, init(id)).await;
        (response.producer_id.0, response.producer_epoch)
    }

    async fn offset(&self, isolation: i8, timestamp: i64) -> i64 {
        use list_offsets_request::*;
        let partition = m!(ListOffsetsPartition, timestamp: timestamp);
        let asked = m!(ListOffsetsTopic, name: topic(), partitions: vec![partition]);
        let request = m!(ListOffsetsRequest, isolation_level: isolation, topics: vec![asked]);
        self.call(7, request).await.topics[0].partitions[0].offset
    }

    /// Waits for stable records from `offset` on.
    async fn poll(&self, offset: i64) -> fetch_response::PartitionData {
        let request = fetch(12, offset, 60_000).with_isolation_level(READ_COMMITTED);
        self.ok(12, request)
            .await
            .responses
            .remove(0)
            .partitions
            .remove(0)
    }
}
