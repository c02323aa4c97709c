//! Offsets that open transactions have staged (KIP-447).
//!
//! Of two writes to a partition's offset, the later one in the log wins, whenever their transactions
//! end. A write that takes effect therefore drops the partition's earlier staged offsets.

use std::ops::RangeInclusive;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use rivven_core_types::transaction::Outcome;
use rivven_core_types::{PartitionId, ProducerId, TopicId};

use super::group::{CommittedOffset, Group, Kind};
use super::{GroupsState, MAX_OFFSET_METADATA_BYTES};
use crate::command::{Committer, OffsetToCommit, OpResult};
use crate::digest::{self, RECORD_OVERHEAD_BYTES, Tally};
use crate::error::GroupError;
use crate::ids::GroupId;

/// An offset that becomes the committed one if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StagedOffset {
    pub(crate) partition: PartitionId,
    /// Orders the staged offsets of one partition.
    pub(crate) order: u64,
    pub(crate) producer: ProducerId,
    pub(crate) value: CommittedOffset,
}

impl StagedOffset {
    fn tally(&self, group: &GroupId) -> Tally {
        let mut tally = Tally::of(digest::Kind::StagedOffset, &(group, self));
        // Count the overhead twice, because a staged offset is stored in two maps.
        tally.bytes += RECORD_OVERHEAD_BYTES;
        tally
    }
}

/// A group's staged offsets. A producer has at most one for each partition.
#[derive(Debug, Clone)]
pub(super) struct Staged {
    offsets: RedBlackTreeMapSync<(PartitionId, u64), StagedOffset>,
    orders: RedBlackTreeMapSync<(ProducerId, PartitionId), u64>,
}

impl Default for Staged {
    fn default() -> Self {
        Self {
            offsets: RedBlackTreeMapSync::new_sync(),
            orders: RedBlackTreeMapSync::new_sync(),
        }
    }
}

const fn keys_of(partition: PartitionId) -> RangeInclusive<(PartitionId, u64)> {
    (partition, 0)..=(partition, u64::MAX)
}

impl Group {
    /// Returns whether an open transaction may still change the partition's committed offset.
    pub fn has_staged_offset(&self, partition: &PartitionId) -> bool {
        self.staged_offset_count() > 0
            && (self.staged.offsets.range(keys_of(*partition)).next()).is_some()
    }

    /// Iterates over the staged offsets, sorted by partition. A partition appears once for each
    /// producer that has staged an offset for it.
    pub fn staged_partitions(&self) -> impl Iterator<Item = (PartitionId, ProducerId)> {
        self.staged_offsets().map(|s| (s.partition, s.producer))
    }

    /// Returns the number of offsets that open transactions have staged.
    pub fn staged_offset_count(&self) -> usize {
        self.staged.offsets.size()
    }

    pub(crate) fn staged_offsets(&self) -> impl Iterator<Item = &StagedOffset> {
        self.staged.offsets.values()
    }

    /// Stores a staged offset in place of the producer's previous one. Returns `false`, and changes
    /// nothing, if its order is taken.
    pub(crate) fn put_staged(&mut self, staged: StagedOffset) -> bool {
        let (key, owner) = (
            (staged.partition, staged.order),
            (staged.producer, staged.partition),
        );
        if self.staged.offsets.contains_key(&key) {
            return false;
        }
        if let Some(order) = self.staged.orders.get(&owner) {
            self.remove_staged((staged.partition, *order));
        }
        self.tally = self.tally.plus(staged.tally(&self.id));
        self.staged.orders.insert_mut(owner, staged.order);
        self.staged.offsets.insert_mut(key, staged);
        true
    }

    fn remove_staged(&mut self, key: (PartitionId, u64)) {
        if let Some(old) = self.staged.offsets.get(&key) {
            self.tally = self.tally.minus(old.tally(&self.id));
            self.staged.orders.remove_mut(&(old.producer, key.0));
            self.staged.offsets.remove_mut(&key);
        }
    }

    fn discard_range(&mut self, keys: RangeInclusive<(PartitionId, u64)>) {
        if self.staged_offset_count() > 0 {
            let keys: Vec<_> = self.staged.offsets.range(keys).map(|(k, _)| *k).collect();
            for key in keys {
                self.remove_staged(key);
            }
        }
    }

    pub(super) fn discard_staged(&mut self, partition: PartitionId) {
        self.discard_range(keys_of(partition));
    }

    pub(super) fn discard_staged_of(&mut self, topic: TopicId) {
        let (first, last) = (
            PartitionId::new(topic, 0),
            PartitionId::new(topic, u32::MAX),
        );
        self.discard_range((first, 0)..=(last, u64::MAX));
    }

    /// Checks that the sender may stage these offsets, by Kafka's rules for TxnOffsetCommit.
    fn check_stager(&self, by: &Committer, offsets: &[OffsetToCommit]) -> OpResult {
        // Before version 3 the request names no member. Only the transactional id fences then.
        let is_anonymous = by.member.is_none() && by.instance.is_none();
        if by.epoch.get() < 0 && (is_anonymous || self.member_count() == 0) {
            return Ok(());
        }
        match (self.check_committer(by), &self.kind) {
            // The member has the new generation, and its transaction need not wait for SyncGroup.
            (Err(GroupError::RebalanceInProgress), _) => Ok(()),
            (Err(GroupError::StaleMemberEpoch), Kind::Consumer(consumer)) => {
                let partitions = offsets.iter().map(|offset| &offset.partition);
                let member = by.member.as_ref().ok_or(GroupError::UnknownMember)?;
                if consumer.has_owned_since(member, by.epoch, partitions) {
                    Ok(())
                } else {
                    Err(GroupError::IllegalGeneration)
                }
            }
            (checked, _) => checked,
        }
    }
}

impl GroupsState {
    /// Checks that the sender may stage these offsets in the group, which need not exist.
    pub(crate) fn check_stager(
        &self,
        id: &GroupId,
        by: &Committer,
        offsets: &[OffsetToCommit],
    ) -> OpResult {
        match self.group(id) {
            Some(group) => group.check_stager(by, offsets),
            None if by.epoch.get() < 0 => Ok(()),
            None => Err(GroupError::IllegalGeneration),
        }
    }

    /// Stages all offsets or none.
    pub(crate) fn stage(
        &mut self,
        producer: ProducerId,
        id: &GroupId,
        by: &Committer,
        offsets: Vec<OffsetToCommit>,
    ) -> OpResult {
        self.check_stager(id, by, &offsets)?;
        let too_long = |o: &OffsetToCommit| o.metadata.len() > MAX_OFFSET_METADATA_BYTES;
        if offsets.iter().any(too_long) {
            return Err(GroupError::MetadataTooLarge(MAX_OFFSET_METADATA_BYTES));
        }
        let mut group = self.group_or_new(id)?;
        for offset in offsets {
            let partition = offset.partition;
            let last = group.staged.offsets.range(keys_of(partition)).next_back();
            let order = last.map_or(0, |((_, order), _)| order.saturating_add(1));
            group.put_staged(StagedOffset {
                partition,
                order,
                producer,
                value: CommittedOffset {
                    offset: offset.offset,
                    leader_epoch: offset.leader_epoch,
                    committed_at: self.clock,
                    metadata: offset.metadata,
                },
            });
        }
        if by.member.is_some() {
            group.track_assignment_epochs();
        }
        self.put(group);
        Ok(())
    }

    /// Publishes or discards what the producer has staged in the group.
    pub(crate) fn resolve(&mut self, producer: ProducerId, id: &GroupId, outcome: Outcome) {
        let Some(before) = self.group(id) else {
            return;
        };
        let first = PartitionId::new(TopicId::from_bytes([0; 16]), 0);
        let own = before.staged.orders.range((producer, first)..);
        let own = own.take_while(|((owner, _), _)| *owner == producer);
        let mut group = before.clone();
        for ((_, partition), order) in own {
            let key = (*partition, *order);
            match before.staged.offsets.get(&key) {
                Some(staged) if outcome.is_commit() => {
                    group.put_offset(*partition, staged.value.clone());
                    group.discard_range((*partition, 0)..=key);
                }
                _ => group.remove_staged(key),
            }
        }
        self.put(group);
    }
}
