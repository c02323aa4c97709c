//! The snapshot format: a sequence of records, each a little-endian `u32` length followed by the
//! record in the versioned `wire` encoding. The first record is the header. The last holds the
//! numbers of brokers, topics and partitions and the state's hash, so a truncated or foreign
//! snapshot is never accepted.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use rivven_auth::{SecurityRecord, SecurityState};
use rivven_core_types::wire;
use rivven_core_types::{
    BrokerId, ClusterId, FrozenState, LogIndex, PartitionId, ProducerId, RestoreError, TopicId,
};

use crate::configs::ConfigResource;
use crate::levels::{LevelRange, MetadataLevel};
use crate::placement::Reassignment;
use crate::records::{BrokerRecord, TopicRecord};
use crate::state::balancer::BalancerRecord;
use crate::state::bucket::BucketRecord;
use crate::state::history::PartitionHistory;
use crate::state::mirrors::MirrorRecord;
use crate::state::{ClusterState, PartitionEntry};
use crate::topic_options::{TopicOption, TopicOptions};

/// Version of the snapshot format. Version 2 added a topic's placement strategy. Version 3 added a
/// partition's list of replicas that lost their disks.
const SNAPSHOT_VERSION: u8 = 3;
/// Maximum size of a snapshot record, in bytes. It is many times the size of a broker with the
/// longest names.
const MAX_SNAPSHOT_RECORD_BYTES: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
enum SnapshotRecord {
    Header {
        cluster_id: Option<ClusterId>,
        applied: LogIndex,
        next_producer_id: ProducerId,
    },
    Broker(BrokerRecord),
    Topic(TopicRecord),
    Partition(PartitionEntry),
    End {
        brokers: u64,
        topics: u64,
        partitions: u64,
        hash: u64,
    },
    Reassignment(PartitionId, Reassignment),
    Draining(BrokerId),
    Rebalancing,
    Level(MetadataLevel),
    Levels(BrokerId, LevelRange),
    TopicOptions(TopicId, Vec<TopicOption>),
    /// One override: its resource, key and value.
    Config(ConfigResource, String, String),
    Security(SecurityRecord),
    Unsettled(TopicId),
    PartitionHistory(PartitionId, PartitionHistory),
    DeletedTopic(LogIndex, TopicId),
    MinIsrReport(BrokerId, u32),
    FollowsMinIsr(TopicId),
    Balancer(BalancerRecord),
    Mirror(MirrorRecord),
    Bucket(BucketRecord),
}

/// An immutable snapshot of the metadata.
#[derive(Debug)]
pub(crate) struct FrozenMetadata {
    state: ClusterState,
}

impl FrozenMetadata {
    pub(crate) const fn new(state: ClusterState) -> Self {
        Self { state }
    }
}

fn count(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

impl FrozenState for FrozenMetadata {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        let state = &self.state;
        let header = SnapshotRecord::Header {
            cluster_id: state.cluster_id(),
            applied: state.applied(),
            next_producer_id: state.next_producer_id(),
        };
        write_record(sink, &header)?;
        // The metadata level precedes every record that only builds supporting that level can
        // decode.
        if state.level() != MetadataLevel::FIRST {
            write_record(sink, &SnapshotRecord::Level(state.level()))?;
        }
        for broker in state.brokers() {
            write_record(sink, &SnapshotRecord::Broker(broker.clone()))?;
        }
        for topic in state.topics() {
            write_record(sink, &SnapshotRecord::Topic(topic.clone()))?;
            let options = state.topic_options(&topic.id).overrides();
            if !options.is_empty() {
                write_record(sink, &SnapshotRecord::TopicOptions(topic.id, options))?;
            }
        }
        for entry in state.partition_entries() {
            write_record(sink, &SnapshotRecord::Partition(entry.clone()))?;
        }
        for (id, reassignment) in state.reassignments() {
            let record = SnapshotRecord::Reassignment(*id, reassignment.clone());
            write_record(sink, &record)?;
        }
        for broker in state.draining() {
            write_record(sink, &SnapshotRecord::Draining(*broker))?;
        }
        if state.is_rebalancing() {
            write_record(sink, &SnapshotRecord::Rebalancing)?;
        }
        for (broker, levels) in state.levels() {
            write_record(sink, &SnapshotRecord::Levels(*broker, *levels))?;
        }
        for (resource, overrides) in state.configs().iter() {
            for (key, value) in overrides {
                let record = SnapshotRecord::Config(resource.clone(), key.clone(), value.clone());
                write_record(sink, &record)?;
            }
        }
        for id in state.unsettled_topics() {
            write_record(sink, &SnapshotRecord::Unsettled(*id))?;
        }
        for record in state.security().records() {
            write_record(sink, &SnapshotRecord::Security(record))?;
        }
        for (id, history) in state.partition_histories() {
            write_record(
                sink,
                &SnapshotRecord::PartitionHistory(*id, history.clone()),
            )?;
        }
        for (index, id) in state.deleted_topics() {
            write_record(sink, &SnapshotRecord::DeletedTopic(*index, *id))?;
        }
        for (broker, min_isr) in state.min_isr_reports() {
            write_record(sink, &SnapshotRecord::MinIsrReport(*broker, *min_isr))?;
        }
        for id in state.configs().min_isr_followers() {
            write_record(sink, &SnapshotRecord::FollowsMinIsr(*id))?;
        }
        for record in state.balancer_records() {
            write_record(sink, &SnapshotRecord::Balancer(record))?;
        }
        for record in state.mirrors().records() {
            write_record(sink, &SnapshotRecord::Mirror(record))?;
        }
        for record in state.bucket().records() {
            write_record(sink, &SnapshotRecord::Bucket(record))?;
        }
        let end = SnapshotRecord::End {
            brokers: count(state.broker_count()),
            topics: count(state.topic_count()),
            partitions: count(state.partition_count()),
            hash: state.hash(),
        };
        write_record(sink, &end)
    }
}

fn write_record(sink: &mut dyn Write, record: &SnapshotRecord) -> io::Result<()> {
    let bytes = wire::encode(SNAPSHOT_VERSION, record, MAX_SNAPSHOT_RECORD_BYTES)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let length = u32::try_from(bytes.len())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    sink.write_all(&length.to_le_bytes())?;
    sink.write_all(&bytes)
}

fn read_record(source: &mut dyn Read) -> Result<SnapshotRecord, RestoreError> {
    let mut length = [0u8; 4];
    source.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    if length > MAX_SNAPSHOT_RECORD_BYTES {
        return Err(malformed(format!(
            "a record of {length} bytes exceeds the limit of {MAX_SNAPSHOT_RECORD_BYTES}"
        )));
    }
    let mut bytes = vec![0u8; length];
    source.read_exact(&mut bytes)?;
    Ok(wire::decode(
        SNAPSHOT_VERSION,
        &bytes,
        MAX_SNAPSHOT_RECORD_BYTES,
    )?)
}

const fn malformed(what: String) -> RestoreError {
    RestoreError::Malformed(what)
}

/// Reads a snapshot. For any input, returns either an error or a state that has consistent
/// references and matches the stored hash. A level above `supported` fails with
/// [`RestoreError::Unsupported`].
pub(crate) fn read(
    source: &mut dyn Read,
    supported: LevelRange,
) -> Result<ClusterState, RestoreError> {
    let mut state = ClusterState::default();
    let SnapshotRecord::Header {
        cluster_id,
        applied,
        next_producer_id,
    } = read_record(source)?
    else {
        return Err(malformed(
            "the snapshot does not begin with a header".into(),
        ));
    };
    if let Some(id) = cluster_id {
        state.set_cluster_id(id);
    }
    state.begin_at(applied);
    state.set_next_producer_id(next_producer_id);
    let mut security = SecurityState::default();
    loop {
        match read_record(source)? {
            SnapshotRecord::Header { .. } => return Err(malformed("a second header".into())),
            SnapshotRecord::Broker(record) => add_broker(&mut state, record)?,
            SnapshotRecord::Topic(record) => add_topic(&mut state, record)?,
            SnapshotRecord::TopicOptions(id, options) => add_options(&mut state, id, &options)?,
            SnapshotRecord::Config(of, key, value) => add_config(&mut state, of, key, value)?,
            SnapshotRecord::Unsettled(id) => add_unsettled(&mut state, id)?,
            SnapshotRecord::Security(record) => add_security(&state, &mut security, record)?,
            SnapshotRecord::Partition(entry) => add_partition(&mut state, entry)?,
            SnapshotRecord::Reassignment(id, reassignment) => {
                if state.partition(&id).is_none() || state.reassignment(&id).is_some() {
                    return Err(malformed(format!(
                        "a reassignment of partition {id} is a duplicate, or the partition is unknown"
                    )));
                }
                state.set_reassignment(id, Some(reassignment));
            }
            SnapshotRecord::PartitionHistory(id, history) => {
                if state.partition(&id).is_none() {
                    return Err(malformed(format!("history of the unknown partition {id}")));
                }
                state.set_partition_history(id, history);
            }
            SnapshotRecord::DeletedTopic(index, id) => state.record_deleted_topic(id, index),
            SnapshotRecord::MinIsrReport(broker, min_isr) => {
                if state.broker(broker).is_none() {
                    return Err(malformed(format!("min ISR of the unknown broker {broker}")));
                }
                state.set_min_isr_report(broker, Some(min_isr));
            }
            SnapshotRecord::FollowsMinIsr(id) => {
                if state.topic_by_id(&id).is_none() {
                    return Err(malformed(format!("min ISR of the unknown topic {id}")));
                }
                state.set_follows_min_isr(id, true);
            }
            SnapshotRecord::Balancer(record) => add_balancer(&mut state, record)?,
            SnapshotRecord::Mirror(record) if state.can_restore(&record) => {
                state.put_mirror(record)
            }
            SnapshotRecord::Mirror(record) => {
                return Err(malformed(format!("{record:?} refers to nothing")));
            }
            SnapshotRecord::Bucket(record) => {
                if !state.restore_bucket(record) {
                    return Err(malformed("a tiered partition is unknown".into()));
                }
            }
            SnapshotRecord::Draining(broker) => {
                if state.broker(broker).is_none() {
                    return Err(malformed(format!("broker {broker} is drained but unknown")));
                }
                state.set_draining(broker, true);
            }
            SnapshotRecord::Rebalancing => state.set_rebalancing(true),
            SnapshotRecord::Level(level) => {
                if level < MetadataLevel::FIRST {
                    return Err(malformed(format!("metadata level {level}")));
                }
                supported
                    .check_not_above(level)
                    .map_err(RestoreError::Unsupported)?;
                state.set_level(level);
            }
            SnapshotRecord::Levels(broker, levels) => {
                if state.broker(broker).is_none() || !levels.is_valid() {
                    return Err(malformed(format!("levels {levels} of broker {broker}")));
                }
                state.set_levels(broker, levels);
            }
            SnapshotRecord::End {
                brokers,
                topics,
                partitions,
                hash,
            } => {
                state.set_security(security);
                let found = (
                    count(state.broker_count()),
                    count(state.topic_count()),
                    count(state.partition_count()),
                    state.hash(),
                );
                if found != (brokers, topics, partitions, hash) {
                    return Err(malformed("counts or hash do not match the records".into()));
                }
                let expected = state.topics().map(|topic| u64::from(topic.partitions));
                if expected.sum::<u64>() != state.partition_count() as u64 {
                    return Err(malformed("a topic lacks partitions".into()));
                }
                return Ok(state);
            }
        }
    }
}

fn add_broker(state: &mut ClusterState, record: BrokerRecord) -> Result<(), RestoreError> {
    let known = state.broker(record.id).is_some()
        || state.broker_by_name(&record.info.name).is_some()
        || state.broker_by_raft_id(record.raft_id).is_some();
    if known {
        return Err(malformed(format!(
            "the snapshot has broker {} twice",
            record.id
        )));
    }
    state.put_broker(record);
    Ok(())
}

fn add_topic(state: &mut ClusterState, record: TopicRecord) -> Result<(), RestoreError> {
    if state.topic_by_id(&record.id).is_some() || state.topic(&record.name).is_some() {
        return Err(malformed(format!(
            "the snapshot has topic {} twice",
            record.name
        )));
    }
    if record.partitions == 0 {
        let name = record.name;
        return Err(malformed(format!("topic {name} has no partitions")));
    }
    state.put_topic(record);
    Ok(())
}

fn add_options(
    state: &mut ClusterState,
    id: TopicId,
    options: &[TopicOption],
) -> Result<(), RestoreError> {
    if state.topic_by_id(&id).is_none() {
        return Err(malformed(format!("options of the unknown topic {id}")));
    }
    state.set_topic_options(id, TopicOptions::default().with(options));
    Ok(())
}

fn add_config(
    state: &mut ClusterState,
    resource: ConfigResource,
    key: String,
    value: String,
) -> Result<(), RestoreError> {
    let exists = match &resource {
        ConfigResource::Topic(id) => state.topic_by_id(id).is_some(),
        ConfigResource::Broker(id) => state.broker(*id).is_some(),
        ConfigResource::Cluster | ConfigResource::Group(_) => true,
    };
    let mut overrides = state.configs().get(&resource).clone();
    if !exists || !resource.has_key(&key) || overrides.insert(key, value).is_some() {
        return Err(malformed(format!(
            "a config of {resource} is unknown or a duplicate, or the resource is unknown"
        )));
    }
    state.set_configs(resource, overrides);
    Ok(())
}

fn add_unsettled(state: &mut ClusterState, id: TopicId) -> Result<(), RestoreError> {
    if state.topic_by_id(&id).is_none() || state.is_unsettled(&id) {
        return Err(malformed(format!(
            "the unsettled topic {id} is unknown or a duplicate"
        )));
    }
    state.mark_unsettled(id);
    Ok(())
}

fn add_balancer(state: &mut ClusterState, record: BalancerRecord) -> Result<(), RestoreError> {
    match record {
        BalancerRecord::AutoByDefault => state.set_auto_by_default(),
        BalancerRecord::Slow(broker, ailment) if state.broker(broker).is_some() => {
            state.set_slow(broker, Some(ailment));
        }
        BalancerRecord::Filling(broker) if state.broker(broker).is_some() => {
            state.set_filling(broker, true);
        }
        BalancerRecord::Maintenance(broker, until) if state.broker(broker).is_some() => {
            state.set_maintenance(broker, Some(until));
        }
        BalancerRecord::Reason(id, reason) if state.reassignment(&id).is_some() => {
            state.set_move_reason(id, Some(reason));
        }
        // A record that is skipped is missing from the hash, so the snapshot is refused at its end.
        BalancerRecord::Absent(id, broker, since) => state.note_absent(id, broker, since),
        _ => return Err(malformed(format!("{record:?} refers to nothing"))),
    }
    Ok(())
}

fn add_security(
    state: &ClusterState,
    security: &mut SecurityState,
    record: SecurityRecord,
) -> Result<(), RestoreError> {
    if let Some(broker) = record.broker()
        && state.broker(broker).is_none()
    {
        return Err(malformed(format!(
            "endpoints of the unknown broker {broker}"
        )));
    }
    let restored = security.restore(record);
    restored.map_err(|error| malformed(error.to_string()))
}

fn add_partition(state: &mut ClusterState, entry: PartitionEntry) -> Result<(), RestoreError> {
    let id: PartitionId = entry.state.id;
    let in_topic = state
        .topic_by_id(&id.topic)
        .is_some_and(|topic| id.index.get() < topic.partitions);
    if !in_topic {
        return Err(malformed(format!("partition {id} is part of no topic")));
    }
    if state.partition(&id).is_some() {
        return Err(malformed(format!("the snapshot has partition {id} twice")));
    }
    let is_member = |b: &BrokerId| entry.state.last_known_isr.contains(b);
    if !entry.lost.iter().all(is_member) {
        return Err(malformed(format!(
            "partition {id}: a replica that is marked as having lost records is not in the last known ISR"
        )));
    }
    state.put_entry(entry);
    Ok(())
}
