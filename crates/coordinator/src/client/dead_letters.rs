//! Writes the records that share groups give up to their dead-letter topics (KIP-1191).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BoxFuture, Gather as _, RecordBatch, TopicId, TopicName};
use rivven_metadata::{ClusterState, ConfigKey, ConfigResource, TopicRecord};
use rivven_share_groups::{ArchiveReason, DeadLetters, Delivery};

use super::{Client, ClientError, NewRecord, Record, record};
use crate::node::ClusterCoordinator;
use crate::share_service::DeadLetterWrite;
use crate::topics::NewTopic;

/// The configs of a group.
const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
const COPIES_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
/// The config of a topic.
const TAKES_LETTERS: &str = "errors.deadletterqueue.group.enable";
/// The configs of the cluster.
const NAME_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";
const CREATES_TOPICS: &str = "errors.deadletterqueue.auto.create.topics.enable";
/// The names of the headers start with this.
const HEADER_PREFIX: &str = "__dlq.errors.";
/// How long one attempt to store letters may take.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct DeadLetterTopics(Client);

fn config<'a>(state: &'a ClusterState, of: &ConfigResource, key: &str) -> Option<&'a str> {
    let value = state.configs().get(of).get(key)?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}

impl DeadLetterTopics {
    pub(crate) fn new(node: &ClusterCoordinator) -> Self {
        Self(node.client().with_timeout(TIMEOUT))
    }

    /// The topic with this name, if it may take dead letters.
    async fn target(&self, name: &str, creates: bool) -> Result<TopicRecord, String> {
        let (state, cluster) = (self.0.node.cluster_state(), &ConfigResource::Cluster);
        if let Some(prefix) = config(&state, cluster, NAME_PREFIX).filter(|p| !name.starts_with(p))
        {
            return Err(format!("{NAME_PREFIX} is {prefix}, which {name} lacks"));
        }
        let name = TopicName::new(name).map_err(|error| format!("{TOPIC_NAME}: {error}"))?;
        if creates {
            match self.0.create_topic_with(&NewTopic::new(name.clone())).await {
                Ok(_) | Err(ClientError::TopicExists { .. }) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        let state = self.0.node.cluster_state();
        let missing = || format!("create the topic {name}, or unset {TOPIC_NAME}");
        let topic = state.topic(&name).ok_or_else(missing)?;
        if config(&state, &ConfigResource::Topic(topic.id), TAKES_LETTERS) == Some("false") {
            return Err(format!("the topic {name} has {TAKES_LETTERS}=false"));
        }
        Ok(topic.clone())
    }

    async fn write(
        &self,
        group: &str,
        records: Delivery,
        reason: ArchiveReason,
    ) -> Result<(), String> {
        let (state, configs) = (
            self.0.node.cluster_state(),
            ConfigResource::Group(group.to_owned()),
        );
        let name = config(&state, &configs, TOPIC_NAME).ok_or("the config has changed")?;
        let source = state.topic_by_id(&records.partition.topic);
        let source = source.ok_or("the topic is deleted")?.name.clone();
        let is_missing = TopicName::new(name).is_ok_and(|name| state.topic(&name).is_none());
        let may_create = config(&state, &ConfigResource::Cluster, CREATES_TOPICS) == Some("true");
        let write = DeadLetterWrite {
            security: state.security(),
            group,
            owner: config(&state, &configs, ConfigKey::DEAD_LETTER_OWNER),
            source: source.as_str(),
            target: name,
            creates_target: is_missing && may_create,
        };
        self.0.node.share_groups().check_dead_letters(write)?;
        let target = self.target(name, write.creates_target).await?;
        let copies = config(&state, &configs, COPIES_RECORDS) != Some("false");
        let index = records.partition.index.get() % target.partitions;
        let group = group.to_owned();
        let build = move || letters(&group, &source, &records, reason, copies);
        let io = &self.0.node.ports().io;
        let letters = crate::environment::blocking::run(io, "rivven-dead-letters", build).await;
        let letters = letters.map_err(|error| error.to_string())??;
        let letters = letters.into_iter().map(|letter| letter.partition(index));
        let written = self.0.produce_batch(name, letters).await;
        written.map(drop).map_err(|error| match error {
            ClientError::RecordTooLarge { .. } => {
                format!("{name}: {error}; raise its max.message.bytes")
            }
            _ => format!("{name}: {error}"),
        })
    }
}

/// One letter for each offset. It has the key, the value and the headers of the record, if the
/// group `copies` records and the batches hold that one.
fn letters(
    group: &str,
    topic: &TopicName,
    records: &Delivery,
    reason: ArchiveReason,
    copies: bool,
) -> Result<Vec<NewRecord>, String> {
    let partition = records.partition.index.get();
    let offsets = records.acquired.iter();
    let offsets = offsets.flat_map(|a| a.offsets.clone().map(|at| (at, a.delivery_count)));
    let mut found: BTreeMap<i64, (i16, Option<Record>)> =
        offsets.map(|(at, count)| (at, (count, None))).gather();
    for bytes in &records.batches {
        let batch = RecordBatch::split_stored(&mut bytes.clone()).map_err(|e| e.to_string())?;
        let decoded = match record::decode(topic, partition, &batch) {
            Ok((decoded, _)) => decoded,
            // A batch that cannot be read must not stop a group that wants no copy of it.
            Err(_) if !copies => continue,
            Err(error) => return Err(error),
        };
        for record in decoded {
            if let Some((_, place)) = found.get_mut(&record.offset) {
                *place = Some(record);
            }
        }
    }
    // Applications compare these texts with those of Kafka.
    let message = match reason {
        ArchiveReason::Rejected => "Offset rejected by client.",
        _ => "Offset delivery count exceeded the threshold.",
    };
    let letter = |(offset, (deliveries, record)): (i64, (i16, Option<Record>))| {
        let timestamp = record.as_ref().map(|it| it.timestamp);
        let (key, value, mut headers) = match record.filter(|_| copies) {
            Some(record) => (record.key, record.value, record.headers),
            None => (None, None, Vec::new()),
        };
        headers.retain(|(name, _)| !name.starts_with(HEADER_PREFIX.as_bytes()));
        let origin = [
            ("topic", topic.to_string()),
            ("partition", partition.to_string()),
            ("offset", offset.to_string()),
            ("group", group.to_owned()),
            ("delivery.count", deliveries.to_string()),
            ("message", message.to_owned()),
        ];
        let header = |(name, value): (&str, String)| {
            let name = Bytes::from([HEADER_PREFIX, name].concat());
            (name, Some(Bytes::from(value)))
        };
        headers.extend(origin.map(header));
        if key.is_none() && value.is_none() {
            // A later topic of the same name has other records at these offsets, and so has a log
            // that has lost its tail.
            headers.push(header(("topic.id", records.partition.topic.to_string())));
            headers.extend(timestamp.map(|it| header(("timestamp", it.to_string()))));
        }
        NewRecord {
            key,
            value,
            headers,
            partition: None,
        }
    };
    Ok(found.into_iter().map(letter).collect())
}

impl DeadLetters for DeadLetterTopics {
    /// Whether the group has a dead-letter topic for the records of `topic`. It has none for the
    /// dead-letter topic itself, whose records would otherwise be copied in a circle.
    fn is_enabled(&self, group: &str, topic: TopicId) -> bool {
        let state = self.0.node.cluster_state();
        let name = config(&state, &ConfigResource::Group(group.to_owned()), TOPIC_NAME);
        name.is_some_and(|name| {
            (state.topic_by_id(&topic)).is_some_and(|source| source.name.as_str() != name)
        })
    }

    fn store<'a>(
        &'a self,
        group: &'a str,
        records: Delivery,
        reason: ArchiveReason,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.write(group, records, reason))
    }
}
