//! Builds the rows of topics, partitions, groups and moves.

use std::collections::BTreeMap;

use rivven_cluster::coordinator::reports::GroupReport;
use rivven_cluster::metadata::{ClusterState, ConfigResource, TopicRecord};
use rivven_cluster::types::{
    BrokerId, FencedState, NodeName, Offset, PartitionId, PartitionState, TopicId, UnixMillis,
};

use super::diagnosis::TroubledPartition;
use super::model::{
    Activity, Group, MAX_NUMBER, Move, Moves, Partition, PartitionHealth, PartitionLag,
    QueueCounts, Topic, TopicLag,
};
use super::snapshot::Sources;

/// Maximum number of moves in the overview.
const MAX_MOVES: usize = 50;

/// Adds up to at most [`MAX_NUMBER`].
pub(super) fn sum(numbers: impl IntoIterator<Item = u64>) -> u64 {
    let total = numbers.into_iter().fold(0, u64::saturating_add);
    total.min(MAX_NUMBER)
}

fn number(offset: Offset) -> u64 {
    offset.since(Offset::ZERO).min(MAX_NUMBER)
}

fn names<'a>(
    state: &'a ClusterState,
    brokers: impl IntoIterator<Item = &'a BrokerId>,
) -> impl Iterator<Item = &'a NodeName> {
    let records = brokers.into_iter().filter_map(|id| state.broker(*id));
    records.map(|record| &record.info.name)
}

fn texts<'a>(
    state: &'a ClusterState,
    brokers: impl IntoIterator<Item = &'a BrokerId>,
) -> Vec<String> {
    names(state, brokers).map(ToString::to_string).collect()
}

/// The replicas outside the ISR. One that a reassignment is still copying is not missing.
fn missing<'a>(
    state: &'a ClusterState,
    partition: &'a PartitionState,
) -> impl Iterator<Item = &'a BrokerId> {
    let before = state.reassignment(&partition.id).map(|r| &r.original);
    let replicas = before.unwrap_or(&partition.replicas).iter();
    replicas.filter(|id| !partition.isr.contains(id))
}

/// The former replicas that are down while all present ones are up. After a restore, a recovery waits for them.
fn former<'a>(state: &'a ClusterState, partition: &PartitionState) -> Vec<&'a BrokerId> {
    if !partition.replicas.iter().all(|id| state.is_active(*id)) {
        return Vec::new();
    }
    let down = state
        .brokers()
        .filter(|it| !it.is_active() && it.state != FencedState::Removed);
    down.map(|it| &it.id)
        .filter(|id| state.replica_removed_in(&partition.id, **id).is_some())
        .collect()
}

fn health(state: &ClusterState, partition: &PartitionState) -> PartitionHealth {
    if partition.leader.is_none() {
        PartitionHealth::Offline
    } else if partition.is_under_min_isr() {
        PartitionHealth::UnderMinIsr
    } else if missing(state, partition).next().is_some() {
        PartitionHealth::UnderReplicated
    } else {
        PartitionHealth::Healthy
    }
}

/// The partitions that are not healthy, sorted by topic and index.
pub(super) fn troubled(state: &ClusterState) -> Vec<TroubledPartition> {
    let troubled = state.partitions().filter_map(|partition| {
        let health = Some(health(state, partition)).filter(|h| *h != PartitionHealth::Healthy)?;
        let absent = match health {
            PartitionHealth::Offline => partition
                .replicas
                .iter()
                .chain(former(state, partition))
                .collect(),
            _ => missing(state, partition).collect::<Vec<_>>(),
        };
        let is_removed = |id: &&BrokerId| {
            state
                .broker(**id)
                .is_some_and(|b| b.state == FencedState::Removed)
        };
        let (removed, missing): (Vec<_>, Vec<_>) = absent.into_iter().partition(is_removed);
        Some(TroubledPartition {
            topic: state.topic_by_id(&partition.id.topic)?.name.clone(),
            index: partition.id.index.get(),
            health,
            missing: names(state, missing).cloned().collect(),
            removed: names(state, removed).cloned().collect(),
        })
    });
    let mut troubled: Vec<_> = troubled.collect();
    troubled.sort_unstable_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
    troubled
}

/// The size of each broker's in-sync replicas.
pub(super) fn stored(sources: &Sources) -> BTreeMap<BrokerId, u64> {
    let mut stored = BTreeMap::new();
    for partition in sources.state.partitions() {
        let size = sources
            .logs
            .get(&partition.id)
            .map_or(0, |log| log.size_bytes);
        for broker in &partition.isr {
            let bytes = stored.entry(*broker).or_default();
            *bytes = sum([*bytes, size]);
        }
    }
    stored
}

/// All topics, sorted by name. `rates` has the records per second.
pub(super) fn topics(sources: &Sources, rates: &BTreeMap<TopicId, f64>) -> Vec<Topic> {
    let state = &sources.state;
    let row = |record: &TopicRecord| {
        let mut topic = Topic {
            name: record.name.to_string(),
            replication_factor: state.replication_factor(record),
            records_per_second: rates.get(&record.id).copied().unwrap_or(0.0),
            ..Topic::default()
        };
        for partition in state.partitions_of_topic(record.id) {
            topic.partitions += 1;
            topic.offline_partitions += usize::from(partition.leader.is_none());
            topic.under_min_isr_partitions += usize::from(partition.is_under_min_isr());
            topic.under_replicated_partitions +=
                usize::from(missing(state, partition).next().is_some());
            if let Some(log) = sources.logs.get(&partition.id) {
                topic.size_bytes = sum([topic.size_bytes, log.size_bytes]);
                topic.records = sum([topic.records, log.high_watermark.since(log.log_start)]);
            }
        }
        topic
    };
    let mut topics: Vec<_> = state.topics().map(row).collect();
    topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    topics
}

pub(super) fn partition(
    sources: &Sources,
    topic: &TopicRecord,
    partition: &PartitionState,
) -> Partition {
    let (state, log) = (&*sources.state, sources.logs.get(&partition.id));
    Partition {
        topic: topic.name.to_string(),
        partition: partition.id.index.get(),
        health: health(state, partition),
        leader: texts(state, &partition.leader).pop(),
        replicas: texts(state, &partition.replicas),
        isr: texts(state, &partition.isr),
        min_isr: partition.effective_min_isr(),
        log_start: log.map(|log| number(log.log_start)),
        high_watermark: log.map(|log| number(log.high_watermark)),
        size_bytes: log.map(|log| log.size_bytes.min(MAX_NUMBER)),
    }
}

/// `None` until the leader has reported the log.
fn lag(sources: &Sources, group: &GroupReport, id: PartitionId, committed: u64) -> Option<u64> {
    let log = sources.logs.get(&id)?;
    // As in Kafka, deleted records count only for a consumer group (KIP-1226).
    let start = if group.is_share_group {
        number(log.log_start)
    } else {
        0
    };
    let next = sources.markers.skip(id, committed).max(start);
    Some(number(log.high_watermark).saturating_sub(next))
}

fn keeps_dead_letters(state: &ClusterState, group: &str) -> bool {
    let configs = state
        .configs()
        .get(&ConfigResource::Group(group.to_owned()));
    let topic = configs.get("errors.deadletterqueue.topic.name");
    topic.is_some_and(|name| !name.is_empty())
}

fn time(at: Option<UnixMillis>) -> Option<u64> {
    Some(u64::try_from(at?.0).ok()?.min(MAX_NUMBER))
}

pub(super) fn group(sources: &Sources, group: &GroupReport) -> Group {
    let (mut lags, mut partitions) = (BTreeMap::new(), 0);
    for (id, committed) in &group.offsets {
        let Some(topic) = sources.state.topic_by_id(&id.topic) else {
            continue;
        };
        let total = lags.entry(&topic.name).or_insert(0);
        *total = sum([*total, lag(sources, group, *id, *committed).unwrap_or(0)]);
        partitions += 1;
    }
    let topics = lags.iter().map(|(topic, lag)| TopicLag {
        topic: topic.to_string(),
        lag: *lag,
    });
    Group {
        name: group.id.clone(),
        state: group.state.clone(),
        members: group.members,
        partitions,
        lag: sum(lags.values().copied()),
        is_lag_growing: false,
        is_share_group: group.is_share_group,
        skipped: 0,
        topics: topics.collect(),
        activity: group.activity.map(|activity| Activity {
            records_per_minute: activity.records_per_minute.map(|n| n.min(MAX_NUMBER)),
            last_commit_ms: time(activity.last_commit),
            rebalances: activity.rebalances.min(MAX_NUMBER),
        }),
        queue: group
            .activity
            .and_then(|a| a.counts)
            .map(|counts| QueueCounts {
                locked: 0,
                keeps_dead_letters: keeps_dead_letters(&sources.state, &group.id),
                redelivered: counts.redelivered.min(MAX_NUMBER),
                rejected: counts.rejected.min(MAX_NUMBER),
                exhausted: counts.exhausted.min(MAX_NUMBER),
                dead_lettered: counts.dead_lettered.min(MAX_NUMBER),
                rejected_ms: time(counts.rejected_at),
                exhausted_ms: time(counts.exhausted_at),
            }),
    }
}

pub(super) fn positions(sources: &Sources, group: &GroupReport) -> Vec<PartitionLag> {
    let rows = group.offsets.iter().filter_map(|(id, committed)| {
        Some(PartitionLag {
            topic: sources.state.topic_by_id(&id.topic)?.name.to_string(),
            partition: id.index.get(),
            committed: (*committed).min(MAX_NUMBER),
            log_start: sources.logs.get(id).map(|log| number(log.log_start)),
            high_watermark: sources.logs.get(id).map(|log| number(log.high_watermark)),
            lag: lag(sources, group, *id, *committed),
            time_lag_ms: None,
        })
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_unstable_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    rows
}

pub(super) fn moves(sources: &Sources) -> Moves {
    let state = &*sources.state;
    let running = state.reassignments().filter_map(|(id, change)| {
        let (from, to) = (&change.original, &change.target);
        Some(Move {
            topic: state.topic_by_id(&id.topic)?.name.to_string(),
            partition: id.index.get(),
            adding: texts(state, to.iter().filter(|id| !from.contains(id))),
            removing: texts(state, from.iter().filter(|id| !to.contains(id))),
            size_bytes: sources.logs.get(id).map(|l| l.size_bytes.min(MAX_NUMBER)),
        })
    });
    Moves {
        rebalancing: state.is_rebalancing(),
        count: state.reassignments().count(),
        running: running.take(MAX_MOVES).collect(),
    }
}
