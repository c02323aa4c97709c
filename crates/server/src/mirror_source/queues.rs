//! Where a share group of Kafka really starts.
//!
//! Kafka stores each acknowledgement with the start offset from before it, and that is what
//! DescribeShareGroupOffsets returns. Only the share coordinator tells which later records are finished.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::read_share_group_state_request::{PartitionData, ReadStateData};
use kafka_protocol::messages::read_share_group_state_response::PartitionResult;
use kafka_protocol::messages::{FindCoordinatorRequest, ReadShareGroupStateRequest};
use kafka_protocol::protocol::StrBytes;
use rivven_cluster::mirror::{Group, MirrorError};
use rivven_cluster::types::{Address, Arrange as _, Gather as _, Offset, PartitionId, TopicId};
use rivven_kafka_client::is_denial;

use super::connections::{Result, check};
use super::routes::{Cluster, Routes};

pub(super) const RIGHT: &str = "ClusterAction on the cluster";
const SHARE_COORDINATOR: i8 = 2;
/// Kafka takes it in place of the stored leader epoch, but only before 4.4.
const NO_EPOCH: i32 = -1;
const ACKNOWLEDGED: i8 = 2;
const ARCHIVED: i8 = 4;

/// Moves the group's offsets past the finished records that follow them, if the source allows that.
///
/// `epochs` are the leader epochs that came with the offsets. The coordinator would store any higher one.
pub(super) async fn skip_finished(
    cluster: &Cluster,
    routes: &Routes,
    to: &Address,
    group: &mut Group,
    epochs: &BTreeMap<PartitionId, i32>,
) -> Result<()> {
    let Err(error) = read_states(cluster, routes, to, group, epochs).await else {
        return Ok(());
    };
    // A release that does not report its stored epochs fences the first request.
    read_states(cluster, routes, to, group, &BTreeMap::new())
        .await
        .map_err(|_| error)
}

async fn read_states(
    cluster: &Cluster,
    routes: &Routes,
    to: &Address,
    group: &mut Group,
    epochs: &BTreeMap<PartitionId, i32>,
) -> Result<()> {
    let connections = &cluster.connections;
    if group.offsets.is_empty() {
        return Ok(());
    }
    let key = |id: &PartitionId| {
        format!(
            "{}:{}:{}",
            group.name,
            URL_SAFE_NO_PAD.encode(id.topic.as_bytes()),
            id.index
        )
    };
    let ids: BTreeMap<StrBytes, _> = group
        .offsets
        .keys()
        .map(|id| (key(id).into(), *id))
        .gather();
    let lookup = FindCoordinatorRequest::default()
        .with_key_type(SHARE_COORDINATOR)
        .with_coordinator_keys(ids.keys().cloned().collect());
    let mut by_broker = BTreeMap::<i32, BTreeMap<TopicId, Vec<PartitionData>>>::new();
    for found in connections.call(to, 6..=6, lookup).await?.coordinators {
        cluster
            .hides_finished_records
            .store(is_denial(found.error_code), Ordering::Relaxed);
        if let Some(id) = ids.get(&found.key).filter(|_| !is_denial(found.error_code)) {
            check(found.error_code, RIGHT)?;
            let wanted = PartitionData::default()
                .with_partition(id.index.get().cast_signed())
                .with_leader_epoch(epochs.get(id).map_or(NO_EPOCH, |epoch| 0.max(*epoch)));
            by_broker
                .entry(found.node_id.0)
                .or_default()
                .entry(id.topic)
                .or_default()
                .push(wanted);
        }
    }
    for (broker, topics) in by_broker {
        let to = routes
            .brokers
            .get(&broker)
            .ok_or_else(|| MirrorError::new("a share coordinator is moving"))?;
        let topic = |(id, partitions)| {
            Some(
                ReadStateData::default()
                    .with_topic_id(routes.topics.get(&id)?.topic_id)
                    .with_partitions(partitions),
            )
        };
        let request = ReadShareGroupStateRequest::default()
            .with_group_id(group.name.clone().into())
            .with_topics(topics.into_iter().filter_map(topic).collect());
        for topic in connections.call(to, 0..=0, request).await?.results {
            for state in topic.partitions {
                // A cluster of ours has no share coordinator, and its start offsets are exact.
                if state.error_code == ResponseError::UnsupportedVersion.code() {
                    return Ok(());
                }
                check(state.error_code, RIGHT)?;
                let id = PartitionId::new(
                    TopicId::from_bytes(*topic.topic_id.as_bytes()),
                    state.partition.cast_unsigned(),
                );
                group
                    .offsets
                    .extend(first_unfinished(state).map(|start| (id, start)));
            }
        }
    }
    Ok(())
}

fn first_unfinished(mut state: PartitionResult) -> Option<Offset> {
    state
        .state_batches
        .arrange_by_key(|batch| batch.first_offset);
    let mut start = state.start_offset;
    for batch in state.state_batches {
        if (batch.first_offset..=batch.last_offset).contains(&start)
            && matches!(batch.delivery_state, ACKNOWLEDGED | ARCHIVED)
        {
            start = batch.last_offset.saturating_add(1);
        }
    }
    Offset::new(start).ok()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::read_share_group_state_response::StateBatch;

    use super::*;

    #[test]
    fn the_start_passes_no_released_or_unlisted_record() {
        let start = |batches: [(i64, i64, i8); 3]| {
            let batch = |(first, last, state)| {
                StateBatch::default()
                    .with_first_offset(first)
                    .with_last_offset(last)
                    .with_delivery_state(state)
            };
            first_unfinished(
                PartitionResult::default().with_state_batches(batches.map(batch).into()),
            )
            .unwrap()
            .get()
        };
        assert_eq!(
            start([(5, 5, ARCHIVED), (0, 4, ACKNOWLEDGED), (7, 9, ACKNOWLEDGED)]),
            6
        );
        assert_eq!(
            start([(0, 4, ACKNOWLEDGED), (5, 5, 0), (6, 9, ACKNOWLEDGED)]),
            5
        );
    }
}
