//! Clients that come and go again and again: each time their partitions move, and move back. Such a
//! client is kept waiting when it joins, and nobody else: plans for the others go on without it. In a classic
//! group, where everybody has to take part in a round, it is told to try again instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{MonoTime, TopicName};

use crate::command::{ClassicMember, ClientInfo, Heartbeat};
use crate::ids::{InstanceId, MemberId};
use crate::state::{ConsumerGroup, ConsumerMember};

use super::requests::JoinRequest;

/// Leaves within [`MEMORY`] after which a client counts as flapping.
const FLAPS: u32 = 3;
/// How long such a client waits at first after its last leave; twice as long after each further one.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// How long a leave is remembered.
const MEMORY: Duration = Duration::from_secs(300);
/// Most clients of one group whose leaves are remembered.
const MAX_CLIENTS: usize = 1_024;

/// How often a client left, and when it did last.
#[derive(Debug, Clone, Copy)]
struct Leaves {
    count: u32,
    last: MonoTime,
    /// None of its members has joined since.
    away: bool,
}

impl Leaves {
    /// Until when the client waits, if it has left so often.
    fn wait_until(&self, now: MonoTime, max_delay: Duration) -> Option<MonoTime> {
        if self.count < FLAPS || now.since(self.last) >= MEMORY {
            return None;
        }
        let doubled = FIRST_DELAY * 2u32.saturating_pow((self.count - FLAPS).min(16));
        let until = self.last + doubled.min(max_delay);
        (until > now).then_some(until)
    }
}

/// What is remembered of a group's flapping clients.
#[derive(Debug, Default)]
pub(super) struct Flapping {
    leaves: BTreeMap<String, Leaves>,
    /// Members that have joined and are not planned for yet, until when.
    withheld: BTreeMap<MemberId, MonoTime>,
}

/// Who comes or goes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Who<'a> {
    /// As whom, if it has been one before.
    member: Option<&'a MemberId>,
    instance: Option<&'a InstanceId>,
    client: &'a ClientInfo,
}

impl<'a> From<&'a Heartbeat> for Who<'a> {
    fn from(beat: &'a Heartbeat) -> Self {
        Self {
            member: Some(&beat.member),
            instance: beat.instance.as_ref(),
            client: &beat.client,
        }
    }
}

impl<'a> From<&'a Arc<ConsumerMember>> for Who<'a> {
    fn from(member: &'a Arc<ConsumerMember>) -> Self {
        Self {
            member: Some(&member.id),
            instance: member.instance.as_ref(),
            client: &member.client,
        }
    }
}

impl<'a> From<&'a ClassicMember> for Who<'a> {
    fn from(member: &'a ClassicMember) -> Self {
        Self {
            member: Some(&member.id),
            instance: member.instance.as_ref(),
            client: &member.client,
        }
    }
}

impl<'a> From<&'a JoinRequest> for Who<'a> {
    fn from(join: &'a JoinRequest) -> Self {
        Self {
            member: join.member.as_ref(),
            instance: join.instance.as_ref(),
            client: &join.client,
        }
    }
}

impl Who<'_> {
    /// A client is known by its static id, else by its client id and host.
    fn key(&self) -> String {
        self.instance.map_or_else(
            || format!("{}@{}", self.client.id, self.client.host),
            ToString::to_string,
        )
    }

    /// Whether one of these members is the client's.
    pub(super) fn is_among<'m, M: Into<Who<'m>>>(&self, members: impl Iterator<Item = M>) -> bool {
        // Compared part by part: a large group is walked through.
        members.map(Into::into).any(|m| {
            m.instance == self.instance && (self.instance.is_some() || m.client == self.client)
        })
    }
}

/// The topics that a member names, sorted, and its pattern.
type Subscription<'a> = (&'a [TopicName], &'a str);

fn subscription(member: &ConsumerMember) -> Subscription<'_> {
    (&member.topics, &member.pattern)
}

/// Whether all that is wanted is also wanted by others.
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

    /// Remembers that a client left, or was silent for too long. One with several members leaves with the last
    /// of them: the restart of a host counts once. `members` are those that are left.
    pub(super) fn left<'m, M: Into<Who<'m>>>(
        &mut self,
        now: MonoTime,
        who: Who<'_>,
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

    /// A client is about to join: decides whether it waits. Called before the join is replicated, so that
    /// no plan can come between.
    pub(super) fn joins(
        &mut self,
        now: MonoTime,
        who: Who<'_>,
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
        // Several members that share a client id are restarted one after another: none of them flaps.
        if group.member(member).is_none() && !who.is_among(group.members()) {
            self.withheld.insert(member.clone(), until);
        }
    }

    /// Whether a client that wants to join the members of a classic group is to try again later.
    pub(super) fn refuses<'m>(
        &mut self,
        now: MonoTime,
        who: Who<'_>,
        mut members: impl Iterator<Item = &'m ClassicMember>,
        max_delay: Duration,
    ) -> bool {
        let Some(leaves) = self.leaves.get_mut(&who.key()) else {
            return false;
        };
        let mut members = members.by_ref().peekable();
        // Where nobody else is, it disturbs nobody.
        let waits = members.peek().is_some()
            && leaves.wait_until(now, max_delay).is_some()
            && !who.is_among(members);
        leaves.away = waits;
        waits
    }

    /// Whether the member has joined and waits.
    pub(super) fn withholds(&self, now: MonoTime, member: &MemberId) -> bool {
        self.withheld.get(member).is_some_and(|until| *until > now)
    }

    /// The members of the group that are not to be planned for, sorted, and until when the first of them waits.
    /// Whoever wants what nobody else reads is planned for: it disturbs nobody, and that would stand unread.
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
            .collect();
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
