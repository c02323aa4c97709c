//! What clients have sent and received, and what nodes have reported: the input of the checks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rivven_coordinator::consumer_groups::GroupId;
use rivven_core_types::{
    BrokerId, LeaderEpoch, Offset, PartitionId, PartitionState, split_batches,
};
use rivven_isr::{PartitionStatus, ReplicaRole};

use super::group_history::GroupHistory;
use super::marks::Mark;
use super::recent_copy::RecentCopy;
use super::transaction_history::TransactionHistory;
use crate::compacted::CompactedLog;

/// Producers with ids from this value upwards use acks=0 or acks=1. Their records may be lost, or
/// be in the log without an acknowledgement.
pub(crate) const FIRST_NON_IDEMPOTENT_ID: i64 = 1_000_000_000;

/// The value of a record: its producer and its sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Value {
    pub(crate) producer: i64,
    pub(crate) sequence: i32,
}

impl Value {
    pub(crate) fn encode(self, padding: usize) -> String {
        let fill = "x".repeat(padding);
        format!("{}:{}:{fill}", self.producer, self.sequence)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut parts = text.split(':');
        Some(Self {
            producer: parts.next()?.parse().ok()?,
            sequence: parts.next()?.parse().ok()?,
        })
    }
}

/// The records of whole batches with their offsets.
pub(crate) fn records(bytes: Bytes) -> Result<Vec<(Offset, Value)>, String> {
    let mut found = Vec::new();
    for batch in split_batches(bytes).map_err(|e| e.to_string())? {
        let base = batch.header().base().ok_or("a batch without base offset")?;
        for (n, record) in (0u64..).zip(batch.records()) {
            let record = record.map_err(|e| e.to_string())?;
            let value = record.value.and_then(Value::decode);
            let offset = base.checked_add(n).ok_or("offset beyond the range")?;
            found.push((offset, value.ok_or("a record that no client wrote")?));
        }
    }
    Ok(found)
}

/// One partition as the clients have observed it.
#[derive(Debug, Default)]
pub(crate) struct PartitionHistory {
    /// Acknowledged records and the offsets in their acknowledgements.
    pub(crate) acked: BTreeMap<Value, Offset>,
    /// Everything that was ever sent.
    pub(crate) sent: BTreeSet<Value>,
    /// What consumers have read.
    pub(crate) read: BTreeMap<Offset, Value>,
    /// The greatest high watermark that any node has had.
    pub(crate) committed: Offset,
    /// Whether its older records leave the disks for the bucket.
    pub(crate) is_tiered: bool,
    /// Whether an operator has asked for a truncation of this mirror, and has not seen it caught up since.
    pub(crate) may_be_truncated: bool,
    /// The epoch of the last such truncation. `committed` counts from there.
    pub(crate) resynced_in: Option<LeaderEpoch>,
    /// What was written and read, if the partition is compacted. `read` then stays empty.
    pub(crate) compacted: Option<CompactedLog>,
}

impl PartitionHistory {
    /// Whether a consumer has read the last acknowledged record.
    pub(crate) fn is_read_to_the_end(&self) -> bool {
        let last = self.acked.values().max();
        last.is_none_or(|last| match &self.compacted {
            Some(log) => log.has_consumed(last.get()),
            None => self.read.contains_key(last),
        })
    }

    fn read_count(&self) -> usize {
        let compacted = self.compacted.as_ref();
        compacted.map_or(self.read.len(), CompactedLog::consumed)
    }
}

/// Everything that was observed in a run.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) partitions: BTreeMap<PartitionId, PartitionHistory>,
    /// The end of the records that each replica has reported as both committed and durable, with
    /// the process instance that reported it.
    pub(crate) promised: BTreeMap<(usize, PartitionId), (u64, Offset)>,
    /// The partition that the last rollback of logs affects, unless it affects all.
    pub(crate) rolled_back: Option<PartitionId>,
    /// Each node whose logs were rolled back, with that partition.
    pub(crate) rollbacks: Vec<(usize, Option<PartitionId>)>,
    /// Set if the node may not notice that rollback.
    pub(crate) recent_copy: Option<RecentCopy>,
    pub(crate) queue: crate::queue_history::QueueHistory,
    pub(crate) transactions: TransactionHistory,
    pub(crate) groups: BTreeMap<GroupId, GroupHistory>,
    /// The hash of all groups at each index, and the last observation of each node: process
    /// instance, index and hash.
    pub(crate) group_states: BTreeMap<u64, u64>,
    pub(crate) group_hashes: BTreeMap<usize, (u64, (u64, u64))>,
    leaders: BTreeMap<(PartitionId, LeaderEpoch), BrokerId>,
    acting: BTreeMap<(PartitionId, LeaderEpoch), BrokerId>,
    records: BTreeMap<(PartitionId, i32), PartitionState>,
    /// The ISR of each partition epoch, as first reported by the metadata or a replica.
    in_sync: BTreeMap<(PartitionId, i32), Vec<BrokerId>>,
    /// The latest high watermark of the leader of each epoch.
    high_watermarks: BTreeMap<(PartitionId, LeaderEpoch), Offset>,
    hashes: BTreeMap<u64, u64>,
    producer_ids: BTreeSet<i64>,
    raft_leaders: BTreeMap<u64, usize>,
    highest_term: u64,
    /// Greatest index that any node has applied.
    pub(crate) applied: u64,
    /// Changes of leadership.
    pub(crate) leader_changes: u64,
    /// Changes of an ISR without a change of leader.
    pub(crate) isr_changes: u64,
    /// How many partition states had at most one replica in the ISR.
    pub(crate) shrunk_to_one: u64,
    /// How many partition states had no leader.
    pub(crate) leaderless: u64,
}

impl History {
    pub(crate) fn seen(&mut self, partition: PartitionId) -> &mut PartitionHistory {
        self.partitions.entry(partition).or_default()
    }

    pub(crate) fn acked(&self) -> usize {
        self.partitions.values().map(|seen| seen.acked.len()).sum()
    }

    pub(crate) fn read(&self) -> usize {
        self.partitions
            .values()
            .map(PartitionHistory::read_count)
            .sum()
    }

    /// A consumer read `value` at `offset`.
    pub(crate) fn on_read(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        value: Value,
    ) -> Result<(), String> {
        let seen = self.seen(partition);
        if !seen.sent.contains(&value) {
            return Err(format!("{partition} has {value:?} at {offset}: never sent"));
        }
        match seen.read.insert(offset, value) {
            Some(before) if before != value => Err(format!(
                "{partition} at {offset}: consumers have read {before:?} and {value:?}"
            )),
            _ => Ok(()),
        }
    }

    /// A node has applied metadata up to `index`, and its state has this hash.
    pub(crate) fn on_hash(&mut self, index: u64, hash: u64) -> Result<(), String> {
        self.applied = self.applied.max(index);
        let known = *self.hashes.entry(index).or_insert(hash);
        if known == hash {
            Ok(())
        } else {
            Err(format!("at index {index}: {known:016x} and {hash:016x}"))
        }
    }

    /// Records a term, and returns the highest term seen so far.
    pub(crate) fn highest_term(&mut self, term: u64) -> u64 {
        self.highest_term = self.highest_term.max(term);
        self.highest_term
    }

    /// A node leads the metadata group in this term.
    pub(crate) fn on_raft_leader(&mut self, term: u64, node: usize) -> Result<(), String> {
        let known = *self.raft_leaders.entry(term).or_insert(node);
        if known == node {
            Ok(())
        } else {
            Err(format!("term {term}: nodes {} and {}", known + 1, node + 1))
        }
    }

    /// Checks a partition state that a node holds. If no node had it before, returns the coverage
    /// marks that it hits.
    pub(crate) fn on_record(
        &mut self,
        record: &PartitionState,
    ) -> Result<Option<Vec<Mark>>, String> {
        if let Some(leader) = record.leader {
            let key = (record.id, record.leader_epoch);
            let known = *self.leaders.entry(key).or_insert(leader);
            if known != leader {
                return Err(format!("{key:?}: the metadata names {known} and {leader}"));
            }
            if !record.isr.contains(&leader) {
                return Err(format!("the leader is not in sync: {record:?}"));
            }
        }
        let key = (record.id, record.partition_epoch.get());
        if let Some(known) = self.records.get(&key) {
            return if known == record {
                Ok(None)
            } else {
                Err(format!(
                    "one partition epoch, two records: {known:?} and {record:?}"
                ))
            };
        }
        self.on_in_sync_set(key, &record.isr)?;
        if record.elr.iter().any(|broker| record.isr.contains(broker)) {
            return Err(format!("in sync and eligible at once: {record:?}"));
        }
        let mut marks = Vec::new();
        let earlier = self.records.range(..key).next_back();
        if let Some((_, earlier)) = earlier.filter(|((id, _), _)| *id == record.id) {
            if earlier.leader_epoch > record.leader_epoch {
                return Err(format!(
                    "the leader epoch falls: {earlier:?} and {record:?}"
                ));
            }
            if earlier.leader.is_none() && earlier.isr.is_empty() && record.leader.is_some() {
                marks.push(Mark::Recovered);
            }
            if earlier.isr.len() < record.isr.len() {
                marks.push(Mark::Joined);
            }
            if earlier.leader != record.leader {
                self.leader_changes += 1;
            } else if earlier.isr != record.isr {
                self.isr_changes += 1;
            }
        }
        if record.leader.is_some() && record.is_under_min_isr() {
            self.transactions.allow_expiry(record.id);
        }
        self.leaderless += u64::from(record.leader.is_none());
        self.shrunk_to_one += u64::from(record.isr.len() <= 1);
        for (holds, mark) in [
            (record.leader.is_none(), Mark::Leaderless),
            (record.isr.len() == 1, Mark::AloneInSync),
            (!record.elr.is_empty(), Mark::Eligible),
        ] {
            marks.extend(holds.then_some(mark));
        }
        self.records.insert(key, record.clone());
        Ok(Some(marks))
    }

    fn on_in_sync_set(&mut self, key: (PartitionId, i32), isr: &[BrokerId]) -> Result<(), String> {
        let known = self.in_sync.entry(key).or_insert_with(|| isr.to_vec());
        if known == isr {
            Ok(())
        } else {
            Err(format!("{key:?}: {known:?} and {isr:?} are in sync"))
        }
    }

    /// Checks the status that a replica on `broker` reports.
    pub(crate) fn on_status(
        &mut self,
        broker: BrokerId,
        status: &PartitionStatus,
    ) -> Result<(), (&'static str, String)> {
        let (partition, epoch) = (status.partition, status.leader_epoch);
        self.on_in_sync_set((partition, status.partition_epoch.get()), &status.isr)
            .map_err(|detail| ("in-sync sets change only through the metadata", detail))?;
        if status.role != ReplicaRole::Leader {
            return Ok(());
        }
        self.on_acting(partition, epoch, broker)
            .map_err(|detail| ("one leader per epoch", detail))?;
        let now = status.high_watermark;
        match self.high_watermarks.insert((partition, epoch), now) {
            Some(before) if now < before => Err((
                "a high watermark never goes back in its epoch",
                format!("{partition} epoch {epoch}: {before}, then {now}"),
            )),
            _ => Ok(()),
        }
    }

    /// A node acts as leader.
    fn on_acting(
        &mut self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        broker: BrokerId,
    ) -> Result<(), String> {
        let known = *self.acting.entry((partition, epoch)).or_insert(broker);
        if known == broker {
            Ok(())
        } else {
            Err(format!(
                "{partition} epoch {epoch}: {known} and {broker} both act as leader"
            ))
        }
    }

    /// A producer id was handed out.
    pub(crate) fn on_producer_id(&mut self, id: i64) -> Result<(), String> {
        if self.producer_ids.insert(id) {
            Ok(())
        } else {
            Err(format!("producer id {id} was handed out twice"))
        }
    }
}

/// Checks the final log of one partition against what the clients know.
pub(crate) fn check_log(
    partition: PartitionId,
    seen: &PartitionHistory,
    log: &[(Offset, Value)],
) -> Result<(), (&'static str, String)> {
    let mut positions: BTreeMap<Value, Offset> = BTreeMap::new();
    let mut last: BTreeMap<i64, i32> = BTreeMap::new();
    for (n, (offset, value)) in log.iter().enumerate() {
        if i64::try_from(n) != Ok(offset.get()) {
            return Err(("offsets are dense", format!("{partition}: {offset} at {n}")));
        }
        if !seen.sent.contains(value) {
            return Err((
                "no phantom record",
                format!("{partition} {offset}: {value:?}"),
            ));
        }
        if let Some(first) = positions.insert(*value, *offset) {
            let detail = format!("{partition}: {value:?} at {first} and {offset}");
            return Err(("no record twice", detail));
        }
        let expected = last.get(&value.producer).map_or(0, |last| last + 1);
        let in_order = if value.producer >= FIRST_NON_IDEMPOTENT_ID {
            value.sequence >= expected
        } else {
            value.sequence == expected
        };
        if !in_order {
            let detail = format!("{partition} {offset}: {value:?} where {expected} was due");
            return Err(("order per producer", detail));
        }
        last.insert(value.producer, value.sequence);
    }
    for (value, acked_at) in &seen.acked {
        match positions.get(value) {
            None => {
                let detail = format!(
                    "{partition}: {value:?} was acknowledged at {acked_at}; the log ends at {}",
                    log.len()
                );
                return Err(("no acknowledged record lost", detail));
            }
            Some(at) if at != acked_at => {
                let detail =
                    format!("{partition}: {value:?} acknowledged at {acked_at}, is at {at}");
                return Err(("an acknowledgement names the offset", detail));
            }
            Some(_) => {}
        }
    }
    let now: BTreeMap<Offset, Value> = log.iter().copied().collect();
    for (offset, value) in &seen.read {
        if now.get(offset) != Some(value) {
            let found = now.get(offset);
            let detail = format!("{partition} {offset}: read {value:?}, is {found:?}");
            return Err(("what was read stays", detail));
        }
    }
    Ok(())
}
