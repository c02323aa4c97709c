//! The requests to the partitions' leaders.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{DescribeProducersRequest, WriteTxnMarkersRequest};
use rivven_cluster::types::{Arrange as _, Gather as _};
use rivven_kafka_client::{NO_LEADER, Route};

use crate::kafka_client::{Client, ClientError, Operation, Resource, Result, check, text};

const DESCRIBE_PRODUCERS_VERSION: i16 = 0;
const WRITE_MARKERS_VERSION: i16 = 1;
/// Maximum number of partitions in one request, whose response lists all their producers.
const PARTITIONS_AT_ONCE: usize = 16;

/// A transaction that is open in a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Open {
    pub(super) producer_id: i64,
    pub(super) producer_epoch: i16,
    pub(super) first_offset: i64,
}

/// The open transactions of each of `partitions`, oldest first, or why they are unknown.
pub(super) fn open_in(
    client: &mut Client,
    route: &Route,
    partitions: &[i32],
) -> BTreeMap<i32, Result<Vec<Open>, String>> {
    let unknown = |index: &i32| (*index, Err(NO_LEADER.to_owned()));
    let mut all: BTreeMap<_, _> = partitions.iter().map(unknown).gather();
    client.probe_all(partitions.iter().filter_map(|index| route.leader(*index)));
    for leader in route.brokers.values() {
        let led = partitions
            .iter()
            .filter(|index| route.leader(**index) == Some(leader));
        for some in Vec::from_iter(led.copied()).chunks(PARTITIONS_AT_ONCE) {
            let topic = TopicRequest::default()
                .with_name(text(route.name()).into())
                .with_partition_indexes(some.to_vec());
            let request = DescribeProducersRequest::default().with_topics(vec![topic]);
            let topics = match client.call(leader, DESCRIBE_PRODUCERS_VERSION, &request) {
                Ok(response) => response.topics,
                Err(error) => {
                    all.extend(some.iter().map(|index| (*index, Err(error.to_string()))));
                    continue;
                }
            };
            for found in topics.iter().flat_map(|topic| &topic.partitions) {
                let producers = found.active_producers.iter().map(|producer| Open {
                    producer_id: producer.producer_id.0,
                    producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(-1),
                    first_offset: producer.current_txn_start_offset,
                });
                let mut open: Vec<_> = producers.filter(|open| open.first_offset >= 0).collect();
                open.arrange_by_key(|open| open.first_offset);
                let (message, topic) =
                    (found.error_message.as_ref(), Resource::Topic(route.name()));
                let result = match found.error_code {
                    0 => Ok(open),
                    code => Err(client.explain(code, message, Operation::Read, topic)),
                };
                all.insert(found.partition_index, result);
            }
        }
    }
    all
}

/// Asks a partition's leader to abort the transaction that this producer has open there. The leader
/// has the coordinator abort all of it. Nothing happens if the producer has none open there.
pub(super) fn abort(
    client: &mut Client,
    route: &Route,
    index: i32,
    (producer_id, epoch): (i64, i16),
) -> Result<()> {
    let name = format!("{}-{index}", route.name());
    let leader = route.leader(index);
    let leader = leader.ok_or_else(|| ClientError::Failed(format!("{name}: {NO_LEADER}")))?;
    let topic = WritableTxnMarkerTopic::default()
        .with_name(text(route.name()).into())
        .with_partition_indexes(vec![index]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(producer_id.into())
        .with_producer_epoch(epoch)
        .with_transaction_result(false)
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client.call(leader, WRITE_MARKERS_VERSION, &request)?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    let result = topics.flat_map(|topic| &topic.partitions).next();
    let code = result.ok_or_else(ClientError::no_result)?.error_code;
    client.require(code, Operation::Alter, Resource::Cluster)?;
    check(code, || name)
}
