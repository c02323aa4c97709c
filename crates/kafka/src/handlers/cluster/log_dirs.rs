//! DescribeLogDirs and AlterReplicaLogDirs (KIP-113, KIP-827), for a broker with one log directory.
//!
//! Both read only the statuses that the replicas have published, so they open no idle log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::replication::{PartitionStatus, ReplicaRole, ReplicationManager};
use rivven_core_types::{Gather as _, PartitionId};

use super::{node, reply, require, signed};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, Handled};
use crate::protocol::api::Call;
use crate::protocol::requests::TopicPartitions;
use crate::protocol::writer::Writer;

/// Approximate size of a partition in a response, with its share of the topic's name, in bytes.
const PARTITION_BYTES: usize = 32;

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    topics: Option<TopicPartitions>,
) -> Handled {
    let allowed = require(&context, call, Operation::Describe).map_err(|denied| denied.code());
    let node = allowed.and_then(|()| node(&context).map_err(|failure| failure.error.code()));
    let found = node.and_then(|node| {
        let replication = node.replication().ok_or(BrokerError::Unavailable.code())?;
        let count = node.cluster_state().replica_count(replication.node_id());
        Ok((replication, node.log_dir(), count))
    });
    let mut out = Writer::new(call);
    out.not_throttled();
    if call.version >= 3 {
        out.i16(found.as_ref().err().map_or(0, |code| *code));
    }
    let Ok((replication, dir, count)) = found else {
        out.count(0);
        return reply(out, true);
    };
    let (cluster, rights) = (context.broker.latest_cluster(), context.rights(call));
    let build = move || {
        // A failed disk fails the whole directory. A corrupt log does not.
        let has_failed = replication
            .failed_logs()
            .iter()
            .any(|(_, corrupt)| !corrupt);
        let (code, logs, room) = if has_failed {
            (BrokerError::Storage.code(), BTreeMap::new(), None)
        } else {
            let mut logs = by_topic(&cluster, &replication, topics.as_ref());
            logs.retain(|name, _| rights.sees_topic(name));
            (0, logs, replication.disk_room())
        };
        out.count(1).i16(code).string(&dir.to_string_lossy());
        out.structs(logs, |out, (name, logs)| {
            out.string(name).structs(logs, write_log);
        });
        if call.version >= 4 {
            out.i64(room.map_or(-1, |room| signed(room.total)));
            out.i64(room.map_or(-1, |room| signed(room.free)));
        }
        if call.version >= 5 {
            // The directory is not cordoned (KIP-1066).
            out.bool(false);
        }
        out.end_struct();
        reply(out, has_failed)
    };
    context.respond(count * PARTITION_BYTES, build).await
}

fn write_log(out: &mut Writer, log: PartitionStatus) {
    let lag = (log.high_watermark.get() - log.log_end.get()).max(0);
    out.i32(log.partition.index.get().cast_signed());
    // No replica is a future replica.
    out.i64(signed(log.size_bytes)).i64(lag).bool(false);
}

/// The requested logs that this broker has, by topic name.
fn by_topic<'a>(
    cluster: &'a ClusterSnapshot,
    replication: &ReplicationManager,
    topics: Option<&TopicPartitions>,
) -> BTreeMap<&'a str, Vec<PartitionStatus>> {
    let statuses = match topics {
        None => replication.statuses(),
        Some(topics) => {
            let ids = topics.iter().flat_map(|(name, indexes)| {
                let id = |index: &i32| partition_id(cluster, name, *index);
                indexes.iter().filter_map(id)
            });
            let ids: BTreeSet<PartitionId> = ids.gather();
            let ids = ids.into_iter();
            ids.filter_map(|id| replication.status(id)).collect()
        }
    };
    let mut logs: BTreeMap<&str, Vec<PartitionStatus>> = BTreeMap::new();
    for status in statuses {
        let topic = cluster.topic_by_id(&status.partition.topic);
        if let Some(topic) = topic.filter(|_| status.role != ReplicaRole::Offline) {
            logs.entry(topic.name.as_str()).or_default().push(status);
        }
    }
    logs
}

/// Succeeds for a replica that is already in the named directory.
pub(in crate::handlers) async fn alter(
    context: Context,
    call: Call,
    dirs: Vec<(StrBytes, TopicPartitions)>,
) -> Handled {
    let allowed = require(&context, call, Operation::Alter);
    let own_dir = context.broker.node().map(|node| node.log_dir());
    let replication = context.broker.node().and_then(|node| node.replication());
    let cluster = context.broker.latest_cluster();
    let topics = dirs.iter().flat_map(|(_, topics)| topics);
    let count: usize = topics.map(|(_, indexes)| indexes.len() + 1).sum();
    let build = move || {
        let code = |dir: &str, name: &str, index: i32| {
            if let Err(denied) = allowed {
                return denied.code();
            }
            if own_dir.as_deref() != Some(Path::new(dir)) {
                return ResponseError::LogDirNotFound.code();
            }
            let id = partition_id(&cluster, name, index);
            match id.and_then(|id| replication.as_ref()?.status(id)) {
                None => ResponseError::ReplicaNotAvailable.code(),
                Some(status) if status.role == ReplicaRole::Offline => BrokerError::Storage.code(),
                Some(_) => 0,
            }
        };
        let mut codes: BTreeMap<&str, BTreeMap<i32, i16>> = BTreeMap::new();
        for (dir, topics) in &dirs {
            for (name, indexes) in topics {
                let results = indexes.iter().map(|at| (*at, code(dir, name, *at)));
                codes.entry(name).or_default().extend(results);
            }
        }
        let (mut out, mut failed) = (Writer::new(call), false);
        out.not_throttled().structs(codes, |out, (name, codes)| {
            out.string(name).structs(codes, |out, (index, code)| {
                failed |= code != 0;
                out.i32(index).i16(code);
            });
        });
        reply(out, failed)
    };
    context.respond(count * PARTITION_BYTES, build).await
}
