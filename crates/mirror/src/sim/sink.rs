//! A sink that keeps the contract of the trait, and no more.

use std::collections::BTreeMap;

use rivven_core_types::transaction::{Marker, Outcome, TransactionNumber};
use rivven_core_types::{
    BoxFuture, Bytes, LeaderEpoch, Offset, PartitionId, RecordBatch, TopicId, TopicName, UnixMillis,
};

use super::faults::{Faulty, require};
use super::log::{Log, base_of, end_of};
use crate::ports::cut::CutState;
use crate::ports::fact::{Fact, Facts};
use crate::ports::sink::{Append, LocalLog, Mirrors, Sink};
use crate::ports::source::Fetched;
use crate::ports::values::{Group, Rule, RuleKind, Topic};
use crate::ports::{Answers, MirrorError, Offsets};

const LOCAL_EPOCH: LeaderEpoch = LeaderEpoch::new(0);

#[derive(Debug, Default)]
struct Partition {
    log: Log,
    checkpoint: Bytes,
    set_aside: Vec<RecordBatch>,
    /// The start that the last append has asked for. A cut may hold it back.
    wanted_start: Offset,
    gap: Option<Offset>,
}

#[derive(Debug, Default)]
struct State {
    mirrors: Mirrors,
    partitions: BTreeMap<PartitionId, Partition>,
    groups: BTreeMap<String, Group>,
    rules: BTreeMap<(RuleKind, String), Rule>,
    /// The keys of the link's rules that an operator has deleted.
    revoked: Vec<String>,
    cut: CutState,
    facts: BTreeMap<Fact, u64>,
    cleaned: Vec<TopicId>,
    hides_cleanings: Option<TopicId>,
    refused_groups: Vec<String>,
}

impl State {
    fn linked(&mut self) -> Result<&mut Self, MirrorError> {
        require(self.mirrors.cut_over.is_none(), "the link has ended").map(|()| self)
    }

    fn partition(&mut self, id: PartitionId) -> Result<&mut Partition, MirrorError> {
        (self.partitions.get_mut(&id))
            .ok_or_else(|| MirrorError::new("the sink has no such partition"))
    }

    /// A partition that the link may change.
    fn mirror(&mut self, id: PartitionId) -> Result<&mut Partition, MirrorError> {
        let is_promoted = self.mirrors.promoted_ends.contains_key(&id);
        require(!is_promoted, "the topic has been promoted")?;
        self.linked()?.partition(id)
    }

    fn truncate(&mut self, id: PartitionId, end: Offset) -> Result<(), MirrorError> {
        let Partition {
            log,
            set_aside,
            wanted_start,
            ..
        } = self.mirror(id)?;
        *wanted_start = Offset::ZERO;
        set_aside.extend(log.truncate(end));
        if let Some(gap) = RecordBatch::gap(log.end, end) {
            log.push(gap.restamped(log.end, LOCAL_EPOCH));
        }
        Ok(())
    }

    /// Aborts the open transactions of these topics, and returns the ends that their logs had.
    fn take_over(
        &mut self,
        topics: &[TopicId],
        expected: &Offsets,
    ) -> Result<Offsets, MirrorError> {
        let partitions = self.linked()?.partitions.iter_mut();
        let logs = Vec::from_iter(partitions.filter(|(id, _)| topics.contains(&id.topic)));
        let ends: Offsets = logs.iter().map(|(id, p)| (**id, p.log.end)).collect();
        require(
            expected.iter().all(|(id, end)| ends.get(id) == Some(end)),
            "a log has changed",
        )?;
        for (_, Partition { log, .. }) in logs {
            for (producer, _) in log.open_transactions().into_values() {
                let abort = Marker::new(producer, TransactionNumber::new(0), Outcome::Abort);
                let abort = abort.to_batch(UnixMillis(0)).map_err(MirrorError::new)?;
                log.push(abort.restamped(log.end, LOCAL_EPOCH));
            }
        }
        Ok(ends)
    }

    fn promote(&mut self, expected: &Offsets) -> Result<Offsets, MirrorError> {
        let topics = Vec::from_iter(self.mirrors.topics.iter().map(|topic| topic.id));
        let mut ends = self.take_over(&topics, expected)?;
        ends.append(&mut self.mirrors.promoted_ends);
        self.mirrors.topics.append(&mut self.mirrors.promoted);
        Ok(self.mirrors.cut_over.insert(ends).clone())
    }
}

/// A sink in memory. It refuses the configs that begin with `confluent.`.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MemorySink(Faulty<State>);

impl MemorySink {
    /// From now on, loses this percentage of the requests and of the responses of [`Sink`]. An append
    /// may also fail after any of its batches.
    pub fn fail(&self, percent: u8, seed: u64) {
        self.0.fail(percent, seed);
    }

    /// Creates a topic that is no mirror.
    pub fn create_local_topic(&self, name: TopicName) {
        self.0.state().mirrors.other_topics.insert(name);
    }

    /// Creates or replaces a group, as local consumers would.
    pub fn put_group(&self, group: Group) {
        self.0.state().groups.insert(group.name.clone(), group);
    }

    /// Raises a log's start, as a local deletion would. Restart its copier afterwards.
    pub fn delete_records(&self, id: PartitionId, start: Offset) -> Result<(), MirrorError> {
        self.0.state().partition(id)?.log.trim(start);
        Ok(())
    }

    /// Deletes a rule, as an operator would.
    pub fn revoke(&self, key: &str) {
        let State { rules, revoked, .. } = &mut *self.0.state();
        let is_owned = rules
            .values()
            .any(|rule| rule.key == key && rule.is_mirrored);
        revoked.extend(is_owned.then(|| key.to_owned()));
        rules.retain(|(_, its), _| its != key);
    }

    /// Deletes a topic that was promoted alone, as an operator would.
    pub fn delete_promoted(&self, topic: TopicId) {
        let mut state = self.0.state();
        state.mirrors.promoted.retain(|it| it.id != topic);
        state
            .mirrors
            .promoted_ends
            .retain(|id, _| id.topic != topic);
        state.partitions.retain(|id, _| id.topic != topic);
    }

    #[cfg(test)]
    pub(crate) fn note_cleaning(&self, topic: TopicId) {
        self.0.state().cleaned.push(topic);
    }

    #[cfg(test)]
    pub(crate) fn delete_copy(&self, topic: TopicId) {
        let state = &mut *self.0.state();
        state.mirrors.topics.retain(|copy| copy.id != topic);
        state.partitions.retain(|id, _| id.topic != topic);
    }

    /// As a new replica does.
    #[cfg(test)]
    pub(crate) fn forget_cleanings(&self) {
        self.0.state().cleaned.clear();
    }

    /// As if the topic had no leader.
    #[cfg(test)]
    pub(crate) fn hide_cleanings(&self, topic: TopicId) {
        self.0.state().hides_cleanings = Some(topic);
    }

    #[cfg(test)]
    pub(crate) fn note_gap(&self, id: PartitionId, offset: Offset) {
        self.0.state().partition(id).unwrap().gap = Some(offset);
    }

    #[cfg(test)]
    pub(crate) fn refuse_group(&self, name: &str) {
        self.0.state().refused_groups.push(name.to_owned());
    }

    /// Returns a group's offset.
    pub fn committed(&self, group: &str, id: PartitionId) -> Option<Offset> {
        self.0.state().groups.get(group)?.offsets.get(&id).copied()
    }

    /// Returns the batches of a log, with its gaps. All have the leader epoch 0.
    pub fn batches(&self, id: PartitionId) -> Result<Vec<RecordBatch>, MirrorError> {
        Ok(self.0.state().partition(id)?.log.batches.clone())
    }

    /// Returns the batches that resyncs have removed from a log.
    pub fn set_aside(&self, id: PartitionId) -> Result<Vec<RecordBatch>, MirrorError> {
        Ok(self.0.state().partition(id)?.set_aside.clone())
    }
}

impl Sink for MemorySink {
    fn mirrors(&self) -> BoxFuture<'_, Result<Mirrors, MirrorError>> {
        self.0.call(|state| Ok(state.mirrors.clone()))
    }

    fn check_config(&self, key: &str, _: &str) -> Result<(), MirrorError> {
        require(!key.starts_with("confluent."), "the key is unknown")
    }

    fn put_topic(
        &self,
        cluster_id: String,
        topic: Topic,
    ) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(|state| {
            let State {
                mirrors,
                partitions,
                cut,
                ..
            } = state.linked()?;
            let has_name = |other: &Topic| other.name == topic.name && other.id != topic.id;
            let is_taken =
                mirrors.other_topics.contains(&topic.name) || mirrors.topics.iter().any(has_name);
            require(!is_taken, "another topic has this name")?;
            let is_new = mirrors.topics.iter().all(|other| other.id != topic.id);
            if is_new && matches!(cut, CutState::Stored(_)) {
                *cut = CutState::Awaited;
            }
            for id in topic.partition_ids() {
                if let CutState::Stored(cut) = cut
                    && !partitions.contains_key(&id)
                {
                    cut.logs.entry(id).or_default();
                }
                partitions.entry(id).or_default();
            }
            mirrors.cluster_id = Some(cluster_id);
            mirrors.topics.retain(|other| other.id != topic.id);
            mirrors.topics.push(topic);
            Ok(())
        })
    }

    fn logs(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<LocalLog>> {
        let requests = partitions.into_iter().map(|id| (id, ()));
        self.0.each(requests, |state, id, ()| {
            let Partition {
                log,
                checkpoint,
                gap,
                ..
            } = state.partition(id)?;
            let described = LocalLog::new(log.start, log.stable(), log.end, checkpoint.clone());
            Ok(LocalLog {
                gap: *gap,
                ..described
            })
        })
    }

    fn save(&self, checkpoints: BTreeMap<PartitionId, Bytes>) -> BoxFuture<'_, Answers<()>> {
        self.0.each(checkpoints, |state, id, checkpoint| {
            state.mirror(id)?.checkpoint = checkpoint;
            Ok(())
        })
    }

    fn append(&self, appends: BTreeMap<PartitionId, Append>) -> BoxFuture<'_, Answers<()>> {
        self.0.each(appends, |state, id, append| {
            let kept_from = match &state.cut {
                CutState::Stored(cut) => cut.logs.get(&id).map(|point| point.start),
                CutState::Awaited => Some(Offset::ZERO),
                CutState::Unavailable => None,
            };
            let Partition {
                log, wanted_start, ..
            } = state.mirror(id)?;
            let is_lost = append
                .batches
                .first()
                .is_some_and(|it| it.header().is_lost());
            require(
                !is_lost || log.open_transactions().is_empty(),
                "the lost offsets may have ended a transaction",
            )?;
            for batch in append.batches {
                require(
                    base_of(&batch) == log.end,
                    "the batch does not begin at the log end",
                )?;
                log.push(batch.restamped(log.end, LOCAL_EPOCH));
                self.0.chance()?;
            }
            require(append.start <= log.end, "the start lies beyond the log end")?;
            *wanted_start = append.start;
            log.trim(append.start.min(kept_from.unwrap_or(Offset::MAX)));
            Ok(())
        })
    }

    fn read(
        &self,
        id: PartitionId,
        offset: Offset,
        _: usize,
    ) -> BoxFuture<'_, Result<Fetched, MirrorError>> {
        self.0.call(move |state| {
            let log = &state.partition(id)?.log;
            let batch = log.batches.iter().find(|batch| end_of(batch) > offset);
            let bytes = batch.map(|batch| batch.bytes().clone());
            Ok(Fetched::new(log.start, log.end, bytes.unwrap_or_default()))
        })
    }

    fn truncate(&self, id: PartitionId, end: Offset) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(move |state| {
            state.truncate(id, end)?;
            if matches!(state.cut, CutState::Stored(_)) {
                state.cut = CutState::Awaited;
            }
            Ok(())
        })
    }

    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>, MirrorError>> {
        self.0
            .call(|state| Ok(state.groups.values().cloned().collect()))
    }

    fn commit(&self, groups: Vec<Group>) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(|state| {
            for group in groups {
                let here = state.linked()?.groups.entry(group.name.clone());
                let here = here.or_insert_with(|| group.clone());
                require(!here.has_members, "the group has members")?;
                here.metadata
                    .retain(|id, _| !group.offsets.contains_key(id));
                here.metadata.extend(group.metadata);
                here.committed_here.retain(|id| {
                    !group.offsets.contains_key(id) || group.committed_here.contains(id)
                });
                here.left_over
                    .retain(|id| !group.offsets.contains_key(id) || group.left_over.contains(id));
                here.emptied.retain(|id| !group.offsets.contains_key(id));
                here.finished_to
                    .retain(|id, _| !group.offsets.contains_key(id));
                here.configs.extend(group.configs);
                here.offsets.extend(group.offsets);
            }
            Ok(())
        })
    }

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>, MirrorError>> {
        self.0
            .call(|state| Ok(state.rules.values().cloned().collect()))
    }

    fn put_rule(&self, rule: Rule) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(|state| {
            state
                .linked()?
                .rules
                .insert((rule.kind, rule.key.clone()), rule);
            Ok(())
        })
    }

    fn has_created(&self, rule: &Rule) -> bool {
        let state = self.0.state();
        let here = state.rules.get(&(rule.kind, rule.key.clone()));
        here.is_some_and(|here| here.is_mirrored) || state.revoked.contains(&rule.key)
    }

    fn remove_rule(&self, rule: Rule) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(move |state| {
            state.linked()?.rules.remove(&(rule.kind, rule.key));
            Ok(())
        })
    }

    fn delete_offsets(&self, groups: Vec<Group>) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(move |state| {
            for group in groups {
                if let Some(here) = state.linked()?.groups.get_mut(&group.name) {
                    here.retain(|id| !group.offsets.contains_key(&id));
                }
            }
            Ok(())
        })
    }

    fn remove_group_configs(
        &self,
        group: String,
        keys: Vec<String>,
    ) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(move |state| {
            if let Some(here) = state.linked()?.groups.get_mut(&group) {
                here.configs.retain(|key, _| !keys.contains(key));
            }
            Ok(())
        })
    }

    fn has_cleaned(&self, topic: TopicId) -> BoxFuture<'_, Result<bool, MirrorError>> {
        self.0.call(move |state| {
            require(state.hides_cleanings != Some(topic), "it has no leader")?;
            Ok(state.cleaned.contains(&topic))
        })
    }

    fn check_group(&self, group: &Group) -> Result<(), MirrorError> {
        require(
            !self.0.state().refused_groups.contains(&group.name),
            "the group is refused",
        )
    }

    fn remember(&self, facts: Facts) -> BoxFuture<'_, Result<(), MirrorError>> {
        self.0.call(move |state| {
            for (fact, value) in facts {
                match value {
                    Some(value) => state.facts.insert(fact, value),
                    None => state.facts.remove(&fact),
                };
            }
            Ok(())
        })
    }

    fn recall(&self, fact: &Fact) -> Option<u64> {
        self.0.state().facts.get(fact).copied()
    }

    fn cut(&self) -> BoxFuture<'_, Result<CutState, MirrorError>> {
        self.0.call(|state| Ok(state.cut.clone()))
    }

    fn save_cut(&self, cut: CutState) -> BoxFuture<'_, Result<bool, MirrorError>> {
        self.0.call(move |state| {
            if let CutState::Stored(cut) = &cut {
                for (id, point) in &cut.logs {
                    if state.mirror(*id)?.log.start > point.start {
                        return Ok(false);
                    }
                }
                for (id, point) in &cut.logs {
                    state.mirror(*id)?.log.trim(point.start);
                }
            }
            if cut == CutState::Unavailable {
                for Partition {
                    log, wanted_start, ..
                } in state.linked()?.partitions.values_mut()
                {
                    log.trim(*wanted_start);
                }
            }
            state.linked()?.cut = cut;
            Ok(true)
        })
    }

    fn promote_at(&self, ends: Offsets) -> BoxFuture<'_, Result<Offsets, MirrorError>> {
        self.0.call(move |state| {
            for (id, end) in &ends {
                state.truncate(*id, *end)?;
            }
            state.promote(&ends)
        })
    }

    fn promote_topics(
        &self,
        topics: Vec<TopicId>,
        expected: Offsets,
    ) -> BoxFuture<'_, Result<Offsets, MirrorError>> {
        self.0.call(move |state| {
            let ends = state.take_over(&topics, &expected)?;
            let mirrors = &mut state.mirrors;
            for topic in mirrors
                .topics
                .extract_if(.., |topic| topics.contains(&topic.id))
            {
                mirrors.moved_topics.insert(topic.name.clone());
                mirrors.promoted.push(topic);
            }
            mirrors.promoted_ends.extend(&ends);
            if let CutState::Stored(cut) = &mut state.cut {
                cut.logs.retain(|id, _| !ends.contains_key(id));
                for group in &mut cut.groups {
                    group.retain(|id| !ends.contains_key(&id));
                }
            }
            Ok(ends)
        })
    }

    fn promote(&self, expected: Offsets) -> BoxFuture<'_, Result<Offsets, MirrorError>> {
        self.0.call(move |state| state.promote(&expected))
    }
}
