//! A source's brokers, topics and leaders.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use rivven_cluster::coordinator::mirroring::{MirrorError, SourceLocation};
use rivven_cluster::types::{
    Address, Arrange as _, BoxFuture, BrokerId, Gather as _, PartitionId, TopicId, Unpoisoned,
};

use super::connections::{Connections, Result};

/// Version 10 is the first with topic ids, which Kafka has from 2.8 on.
pub(super) const METADATA_VERSIONS: RangeInclusive<i16> = 10..=12;
/// How much later each further address is tried.
const HEAD_START: Duration = Duration::from_millis(100);

/// Routes that have arrived within this time are not asked for again.
const RECENT: Duration = Duration::from_millis(40);

/// One response to Metadata.
pub(super) struct Routes {
    pub(super) cluster_id: String,
    received_at: Instant,
    /// The broker that has sent it.
    pub(super) from: Address,
    pub(super) brokers: BTreeMap<i32, Address>,
    /// Their partitions are sorted by index.
    pub(super) topics: BTreeMap<TopicId, MetadataResponseTopic>,
    pub(super) ids: BTreeMap<String, TopicId>,
}

/// The leader of a partition.
pub(super) struct Route<'a> {
    pub(super) topic: &'a MetadataResponseTopic,
    pub(super) broker: i32,
    pub(super) address: &'a Address,
    pub(super) leader_epoch: i32,
}

pub(super) fn id_of(topic: &MetadataResponseTopic) -> TopicId {
    TopicId::from_bytes(*topic.topic_id.as_bytes())
}

impl Routes {
    fn new(from: Address, response: MetadataResponse) -> Result<Self> {
        let mut routes = Self {
            cluster_id: response.cluster_id.unwrap_or_default().to_string(),
            received_at: Instant::now(),
            from,
            brokers: BTreeMap::new(),
            topics: BTreeMap::new(),
            ids: BTreeMap::new(),
        };
        for broker in response.brokers {
            let address = rivven_kafka_client::address(&broker.host, broker.port);
            routes
                .brokers
                .insert(broker.node_id.0, address.map_err(MirrorError::new)?);
        }
        if routes.brokers.is_empty() {
            return Err(MirrorError::new(format!(
                "the source's broker {} is starting",
                routes.from
            )));
        }
        for mut topic in response.topics {
            let name = topic.name.clone().unwrap_or_default().to_string();
            if topic.topic_id.is_nil() {
                return Err(MirrorError::new(format!(
                    "{name} has no topic id at the source, whose inter.broker.protocol.version must be 2.8 or later"
                )));
            }
            topic
                .partitions
                .arrange_by_key(|partition| partition.partition_index);
            routes.ids.insert(name, id_of(&topic));
            routes.topics.insert(id_of(&topic), topic);
        }
        Ok(routes)
    }

    pub(super) fn of(&self, id: PartitionId) -> Result<Route<'_>> {
        let unknown = || MirrorError::new("the source does not list it");
        let topic = self.topics.get(&id.topic).ok_or_else(unknown)?;
        let at = topic
            .partitions
            .binary_search_by_key(&id.index.get().cast_signed(), |p| p.partition_index);
        let partition = &topic.partitions[at.map_err(|_| unknown())?];
        let address = self
            .brokers
            .get(&partition.leader_id.0)
            .ok_or_else(|| MirrorError::new("it has no leader at the source"))?;
        Ok(Route {
            topic,
            broker: partition.leader_id.0,
            address,
            leader_epoch: partition.leader_epoch,
        })
    }

    pub(super) fn partition(&self, topic: &str, index: i32) -> Option<PartitionId> {
        Some(PartitionId::new(
            *self.ids.get(topic)?,
            index.try_into().ok()?,
        ))
    }
}

pub(super) struct Cluster {
    pub(super) connections: Connections,
    /// Whether the source has refused to tell the states of a share group's records.
    pub(super) hides_finished_records: AtomicBool,
    latest: Mutex<Option<Arc<Routes>>>,
    /// When the last refresh began, and how it ended. Callers that wait for one share the next.
    refreshed: tokio::sync::Mutex<Option<(Instant, Result<Arc<Routes>>)>>,
}

impl Cluster {
    pub(super) fn new(location: SourceLocation) -> Self {
        Self {
            connections: Connections::new(location),
            hides_finished_records: AtomicBool::new(false),
            latest: Mutex::default(),
            refreshed: tokio::sync::Mutex::default(),
        }
    }

    fn latest(&self) -> Option<Arc<Routes>> {
        self.latest.lock().unpoisoned().clone()
    }

    /// The routes of the last refresh that has succeeded.
    pub(super) async fn known(&self) -> Result<Arc<Routes>> {
        match self.latest() {
            Some(routes) => Ok(routes),
            None => self.current().await,
        }
    }

    /// Like [`Self::current`], but the call before this one may have got them.
    pub(super) async fn recent(&self) -> Result<Arc<Routes>> {
        match self
            .latest()
            .filter(|routes| routes.received_at.elapsed() < RECENT)
        {
            Some(routes) => Ok(routes),
            None => self.current().await,
        }
    }

    /// Routes that were asked for after this call.
    pub(super) fn current(&self) -> BoxFuture<'_, Result<Arc<Routes>>> {
        let called = Instant::now();
        Box::pin(async move {
            let mut refreshed = self.refreshed.lock().await;
            if let Some((_, outcome)) = refreshed.as_ref().filter(|(began, _)| *began > called) {
                return outcome.clone();
            }
            let (began, outcome) = (Instant::now(), self.ask_any().await.map(Arc::new));
            if let Ok(routes) = &outcome {
                *self.latest.lock().unpoisoned() = Some(Arc::clone(routes));
            }
            refreshed.insert((began, outcome)).1.clone()
        })
    }

    /// A copier refreshes the routes whenever it starts or resumes a partition.
    pub(super) async fn leaders(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BTreeMap<PartitionId, BrokerId> {
        let routes = self.latest();
        let leader = |id| Some((id, BrokerId::new(routes.as_ref()?.of(id).ok()?.broker)));
        partitions.into_iter().filter_map(leader).gather()
    }

    /// The brokers take turns, because one that is cut off from its controller answers with old routes.
    async fn ask_any(&self) -> Result<Routes> {
        let mut addresses = Vec::new();
        if let Some(last) = self.latest() {
            addresses.extend(last.brokers.values().cloned());
            let next = addresses
                .iter()
                .position(|address| *address == last.from)
                .map_or(0, |at| at + 1);
            addresses.rotate_left(next);
            if let Ok(routes) = self.ask(addresses.remove(0), Duration::ZERO).await {
                return Ok(routes);
            }
        }
        let bootstrap = self.connections.access().await?.bootstrap;
        addresses.retain(|known| !bootstrap.contains(known));
        let all = bootstrap.into_iter().chain(addresses).zip(0..);
        let mut attempts: FuturesUnordered<_> = all
            .map(|(to, rank)| self.ask(to, HEAD_START * rank))
            .collect();
        let mut failure = None;
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(routes) => return Ok(routes),
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        Err(failure.unwrap_or_else(|| MirrorError::new("the source has no address")))
    }

    async fn ask(&self, to: Address, delay: Duration) -> Result<Routes> {
        tokio::time::sleep(delay).await;
        let request = MetadataRequest::default()
            .with_topics(None)
            .with_allow_auto_topic_creation(false);
        let response = self
            .connections
            .call(&to, METADATA_VERSIONS, request)
            .await?;
        Routes::new(to, response)
    }
}
