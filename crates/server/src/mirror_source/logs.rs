//! The requests to the leaders of a source's partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use kafka_protocol::protocol::Request as _;
use rivven_cluster::mirror::{Answers, Bounds, EpochQuery, Fetch, Fetched, MirrorError};
use rivven_cluster::types::{
    Address, EpochEnd, Gather as _, LeaderEpoch, Offset, PartitionId, TopicId,
};
use rivven_kafka_client::requests::{self, EARLIEST, LATEST};
use tokio::time::Instant;

use super::connections::{Result, check};
use super::routes::{Cluster, METADATA_VERSIONS, Routes, id_of};

const CONSUMER: i32 = -1;
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
/// The first version of Fetch that names topics by their ids, which Kafka has from 3.1 on.
const FETCH_BY_ID: i16 = 13;
const FETCH_WAIT_MS: i32 = 500;
const FETCH_DEADLINE: Duration = Duration::from_secs(30);
/// A partition gets at least this share of a fetch. The others leave room for each other.
const FETCH_SHARES: usize = 4;
/// The most times that the size of a fetch is halved.
const MAX_HALVINGS: u32 = 8;

/// How often the size of a fetch is halved, so that it arrives in time over a slow link.
#[derive(Default)]
pub(super) struct Pace(AtomicU32);

/// The items of one request to one broker, in their order, with neighbours of one topic together.
struct Part<'a, T> {
    to: &'a Address,
    ids: Vec<PartitionId>,
    topics: Vec<(&'a MetadataResponseTopic, Vec<T>)>,
}

/// Divides items among the leaders. Those without one get their error in `answers`.
fn divide<'a, T, A>(
    routes: &'a Routes,
    items: Vec<(PartitionId, T)>,
    answers: &mut Answers<A>,
) -> Vec<Part<'a, T>> {
    let mut parts = BTreeMap::new();
    for (id, item) in items {
        match routes.of(id) {
            Ok(route) => {
                let part = parts.entry(route.broker).or_insert_with(|| Part {
                    to: route.address,
                    ids: Vec::new(),
                    topics: Vec::new(),
                });
                part.ids.push(id);
                match part
                    .topics
                    .last_mut()
                    .filter(|(topic, _)| id_of(topic) == id.topic)
                {
                    Some((_, items)) => items.push(item),
                    None => part.topics.push((route.topic, vec![item])),
                }
            }
            Err(error) => drop(answers.insert(id, Err(error))),
        }
    }
    parts.into_values().collect()
}

fn all_failed<A>(ids: impl IntoIterator<Item = PartitionId>, error: &MirrorError) -> Answers<A> {
    ids.into_iter().map(|id| (id, Err(error.clone()))).gather()
}

fn merge<T, A>(
    mut answers: Answers<A>,
    parts: Vec<Part<'_, T>>,
    outcomes: Vec<Result<Answers<A>>>,
) -> Answers<A> {
    for (part, outcome) in parts.into_iter().zip(outcomes) {
        answers.extend(outcome.unwrap_or_else(|error| all_failed(part.ids, &error)));
    }
    answers
}

fn offset(value: i64) -> Result<Offset> {
    Offset::new(value).map_err(|_| MirrorError::new("the source does not know its offsets yet"))
}

pub(super) async fn bounds(cluster: &Cluster, partitions: Vec<PartitionId>) -> Answers<Bounds> {
    let routes = match cluster.current().await {
        Ok(routes) => routes,
        Err(error) => return all_failed(partitions, &error),
    };
    let mut answers = Answers::new();
    let item = |id: PartitionId| {
        let epoch = routes.of(id).map_or(-1, |route| route.leader_epoch);
        (
            id,
            ListOffsetsPartition::default()
                .with_partition_index(id.index.get().cast_signed())
                .with_current_leader_epoch(epoch),
        )
    };
    let parts = divide(
        &routes,
        partitions.into_iter().map(item).collect(),
        &mut answers,
    );
    let outcomes = join_all(parts.iter().map(|part| bounds_at(cluster, &routes, part))).await;
    merge(answers, parts, outcomes)
}

/// Asks for the lowest offset first, so that the three are in order although they move.
async fn bounds_at(
    cluster: &Cluster,
    routes: &Routes,
    part: &Part<'_, ListOffsetsPartition>,
) -> Result<Answers<Bounds>> {
    let mut found = BTreeMap::<PartitionId, Vec<Result<Offset>>>::new();
    for (timestamp, isolation) in [
        (EARLIEST, READ_UNCOMMITTED),
        (LATEST, READ_COMMITTED),
        (LATEST, READ_UNCOMMITTED),
    ] {
        let mut request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER.into())
            .with_isolation_level(isolation);
        for (topic, items) in &part.topics {
            let partitions = items
                .iter()
                .map(|item| item.clone().with_timestamp(timestamp))
                .collect();
            request.topics.push(
                ListOffsetsTopic::default()
                    .with_name(topic.name.clone().unwrap_or_default())
                    .with_partitions(partitions),
            );
        }
        for topic in cluster
            .connections
            .call(part.to, 5..=6, request)
            .await?
            .topics
        {
            for one in topic.partitions {
                if let Some(id) = routes.partition(&topic.name, one.partition_index) {
                    found.entry(id).or_default().push(
                        check(one.error_code, "Describe on the topic")
                            .and_then(|()| offset(one.offset)),
                    );
                }
            }
        }
    }
    let bounds = |id, offsets: Vec<Result<Offset>>| match offsets
        .into_iter()
        .collect::<Result<Vec<_>>>()?[..]
    {
        [start, stable, end] => Ok(Bounds::new(
            LeaderEpoch::new(routes.of(id)?.leader_epoch),
            start,
            stable,
            end,
        )),
        _ => Err(MirrorError::new("the source's answer lacks it")),
    };
    Ok(found
        .into_iter()
        .map(|(id, offsets)| (id, bounds(id, offsets)))
        .gather())
}

pub(super) async fn epoch_ends(
    cluster: &Cluster,
    queries: Vec<EpochQuery>,
) -> Answers<Option<EpochEnd>> {
    let routes = match cluster.known().await {
        Ok(routes) => routes,
        Err(error) => return all_failed(queries.iter().map(|query| query.partition), &error),
    };
    let mut answers = Answers::new();
    let item = |query: EpochQuery| {
        let item = OffsetForLeaderPartition::default()
            .with_partition(query.partition.index.get().cast_signed());
        (
            query.partition,
            item.with_current_leader_epoch(query.leader_epoch.get())
                .with_leader_epoch(query.epoch.get()),
        )
    };
    let parts = divide(
        &routes,
        queries.into_iter().map(item).collect(),
        &mut answers,
    );
    let outcomes = join_all(
        parts
            .iter()
            .map(|part| epoch_ends_at(cluster, &routes, part)),
    )
    .await;
    merge(answers, parts, outcomes)
}

async fn epoch_ends_at(
    cluster: &Cluster,
    routes: &Routes,
    part: &Part<'_, OffsetForLeaderPartition>,
) -> Result<Answers<Option<EpochEnd>>> {
    let (mut request, mut answers) = (
        OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER.into()),
        Answers::new(),
    );
    for (topic, items) in &part.topics {
        request.topics.push(
            OffsetForLeaderTopic::default()
                .with_topic(topic.name.clone().unwrap_or_default())
                .with_partitions(items.clone()),
        );
    }
    for topic in cluster
        .connections
        .call(part.to, 3..=4, request)
        .await?
        .topics
    {
        for one in topic.partitions {
            let end = Offset::new(one.end_offset).ok().map(|end| EpochEnd {
                epoch: LeaderEpoch::new(one.leader_epoch),
                end,
            });
            let answer = check(one.error_code, "Describe on the topic").map(|()| end);
            answers.extend(
                routes
                    .partition(&topic.topic, one.partition)
                    .zip(Some(answer)),
            );
        }
    }
    Ok(answers)
}

pub(super) async fn fetch(
    cluster: &Cluster,
    pace: &Pace,
    fetches: Vec<Fetch>,
    max_bytes: usize,
) -> Answers<Fetched> {
    let routes = match cluster.known().await {
        Ok(routes) => routes,
        Err(error) => return all_failed(fetches.iter().map(|fetch| fetch.partition), &error),
    };
    let mut answers = Answers::new();
    let parts = divide(
        &routes,
        fetches
            .into_iter()
            .map(|fetch| (fetch.partition, fetch))
            .collect(),
        &mut answers,
    );
    let (began, halvings) = (Instant::now(), pace.0.load(Ordering::Relaxed));
    let max_bytes = (max_bytes >> halvings) / parts.len().max(1);
    let outcomes = join_all(
        parts
            .iter()
            .map(|part| fetch_at(cluster, &routes, part, max_bytes)),
    )
    .await;
    let answers = merge(answers, parts, outcomes);
    if began.elapsed() > FETCH_DEADLINE / 3 {
        pace.0
            .store(MAX_HALVINGS.min(halvings + 1), Ordering::Relaxed);
    } else if halvings > 0
        && began.elapsed() < FETCH_DEADLINE / 10
        && answers
            .values()
            .flatten()
            .any(|one| !one.batches.is_empty())
    {
        pace.0.store(halvings - 1, Ordering::Relaxed);
    }
    answers
}

fn fetch_request(part: &Part<'_, Fetch>, version: i16, max_bytes: usize) -> FetchRequest {
    let limit = |bytes: usize| i32::try_from(bytes.max(1)).unwrap_or(i32::MAX);
    let partition = |fetch: &Fetch| {
        FetchPartition::default()
            .with_partition(fetch.partition.index.get().cast_signed())
            .with_current_leader_epoch(fetch.leader_epoch.get())
            .with_fetch_offset(fetch.offset.get())
            .with_partition_max_bytes(limit(max_bytes / part.ids.len().min(FETCH_SHARES)))
    };
    let topics = part.topics.iter().map(|(topic, fetches)| {
        let named = match version {
            FETCH_BY_ID.. => FetchTopic::default().with_topic_id(topic.topic_id),
            _ => FetchTopic::default().with_topic(topic.name.clone().unwrap_or_default()),
        };
        named.with_partitions(fetches.iter().map(partition).collect())
    });
    FetchRequest::default()
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(limit(max_bytes))
        .with_topics(topics.collect())
}

async fn fetch_at(
    cluster: &Cluster,
    routes: &Routes,
    part: &Part<'_, Fetch>,
    max_bytes: usize,
) -> Result<Answers<Fetched>> {
    let version = cluster
        .connections
        .version(part.to, FetchRequest::KEY, 11..=FETCH_BY_ID)
        .await?;
    let response = fetch_within_quota(cluster, part, version, max_bytes).await?;
    check(response.error_code, "Read on the topic")?;
    let confirmed = match version {
        FETCH_BY_ID.. => None,
        _ => Some(current_ids(cluster, part).await?),
    };
    let mut answers = Answers::new();
    for topic in response.responses {
        let by_id = TopicId::from_bytes(*topic.topic_id.as_bytes());
        let id = routes
            .ids
            .get(topic.topic.as_str())
            .copied()
            .unwrap_or(by_id);
        for one in topic.partitions {
            let fetched = check(one.error_code, "Read on the topic").and_then(|()| {
                if confirmed.as_ref().is_some_and(|ids| !ids.contains(&id)) {
                    return Err(MirrorError::new("the source does not list it"));
                }
                Ok(Fetched::new(
                    offset(one.log_start_offset)?,
                    offset(one.high_watermark)?,
                    one.records.unwrap_or_default(),
                ))
            });
            answers.insert(
                PartitionId::new(id, one.partition_index.cast_unsigned()),
                fetched,
            );
        }
    }
    Ok(answers)
}

/// A client above its quota gets an empty response, and the time for which it must wait (KIP-219).
async fn fetch_within_quota(
    cluster: &Cluster,
    part: &Part<'_, Fetch>,
    version: i16,
    max_bytes: usize,
) -> Result<FetchResponse> {
    let began = Instant::now();
    while began.elapsed() < FETCH_DEADLINE {
        let request = fetch_request(part, version, max_bytes);
        let response = cluster
            .connections
            .call_within(FETCH_DEADLINE, part.to, version..=version, request)
            .await?;
        if response.throttle_time_ms <= 0 {
            return Ok(response);
        }
        tokio::time::sleep(
            Duration::from_millis(response.throttle_time_ms.unsigned_abs().into())
                .min(FETCH_DEADLINE),
        )
        .await;
        if !response.responses.is_empty() {
            return Ok(response);
        }
    }
    Err(MirrorError::new("a quota at the source allows no fetch"))
}

/// The ids that the topics have after a fetch by name. A topic may have been re-created before it.
async fn current_ids(cluster: &Cluster, part: &Part<'_, Fetch>) -> Result<BTreeSet<TopicId>> {
    let names: BTreeSet<&str> = part
        .topics
        .iter()
        .filter_map(|(topic, _)| Some(topic.name.as_ref()?.as_str()))
        .gather();
    let response = cluster
        .connections
        .call(part.to, METADATA_VERSIONS, requests::metadata(names))
        .await?;
    Ok(response.topics.iter().map(id_of).gather())
}
