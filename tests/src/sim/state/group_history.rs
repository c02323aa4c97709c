//! The responses that the members of a consumer group have received, and the invariants over them.

use std::collections::{BTreeMap, BTreeSet};

use rivven_coordinator::consumer_groups::{Epoch, Group, GroupPhase, MemberId};
use rivven_core_types::{PartitionId, Term};

/// A group as its members have observed it.
#[derive(Debug, Default)]
pub(crate) struct GroupHistory {
    /// The owner of each partition in each epoch or generation.
    owners: BTreeMap<(PartitionId, Epoch), MemberId>,
    /// The running members and the partitions that each owns.
    pub(crate) members: BTreeMap<MemberId, BTreeSet<PartitionId>>,
    /// The greatest offset whose commit was acknowledged, and the greatest that was ever sent.
    acked: BTreeMap<PartitionId, i64>,
    sent: BTreeMap<PartitionId, i64>,
    epoch: Option<Epoch>,
    /// The Raft term of the latest coordinator whose state was checked.
    pub(crate) term: Term,
    /// How many partitions the last target covered.
    covered: usize,
}

impl GroupHistory {
    /// Records that a member owns these partitions in this epoch.
    pub(crate) fn on_owned(
        &mut self,
        member: &MemberId,
        epoch: Epoch,
        owned: &BTreeSet<PartitionId>,
    ) -> Result<(), String> {
        self.members.insert(member.clone(), owned.clone());
        for partition in owned {
            let key = (*partition, epoch);
            let known = self.owners.entry(key).or_insert_with(|| member.clone());
            if known != member {
                let epoch = epoch.get();
                return Err(format!("{partition} in {epoch}: {known:?} and {member:?}"));
            }
        }
        Ok(())
    }

    /// The next offset to commit. It is greater than any that any member has sent.
    pub(crate) fn next_offset(&mut self, partition: PartitionId) -> i64 {
        let sent = self.sent.entry(partition).or_insert(-1);
        *sent += 1;
        *sent
    }

    pub(crate) fn on_commit(&mut self, partition: PartitionId, offset: i64) {
        let acked = self.acked.entry(partition).or_insert(offset);
        *acked = offset.max(*acked);
    }

    /// The greatest acknowledged offset so far, or -1.
    pub(crate) fn acked(&self, partition: &PartitionId) -> i64 {
        self.acked.get(partition).copied().unwrap_or(-1)
    }

    /// Checks the offset that a read returned. `acked` was the greatest acknowledged offset when
    /// the read started.
    pub(crate) fn on_offset(
        &self,
        partition: PartitionId,
        acked: i64,
        found: i64,
    ) -> Result<(), String> {
        let sent = self.sent.get(&partition).copied().unwrap_or(-1);
        if (acked..=sent).contains(&found) {
            return Ok(());
        }
        Err(format!(
            "{partition}: {acked} was acknowledged and {sent} sent, found {found}"
        ))
    }

    /// Checks the coordinator's committed state of the group.
    pub(crate) fn on_state(&mut self, group: &Group) -> Result<(), String> {
        let epoch = group.epoch();
        if self.epoch.is_some_and(|before| epoch < before) {
            return Err(format!("the epoch fell from {:?} to {epoch:?}", self.epoch));
        }
        self.epoch = Some(epoch);
        let mut owners: BTreeMap<PartitionId, &MemberId> = BTreeMap::new();
        let members = group.consumer().into_iter();
        for member in members.flat_map(|consumer| consumer.members()) {
            for partition in member.assigned.iter().chain(member.revoking.iter()) {
                if let Some(other) = owners.insert(*partition, &member.id) {
                    return Err(format!("{partition}: {other:?} and {:?}", member.id));
                }
            }
        }
        Ok(())
    }

    /// Checks that an assigned partition stays assigned while the group has members. The run
    /// deletes none of its topics.
    pub(crate) fn on_target(&mut self, group: &Group) -> Result<(), String> {
        let planned = group
            .consumer()
            .filter(|c| c.target_epoch() == group.epoch() && c.member_count() > 0);
        if let Some(consumer) = planned {
            let covered = consumer.members().map(|m| m.target.iter().count()).sum();
            if covered < self.covered {
                let before = self.covered;
                return Err(format!("{covered} partitions are assigned, {before} were"));
            }
            self.covered = covered;
        }
        Ok(())
    }

    /// Whether the group consists of exactly the running members, and each partition has one owner
    /// that has received its assignment.
    pub(crate) fn is_settled(&self, group: &Group, partitions: &[PartitionId]) -> bool {
        let known: BTreeSet<&MemberId> = match (group.consumer(), group.classic()) {
            (Some(consumer), _) => consumer.members().map(|member| &member.id).collect(),
            (None, Some(classic)) => classic.members().map(|member| &member.id).collect(),
            (None, None) => BTreeSet::new(),
        };
        let mut owned: Vec<_> = self.members.values().flatten().copied().collect();
        owned.sort_unstable();
        let mut all = partitions.to_vec();
        all.sort_unstable();
        group.phase() == GroupPhase::Stable
            && known.into_iter().eq(self.members.keys())
            && owned == all
    }
}
