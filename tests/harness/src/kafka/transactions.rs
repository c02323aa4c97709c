//! A transactional producer that speaks V2 (KIP-890), one request at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{EndTxnRequest, TransactionalId, TxnOffsetCommitRequest};
use rivven_core_types::transaction::Outcome;
use rivven_core_types::{BatchBuilder, Clock as _, ProducerEpoch, ProducerId, SystemClock};
use rivven_kafka_client::requests::{self, INIT_PRODUCER_ID_VERSION, text};

use super::client::{KafkaClient, topic_name};
use super::error::ClientError;
use super::offsets::group_id;
use super::writer::{REQUEST_TIMEOUT, base_offset};
use crate::failure::{Doing, Failure};

const PRODUCE_VERSION: i16 = 12;
const TXN_OFFSET_COMMIT_VERSION: i16 = 5;
const END_TXN_VERSION: i16 = 5;
/// For how long a request is repeated.
const LIMIT: Duration = Duration::from_secs(60);

/// A transaction begins with its first record or offset. Dropping the producer leaves it open.
#[derive(Debug)]
pub struct TransactionalProducer {
    client: KafkaClient,
    id: TransactionalId,
    /// The producer id and its epoch.
    producer: (i64, i16),
    /// The next sequence, by topic and partition.
    sequences: BTreeMap<(String, i32), i32>,
}

impl TransactionalProducer {
    /// Fences the id's previous producer. The coordinator aborts a transaction after `timeout`.
    pub async fn init(client: &KafkaClient, id: &str, timeout: Duration) -> Result<Self, Failure> {
        let (what, id) = (format!("initializing {id}"), TransactionalId(text(id)));
        let request = requests::init_producer_id()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX));
        let producer = client.retry(
            &what,
            LIMIT,
            &request,
            INIT_PRODUCER_ID_VERSION,
            |response| {
                ClientError::check(response.error_code, || "InitProducerId".to_owned())?;
                Ok((response.producer_id.0, response.producer_epoch))
            },
        );
        Ok(Self {
            producer: producer.await?,
            client: client.clone(),
            id,
            sequences: BTreeMap::new(),
        })
    }

    /// Writes a record without a key, and waits for its acknowledgement.
    pub async fn send(&mut self, (topic, index): (&str, i32), value: &str) -> Result<(), Failure> {
        let what = format!("producing to {topic}-{index} as {}", self.id.0);
        let sequence = self.sequences.entry((topic.to_owned(), index)).or_default();
        let (now, (id, epoch)) = (SystemClock::default().wall().0, self.producer);
        let batch = BatchBuilder::new(now)
            .producer(ProducerId::new(id), ProducerEpoch::new(epoch), *sequence)
            .transactional()
            .record(now, None, Some(value.as_bytes()));
        let batch = batch.build().doing(|| what.clone())?.bytes().clone();
        let request = requests::produce(topic, vec![(index, batch)], REQUEST_TIMEOUT)
            .with_transactional_id(Some(self.id.clone()));
        self.client
            .retry(&what, LIMIT, &request, PRODUCE_VERSION, base_offset)
            .await?;
        *sequence += 1;
        Ok(())
    }

    /// Adds an offset of a group without members to the transaction.
    pub async fn send_offset(
        &self,
        group: &str,
        (topic, index): (&str, i32),
        offset: i64,
    ) -> Result<(), Failure> {
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_group_id(group_id(group))
            .with_topics(vec![topic]);
        let (client, what) = (&self.client, format!("sending an offset of {group}"));
        let sent = client.retry(
            &what,
            LIMIT,
            &request,
            TXN_OFFSET_COMMIT_VERSION,
            |response| {
                let result = response.topics.first().and_then(|t| t.partitions.first());
                let result = result.ok_or_else(|| ClientError::malformed("no partition"))?;
                ClientError::check(result.error_code, || "TxnOffsetCommit".to_owned())
            },
        );
        sent.await
    }

    /// Commits or aborts the transaction.
    pub async fn end(&mut self, outcome: Outcome) -> Result<(), Failure> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_committed(outcome.is_commit());
        let (client, what) = (&self.client, format!("{outcome:?} of {}", self.id.0));
        let ended = client.retry(&what, LIMIT, &request, END_TXN_VERSION, |response| {
            ClientError::check(response.error_code, || "EndTxn".to_owned())?;
            Ok((response.producer_id.0, response.producer_epoch))
        });
        self.producer = ended.await?;
        self.sequences.clear();
        Ok(())
    }
}
