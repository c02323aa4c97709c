//! DescribeTopicPartitions (KIP-966): the partitions of topics in pages, with their eligible leader
//! replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::metadata::ClusterState;
use rivven_coordinator::offsets_topic;
use rivven_core_types::{BrokerId, Gather as _, PartitionId, PartitionState, TopicName};

use super::{NO_BROKER, reply};
use crate::access::{Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};
use crate::handlers::{Context, Handled, authorized};
use crate::protocol::api::Call;
use crate::protocol::requests::DescribeTopicPartitionsRequest as Request;
use crate::protocol::writer::Writer;

/// Maximum number of partitions in a response: Kafka's `max.request.partition.size.limit`.
const MAX_PAGE_PARTITIONS: usize = 2_000;
/// Approximate size of a topic or a partition in a response, in bytes.
const ENTRY_BYTES: usize = 48;

/// One topic of a response, with the range of its partitions or an error code.
type Entry<'a> = (&'a str, Result<(&'a TopicInfo, Range<usize>), i16>);

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    request: Request,
) -> Handled {
    let is_internal = |name: &StrBytes| name.as_str() == offsets_topic::NAME.as_str();
    if request.topics.is_empty() || request.topics.iter().any(is_internal) {
        context.broker.locate_offsets_topic().await;
    }
    let cluster = context.broker.latest_cluster();
    let state = context.broker.node().map(|node| node.cluster_state());
    // A page of partitions is built quickly, but each unknown topic adds an entry to it.
    let bytes = request.topics.len() * ENTRY_BYTES;
    let (rights, addresses) = (context.rights(call), context.addresses());
    let build = move || {
        let (entries, next) = page(&cluster, &rights, &request);
        let brokers = addresses.all(&cluster);
        let failed = entries.iter().any(|(_, found)| found.is_err());
        let mut out = Writer::new(call);
        out.not_throttled().structs(entries, |out, entry| {
            let (name, is_found) = (entry.0, entry.1.is_ok());
            write_topic(out, &brokers, state.as_deref(), entry);
            let asked = is_found || rights.sees_topic(name);
            out.i32(authorized::operations(
                asked,
                &rights,
                Resource::Topic(name),
            ));
        });
        match next {
            Some((name, index)) => out.i8(1).string(name).i32(signed(index)).end_struct(),
            None => out.i8(-1),
        };
        reply(out, failed)
    };
    context.respond(bytes, build).await
}

/// The topics of the response in the order of their names, and the cursor of the next page.
fn page<'a>(
    cluster: &'a ClusterSnapshot,
    rights: &Rights,
    request: &'a Request,
) -> (Vec<Entry<'a>>, Option<(&'a str, usize)>) {
    let named: BTreeSet<&str> = request.topics.iter().map(StrBytes::as_str).gather();
    let cursor = request.cursor.as_ref();
    let (first, index) = cursor.map_or(("", 0), |(name, index)| (name.as_str(), *index));
    let is_named = cursor.is_none() || named.is_empty() || named.contains(first);
    let Some(first_index) = usize::try_from(index).ok().filter(|_| is_named) else {
        let refused = |name| (name, Err(BrokerError::InvalidRequest.code()));
        return (named.into_iter().map(refused).collect(), None);
    };
    let all = cluster.listed_topics().take_while(|_| named.is_empty());
    let all = all.map(|topic| topic.name.as_str());
    let names = all
        .filter(|name| rights.sees_topic(name))
        .chain(named.iter().copied());
    let limit = usize::try_from(request.partition_limit).unwrap_or(0);
    let mut left = limit.clamp(1, MAX_PAGE_PARTITIONS);
    let mut entries = Vec::new();
    for name in names.skip_while(|name| *name < first) {
        if left == 0 {
            return (entries, Some((name, 0)));
        }
        let require = || rights.require(Operation::Describe, Resource::Topic(name));
        // Check the right only for topics that the request names. In a list of all topics, a hidden
        // topic does not count as a denial.
        if let Some(Err(denied)) = named.contains(name).then(require) {
            entries.push((name, Err(denied.code())));
            continue;
        }
        let Some(topic) = cluster.topic(name) else {
            let error = match TopicName::new(name) {
                Ok(_) => BrokerError::UnknownPartition,
                Err(_) => BrokerError::InvalidTopic,
            };
            entries.push((name, Err(error.code())));
            continue;
        };
        let count = topic.partitions.len();
        let start = if name == first { first_index } else { 0 }.min(count);
        let end = count.min(start + left);
        left -= end - start;
        entries.push((name, Ok((&**topic, start..end))));
        if end < count {
            return (entries, Some((name, end)));
        }
    }
    (entries, None)
}

fn write_topic(
    out: &mut Writer,
    brokers: &BTreeMap<BrokerId, BrokerInfo>,
    state: Option<&ClusterState>,
    (name, found): Entry<'_>,
) {
    out.i16(found.as_ref().err().map_or(0, |code| *code));
    let id = found.as_ref().map_or(&[0; 16], |(t, _)| t.id.as_bytes());
    out.string(name).raw(id);
    out.bool(found.as_ref().is_ok_and(|(t, _)| t.is_internal()));
    match found {
        Err(_) => out.count(0),
        Ok((topic, range)) => {
            let partitions = topic.partitions.get(range.clone()).unwrap_or_default();
            out.structs(range.zip(partitions), |out, (index, partition)| {
                let id = PartitionId::new(topic.id, signed(index).cast_unsigned());
                out.i16(0).i32(signed(index));
                write_partition(
                    out,
                    brokers,
                    partition,
                    state.and_then(|s| s.partition(&id)),
                );
            })
        }
    };
}

fn write_partition(
    out: &mut Writer,
    brokers: &BTreeMap<BrokerId, BrokerInfo>,
    partition: &PartitionInfo,
    state: Option<&PartitionState>,
) {
    let is_listed = |id: &BrokerId| brokers.contains_key(id);
    let leader = partition.leader.filter(is_listed);
    out.i32(leader.map_or(NO_BROKER, BrokerId::get));
    out.i32(partition.leader_epoch.get());
    let mut offline = partition.replicas.clone();
    offline.retain(|id| !is_listed(id) || partition.offline_replicas.contains(id));
    // The state may be newer than the snapshot, so the ISR comes from the same source as the ELR.
    let isr = state.map_or(&partition.isr, |state| &state.isr);
    let elr = state.map_or(&[][..], |state| &state.elr);
    // The last known ISR matters only while no replica is electable.
    let waiting = state.filter(|state| state.isr.is_empty() && state.elr.is_empty());
    let last_known = waiting.map_or(&[][..], |state| &state.last_known_isr);
    for brokers in [&partition.replicas[..], isr, elr, last_known, &offline] {
        out.count(brokers.len());
        for broker in brokers {
            out.i32(broker.get());
        }
    }
}

fn signed(index: usize) -> i32 {
    i32::try_from(index).unwrap_or(i32::MAX)
}
