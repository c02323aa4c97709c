//! The join barrier of a classic group: who has joined, for whom it waits, and until when.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::MonoTime;

use super::budget::Reservation;
use super::requests::{JoinRequest, Ticket};
use crate::command::ClassicMember;
use crate::ids::{InstanceId, MemberId};

#[derive(Debug)]
struct Joining {
    ticket: Ticket,
    order: usize,
    member: ClassicMember,
}

/// A barrier.
#[derive(Debug)]
pub(super) struct Barrier {
    joined: BTreeMap<MemberId, Joining>,
    /// The static members among them.
    instances: BTreeMap<InstanceId, MemberId>,
    /// Members of the last generation that have not joined yet.
    expected: BTreeMap<MemberId, Share>,
    pub(super) protocol_type: String,
    /// It does not end before, so that the first members of a group start together.
    pub(super) earliest: MonoTime,
    /// What further joins may extend `earliest` to.
    pub(super) latest: MonoTime,
    /// It ends then, whoever is missing.
    pub(super) deadline: MonoTime,
    /// Since when nobody is expected any more.
    pub(super) complete_since: Option<MonoTime>,
    /// Its end is on its way into the log, as the round of this number.
    pub(super) proposing: Option<u64>,
    /// Of the joined and the expected.
    totals: Totals,
    order: usize,
    /// Counts the members against the state limit until the round is applied.
    pub(super) reservation: Reservation,
}

/// What a member adds to a round.
#[derive(Debug, Clone)]
struct Share {
    /// Each once, whatever the client says.
    assignors: BTreeSet<String>,
    bytes: usize,
}

impl Share {
    fn of(member: &ClassicMember) -> Self {
        let names = member.protocols.iter().map(|(name, _)| name.clone());
        Self {
            assignors: names.collect(),
            bytes: member.bytes_in_a_round(),
        }
    }
}

/// The sum of shares.
#[derive(Debug, Default)]
struct Totals {
    /// How many know each assignor.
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
    pub(super) fn new<'a>(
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

    /// Whether the member has joined.
    pub(super) fn has(&self, member: &MemberId) -> bool {
        self.joined.contains_key(member)
    }

    /// Whether nobody has joined and nobody is expected to.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn member_of(&self, instance: &InstanceId) -> Option<&MemberId> {
        self.instances.get(instance)
    }

    /// The members of the last generation that have not joined yet.
    pub(super) fn expected(&self) -> impl Iterator<Item = &MemberId> {
        self.expected.keys()
    }

    /// Waits for a member no longer.
    pub(super) fn forget(&mut self, member: &MemberId) {
        if let Some(share) = self.expected.remove(member) {
            self.totals.remove(&share);
        }
    }

    /// A member is another one now; if it was waited for, the other one is.
    pub(super) fn rename(&mut self, old: &MemberId, new: &ClassicMember) {
        if self.expected.contains_key(old) {
            self.forget(old);
            let share = Share::of(new);
            self.totals.add(&share);
            self.expected.insert(new.id.clone(), share);
        }
    }

    /// Waits only for those of whom `stays` says that they are members still.
    pub(super) fn retain(&mut self, stays: impl Fn(&MemberId) -> bool) {
        let gone: Vec<MemberId> = self.expected().filter(|id| !stays(id)).cloned().collect();
        gone.iter().for_each(|id| self.forget(id));
    }

    /// Whether the member would have an assignor in common with all others, those that have not joined yet
    /// included: one that has none must not break up a group that works. `member` is who it was, if anybody.
    pub(super) fn accepts(&self, member: Option<&MemberId>, request: &JoinRequest) -> bool {
        let before = self.share_of(member).map(|share| share.assignors);
        let others = self.len() - usize::from(before.is_some());
        let before = before.unwrap_or_default();
        others == 0
            || request.protocols.iter().any(|(name, _)| {
                let known = self.totals.known.get(name).copied().unwrap_or(0);
                known - usize::from(before.contains(name)) == others
            })
    }

    /// The bytes of all in the round but this one.
    pub(super) fn bytes_without(&self, member: Option<&MemberId>) -> usize {
        self.totals.bytes - self.share_of(member).map_or(0, |share| share.bytes)
    }

    fn share_of(&self, member: Option<&MemberId>) -> Option<Share> {
        // A member is either joined or expected.
        let joined = self.joined.get(member?).map(|j| Share::of(&j.member));
        joined.or_else(|| self.expected.get(member?).cloned())
    }

    /// Takes a member in; returns the ticket of its earlier join, if it had one.
    pub(super) fn add(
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

    /// Takes a member out; returns its ticket.
    pub(super) fn remove(&mut self, id: &MemberId) -> Option<Ticket> {
        let gone = self.joined.remove(id)?;
        if let Some(instance) = &gone.member.instance {
            self.instances.remove(instance);
        }
        self.totals.remove(&Share::of(&gone.member));
        Some(gone.ticket)
    }

    /// The members as they joined.
    pub(super) fn members(&self) -> impl Iterator<Item = &ClassicMember> {
        self.joined.values().map(|j| &j.member)
    }

    /// How many have joined or are expected to.
    pub(super) fn len(&self) -> usize {
        self.joined.len() + self.expected.len()
    }

    /// Who joined first.
    pub(super) fn first(&self) -> Option<&MemberId> {
        let first = self.joined.values().min_by_key(|j| j.order)?;
        Some(&first.member.id)
    }

    /// The longest time that any of the joined may take to rejoin, in milliseconds.
    pub(super) fn rebalance_timeout_ms(&self) -> u32 {
        let longest = self.members().map(|m| m.rebalance_timeout_ms).max();
        longest.unwrap_or(0)
    }

    /// The assignor that most prefer among those that all know.
    pub(super) fn choose(&self, all: &[&ClassicMember]) -> Option<String> {
        let knows = |m: &ClassicMember, name: &str| m.protocols.iter().any(|(n, _)| n == name);
        let common = |name: &str| all.iter().all(|m| knows(m, name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let names = self.totals.known.keys().map(String::as_str);
        let candidates: BTreeSet<&str> = names.filter(|n| common(n)).collect();
        for member in all {
            let mut known = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(first) = known.find(|name| candidates.contains(name)) {
                *votes.entry(first).or_insert(0) += 1;
            }
        }
        let chosen = votes.into_iter().rev().max_by_key(|(_, votes)| *votes);
        chosen.map(|(name, _)| name.to_owned())
    }

    /// The tickets with the members that they belong to.
    pub(super) fn into_joined(self) -> Vec<(Ticket, MemberId)> {
        let joined = self.joined.into_iter();
        joined.map(|(id, j)| (j.ticket, id)).collect()
    }

    pub(super) fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.joined.into_values().map(|j| j.ticket)
    }
}
