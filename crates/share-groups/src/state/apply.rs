//! Validates and applies operations. One that fails changes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use rivven_core_types::{ApplyStop, CommittedEntry, LeaderEpoch, PartitionId, TopicId};

use super::ShareState;
use crate::command::{self, Action, Command, OpResult, Reply, Start, Terms, VERSION};
use crate::counts::RecordCounts;
use crate::error::ShareError;
use crate::group::{Member, PartitionRecord, RECORD_BYTES, ShareGroup};
use crate::ports::GroupNames;
use crate::progress::Progress;

/// The maximum number of members in a group.
const MAX_MEMBERS: usize = 1_000;
/// New groups and partitions must leave 1/N of the size limit to those that exist.
const RESERVED_SHARE: u64 = 8;

impl ShareState {
    /// Whether a command is one of share groups, of this version or a later one.
    pub fn owns(command: &[u8]) -> bool {
        command.first().is_some_and(|first| *first >= VERSION)
    }

    /// Checks that this build can apply a command.
    pub fn check(command: &[u8]) -> Result<(), String> {
        command::decode::<Command>(command)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    /// Applies a committed command, and returns its encoded results.
    ///
    /// # Errors
    /// This build cannot decode the command. Nothing has changed.
    pub fn apply(
        &mut self,
        entry: &CommittedEntry,
        names: &mut dyn GroupNames,
    ) -> Result<Bytes, ApplyStop> {
        let Command { terms, ops }: Command =
            command::decode(&entry.command).map_err(|error| ApplyStop {
                index: entry.index,
                reason: error.to_string(),
            })?;
        let results = ops
            .into_iter()
            .map(|(id, action)| self.act(&id, action, terms, names));
        let results: Vec<OpResult> = results.collect();
        self.applied = entry.index;
        Ok(command::encode(&results).unwrap_or_default())
    }

    fn act(
        &mut self,
        id: &str,
        action: Action,
        terms: Terms,
        names: &mut dyn GroupNames,
    ) -> OpResult {
        let mut reply = Reply::default();
        match action {
            Action::Join(member) => self.join(id, member, terms, names)?,
            Action::Leave(member) => {
                let group = self.group(id).filter(|g| g.members.contains_key(&member));
                group.ok_or(ShareError::UnknownMember)?;
                self.change_member(id, &member, None);
            }
            Action::Claim(partition, epoch) => {
                reply.claim = Some(self.claim(id, partition, epoch, terms)?);
            }
            Action::Write {
                partition,
                claim,
                sequence,
                progress,
            } => self.write(id, partition, (claim, sequence), progress, None)?,
            Action::WriteWithCounts {
                partition,
                claim,
                sequence,
                progress,
                counts,
            } => self.write(id, partition, (claim, sequence), progress, Some(counts))?,
            Action::Subscribe(topics) => {
                let known = self.group(id).ok_or(ShareError::GroupNotFound)?.clone();
                for (topic, count) in topics {
                    let count = known.topics.get(&topic).copied().unwrap_or(count);
                    self.set_topic(id, topic, Some(count));
                }
            }
            Action::Reset(offsets) => {
                let starts: Vec<Start> = offsets.iter().map(|&(p, at)| (p, at, None)).collect();
                self.reset(id, &starts, terms, names)?;
            }
            Action::ResetInEpochs(starts) => self.reset(id, &starts, terms, names)?,
            Action::Restore(all) => {
                let starts: Vec<Start> = all
                    .iter()
                    .map(|(partition, _)| (*partition, 0, None))
                    .collect();
                self.reset(id, &starts, terms, names)?;
                for (partition, progress) in all {
                    let new = PartitionRecord {
                        progress: Some(progress),
                        ..PartitionRecord::default()
                    };
                    self.set_record(id, partition, Some(new));
                }
            }
            Action::DeleteOffsets(topics) => {
                self.require_empty(id)?;
                let topics = BTreeSet::from_iter(topics);
                self.remove_partitions(id, &|topic| topics.contains(&topic));
            }
            Action::DeleteTopic(deleted) => self.remove_partitions(id, &|topic| topic == deleted),
            Action::Delete => {
                self.require_empty(id)?;
                self.remove_partitions(id, &|_| true);
                self.set_epoch(id, None);
                names.release(id);
            }
        }
        reply.is_full = self.admit(1, terms, false).is_err();
        Ok(reply)
    }

    fn write(
        &mut self,
        id: &str,
        partition: PartitionId,
        (claim, sequence): (u64, u64),
        progress: Progress,
        counts: Option<RecordCounts>,
    ) -> Result<(), ShareError> {
        let old = self.record(id, partition);
        let old = old.filter(|old| old.claim == Some(claim));
        let old = old.ok_or(ShareError::NotLeader)?;
        if sequence > old.sequence {
            let progress = Some(progress);
            let mut new = PartitionRecord {
                sequence,
                progress,
                ..*old
            };
            new.tally.since_claim = counts.unwrap_or(new.tally.since_claim);
            self.set_record(id, partition, Some(new));
        }
        Ok(())
    }

    fn join(
        &mut self,
        id: &str,
        member: Member,
        terms: Terms,
        names: &mut dyn GroupNames,
    ) -> Result<(), ShareError> {
        let group = self.group(id);
        let old = group.and_then(|group| group.members.get(&member.id));
        if old.is_none() && group.is_some_and(|group| group.members.size() >= MAX_MEMBERS) {
            return Err(ShareError::GroupMaxSize(MAX_MEMBERS));
        }
        // An empty group with progress always admits its first member, even at the size limit,
        // because only members can finish the records that fill the state.
        if group.is_none_or(|group| !group.members.is_empty() || group.partitions.is_empty()) {
            let growth = member.bytes().saturating_sub(old.map_or(0, Member::bytes));
            self.admit(growth, terms, group.is_none())?;
        }
        self.create(id, terms, names)?;
        self.change_member(id, &member.id.clone(), Some(member));
        Ok(())
    }

    fn change_member(&mut self, id: &str, member: &str, new: Option<Member>) {
        self.set_member(id, member, new);
        self.set_epoch(
            id,
            self.group(id).map(|group| group.epoch.saturating_add(1)),
        );
    }

    fn claim(
        &mut self,
        id: &str,
        partition: PartitionId,
        epoch: LeaderEpoch,
        terms: Terms,
    ) -> Result<u64, ShareError> {
        let group = self.group(id).ok_or(ShareError::GroupNotFound)?;
        let (old, leader) = (
            group.partitions.get(&partition),
            Some((terms.generation, epoch)),
        );
        match old {
            Some(old) if old.leader > leader => return Err(ShareError::NotLeader),
            Some(_) => {}
            // A late fetch must not bring back offsets that an operator has deleted.
            None if group.members.is_empty() => return Err(ShareError::UnknownMember),
            None => self.admit(RECORD_BYTES, terms, true)?,
        }
        let progress = old.and_then(|old| old.progress.clone());
        let tally = old.map(|old| old.tally.carried_over()).unwrap_or_default();
        self.claims += 1;
        let new = PartitionRecord {
            leader,
            claim: Some(self.claims),
            sequence: 0,
            progress,
            tally,
        };
        self.set_record(id, partition, Some(new));
        Ok(self.claims)
    }

    fn reset(
        &mut self,
        id: &str,
        starts: &[Start],
        terms: Terms,
        names: &mut dyn GroupNames,
    ) -> Result<(), ShareError> {
        if self.group(id).is_some() {
            self.require_empty(id)?;
        }
        let added = starts
            .iter()
            .filter(|(p, ..)| self.record(id, *p).is_none());
        self.admit(
            added.count() * (RECORD_BYTES + Progress::at(0).bytes()),
            terms,
            true,
        )?;
        self.create(id, terms, names)?;
        for &(partition, start, epoch) in starts {
            let mut progress = Progress::at(start);
            if let Some(epoch) = epoch {
                progress.anchor(epoch);
            }
            // Fence the leaders of earlier epochs. Their logs may lack the new start offset, and
            // they would move the group back.
            let leader = self.record(id, partition).and_then(|old| old.leader);
            let new = PartitionRecord {
                leader: leader.max(epoch.map(|epoch| (terms.generation, epoch))),
                progress: Some(progress),
                ..PartitionRecord::default()
            };
            self.set_record(id, partition, Some(new));
        }
        Ok(())
    }

    /// Creates the group unless it exists.
    fn create(
        &mut self,
        id: &str,
        terms: Terms,
        names: &mut dyn GroupNames,
    ) -> Result<(), ShareError> {
        if self.group(id).is_none() {
            self.admit(RECORD_BYTES + id.len(), terms, true)?;
            names
                .reserve(id)
                .then_some(())
                .ok_or(ShareError::OtherKind)?;
            self.set_epoch(id, Some(0));
        }
        Ok(())
    }

    fn require_empty(&self, id: &str) -> Result<(), ShareError> {
        let group = self.group(id).ok_or(ShareError::GroupNotFound)?;
        group
            .members
            .is_empty()
            .then_some(())
            .ok_or(ShareError::NonEmptyGroup)
    }

    fn remove_partitions(&mut self, id: &str, matches: &dyn Fn(TopicId) -> bool) {
        let ShareGroup {
            partitions, topics, ..
        } = self.group(id).cloned().unwrap_or_default();
        for topic in topics.keys().filter(|topic| matches(**topic)) {
            self.set_topic(id, *topic, None);
        }
        for partition in partitions.keys().filter(|p| matches(p.topic)) {
            self.set_record(id, *partition, None);
        }
    }

    pub(crate) fn admit(
        &self,
        growth: usize,
        terms: Terms,
        is_new: bool,
    ) -> Result<(), ShareError> {
        let reserved = if is_new {
            terms.max_bytes / RESERVED_SHARE
        } else {
            0
        };
        let total = ((self.size_bytes() + growth) as u64).saturating_add(terms.other_bytes);
        let fits = growth == 0 || total <= terms.max_bytes - reserved;
        fits.then_some(()).ok_or(ShareError::OverBudget)
    }
}
