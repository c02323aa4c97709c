//! Finds partition leaders and offsets, and keeps track of leader changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use rivven_auth::Operation;
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{Address, Arrange as _, Gather as _};

use crate::client::{Client, address};
use crate::error::{ClientError, Result, reason};
use crate::requests::{self, EARLIEST, LATEST, LIST_OFFSETS_VERSION, METADATA_VERSION};
use crate::rights::Resource;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the nodes must deny a topic that is in use before it counts as deleted.
const DELETED_AFTER: Duration = Duration::from_secs(3);
/// The reason why a partition without a leader fails.
pub const NO_LEADER: &str = "it has no leader";

/// One result for each partition of a request, in their order.
type Answers<T> = Result<Vec<Result<T, String>>>;

/// Pauses between two attempts.
pub fn pause() {
    // A spurious wake-up only costs one extra request.
    std::thread::park_timeout(RETRY_PAUSE);
}

/// The name of a topic in a response.
pub fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

/// The topic `name` in a response, if it exists.
pub fn find_topic<'a>(
    metadata: &'a MetadataResponse,
    name: &str,
) -> Option<&'a MetadataResponseTopic> {
    let mut topics = metadata.topics.iter();
    topics.find(|topic| name_of(topic) == name && topic.error_code == 0)
}

/// The first offset of a partition and its high watermark.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Bounds {
    /// The first offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// Where a consumer stops: the last stable offset with `read_committed`, and otherwise `end`.
    pub readable_end: i64,
}

/// Where the partitions of one topic are.
#[derive(Debug)]
pub struct Route {
    /// The topic, with its partitions in the order of their indexes.
    pub topic: MetadataResponseTopic,
    /// The address of each broker.
    pub brokers: BTreeMap<i32, Address>,
    refreshes: usize,
    unknown_since: Option<Instant>,
}

impl Route {
    /// The route of the topic `name` in a response.
    pub fn new(metadata: &MetadataResponse, name: &str) -> Result<Self> {
        let mut topic = find_topic(metadata, name)
            .ok_or_else(|| deleted(name))?
            .clone();
        topic.partitions.arrange_by_key(|p| p.partition_index);
        let mut brokers = BTreeMap::new();
        for broker in &metadata.brokers {
            let address = address(&broker.host, broker.port)?;
            brokers.insert(broker.node_id.0, address);
        }
        Ok(Self {
            topic,
            brokers,
            refreshes: 0,
            unknown_since: None,
        })
    }

    /// The topic's name.
    pub fn name(&self) -> &str {
        name_of(&self.topic)
    }

    /// The number of partitions.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.topic.partitions.len()).unwrap_or(i32::MAX)
    }

    /// The address of a partition's leader.
    pub fn leader(&self, partition: i32) -> Option<&Address> {
        let index = usize::try_from(partition).ok()?;
        let leader = self.topic.partitions.get(index)?.leader_id;
        self.brokers.get(&leader.0)
    }

    /// Groups partitions by their leader. Those without one are under `None`.
    pub(crate) fn by_leader(
        &self,
        partitions: impl IntoIterator<Item = i32>,
    ) -> Vec<(Option<Address>, Vec<i32>)> {
        let mut groups = BTreeMap::new();
        for partition in partitions {
            let leader = self.leader(partition);
            let group = groups.entry(leader.map(ToString::to_string));
            let group = group.or_insert_with(|| (leader.cloned(), Vec::new()));
            group.1.push(partition);
        }
        groups.into_values().collect()
    }

    /// Fetches the metadata again. It asks another broker each time, because one that is cut off
    /// from the cluster keeps naming former leaders. Fails if no node responds.
    pub fn refresh(&mut self, client: &mut Client) -> Result<()> {
        let name = self.name().to_owned();
        let request = requests::metadata([name.as_str()]);
        self.refreshes += 1;
        let count = self.brokers.len();
        let first = self.refreshes % count.max(1);
        let mut brokers = self.brokers.values().cycle().skip(first).take(count);
        let response = brokers.find_map(|to| client.call(to, METADATA_VERSION, &request).ok());
        let metadata = response.map_or_else(|| client.any(METADATA_VERSION, &request), Ok)?;
        client.require_visible(&metadata)?;
        match find_topic(&metadata, &name) {
            Some(topic) if topic.topic_id == self.topic.topic_id => {
                let fresh = Self::new(&metadata, &name)?;
                self.brokers = fresh.brokers;
                self.unknown_since = None;
                // A broker that is behind may not know the newest partitions.
                if fresh.topic.partitions.len() >= self.topic.partitions.len() {
                    self.topic = fresh.topic;
                }
            }
            _ => {
                let since = self.unknown_since.get_or_insert_with(Instant::now);
                if since.elapsed() > DELETED_AFTER {
                    return Err(deleted(&name));
                }
            }
        }
        Ok(())
    }

    /// Asks the leaders for the bounds of `partitions`, and retries for `patience`. The inner error
    /// says why a partition's bounds are unknown. With `since`, in Unix milliseconds, a partition
    /// starts at its first record of that time or later.
    pub fn bounds(
        &mut self,
        client: &mut Client,
        partitions: &[i32],
        since: Option<i64>,
        patience: Duration,
    ) -> Result<BTreeMap<i32, Result<Bounds, String>>> {
        self.bounds_at(
            IsolationLevel::ReadUncommitted,
            client,
            partitions,
            since,
            patience,
        )
    }

    /// Like [`Self::bounds`], with the [`Bounds::readable_end`] of this isolation level.
    pub fn bounds_at(
        &mut self,
        isolation: IsolationLevel,
        client: &mut Client,
        partitions: &[i32],
        since: Option<i64>,
        patience: Duration,
    ) -> Result<BTreeMap<i32, Result<Bounds, String>>> {
        const ALL: IsolationLevel = IsolationLevel::ReadUncommitted;
        self.ask_leaders(client, partitions, patience, |ask| {
            let readable = ask(LATEST, isolation)?;
            let ends = match isolation {
                ALL => readable.clone(),
                _ => ask(LATEST, ALL)?,
            };
            let starts = ask(since.unwrap_or(EARLIEST), ALL)?;
            let offsets = starts.into_iter().zip(ends).zip(readable);
            let bounds = offsets.map(|((start, end), readable)| {
                let end = end?;
                // A negative offset means that no record is recent enough.
                let start = start.map(|start| if start < 0 { end } else { start })?;
                Ok(Bounds {
                    start,
                    end,
                    readable_end: readable?,
                })
            });
            Ok(bounds.collect())
        })
    }

    /// Like [`Self::bounds`], for the first offsets alone.
    pub(crate) fn starts(
        &mut self,
        client: &mut Client,
        partitions: &[i32],
        patience: Duration,
    ) -> Result<BTreeMap<i32, Result<i64, String>>> {
        self.ask_leaders(client, partitions, patience, |ask| {
            ask(EARLIEST, IsolationLevel::ReadUncommitted)
        })
    }

    /// Runs `query` for each leader's partitions, and again for those that fail, until `patience` is over.
    fn ask_leaders<T>(
        &mut self,
        client: &mut Client,
        partitions: &[i32],
        patience: Duration,
        query: impl Fn(&mut dyn FnMut(i64, IsolationLevel) -> Answers<i64>) -> Answers<T>,
    ) -> Result<BTreeMap<i32, Result<T, String>>> {
        let started = Instant::now();
        let mut found = BTreeMap::new();
        let mut pending = partitions.to_vec();
        loop {
            client.probe_all(pending.iter().filter_map(|p| self.leader(*p)));
            for (leader, led) in self.by_leader(pending.iter().copied()) {
                let mut ask =
                    |time, level| self.offsets(client, leader.as_ref(), &led, time, level);
                let answers = query(&mut ask)?;
                found.extend(led.into_iter().zip(answers));
            }
            pending.retain(|partition| !matches!(found.get(partition), Some(Ok(_))));
            if pending.is_empty() || started.elapsed() >= patience {
                return Ok(found);
            }
            pause();
            self.refresh(client)?;
        }
    }

    fn offsets(
        &self,
        client: &mut Client,
        leader: Option<&Address>,
        partitions: &[i32],
        timestamp: i64,
        isolation: IsolationLevel,
    ) -> Answers<i64> {
        let request = requests::list_offsets(self.name(), partitions, timestamp)
            .with_isolation_level((isolation == IsolationLevel::ReadCommitted).into());
        let response = match leader.map(|to| client.call(to, LIST_OFFSETS_VERSION, &request)) {
            Some(Ok(response)) => response,
            Some(Err(error @ ClientError::Denied(_))) => return Err(error),
            Some(Err(error)) => return Ok(vec![Err(error.to_string()); partitions.len()]),
            None => return Ok(vec![Err(NO_LEADER.to_owned()); partitions.len()]),
        };
        let listed = response.topics.iter().flat_map(|topic| &topic.partitions);
        let listed: BTreeMap<_, _> = listed.map(|p| (p.partition_index, p)).gather();
        for partition in listed.values() {
            let topic = Resource::Topic(self.name());
            client.require(partition.error_code, Operation::Describe, topic)?;
        }
        let result = |index| match listed.get(index) {
            Some(partition) if partition.error_code == 0 => Ok(partition.offset),
            Some(partition) => Err(reason(partition.error_code, None)),
            None => Err("the response omits it".to_owned()),
        };
        Ok(partitions.iter().map(result).collect())
    }
}

fn deleted(name: &str) -> ClientError {
    ClientError::Failed(format!("the topic {name:?} was deleted"))
}
