//! Damping for flapping clients, which join and leave repeatedly and move partitions each time.
//!
//! Such a client waits for partitions when it joins, and target assignments omit it in the
//! meantime. In a classic group, every member takes part in each rebalance, so the client is told
//! to retry its join instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Gather as _, MonoTime, TopicName};

use crate::command::{ClassicMember, ClientInfo, Heartbeat};
use crate::ids::{InstanceId, MemberId};
use crate::state::{ConsumerGroup, ConsumerMember};

use super::requests::JoinRequest;

/// A client counts as flapping after this many leaves within [`MEMORY`].
const FLAPS: u32 = 3;
/// A flapping client's initial delay, measured from its last leave. It doubles with each further
/// leave.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// How long a leave is remembered.
const MEMORY: Duration = Duration::from_secs(300);
/// Maximum number of clients per group whose leaves are remembered.
const MAX_CLIENTS: usize = 1_024;

/// How often a client has left the group, and when it last did.
#[derive(Debug, Clone, Copy)]
struct Leaves {
    count: u32,
    last: MonoTime,
    /// Whether the client has stayed out of the group since it last left.
    away: bool,
}

impl Leaves {
    /// Returns the end of the client's delay, if it is flapping.
    fn wait_until(&self, now: MonoTime, max_delay: Duration) -> Option<MonoTime> {
        if self.count < FLAPS || now.since(self.last) >= MEMORY {
            return None;
        }
        let doubled = FIRST_DELAY * 2u32.saturating_pow((self.count - FLAPS).min(16));
        let until = self.last + doubled.min(max_delay);
        (until > now).then_some(until)
    }
}

/// The leave history of a group's clients.
#[derive(Debug, Default)]
pub(super) struct Flapping {
    leaves: BTreeMap<String, Leaves>,
    /// Members that have joined but are left out of target assignments, each with the end of its
    /// delay.
    withheld: BTreeMap<MemberId, MonoTime>,
}

/// The identity of a client that joins or leaves.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientIdentity<'a> {
    /// The client's member id, if it has one.
    member: Option<&'a MemberId>,
    instance: Option<&'a InstanceId>,
    client: &'a ClientInfo,
}

impl<'a> From<&'a Heartbeat> for ClientIdentity<'a> {
    fn from(beat: &'a Heartbeat) -> Self {
        Self {
            member: Some(&beat.member),
            instance: beat.instance.as_ref(),
            client: &beat.client,
        }
    }
}

impl<'a> From<&'a Arc<ConsumerMember>> for ClientIdentity<'a> {
    fn from(member: &'a Arc<ConsumerMember>) -> Self {
        Self {
            member: Some(&member.id),
            instance: member.instance.as_ref(),
            client: &member.client,
        }
    }
}

impl<'a> From<&'a ClassicMember> for ClientIdentity<'a> {
    fn from(member: &'a ClassicMember) -> Self {
        Self {
            member: Some(&member.id),
            instance: member.instance.as_ref(),
            client: &member.client,
        }
    }
}

impl<'a> From<&'a JoinRequest> for ClientIdentity<'a> {
    fn from(join: &'a JoinRequest) -> Self {
        Self {
            member: join.member.as_ref(),
            instance: join.instance.as_ref(),
            client: &join.client,
        }
    }
}

impl ClientIdentity<'_> {
    /// Identifies a client by its instance id, or else by its client id and host.
    fn key(&self) -> String {
        self.instance.map_or_else(
            || format!("{}@{}", self.client.id, self.client.host),
            ToString::to_string,
        )
    }

    /// Returns whether one of `members` belongs to this client.
    pub(super) fn is_among<'m, M: Into<ClientIdentity<'m>>>(
        &self,
        members: impl Iterator<Item = M>,
    ) -> bool {
        // Compare fields rather than keys, to avoid an allocation per member of a large group.
        members.map(Into::into).any(|m| {
            m.instance == self.instance && (self.instance.is_some() || m.client == self.client)
        })
    }
}

/// A member's sorted topic names and its pattern.
type Subscription<'a> = (&'a [TopicName], &'a str);

fn subscription(member: &ConsumerMember) -> Subscription<'_> {
    (&member.topics, &member.pattern)
}

/// Returns whether `others` include every topic of this subscription, and its pattern if it has
/// one.
fn is_read((topics, pattern): Subscription<'_>, others: &BTreeSet<Subscription<'_>>) -> bool {
    let named = |topic| others.iter().any(|(o, _)| o.binary_search(topic).is_ok());
    topics.iter().all(named) && (pattern.is_empty() || others.iter().any(|(_, o)| *o == pattern))
}

impl Flapping {
    pub(super) fn is_idle(&self) -> bool {
        self.leaves.is_empty() && self.withheld.is_empty()
    }

    pub(super) fn forget(&mut self, now: MonoTime) {
        self.leaves.retain(|_, l| now.since(l.last) < MEMORY);
        self.withheld.retain(|_, until| *until > now);
    }

    /// Records that a member left or its session expired. `members` are the remaining members.
    ///
    /// A client with several members leaves only with the last of them, so the restart of a host
    /// counts once.
    pub(super) fn left<'m, M: Into<ClientIdentity<'m>>>(
        &mut self,
        now: MonoTime,
        who: ClientIdentity<'_>,
        members: impl Iterator<Item = M>,
    ) {
        self.forget(now);
        if let Some(member) = who.member {
            self.withheld.remove(member);
        }
        let key = who.key();
        let known = self.leaves.get(&key);
        let is_counted = known.map_or(self.leaves.len() < MAX_CLIENTS, |l| !l.away);
        if !is_counted || who.is_among(members) {
            return;
        }
        let leaves = self.leaves.entry(key).or_insert(Leaves {
            count: 0,
            last: now,
            away: true,
        });
        leaves.count = leaves.count.saturating_add(1);
        (leaves.last, leaves.away) = (now, true);
    }

    /// Decides whether a joining client must wait for partitions. This runs before the join is
    /// replicated, so that no target assignment can include the member first.
    pub(super) fn joins(
        &mut self,
        now: MonoTime,
        who: ClientIdentity<'_>,
        group: Option<&ConsumerGroup>,
        max_delay: Duration,
    ) {
        let Some(leaves) = self.leaves.get_mut(&who.key()) else {
            return;
        };
        leaves.away = false;
        let until = leaves.wait_until(now, max_delay);
        let (Some(group), Some(member), Some(until)) = (group, who.member, until) else {
            return;
        };
        // If the client has other members in the group, this is a rolling restart rather than
        // flapping.
        if group.member(member).is_none() && !who.is_among(group.members()) {
            self.withheld.insert(member.clone(), until);
        }
    }

    /// Returns whether a joining classic client must retry later.
    pub(super) fn refuses<'m, M: Into<ClientIdentity<'m>>>(
        &mut self,
        now: MonoTime,
        who: ClientIdentity<'_>,
        mut members: impl Iterator<Item = M>,
        max_delay: Duration,
    ) -> bool {
        let Some(leaves) = self.leaves.get_mut(&who.key()) else {
            return false;
        };
        let mut members = members.by_ref().peekable();
        // A client that joins an empty group disturbs no other member.
        let waits = members.peek().is_some()
            && leaves.wait_until(now, max_delay).is_some()
            && !who.is_among(members);
        leaves.away = waits;
        waits
    }

    /// Returns whether the member has joined and is still delayed.
    pub(super) fn withholds(&self, now: MonoTime, member: &MemberId) -> bool {
        self.withheld.get(member).is_some_and(|until| *until > now)
    }

    /// Returns the sorted members to leave out of the next target assignment, and when the first of
    /// their delays ends.
    ///
    /// A member whose subscription no other member covers is assigned at once: that moves no
    /// partitions, and its topics would otherwise go unconsumed.
    pub(super) fn waiting(
        &mut self,
        now: MonoTime,
        group: &ConsumerGroup,
    ) -> Option<(Vec<MemberId>, MonoTime)> {
        self.withheld.retain(|_, until| *until > now);
        if self.withheld.is_empty() {
            return None;
        }
        let read: BTreeSet<Subscription<'_>> = group
            .members()
            .filter(|member| !self.withheld.contains_key(&member.id))
            .map(|member| subscription(member))
            .gather();
        self.withheld.retain(|member, _| {
            let member = group.member(member);
            member.is_none_or(|member| is_read(subscription(member), &read))
        });
        let present = self.withheld.iter();
        let present = present.filter(|(member, _)| group.member(member).is_some());
        let next = present.clone().map(|(_, until)| *until).min()?;
        let members: Vec<MemberId> = present.map(|(member, _)| member.clone()).collect();
        if members.len() >= group.member_count() {
            self.withheld.clear();
            return None;
        }
        Some((members, next))
    }
}
