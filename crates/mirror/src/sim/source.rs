//! A source that answers as Kafka does.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    BoxFuture, EpochEnd, LeaderEpoch, Offset, PartitionId, RecordBatch, TopicName,
};

use super::faults::{Faulty, require};
use super::log::{Log, end_of};
use crate::ports::cut::{Cut, CutPoint};
use crate::ports::source::{Bounds, Catalog, EpochQuery, Fetch, Fetched, Source};
use crate::ports::values::{Group, Rule, Topic};
use crate::ports::{Answers, MirrorError};

#[derive(Debug, Default)]
struct Partition {
    log: Log,
    leader_epoch: LeaderEpoch,
    /// The first offset of the current epoch.
    epoch_start: Offset,
    /// The earlier epochs that have written, with their first offsets.
    earlier: Vec<(LeaderEpoch, Offset)>,
}

impl Partition {
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let current = (self.leader_epoch, self.epoch_start);
        let mut end = self.log.end;
        for (known, start) in self.earlier.iter().copied().chain([current]).rev() {
            if known <= epoch {
                return (epoch <= self.leader_epoch).then_some(EpochEnd { epoch: known, end });
            }
            end = start.max(self.log.start);
            if start <= self.log.start {
                break;
            }
        }
        Some(EpochEnd { epoch, end })
    }
}

#[derive(Debug, Default)]
struct State {
    topics: BTreeMap<TopicName, Topic>,
    partitions: BTreeMap<PartitionId, Partition>,
    groups: BTreeMap<String, Group>,
    rules: Vec<Rule>,
    offers_cuts: bool,
    offline: BTreeSet<PartitionId>,
}

impl State {
    fn partition(&mut self, id: PartitionId) -> Result<&mut Partition, MirrorError> {
        let has = |topic: &Topic| topic.id == id.topic && id.index.get() < topic.partitions;
        require(
            self.topics.values().any(has),
            "the source has no such partition",
        )?;
        Ok(self.partitions.entry(id).or_default())
    }

    fn led_in(&mut self, id: PartitionId, epoch: LeaderEpoch) -> Result<&Partition, MirrorError> {
        require(!self.offline.contains(&id), "it has no leader")?;
        let partition = self.partition(id)?;
        require(partition.leader_epoch == epoch, "the leader has changed")?;
        Ok(partition)
    }
}

/// A cluster in memory. A method that names a partition fails if there is no such partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct MemorySource {
    cluster_id: String,
    inner: Faulty<State>,
}

impl MemorySource {
    /// Creates an empty cluster.
    pub fn new(cluster_id: impl Into<String>) -> Self {
        Self {
            cluster_id: cluster_id.into(),
            inner: Faulty::default(),
        }
    }

    /// From now on, loses this percentage of the requests and of the responses of [`Source`].
    pub fn fail(&self, percent: u8, seed: u64) {
        self.inner.fail(percent, seed);
    }

    /// Creates or changes a topic. With a new id, it replaces the topic of that name.
    pub fn put_topic(&self, topic: Topic) {
        self.inner.state().topics.insert(topic.name.clone(), topic);
    }

    /// Deletes a topic.
    pub fn delete_topic(&self, name: &TopicName) {
        self.inner.state().topics.remove(name);
    }

    /// Creates or replaces a group.
    pub fn put_group(&self, group: Group) {
        self.inner.state().groups.insert(group.name.clone(), group);
    }

    /// Deletes a group with its offsets.
    pub fn delete_group(&self, name: &str) {
        self.inner.state().groups.remove(name);
    }

    /// From now on, offers its state as a [`Cut`]. So end each transaction without an `await` between its
    /// markers and its offsets.
    pub fn offer_cuts(&self) {
        self.inner.state().offers_cuts = true;
    }

    /// Replaces all ACLs and quotas.
    pub fn set_rules(&self, rules: Vec<Rule>) {
        self.inner.state().rules = rules;
    }

    fn with<T>(
        &self,
        id: PartitionId,
        act: impl FnOnce(&mut Partition) -> T,
    ) -> Result<T, MirrorError> {
        self.inner.state().partition(id).map(act)
    }

    /// Appends a batch, and returns the new log end. [`crate::Marker::to_batch`] gives the batch that
    /// ends a transaction.
    pub fn produce(&self, id: PartitionId, batch: &RecordBatch) -> Result<Offset, MirrorError> {
        self.with(
            id,
            |Partition {
                 log, leader_epoch, ..
             }| {
                log.push(batch.restamped(log.end, *leader_epoch));
                log.end
            },
        )
    }

    /// Leaves these partitions without a leader, and gives all others theirs back.
    pub fn set_offline(&self, partitions: impl IntoIterator<Item = PartitionId>) {
        self.inner.state().offline = BTreeSet::from_iter(partitions);
    }

    /// Elects a leader that lacks the batches above `end`. With [`Offset::MAX`], the election is clean.
    pub fn elect(&self, id: PartitionId, end: Offset) -> Result<(), MirrorError> {
        self.with(id, |partition| {
            let (epoch, log) = (partition.leader_epoch, &mut partition.log);
            log.truncate(end.max(log.start));
            partition.earlier.push((epoch, partition.epoch_start));
            partition.earlier.retain(|(_, start)| *start < log.end);
            (partition.leader_epoch, partition.epoch_start) =
                (epoch.next().unwrap_or(epoch), log.end);
        })
    }

    /// Raises the log start. Beyond the log end, it raises that too.
    pub fn delete_records(&self, id: PartitionId, start: Offset) -> Result<(), MirrorError> {
        self.with(id, |partition| partition.log.trim(start))
    }

    /// Keeps only the batches for which `keeps` holds, and the last one.
    pub fn compact(
        &self,
        id: PartitionId,
        keeps: impl Fn(&RecordBatch) -> bool,
    ) -> Result<(), MirrorError> {
        self.with(id, |Partition { log, .. }| {
            log.batches
                .retain(|batch| end_of(batch) == log.end || keeps(batch));
        })
    }

    /// Removes the batches from `offset` on, and keeps the log's end. Some cleaners leave such a hole.
    pub fn remove_batches(&self, id: PartitionId, offset: Offset) -> Result<(), MirrorError> {
        self.with(id, |Partition { log, .. }| {
            log.batches.retain(|batch| end_of(batch) <= offset)
        })
    }

    /// Replaces the batch at `offset`, as a cleaner does that settles its transaction.
    #[cfg(test)]
    pub(crate) fn rewrite(&self, id: PartitionId, offset: Offset, new: &RecordBatch) {
        let replace = |partition: &mut Partition| {
            let batches = &mut partition.log.batches;
            let old = batches.iter_mut().find(|it| end_of(it) > offset).unwrap();
            *old = new.restamped(offset, old.header().epoch().unwrap());
        };
        self.with(id, replace).unwrap();
    }

    /// Elects a replica that has these batches, because its cleaner is behind.
    #[cfg(test)]
    pub(crate) fn elect_with(&self, id: PartitionId, batches: Vec<RecordBatch>) {
        let replace = |partition: &mut Partition| partition.log.batches = batches;
        self.with(id, replace).unwrap();
        self.elect(id, Offset::MAX).unwrap();
    }

    /// Returns the batches of a log.
    pub fn batches(&self, id: PartitionId) -> Result<Vec<RecordBatch>, MirrorError> {
        self.with(id, |partition| partition.log.batches.clone())
    }
}

impl Source for MemorySource {
    fn catalog(&self) -> BoxFuture<'_, Result<Catalog, MirrorError>> {
        self.inner.call(|state| {
            Ok(Catalog::new(
                &self.cluster_id,
                state.topics.values().cloned().collect(),
            ))
        })
    }

    fn bounds(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<Bounds>> {
        let requests = partitions.into_iter().map(|id| (id, ()));
        self.inner.each(requests, |state, id, ()| {
            require(!state.offline.contains(&id), "it has no leader")?;
            let Partition {
                log, leader_epoch, ..
            } = state.partition(id)?;
            Ok(Bounds::new(*leader_epoch, log.start, log.stable(), log.end))
        })
    }

    fn epoch_ends(&self, queries: Vec<EpochQuery>) -> BoxFuture<'_, Answers<Option<EpochEnd>>> {
        let requests = queries.into_iter().map(|query| (query.partition, query));
        self.inner.each(requests, |state, id, query| {
            Ok(state.led_in(id, query.leader_epoch)?.epoch_end(query.epoch))
        })
    }

    fn fetch(&self, fetches: Vec<Fetch>, max_bytes: usize) -> BoxFuture<'_, Answers<Fetched>> {
        let requests = fetches.into_iter().map(|fetch| (fetch.partition, fetch));
        let mut sent = 0;
        self.inner.each(requests, move |state, id, fetch| {
            let log = &state.led_in(id, fetch.leader_epoch)?.log;
            require(
                (log.start..=log.end).contains(&fetch.offset),
                "the offset is out of range",
            )?;
            let mut bytes = Vec::new();
            for batch in log.batches.iter().filter(|b| end_of(b) > fetch.offset) {
                let room = if sent == 0 {
                    usize::MAX
                } else {
                    max_bytes.saturating_sub(sent)
                };
                let part = &batch.bytes()[..batch.bytes().len().min(room)];
                bytes.extend_from_slice(part);
                sent += part.len();
            }
            Ok(Fetched::new(log.start, log.end, bytes.into()))
        })
    }

    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>, MirrorError>> {
        self.inner
            .call(|state| Ok(state.groups.values().cloned().collect()))
    }

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>, MirrorError>> {
        self.inner.call(|state| Ok(state.rules.clone()))
    }

    fn cut(&self) -> BoxFuture<'_, Result<Option<Cut>, MirrorError>> {
        if !self.inner.state().offers_cuts {
            return Box::pin(async { Ok(None) });
        }
        self.inner.call(|state| {
            let mut cut = Cut::default();
            for (id, Partition { log, .. }) in &state.partitions {
                cut.logs
                    .insert(*id, CutPoint::new(log.start, log.stable(), log.end));
            }
            cut.groups.extend(state.groups.values().cloned());
            Ok(Some(cut))
        })
    }
}
