//! What the operator has written and deleted, and whether the cluster holds just the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rivven_coordinator::ClusterCoordinator;
use rivven_coordinator::consumer_groups::GroupId;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{Offset, PartitionId, TopicId, split_stored_batches};
use rivven_isr::PartitionStatus;
use rivven_metadata::{ClusterState, TopicRecord};

use super::{COMPACTED, EXPIRING, RETENTION_MILLIS};
use crate::compacted::Broken;
use crate::sim::state::context::RunContext;
use crate::sim::world::cluster::LOGS;
use crate::sim::world::stored::stored_batches;

const LOST: &str = "no acknowledged record lost";
const STAYS_DELETED: &str = "what was deleted stays deleted";

/// The key and the value at each offset.
type Records = BTreeMap<i64, (String, String)>;

#[derive(Debug, Default)]
struct Written {
    acked: Records,
    /// The greatest offset of a `DeleteRecords` that was sent, and of one that was acknowledged.
    may_start_at: Offset,
    must_start_at: Offset,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    partitions: BTreeMap<PartitionId, Written>,
    /// The topics whose deletion was requested, each with whether it was acknowledged.
    deleted_topics: BTreeMap<TopicId, bool>,
    deleted_groups: Vec<GroupId>,
}

impl Ledger {
    fn written(&mut self, partition: PartitionId) -> &mut Written {
        self.partitions.entry(partition).or_default()
    }

    pub(super) fn on_ack(
        &mut self,
        partition: PartitionId,
        at: Offset,
        key: String,
        value: String,
    ) {
        self.written(partition).acked.insert(at.get(), (key, value));
    }

    pub(super) fn may_delete_records(&mut self, partition: PartitionId, before: Offset) {
        let start = &mut self.written(partition).may_start_at;
        *start = before.max(*start);
    }

    pub(super) fn on_records_deleted(&mut self, partition: PartitionId, before: Offset) {
        let start = &mut self.written(partition).must_start_at;
        *start = before.max(*start);
    }

    pub(super) fn may_delete_topic(&mut self, topic: TopicId) {
        self.deleted_topics.entry(topic).or_default();
    }

    pub(super) fn on_topic_deleted(&mut self, topic: TopicId) {
        self.deleted_topics.insert(topic, true);
    }

    pub(super) fn on_group_deleted(&mut self, group: GroupId) {
        self.deleted_groups.push(group);
    }

    /// Checks every running node. Some rules hold only once retention and compaction have run.
    pub(super) fn check(&self, ctx: &RunContext) -> Result<(), Broken> {
        for node in ctx.running() {
            let on_node = |(rule, detail)| (rule, format!("node {}: {detail}", node.number + 1));
            let state = node.coordinator.cluster_state();
            self.check_topics(&state).map_err(on_node)?;
            self.check_groups(&node.coordinator).map_err(on_node)?;
            let disk = ctx.cluster().nodes[node.number].disk.copy();
            let statuses = node.coordinator.replication().map(|r| r.statuses());
            for status in statuses.iter().flatten() {
                let partition = status.partition;
                let directory = Path::new(LOGS).join(partition.to_string());
                if let Some(written) = self.partitions.get(&partition)
                    && let Some(topic) = state.topic_by_id(&partition.topic)
                    // Injected corruption that no read has detected yet.
                    && !disk.is_damaged(&directory)
                {
                    let named = |(rule, detail)| (rule, format!("{partition}: {detail}"));
                    let checked = written.check(&state, topic, status, &disk);
                    checked.map_err(named).map_err(on_node)?;
                }
            }
        }
        Ok(())
    }

    fn check_groups(&self, node: &ClusterCoordinator) -> Result<(), Broken> {
        // Only voters replicate the groups. A former one keeps its last state, and does not serve it.
        let voters = node.raft_status().voters;
        if voters
            .iter()
            .all(|voter| voter.name != node.config().node.name)
        {
            return Ok(());
        }
        let groups = node.groups().applied_state();
        match self
            .deleted_groups
            .iter()
            .find(|group| groups.group(group).is_some())
        {
            Some(group) => Err((STAYS_DELETED, format!("{group:?} exists"))),
            None => Ok(()),
        }
    }

    fn check_topics(&self, state: &ClusterState) -> Result<(), Broken> {
        for (topic, is_acked) in &self.deleted_topics {
            if *is_acked && state.topic_by_id(topic).is_some() {
                return Err((STAYS_DELETED, format!("topic {topic} exists")));
            }
        }
        for partition in self.partitions.keys() {
            let may_be_gone = self.deleted_topics.contains_key(&partition.topic);
            if !may_be_gone && state.partition(partition).is_none() {
                return Err((LOST, format!("{partition} is gone")));
            }
        }
        Ok(())
    }
}

impl Written {
    fn check(
        &self,
        state: &ClusterState,
        topic: &TopicRecord,
        status: &PartitionStatus,
        disk: &MemVfs,
    ) -> Result<(), Broken> {
        let (name, start, end) = (topic.name.as_str(), status.log_start, status.log_end);
        if start < self.must_start_at {
            let detail = format!("it starts at {start}, not at {}", self.must_start_at);
            return Err((STAYS_DELETED, detail));
        }
        let stored = if start < end {
            read(disk, status).map_err(|error| ("a log can be read", error))?
        } else {
            Records::new()
        };
        let may_expire_below = if name == EXPIRING { start.get() } else { 0 };
        let due = self.may_start_at.get().max(may_expire_below);
        for (offset, record) in self.acked.range(due..) {
            let mut later = stored.range(offset + 1..);
            let is_superseded = name == COMPACTED && later.any(|(_, (key, _))| *key == record.0);
            let found = stored.get(offset);
            if found.map_or(!is_superseded, |found| found != record) {
                return Err((LOST, format!("{record:?} at {offset} is {found:?}")));
            }
        }
        if topic.log.retention_ms == Some(RETENTION_MILLIS) && start < end {
            return Err(("retention goes on", format!("it holds {start}..{end}")));
        }
        let keys: BTreeSet<_> = stored.values().map(|(key, _)| key).collect();
        if state.topic_options(&topic.id).cleanup.compact && keys.len() < stored.len() {
            let detail = format!("{} records have {} keys", stored.len(), keys.len());
            return Err(("every replica is cleaned in the end", detail));
        }
        Ok(())
    }
}

/// The records in the files of a replica.
fn read(disk: &MemVfs, status: &PartitionStatus) -> Result<Records, String> {
    let bytes = stored_batches(disk, LOGS.as_ref(), status.partition, status.log_end);
    let bytes = bytes.map_err(|e| e.to_string())?;
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into();
    let mut stored = Records::new();
    for batch in split_stored_batches(bytes.into()).map_err(|e| e.to_string())? {
        for record in batch.records() {
            let record = record.map_err(|e| e.to_string())?;
            stored.insert(record.offset, (text(record.key), text(record.value)));
        }
    }
    Ok(stored)
}
