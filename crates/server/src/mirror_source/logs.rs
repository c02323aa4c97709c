//! The offsets and leader epochs of a source's partitions, and the division of a request among their leaders.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};
use rivven_cluster::mirror::{Answers, Bounds, EpochQuery, MirrorError};
use rivven_cluster::types::{Address, EpochEnd, Gather as _, LeaderEpoch, Offset, PartitionId};
use rivven_kafka_client::requests::{EARLIEST, LATEST};

use super::connections::{Result, check};
use super::routes::{Cluster, Routes, id_of};

const CONSUMER: i32 = -1;
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;

/// The items of one request to one broker, in their order, with neighbours of one topic together.
pub(super) struct Part<'a, T> {
    pub(super) to: &'a Address,
    pub(super) ids: Vec<PartitionId>,
    pub(super) topics: Vec<(&'a MetadataResponseTopic, Vec<T>)>,
}

/// Divides items among the leaders. Those without one get their error in `answers`.
pub(super) fn divide<'a, T, A>(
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

pub(super) fn all_failed<A>(
    ids: impl IntoIterator<Item = PartitionId>,
    error: &MirrorError,
) -> Answers<A> {
    ids.into_iter().map(|id| (id, Err(error.clone()))).gather()
}

pub(super) fn merge<T, A>(
    mut answers: Answers<A>,
    parts: Vec<Part<'_, T>>,
    outcomes: Vec<Result<Answers<A>>>,
) -> Answers<A> {
    for (part, outcome) in parts.into_iter().zip(outcomes) {
        answers.extend(outcome.unwrap_or_else(|error| all_failed(part.ids, &error)));
    }
    answers
}

pub(super) fn offset(value: i64) -> Result<Offset> {
    Offset::new(value).map_err(|_| MirrorError::new("the source does not know its offsets yet"))
}

pub(super) async fn bounds(cluster: &Cluster, partitions: Vec<PartitionId>) -> Answers<Bounds> {
    let routes = match cluster.recent().await {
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
