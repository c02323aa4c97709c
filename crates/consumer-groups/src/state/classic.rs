//! The replicated state of a classic group: the members of the current generation.
//!
//! The JoinGroup requests of a rebalance in progress exist only on the coordinator. The resulting
//! generation is replicated before any client learns of it, so its number is never reused for
//! another rebalance. A coordinator that kept generations only in memory could not guarantee that.

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use rivven_core_types::UnixMillis;

use super::group::{Group, Kind};
use crate::command::{ClassicMember, ClassicRound};
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MemberId};

/// The members of a classic group's current generation.
#[derive(Debug, Clone)]
pub struct ClassicGroup {
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) leader: Option<MemberId>,
    /// Whether the group leader's assignment for this generation has been stored.
    pub(crate) settled: bool,
    /// Whether a member was removed, so that the others must rejoin.
    pub(crate) rejoin: bool,
    members: RedBlackTreeMapSync<MemberId, ClassicMember>,
    instances: RedBlackTreeMapSync<InstanceId, MemberId>,
}

impl ClassicGroup {
    pub(crate) fn new(
        protocol_type: String,
        protocol: String,
        leader: Option<MemberId>,
        settled: bool,
    ) -> Self {
        Self {
            protocol_type,
            protocol,
            leader,
            settled,
            rejoin: false,
            members: RedBlackTreeMapSync::new_sync(),
            instances: RedBlackTreeMapSync::new_sync(),
        }
    }

    /// Returns the group's protocol type, which is `consumer` for consumers.
    pub fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    /// Returns the chosen assignor.
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// Returns the group leader, which computes the assignment.
    pub const fn leader(&self) -> Option<&MemberId> {
        self.leader.as_ref()
    }

    /// Iterates over the members, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = &ClassicMember> {
        self.members.values()
    }

    /// Looks up a member by id.
    pub fn member(&self, id: &MemberId) -> Option<&ClassicMember> {
        self.members.get(id)
    }

    /// Looks up a static member by instance id.
    pub fn member_of(&self, instance: &InstanceId) -> Option<&ClassicMember> {
        self.instances.get(instance).and_then(|id| self.member(id))
    }

    /// Returns the number of members.
    pub fn member_count(&self) -> usize {
        self.members.size()
    }

    /// Returns whether one of a joining member's `protocols` (assignors) is supported by all other
    /// members. `before` is the member's previous id, if any.
    pub(crate) fn accepts(&self, before: Option<&MemberId>, protocols: &[(String, Bytes)]) -> bool {
        let knows = |m: &ClassicMember, name: &str| m.protocols.iter().any(|(n, _)| n == name);
        protocols.iter().any(|(name, _)| {
            let mut others = self.members().filter(|m| Some(&m.id) != before);
            others.all(|m| knows(m, name))
        })
    }

    /// Validates a request's member and instance ids, with Kafka's order of errors.
    pub(crate) fn check(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<&ClassicMember, GroupError> {
        if let Some(instance) = instance {
            match self.instances.get(instance) {
                None => return Err(GroupError::UnknownMember),
                Some(current) if current != member => return Err(GroupError::FencedInstance),
                Some(_) => {}
            }
        }
        self.members.get(member).ok_or(GroupError::UnknownMember)
    }

    fn put(&mut self, group: &GroupId, member: ClassicMember) -> Tally {
        let removed = self.take(group, &member.id);
        let added = Tally::of(digest::Kind::ClassicMember, &(group, &member));
        if let Some(instance) = &member.instance {
            self.instances
                .insert_mut(instance.clone(), member.id.clone());
        }
        self.members.insert_mut(member.id.clone(), member);
        added.minus(removed)
    }

    /// Removes a member. Returns its hash and size, for the caller to subtract from the group's.
    fn take(&mut self, group: &GroupId, id: &MemberId) -> Tally {
        let Some(old) = self.members.get(id) else {
            return Tally::default();
        };
        let tally = Tally::of(digest::Kind::ClassicMember, &(group, old));
        if let Some(instance) = &old.instance
            && self.instances.get(instance) == Some(id)
        {
            let instance = instance.clone();
            self.instances.remove_mut(&instance);
        }
        self.members.remove_mut(id);
        tally
    }
}

impl Group {
    /// Restores a member from a snapshot, or from a group of the consumer protocol.
    pub(crate) fn restore_classic(&mut self, member: ClassicMember) -> bool {
        let Kind::Classic(classic) = &mut self.kind else {
            return false;
        };
        let change = classic.put(&self.id, member);
        self.tally = self.tally.plus(change);
        true
    }

    fn classic_mut(&mut self) -> Result<(&GroupId, &mut ClassicGroup, &mut Tally), GroupError> {
        match &mut self.kind {
            Kind::Classic(classic) => Ok((&self.id, classic, &mut self.tally)),
            Kind::Simple | Kind::Consumer(_) => Err(GroupError::UnknownMember),
        }
    }

    /// Removes all members of a classic group, without starting a new generation.
    pub(super) fn clear_classic(&mut self) {
        if let Kind::Classic(classic) = &mut self.kind {
            let gone: Vec<MemberId> = classic.members.keys().cloned().collect();
            for id in gone {
                let tally = classic.take(&self.id, &id);
                self.tally = self.tally.minus(tally);
            }
        }
    }

    pub(crate) fn classic_round(
        &mut self,
        round: ClassicRound,
        at: UnixMillis,
    ) -> Result<(), GroupError> {
        if self.epoch != round.after {
            return Err(GroupError::Superseded);
        }
        if self.consumer().is_some_and(|c| c.member_count() > 0) {
            return Err(GroupError::OtherProtocol(self.id.clone()));
        }
        self.bump_epoch()?;
        self.clear_classic();
        let empty = round.members.is_empty();
        let leader = (!empty).then_some(round.leader);
        let mut classic = ClassicGroup::new(round.protocol_type, round.protocol, leader, empty);
        for member in round.members {
            let change = classic.put(&self.id, member);
            self.tally = self.tally.plus(change);
        }
        self.kind = Kind::Classic(classic);
        if empty {
            self.empty_since = at;
        }
        Ok(())
    }

    pub(crate) fn classic_sync(
        &mut self,
        generation: Epoch,
        assignments: Vec<(MemberId, Bytes)>,
    ) -> Result<(), GroupError> {
        if self.epoch != generation {
            return Err(GroupError::Superseded);
        }
        let (id, classic, tally) = self.classic_mut()?;
        if classic.settled {
            return Err(GroupError::Superseded);
        }
        for (member, assignment) in assignments {
            let Some(old) = classic.members.get(&member) else {
                continue;
            };
            let new = ClassicMember {
                assignment,
                ..old.clone()
            };
            *tally = tally.plus(classic.put(id, new));
        }
        classic.settled = true;
        Ok(())
    }

    pub(crate) fn classic_replace(
        &mut self,
        generation: Epoch,
        old: &MemberId,
        member: ClassicMember,
    ) -> Result<(), GroupError> {
        if self.epoch != generation {
            return Err(GroupError::Superseded);
        }
        let (id, classic, tally) = self.classic_mut()?;
        let Some(before) = classic.members.get(old) else {
            return Err(GroupError::Superseded);
        };
        let member = ClassicMember {
            assignment: before.assignment.clone(),
            ..member
        };
        *tally = tally.minus(classic.take(id, old));
        if classic.leader.as_ref() == Some(old) {
            classic.leader = Some(member.id.clone());
        }
        *tally = tally.plus(classic.put(id, member));
        Ok(())
    }

    /// Removes members. The others keep their generation until they rejoin. Removing the last
    /// member starts a new, empty generation.
    pub(crate) fn classic_remove(
        &mut self,
        members: &[MemberId],
        at: UnixMillis,
    ) -> Result<(), GroupError> {
        let (id, classic, tally) = self.classic_mut()?;
        let before = classic.member_count();
        for member in members {
            *tally = tally.minus(classic.take(id, member));
            if classic.leader.as_ref() == Some(member) {
                classic.leader = None;
            }
        }
        let left = classic.member_count();
        classic.rejoin |= left < before;
        if before > 0 && left == 0 {
            classic.settled = true;
            classic.rejoin = false;
            self.empty_since = at;
            self.bump_epoch()?;
        }
        Ok(())
    }
}
