//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::PartitionOffsets;
use rivven_coordinator::share_groups::{Progress, ShareError, ShareGroup};
use rivven_core_types::{BoxFuture, Gather as _, PartitionId, TopicId};

use super::{refused, service, write_error};
use crate::access::{Resource, Rights};
use crate::broker::snapshot::{ClusterSnapshot, TopicInfo};
use crate::handlers::authorized::Refused;
use crate::handlers::{Context, Handled, Outcome, Reply, all_within};
use crate::protocol::api::Call;
use crate::protocol::requests::share::{AlterOffsetsRequest, DescribeOffsetsRequest, Topics};
use crate::protocol::writer::Writer;

/// The tagged field of a partition that has the lag in version 0, for `rivven-node group`.
const LAG_TAG: u32 = 10_000;
/// How long the partitions' leaders may take to name their log ends. The lag is unknown otherwise.
const LEADER_WAIT: Duration = Duration::from_secs(3);
/// The size of one partition in a description.
const PARTITION_BYTES: usize = 32;

/// A topic that the client may access, if it exists.
type Found = Result<Option<Arc<TopicInfo>>, Refused>;

fn find(cluster: &ClusterSnapshot, rights: &Rights, operation: Operation, name: &str) -> Found {
    rights.require(operation, Resource::Topic(name))?;
    Ok(cluster.topic(name).cloned())
}

fn existing(found: &Found) -> Result<Arc<TopicInfo>, Refused> {
    Ok(found.clone()?.ok_or(ShareError::UnknownPartition)?)
}

fn partition(found: &Found, index: i32) -> Result<PartitionId, Refused> {
    let topic = existing(found)?;
    let index = u32::try_from(index)
        .ok()
        .filter(|i| (*i as usize) < topic.partitions.len());
    Ok(PartitionId::new(
        topic.id,
        index.ok_or(ShareError::UnknownPartition)?,
    ))
}

fn write_topic(out: &mut Writer, name: &str, found: &Found) {
    out.string(name)
        .raw(&existing(found).map_or([0; 16], |topic| *topic.id.as_bytes()));
}

fn positions<'a>(
    group: &'a ShareGroup,
    cluster: &ClusterSnapshot,
) -> BTreeMap<PartitionId, &'a Progress> {
    group.positions(|id| {
        let count = cluster.topic_by_id(&id).map(|it| it.partitions.len());
        count.and_then(|it| it.try_into().ok()).unwrap_or(0)
    })
}

/// The topics in which the group has a position, and which the client may describe.
fn topics_of(group: &ShareGroup, cluster: &ClusterSnapshot, rights: &Rights) -> Topics<i32> {
    let partitions = Vec::from_iter(positions(group, cluster).into_keys());
    let topics = partitions
        .chunk_by(|a, b| a.topic == b.topic)
        .filter_map(|run| {
            let name = cluster.topic_by_id(&run[0].topic)?.name.to_string();
            let indexes = run.iter().map(|id| id.index.get().cast_signed());
            rights
                .sees_topic(&name)
                .then(|| (StrBytes::from_string(name), indexes.collect()))
        });
    topics.collect()
}

/// Asks the leaders of these topics for the bounds of their logs.
async fn log_bounds(
    context: &Context,
    topics: BTreeSet<&str>,
) -> BTreeMap<PartitionId, PartitionOffsets> {
    let ask = |name| -> Option<BoxFuture<'static, Vec<_>>> {
        let client = context.broker.node()?.client().with_timeout(LEADER_WAIT);
        let reader = client.topic_reader(name).ok()?;
        Some(Box::pin(async move {
            let topic = reader.topic();
            let found = reader.offsets(0..topic.partitions, None).await;
            let found = (0..).zip(found);
            found
                .filter_map(|(i, bounds)| Some((PartitionId::new(topic.id, i), bounds.ok()?)))
                .collect()
        }))
    };
    let asked = topics.into_iter().filter_map(ask).collect();
    all_within(LEADER_WAIT, asked, Vec::new())
        .await
        .into_iter()
        .flatten()
        .gather()
}

/// The offsets in the log that are neither acknowledged nor archived (KIP-1226).
fn lag(progress: &Progress, log: &PartitionOffsets) -> i64 {
    let done = (progress.start() + progress.finished()).max(log.log_start.get());
    (log.end.get() - done).max(0)
}

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    mut request: DescribeOffsetsRequest,
) -> Handled {
    let wanted: BTreeSet<&str> = request.iter().map(|(id, _)| id.as_str()).gather();
    let is_wanted = |id: &str| wanted.contains(id);
    let state = async { service(&context)?.read_checked(is_wanted).await }.await;
    let (rights, cluster) = (context.rights(call), context.broker.cluster());
    // Drop repeated requests for all offsets of a group, because each response may take megabytes.
    let mut seen = BTreeSet::new();
    request.retain(|(id, topics)| topics.is_some() || seen.insert(id.to_string()));
    let look_up = |id: &str, topics: Option<Topics<i32>>| -> Result<_, Refused> {
        rights.require(Operation::Describe, Resource::Group(id))?;
        let group = state.clone()?.group(id).cloned().unwrap_or_default();
        Ok((
            topics.unwrap_or_else(|| topics_of(&group, &cluster, &rights)),
            group,
        ))
    };
    let groups: Vec<_> = request
        .into_iter()
        .map(|(id, topics)| (look_up(&id, topics), id))
        .collect();
    let (mut names, mut bytes) = (BTreeSet::new(), 0);
    for (name, indexes) in groups.iter().flat_map(|g| &g.0).flat_map(|found| &found.0) {
        names.extend(rights.sees_topic(name).then_some(name.as_str()));
        bytes += name.len() + PARTITION_BYTES * indexes.len();
    }
    let logs = log_bounds(&context, names).await;
    let build = move || {
        let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
        out.not_throttled().structs(groups, |out, (found, id)| {
            let error = found.as_ref().err().cloned();
            let (topics, group) = found.unwrap_or_default();
            let positions = positions(&group, &cluster);
            let position = |id| {
                let epoch = group.partition(id).and_then(|(_, epoch)| epoch);
                Some((*positions.get(&id)?, epoch))
            };
            out.string(&id).structs(topics, |out, (name, indexes)| {
                let found = find(&cluster, &rights, Operation::Describe, &name);
                write_topic(out, &name, &found);
                out.count(indexes.len());
                for index in indexes {
                    let stored = partition(&found, index)
                        .ok()
                        .and_then(|p| Some((p, position(p)?)));
                    let (start, epoch, lag) =
                        stored.map_or((-1, -1, -1), |(p, (progress, epoch))| {
                            let lag = logs.get(&p).map_or(-1, |log| lag(progress, log));
                            (progress.start(), epoch.map_or(0, |epoch| epoch.get()), lag)
                        });
                    out.i32(index).i64(start).i32(epoch);
                    if call.version >= 1 {
                        write_error(out.i64(lag), &mut outcome, &id, found.as_ref().err());
                        out.end_struct();
                    } else {
                        write_error(out, &mut outcome, &id, found.as_ref().err());
                        out.end_with_tag(LAG_TAG, lag);
                    }
                }
            });
            write_error(out, &mut outcome, &id, error.as_ref());
        });
        Ok(Reply::write(out.finish()?, outcome))
    };
    context.respond(bytes, build).await
}

fn require_group(rights: &Rights, operation: Operation, group: &str) -> Result<(), Refused> {
    rights.require(operation, Resource::Group(group))?;
    (!group.is_empty())
        .then_some(())
        .ok_or_else(|| refused(Kafka::InvalidGroupId, "the group id is empty"))
}

pub(in crate::handlers) async fn alter(
    context: Context,
    call: Call,
    (group, topics): AlterOffsetsRequest,
) -> Handled {
    let (rights, cluster) = (context.rights(call), context.broker.latest_cluster());
    let altered = async {
        require_group(&rights, Operation::Read, &group)?;
        let (mut all, mut offsets) = (Vec::new(), Vec::new());
        for (name, starts) in &topics {
            let found = find(&cluster, &rights, Operation::Read, name);
            offsets.extend(
                starts
                    .iter()
                    .filter_map(|(i, start)| Some((partition(&found, *i).ok()?, *start))),
            );
            all.push(found);
        }
        if !offsets.is_empty() {
            service(&context)?
                .coordinator()
                .await?
                .reset_offsets(&group, offsets)
                .await?;
        }
        Ok(all)
    };
    let altered: Result<Vec<Found>, Refused> = altered.await;
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    write_error(
        out.not_throttled(),
        &mut outcome,
        &group,
        altered.as_ref().err(),
    );
    out.structs(
        topics.iter().zip(altered.unwrap_or_default()),
        |out, ((name, starts), found)| {
            write_topic(out, name, &found);
            out.structs(starts, |out, (index, _)| {
                write_error(
                    out.i32(*index),
                    &mut outcome,
                    &group,
                    partition(&found, *index).as_ref().err(),
                );
            });
        },
    );
    Ok(Reply::write(out.finish()?, outcome))
}

pub(in crate::handlers) async fn delete(
    context: Context,
    call: Call,
    (group, topics): (StrBytes, Vec<StrBytes>),
) -> Handled {
    let (rights, cluster) = (context.rights(call), context.broker.latest_cluster());
    let deleted = async {
        require_group(&rights, Operation::Delete, &group)?;
        let mut all: Vec<_> = topics
            .iter()
            .map(|name| find(&cluster, &rights, Operation::Read, name))
            .collect();
        if all.iter().any(Result::is_ok) {
            let coordinator = service(&context)?.coordinator().await?;
            let stored = coordinator
                .state()
                .group(&group)
                .cloned()
                .unwrap_or_default();
            let stored = positions(&stored, &cluster);
            let stored: BTreeSet<TopicId> = stored.keys().map(|id| id.topic).gather();
            let mut ids = Vec::new();
            for topic in all.iter_mut().flatten() {
                topic.take_if(|topic| !stored.contains(&topic.id));
                ids.extend(topic.as_ref().map(|topic| topic.id));
            }
            coordinator.delete_offsets(&group, ids).await?;
        }
        Ok(all)
    };
    let deleted: Result<Vec<Found>, Refused> = deleted.await;
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    write_error(
        out.not_throttled(),
        &mut outcome,
        &group,
        deleted.as_ref().err(),
    );
    out.structs(
        topics.iter().zip(deleted.unwrap_or_default()),
        |out, (name, found)| {
            write_topic(out, name, &found);
            write_error(out, &mut outcome, &group, existing(&found).as_ref().err());
        },
    );
    Ok(Reply::write(out.finish()?, outcome))
}
