//! The join barrier, which holds the JoinGroup requests of a classic rebalance until all members
//! have rejoined or the deadline passes.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, MonoTime};

use crate::command::ClassicMember;
use crate::coordinator::budget::Reservation;
use crate::coordinator::requests::{JoinRequest, Ticket};
use crate::ids::{InstanceId, MemberId};

#[derive(Debug)]
struct Joining {
    ticket: Ticket,
    order: usize,
    member: ClassicMember,
}

/// Collects the members of a classic group's next generation.
#[derive(Debug)]
pub(in crate::coordinator) struct Barrier {
    joined: BTreeMap<MemberId, Joining>,
    /// The static members among those that have joined.
    instances: BTreeMap<InstanceId, MemberId>,
    /// Members of the last generation that have not joined yet.
    expected: BTreeMap<MemberId, Share>,
    pub(in crate::coordinator) protocol_type: String,
    /// The barrier stays open at least until this time, so that a group's first members start
    /// together.
    pub(in crate::coordinator) earliest: MonoTime,
    /// The limit to which further joins can extend `earliest`.
    pub(in crate::coordinator) latest: MonoTime,
    /// The barrier completes at this time even if members are missing.
    pub(in crate::coordinator) deadline: MonoTime,
    /// When the last expected member joined.
    pub(in crate::coordinator) complete_since: Option<MonoTime>,
    /// The number of the proposal that commits the new generation, once the barrier has completed.
    pub(in crate::coordinator) proposing: Option<u64>,
    /// The supported assignors and encoded size, summed over joined and expected members.
    totals: Totals,
    order: usize,
    /// Counts the members against the state size limit until the new generation is applied.
    pub(in crate::coordinator) reservation: Reservation,
}

/// What the barrier tracks per member: its supported assignors and its encoded size.
#[derive(Debug, Clone)]
struct Share {
    /// The member's assignors, without any duplicates that the client sent.
    assignors: BTreeSet<String>,
    bytes: usize,
}

impl Share {
    fn of(member: &ClassicMember) -> Self {
        let names = member.protocols.iter().map(|(name, _)| name.clone());
        Self {
            assignors: names.gather(),
            bytes: member.bytes_in_a_round(),
        }
    }
}

/// The supported assignors and encoded size of a set of members.
#[derive(Debug, Default)]
struct Totals {
    /// The number of members that support each assignor.
    known: BTreeMap<String, usize>,
    bytes: usize,
}

impl Totals {
    fn add(&mut self, share: &Share) {
        self.bytes += share.bytes;
        for name in &share.assignors {
            match self.known.get_mut(name) {
                Some(count) => *count += 1,
                None => drop(self.known.insert(name.clone(), 1)),
            }
        }
    }

    fn remove(&mut self, share: &Share) {
        self.bytes -= share.bytes;
        for name in &share.assignors {
            match self.known.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.known.remove(name)),
            }
        }
    }
}

impl Barrier {
    pub(in crate::coordinator) fn new<'a>(
        protocol_type: String,
        members: impl Iterator<Item = &'a ClassicMember>,
        earliest: MonoTime,
        latest: MonoTime,
        deadline: MonoTime,
    ) -> Self {
        let mut totals = Totals::default();
        let mut expected = BTreeMap::new();
        for member in members {
            let share = Share::of(member);
            totals.add(&share);
            expected.insert(member.id.clone(), share);
        }
        Self {
            joined: BTreeMap::new(),
            instances: BTreeMap::new(),
            expected,
            protocol_type,
            earliest,
            latest,
            deadline,
            complete_since: None,
            proposing: None,
            totals,
            order: 0,
            reservation: Reservation::default(),
        }
    }

    /// Returns whether the member has joined.
    pub(in crate::coordinator) fn has(&self, member: &MemberId) -> bool {
        self.joined.contains_key(member)
    }

    /// Returns whether no member has joined and none is expected.
    pub(in crate::coordinator) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::coordinator) fn member_of(&self, instance: &InstanceId) -> Option<&MemberId> {
        self.instances.get(instance)
    }

    /// Iterates over the members of the last generation that have not joined yet.
    pub(in crate::coordinator) fn expected(&self) -> impl Iterator<Item = &MemberId> {
        self.expected.keys()
    }

    /// Stops waiting for a member.
    pub(in crate::coordinator) fn forget(&mut self, member: &MemberId) {
        if let Some(share) = self.expected.remove(member) {
            self.totals.remove(&share);
        }
    }

    /// Expects `new` in place of `old`, if `old` was expected.
    pub(in crate::coordinator) fn rename(&mut self, old: &MemberId, new: &ClassicMember) {
        if self.expected.contains_key(old) {
            self.forget(old);
            let share = Share::of(new);
            self.totals.add(&share);
            self.expected.insert(new.id.clone(), share);
        }
    }

    /// Stops waiting for the members for which `stays` returns false.
    pub(in crate::coordinator) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        let gone: Vec<MemberId> = self.expected().filter(|id| !stays(id)).cloned().collect();
        gone.iter().for_each(|id| self.forget(id));
    }

    /// Returns whether the joining member supports an assignor that all other joined and expected
    /// members support. Admitting it otherwise would break a working group. `member` is its
    /// previous id, if any.
    pub(in crate::coordinator) fn accepts(
        &self,
        member: Option<&MemberId>,
        request: &JoinRequest,
    ) -> bool {
        let before = self.share_of(member).map(|share| share.assignors);
        let others = self.len() - usize::from(before.is_some());
        let before = before.unwrap_or_default();
        others == 0
            || request.protocols.iter().any(|(name, _)| {
                let known = self.totals.known.get(name).copied().unwrap_or(0);
                known - usize::from(before.contains(name)) == others
            })
    }

    /// Returns the encoded size of all joined and expected members except `member`, in bytes.
    pub(in crate::coordinator) fn bytes_without(&self, member: Option<&MemberId>) -> usize {
        self.totals.bytes - self.share_of(member).map_or(0, |share| share.bytes)
    }

    fn share_of(&self, member: Option<&MemberId>) -> Option<Share> {
        // A member is either joined or expected.
        let joined = self.joined.get(member?).map(|j| Share::of(&j.member));
        joined.or_else(|| self.expected.get(member?).cloned())
    }

    /// Adds a member. Returns the ticket of its earlier JoinGroup request, if one was still
    /// waiting.
    pub(in crate::coordinator) fn add(
        &mut self,
        id: MemberId,
        ticket: Ticket,
        request: JoinRequest,
    ) -> Option<Ticket> {
        let before = self.remove(&id);
        self.forget(&id);
        self.order += 1;
        if let Some(instance) = &request.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        let joining = Joining {
            ticket,
            order: self.order,
            member: request.into_member(id.clone()),
        };
        self.totals.add(&Share::of(&joining.member));
        self.joined.insert(id, joining);
        before
    }

    /// Removes a member that has joined, and returns its ticket.
    pub(in crate::coordinator) fn remove(&mut self, id: &MemberId) -> Option<Ticket> {
        let gone = self.joined.remove(id)?;
        if let Some(instance) = &gone.member.instance {
            self.instances.remove(instance);
        }
        self.totals.remove(&Share::of(&gone.member));
        Some(gone.ticket)
    }

    /// Iterates over the members that have joined.
    pub(in crate::coordinator) fn members(&self) -> impl Iterator<Item = &ClassicMember> {
        self.joined.values().map(|j| &j.member)
    }

    /// Returns the number of joined and expected members.
    pub(in crate::coordinator) fn len(&self) -> usize {
        self.joined.len() + self.expected.len()
    }

    /// Returns the member that joined first.
    pub(in crate::coordinator) fn first(&self) -> Option<&MemberId> {
        let first = self.joined.values().min_by_key(|j| j.order)?;
        Some(&first.member.id)
    }

    /// Returns the longest rebalance timeout of the joined members, in milliseconds.
    pub(in crate::coordinator) fn rebalance_timeout_ms(&self) -> u32 {
        let longest = self.members().map(|m| m.rebalance_timeout_ms).max();
        longest.unwrap_or(0)
    }

    /// Returns the assignor that most members prefer among those that all members support.
    pub(in crate::coordinator) fn choose(&self, all: &[&ClassicMember]) -> Option<String> {
        let knows = |m: &ClassicMember, name: &str| m.protocols.iter().any(|(n, _)| n == name);
        let common = |name: &str| all.iter().all(|m| knows(m, name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let names = self.totals.known.keys().map(String::as_str);
        let candidates: BTreeSet<&str> = names.filter(|n| common(n)).gather();
        for member in all {
            let mut known = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(first) = known.find(|name| candidates.contains(name)) {
                *votes.entry(first).or_insert(0) += 1;
            }
        }
        let chosen = votes.into_iter().rev().max_by_key(|(_, votes)| *votes);
        chosen.map(|(name, _)| name.to_owned())
    }

    /// Returns the ticket and id of each joined member.
    pub(in crate::coordinator) fn into_joined(self) -> Vec<(Ticket, MemberId)> {
        let joined = self.joined.into_iter();
        joined.map(|(id, j)| (j.ticket, id)).collect()
    }

    pub(in crate::coordinator) fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.joined.into_values().map(|j| j.ticket)
    }
}
