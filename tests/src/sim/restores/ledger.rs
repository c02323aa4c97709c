//! What clients have sent, and which of it the cluster must still have.
//!
//! A request without an acknowledgement may or may not take effect. A restore takes back the
//! acknowledgements that no surviving disk is known to hold. An audit then fixes what it has found.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{BrokerId, PartitionId, TopicName};

use crate::compacted::Broken;

/// The position of an event in the ledger.
pub(super) type Tick = u64;
/// The values that a `read_committed` consumer gets, by offset.
pub(super) type Visible = BTreeMap<i64, String>;

/// The value of [`Key::Topic`] while the topic exists.
pub(super) const EXISTS: Option<i64> = Some(1);

/// A value in the metadata or in the groups' state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Topic(TopicName),
    /// A topic's `retention.bytes`.
    Retention(TopicName),
    /// The committed offset of a partition.
    Offset(PartitionId),
}

#[derive(Debug)]
struct Change {
    value: Option<i64>,
    sent: Tick,
    acked: Option<Tick>,
}

/// A partition, as a client finds it in the metadata.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) topic: TopicName,
    pub(super) partition: PartitionId,
    pub(super) replicas: Vec<BrokerId>,
}

#[derive(Debug)]
struct Record {
    target: Target,
    transaction: Option<usize>,
    /// When it was acknowledged, and with which offset.
    acked: Option<(Tick, i64)>,
}

#[derive(Debug, Default)]
struct Transaction {
    is_commit_sent: bool,
    committed: Option<Tick>,
}

/// What a node's disk holds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Held {
    /// It has its share of everything that was acknowledged before this.
    pub(super) from: Tick,
    /// It has nothing that was sent after this.
    pub(super) until: Tick,
    /// Whether its share includes offsets and transactions, as a voter's does.
    pub(super) has_groups: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    now: Tick,
    /// When data last went back.
    restored: Tick,
    changes: BTreeMap<Key, Vec<Change>>,
    /// The records, by their unique values.
    records: BTreeMap<String, Record>,
    transactions: Vec<Transaction>,
    /// The producer ids in use, each with its transactional id.
    producers: BTreeMap<i64, Option<String>>,
    /// The first producer id that was issued although it was in use.
    reissued: Option<i64>,
    acked: usize,
    read: usize,
}

impl Ledger {
    pub(super) const fn tick(&mut self) -> Tick {
        self.now += 1;
        self.now
    }

    /// How many records were acknowledged, and how many were read.
    pub(super) const fn totals(&self) -> (usize, usize) {
        (self.acked, self.read)
    }

    pub(super) fn send_change(&mut self, key: &Key, value: Option<i64>) {
        let sent = self.tick();
        let changes = self.changes.entry(key.clone()).or_default();
        changes.push(Change {
            value,
            sent,
            acked: None,
        });
    }

    /// Acknowledges the last change of `key`.
    pub(super) fn ack_change(&mut self, key: &Key) {
        let now = self.tick();
        if let Some(change) = self.changes.get_mut(key).and_then(|all| all.last_mut()) {
            change.acked = Some(now);
        }
    }

    /// Returns the value of a new record.
    pub(super) fn send_record(&mut self, target: &Target, transaction: Option<usize>) -> String {
        let value = format!("r{}", self.tick());
        let record = Record {
            target: target.clone(),
            transaction,
            acked: None,
        };
        self.records.insert(value.clone(), record);
        value
    }

    pub(super) fn ack_record(&mut self, value: &str, offset: i64) {
        let now = self.tick();
        if let Some(record) = self.records.get_mut(value) {
            record.acked = Some((now, offset));
            self.acked += 1;
        }
    }

    /// Returns the number of a new transaction.
    pub(super) fn begin(&mut self) -> usize {
        self.transactions.push(Transaction::default());
        self.transactions.len() - 1
    }

    pub(super) fn send_commit(&mut self, transaction: usize) {
        self.transactions[transaction].is_commit_sent = true;
    }

    pub(super) fn ack_commit(&mut self, transaction: usize) {
        self.transactions[transaction].committed = Some(self.tick());
    }

    /// Notes an issued producer id. Only a transactional id may get the same one again.
    pub(super) fn on_producer_id(&mut self, id: i64, owner: Option<&str>) {
        let before = self.producers.insert(id, owner.map(str::to_owned));
        if before.is_some_and(|before| owner.is_none() || before.as_deref() != owner) {
            self.reissued.get_or_insert(id);
        }
    }

    /// Every partition that a record was sent to.
    pub(super) fn partitions(&self) -> BTreeSet<PartitionId> {
        let records = self.records.values();
        records.map(|record| record.target.partition).collect()
    }

    /// Continues from what `disks` hold. `intact` is the [`Held::from`] of a disk that has lost
    /// nothing, and `producers` are the ids in the logs.
    pub(super) fn go_back(
        &mut self,
        disks: &BTreeMap<BrokerId, Held>,
        intact: Tick,
        producers: &BTreeSet<i64>,
    ) {
        self.restored = self.tick();
        let newest = |holds: &dyn Fn(&BrokerId, &Held) -> bool| {
            let holders = disks.iter().filter(|(broker, held)| holds(broker, held));
            holders.map(|(_, held)| held.from).max().unwrap_or(0)
        };
        let (metadata, groups) = (newest(&|_, _| true), newest(&|_, held| held.has_groups));
        let until = disks.values().map(|held| held.until).max().unwrap_or(0);
        for (key, changes) in &mut self.changes {
            let kept = match key {
                Key::Topic(_) | Key::Retention(_) => metadata,
                Key::Offset(_) => groups,
            };
            changes.retain(|change| change.sent < until);
            for change in changes {
                change.acked = change.acked.filter(|at| *at < kept);
            }
        }
        for record in self.records.values_mut() {
            let kept = newest(&|broker, _| record.target.replicas.contains(broker));
            // A transaction whose marker is not in the log needs both the log and the coordinator.
            let has_outcome = record.transaction.is_none_or(|number| {
                let committed = self.transactions[number].committed;
                committed.is_some_and(|at| at < kept) || kept.min(groups) >= intact
            });
            record.acked = record.acked.filter(|(at, _)| *at < kept && has_outcome);
        }
        if metadata < intact {
            self.producers.retain(|id, _| producers.contains(id));
        }
    }

    /// Checks what a `read_committed` consumer has got from a partition.
    pub(super) fn on_read(&mut self, partition: PartitionId, read: &Visible) -> Result<(), Broken> {
        self.read += read.len();
        let mut seen = BTreeSet::new();
        for (offset, value) in read {
            let record = self.records.get(value);
            let record = record.filter(|record| record.target.partition == partition);
            let Some(record) = record.filter(|_| seen.insert(value)) else {
                let detail = format!("{value} at offset {offset}");
                return Err(("no record is invented or duplicated", detail));
            };
            if let Some(number) = record.transaction
                && !self.transactions[number].is_commit_sent
            {
                let detail = format!(
                    "{value} at offset {offset} of {} is in transaction {number}, which was never committed",
                    record.target.topic
                );
                return Err(("no aborted record is read", detail));
            }
        }
        Ok(())
    }

    const fn invariant_for(&self, acked: Tick) -> &'static str {
        if acked > self.restored {
            "nothing acknowledged after a restore is lost"
        } else {
            "what a backup or an intact replica holds survives"
        }
    }

    /// Checks the records against the logs of all partitions that exist.
    pub(super) fn check_records(
        &self,
        logs: &BTreeMap<PartitionId, Visible>,
    ) -> Result<(), Broken> {
        let lost = self.records.iter().filter_map(|(value, record)| {
            let (at, offset) = record.acked?;
            if let Some(number) = record.transaction {
                self.transactions[number].committed?;
            }
            let Target {
                topic, partition, ..
            } = &record.target;
            let found = match logs.get(partition) {
                Some(log) => log.get(&offset),
                None if self.may_be_deleted(topic) => return None,
                None => None,
            };
            let index = partition.index;
            let detail =
                || format!("{value} at offset {offset} of {topic}/{index}, which has {found:?}");
            (found != Some(value)).then(|| (at, detail()))
        });
        let lost: Vec<_> = lost.collect();
        lost.iter().min().map_or(Ok(()), |(at, first)| {
            let detail = format!("{} records are lost, first {first}", lost.len());
            Err((self.invariant_for(*at), detail))
        })
    }

    fn may_be_deleted(&self, topic: &TopicName) -> bool {
        let changes = self.changes.get(&Key::Topic(topic.clone()));
        changes.is_some_and(|changes| changes.iter().any(|change| change.value.is_none()))
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        self.changes.keys().cloned().collect()
    }

    /// Checks that `found` is the last acknowledged value of `key`, or one without a response.
    pub(super) fn check_value(&self, key: &Key, found: Option<i64>) -> Result<(), Broken> {
        let changes = self.changes.get(key).map(Vec::as_slice).unwrap_or_default();
        let last = changes.iter().rfind(|change| change.acked.is_some());
        let (expected, at) = last.map_or((None, None), |change| (change.value, change.acked));
        let is_pending = |change: &Change| change.acked.is_none() && change.value == found;
        if found == expected || changes.iter().any(is_pending) {
            return Ok(());
        }
        let detail = format!("{key:?} is {found:?} instead of {expected:?}");
        Err((self.invariant_for(at.unwrap_or(0)), detail))
    }

    pub(super) fn check_producer_ids(&self) -> Result<(), Broken> {
        self.reissued.map_or(Ok(()), |id| {
            let detail = format!("producer id {id} was issued again");
            Err(("no producer id is issued that a log holds", detail))
        })
    }

    /// From now on, the cluster must keep everything that an audit has found.
    pub(super) fn confirm(
        &mut self,
        values: BTreeMap<Key, Option<i64>>,
        logs: &BTreeMap<PartitionId, Visible>,
    ) {
        self.changes.clear();
        for (key, value) in values {
            self.send_change(&key, value);
            self.ack_change(&key);
        }
        let now = self.tick();
        for record in self.records.values_mut() {
            record.acked = None;
        }
        for (offset, value) in logs.values().flatten() {
            if let Some(record) = self.records.get_mut(value) {
                (record.acked, record.transaction) = (Some((now, *offset)), None);
            }
        }
    }
}
