//! Reads stored batches and offsets from the leaders of a topic, for tools that browse its records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_core_types::{NodeName, Offset, PartitionId};
use rivven_metadata::TopicRecord;
use tokio::time::timeout;

use super::messages::{
    FetchFrom, FetchRequest, MAX_FETCH_PARTITIONS, OFFSETS, OffsetsReply, Refusal, encode_isolation,
};
use super::routing::{self, Leader, NO_LEADER};
use super::{Client, ClientError, PartitionOffsets, fetch, serve, topic_name};

/// Reads one topic from its leaders, without decoding. Create one with [`Client::topic_reader`].
///
/// Unlike [`Client::fetch`], it never retries and never waits for records. Each partition has its
/// own result, so a leader that is down costs at most one [timeout](Client::with_timeout) and hides
/// only its own partitions.
///
/// It follows the client's [isolation level](Client::with_isolation). Transaction markers, and batches
/// that the level hides, appear as batches without records.
#[derive(Debug, Clone)]
pub struct TopicReader {
    client: Client,
    topic: TopicRecord,
}

impl Client {
    /// A reader of the topic that has this name now. It never reads a later topic of that name.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`] if this node's metadata has no such topic.
    pub fn topic_reader(&self, topic: &str) -> Result<TopicReader, ClientError> {
        let name = topic_name(topic)?;
        let topic = self.node.cluster_state().topic(&name).cloned();
        Ok(TopicReader {
            client: self.clone(),
            topic: topic.ok_or(ClientError::UnknownTopic { topic: name })?,
        })
    }
}

impl TopicReader {
    /// The topic, as it was when the reader was created.
    pub const fn topic(&self) -> &TopicRecord {
        &self.topic
    }

    /// The offsets of each of `partitions`, in order. `timestamp` is in Unix milliseconds.
    pub async fn offsets(
        &self,
        partitions: Range<u32>,
        timestamp: Option<i64>,
    ) -> Vec<Result<PartitionOffsets, ClientError>> {
        let mut by_leader: BTreeMap<NodeName, Vec<FetchFrom>> = BTreeMap::new();
        for index in partitions.clone() {
            if let Ok((leader, from)) = self.locate(index, Offset::ZERO) {
                by_leader.entry(leader).or_default().push(from);
            }
        }
        let requests = by_leader.iter().flat_map(|(leader, led)| {
            let parts = led.chunks(MAX_FETCH_PARTITIONS);
            parts.map(move |part| (leader, part))
        });
        let requests: Vec<_> = requests.collect();
        let asks = (requests.iter()).map(|(leader, part)| self.offsets_at(leader, part, timestamp));
        let mut results = BTreeMap::new();
        for (reply, (_, part)) in join_all(asks).await.into_iter().zip(&requests) {
            results.extend(part.iter().map(|p| p.partition.index.get()).zip(reply));
        }
        let no_leader = || Err(Refusal::retry(NO_LEADER));
        let results = partitions.map(|index| results.remove(&index).unwrap_or_else(no_leader));
        results.map(|r| r.map_err(|e| self.error(&e))).collect()
    }

    /// Runs the `reads` at once. Each is a partition, an offset and a maximum number of bytes.
    ///
    /// A result holds whole batches, for [`RecordBatch::split_stored`]: at most 1 MiB, or one larger
    /// batch. The first may start before the offset, or after it if compaction has removed records.
    ///
    /// [`RecordBatch::split_stored`]: rivven_core_types::RecordBatch::split_stored
    pub async fn batches(&self, reads: &[(u32, i64, u32)]) -> Vec<Result<Bytes, ClientError>> {
        let results = join_all(reads.iter().map(|read| self.read(*read))).await;
        let results = results.into_iter();
        results.map(|r| r.map_err(|e| self.error(&e))).collect()
    }

    async fn offsets_at(
        &self,
        leader: &NodeName,
        partitions: &[FetchFrom],
        timestamp: Option<i64>,
    ) -> OffsetsReply {
        let (node, wait) = (&self.client.node, self.client.timeout);
        let attempt = async {
            if *leader == node.config().node.name {
                return Ok(serve::offsets(&self.client, partitions, timestamp).await);
            }
            let request = FetchRequest::Offsets {
                partitions: partitions.to_vec(),
                timestamp,
            };
            let request = (request, encode_isolation(self.client.isolation));
            routing::call(node, leader, OFFSETS, request, wait).await
        };
        let reply = timeout(wait, attempt).await;
        let reply = reply.unwrap_or_else(|_| Err(silent(leader, wait)));
        reply.unwrap_or_else(|cause| vec![Err(Refusal::Retry(cause)); partitions.len()])
    }

    async fn read(&self, (index, offset, max_bytes): (u32, i64, u32)) -> Result<Bytes, Refusal> {
        let (node, wait) = (&self.client.node, self.client.timeout);
        let offset = Offset::new(offset).map_err(Refusal::invalid)?;
        let (leader, from) = self.locate(index, offset)?;
        let attempt = async {
            if leader == node.config().node.name {
                return Ok(
                    serve::fetch_within(&self.client, &[from], max_bytes, Duration::ZERO).await,
                );
            }
            let request = FetchRequest::Slice { from, max_bytes };
            fetch::call(&self.client, &leader, request, &[from], wait).await
        };
        let results = timeout(wait, attempt).await;
        let results = results.unwrap_or_else(|_| Err(silent(&leader, wait)));
        let result = results.map_err(Refusal::Retry)?.pop();
        let (_, bytes) = result.ok_or_else(|| Refusal::retry("the response is empty"))??;
        Ok(bytes)
    }

    fn locate(&self, index: u32, offset: Offset) -> Result<(NodeName, FetchFrom), Refusal> {
        let partition = PartitionId::new(self.topic.id, index);
        let leader = Leader::of(&self.client.node.cluster_state(), partition);
        let leader = leader.ok_or_else(|| Refusal::retry(NO_LEADER))?;
        let from = FetchFrom {
            partition,
            offset,
            leader_epoch: leader.epoch,
        };
        Ok((leader.name, from))
    }

    fn error(&self, refusal: &Refusal) -> ClientError {
        let state = self.client.node.cluster_state();
        match state.topic_by_id(&self.topic.id) {
            Some(_) => ClientError::Unavailable {
                reason: refusal.to_string(),
            },
            None => ClientError::UnknownTopic {
                topic: self.topic.name.clone(),
            },
        }
    }
}

fn silent(leader: &NodeName, wait: Duration) -> String {
    format!("{leader} did not respond within {wait:?}")
}
