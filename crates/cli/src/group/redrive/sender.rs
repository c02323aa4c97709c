//! Takes dead letters from a consumer, and produces their records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rivven_cluster::types::remote::is_same_lineage;
use rivven_cluster::types::text::quoted;
use rivven_cluster::types::{Arrange as _, Compression, TopicId};
use rivven_kafka_client::{Consumer, Position, Producer, Record, Route, Sink, find_topic};

use super::letter::Letter;
use super::{RedriveArgs, TIMEOUT};
use crate::codecs;
use crate::console::Console;
use crate::kafka_client::{Client, ClientError, Result};
use crate::time;

/// A wait that is longer is explained.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) struct Sender<'a> {
    args: &'a RedriveArgs,
    /// The topics that the group reads.
    origins: &'a BTreeSet<String>,
    connect: &'a dyn Fn() -> Client,
    console: Console,
    only_counts: bool,
    left: u64,
    /// When it first had nothing to read, and whether the user knows that it waits.
    idle_since: Option<Instant>,
    has_told: bool,
    /// The letters since the last flush.
    taken: Vec<Letter>,
    /// Each target's producer and number of partitions.
    producers: BTreeMap<String, (Producer, i32)>,
    /// How many records each topic has acknowledged.
    pub(super) sent: BTreeMap<String, usize>,
    /// The letters without a copy whose record no longer exists.
    pub(super) gone: usize,
    pub(super) is_stopped: Arc<AtomicBool>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        args: &'a RedriveArgs,
        origins: &'a BTreeSet<String>,
        connect: &'a dyn Fn() -> Client,
        console: Console,
    ) -> Self {
        Self {
            args,
            origins,
            connect,
            console,
            only_counts: false,
            left: args.count.unwrap_or(u64::MAX),
            idle_since: None,
            has_told: false,
            taken: Vec::new(),
            producers: BTreeMap::new(),
            sent: BTreeMap::new(),
            gone: 0,
            is_stopped: Arc::default(),
        }
    }

    pub(super) const fn only_counting(mut self) -> Self {
        self.only_counts = true;
        self
    }

    fn route(&self, topic: &str) -> Result<(Client, Route)> {
        let mut client = (self.connect)();
        let metadata = client.metadata(&[topic.to_owned()])?;
        client.require_visible(&metadata)?;
        let missing = |_| ClientError::BadInput(format!("there is no topic {}", quoted(topic)));
        Ok((client, Route::new(&metadata, topic).map_err(missing)?))
    }

    /// The topic in which letters without a copy have their records, unless it is deleted.
    fn origin(&self, topic: &str) -> Result<Option<(Client, Route)>> {
        if self.origins.contains(topic) {
            return self.route(topic).map(Some);
        }
        let mut client = (self.connect)();
        let metadata = client.metadata(&[topic.to_owned()])?;
        client.require_visible(&metadata)?;
        if find_topic(&metadata, topic).is_none() {
            return Ok(None);
        }
        // Anyone who may write a letter chooses its topic, so only those of the group are read.
        let (topic, group) = (quoted(topic), quoted(&self.args.group));
        Err(ClientError::BadInput(format!(
            "a dead letter without a copy has its record in the topic {topic}, where group {group} has no \
             position. Let a worker of the group read that topic, or set a position with `rivven-node group \
             reset`. To skip the letter instead, reset the group {} past it",
            quoted(&format!("{}.redrive", self.args.group))
        )))
    }

    /// The records of `letters`, which come from one partition. It reads those that have no copy.
    fn records(&self, letters: &[Letter]) -> Result<Vec<Record>> {
        let mut found = Originals(BTreeMap::new());
        let (topic, partition) = (&letters[0].topic, letters[0].partition);
        let needs_origin = letters.iter().any(|letter| letter.copy.is_none());
        let origin = if needs_origin {
            self.origin(topic)?
        } else {
            None
        };
        let id = (origin.as_ref()).map(|(_, route)| *route.topic.topic_id.as_bytes());
        // A topic that was restored with its cluster has a new id, and the old records.
        let is_origin = |named: &String| {
            let ids = named.parse().ok().zip(id.map(TopicId::from_bytes));
            ids.is_some_and(|(named, id)| is_same_lineage(named, id))
        };
        // A promoted mirror has an unrelated id, so there only the timestamp identifies a record.
        let is_findable = |l: &&Letter| {
            l.copy.is_none() && (l.has_timestamp() || l.topic_id.as_ref().is_none_or(is_origin))
        };
        (found.0).extend(letters.iter().filter(is_findable).map(|l| (l.offset, None)));
        if let Some((&first, &last)) = found.0.keys().min().zip(found.0.keys().max())
            && let Some((client, route)) = origin
        {
            let mut consumer = Consumer::new(client, route, codecs::decompress, TIMEOUT);
            for bounds in consumer.bounds(&[partition], None)?.into_values() {
                let stop = last.saturating_add(1).min(bounds.end);
                consumer.assign(partition, Position::new(first.max(bounds.start), stop));
            }
            consumer.run(&mut found, false)?;
        }
        let record = |l: &Letter| match is_findable(&l) {
            true => found.0.get(&l.offset)?.clone().filter(|it| l.points_at(it)),
            false => l.copy.clone(),
        };
        Ok(letters.iter().filter_map(record).collect())
    }

    fn send(&mut self, topic: &str, partition: Option<i32>, records: Vec<Record>) -> Result<()> {
        if !self.producers.contains_key(topic) {
            let (client, route) = self.route(topic)?;
            let (count, codec) = (route.partition_count(), Compression::None);
            let producer = Producer::start(client, route, (codec, codecs::compress), TIMEOUT)?;
            self.producers.insert(topic.to_owned(), (producer, count));
        }
        let (producer, count) = self
            .producers
            .get_mut(topic)
            .ok_or_else(ClientError::no_result)?;
        // Retention must not take the record for an old one.
        let now = time::ago(Duration::ZERO);
        let renewed = records.into_iter().map(|mut record| {
            record.timestamp = now;
            (0, record)
        });
        let partition = partition.filter(|index| (0..*count).contains(index));
        producer.enqueue(partition, renewed.collect());
        producer.flush(&mut |_, _| {})
    }
}

impl Sink for Sender<'_> {
    fn wanted(&self) -> u64 {
        self.left
    }

    fn take(&mut self, _partition: i32, records: &[(i64, Record)]) -> Result<()> {
        let group = &self.args.group;
        for letter in records.iter().filter_map(|(_, r)| Letter::of(r, group)) {
            if self.args.to.is_none() && !self.origins.contains(&letter.topic) {
                return Err(ClientError::BadInput(format!(
                    "a dead letter comes from the topic {}, which group {} does not read; choose \
                     a topic with --to",
                    quoted(&letter.topic),
                    quoted(group)
                )));
            }
            self.left = self.left.saturating_sub(1);
            self.taken.push(letter);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let (mut taken, to) = (std::mem::take(&mut self.taken), self.args.to.as_ref());
        taken.arrange_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        for letters in taken.chunk_by(|a, b| (&a.topic, a.partition) == (&b.topic, b.partition)) {
            let records = self.records(letters)?;
            let (count, first) = (records.len(), &letters[0]);
            self.gone += letters.len() - count;
            if count == 0 {
                continue;
            }
            let topic = to.unwrap_or(&first.topic);
            if !self.only_counts {
                self.send(topic, to.is_none().then_some(first.partition), records)?;
            }
            *self.sent.entry(topic.clone()).or_default() += count;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.left == 0 || self.is_stopped.load(Ordering::Relaxed)
    }

    fn idle(&mut self) {
        let idle_since = self.idle_since.get_or_insert_with(Instant::now);
        if idle_since.elapsed() > PATIENCE && !std::mem::replace(&mut self.has_told, true) {
            self.note("Waiting for another redrive of this group to end or time out.");
        }
    }

    fn note(&self, text: &str) {
        self.console.note(text);
    }
}

/// Collects the records at some offsets of one partition.
struct Originals(BTreeMap<i64, Option<Record>>);

impl Sink for Originals {
    fn take(&mut self, _partition: i32, records: &[(i64, Record)]) -> Result<()> {
        for (offset, record) in records {
            if let Some(place) = self.0.get_mut(offset) {
                *place = Some(record.clone());
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    fn is_done(&self) -> bool {
        false
    }

    fn idle(&mut self) {}

    fn note(&self, _text: &str) {}
}
