//! Membership changes as an application sees them: joins, suspicions, failures and departures.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use rivven_core_types::NodeName;

use crate::event::Event;
use crate::runtime::event_log::{Delivery, EventStream};
use crate::view::{Member, MemberState, MembershipView};

/// A change of another member. Each variant carries the member in its new state.
///
/// A member's events start with `Joined` and end with `Dead` or `Left`. If the member comes back,
/// they start again with `Joined`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The member is new, or is back after it was dead or had left.
    Joined(Member),
    /// The member failed a probe. It stays live until it refutes the suspicion or times out.
    Suspected(Member),
    /// The member refuted a suspicion.
    Recovered(Member),
    /// The member restarted before it was declared dead. Its address may have changed.
    Restarted(Member),
    /// The member changed its metadata.
    Updated(Member),
    /// The member did not refute a suspicion in time.
    Dead(Member),
    /// The member left gracefully.
    Left(Member),
}

impl MemberEvent {
    /// Returns the member that the event is about.
    pub const fn member(&self) -> &Member {
        match self {
            Self::Joined(member)
            | Self::Suspected(member)
            | Self::Recovered(member)
            | Self::Restarted(member)
            | Self::Updated(member)
            | Self::Dead(member)
            | Self::Left(member) => member,
        }
    }
}

impl fmt::Display for MemberEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::Joined(_) => "joined",
            Self::Suspected(_) => "is suspected",
            Self::Recovered(_) => "recovered",
            Self::Restarted(_) => "restarted",
            Self::Updated(_) => "changed its metadata",
            Self::Dead(_) => "is dead",
            Self::Left(_) => "left",
        };
        write!(f, "{} {what}", self.member().name())
    }
}

/// An ordered stream of [`MemberEvent`]s, from
/// [`Membership::member_events`](crate::Membership::member_events).
///
/// A slow reader never blocks the protocol. A reader that falls more than 1,024 protocol events
/// behind receives each member's net change instead of the intermediate steps, so a member list
/// built from the events stays correct.
#[derive(Debug)]
pub struct MemberEvents {
    stream: EventStream,
    /// The other live members, as of the last event in `ready`.
    live: BTreeMap<NodeName, Member>,
    ready: VecDeque<MemberEvent>,
}

impl MemberEvents {
    /// Wraps an unread stream, and takes its first snapshot now.
    pub(crate) fn new(stream: EventStream) -> Self {
        let mut events = Self {
            stream,
            live: BTreeMap::new(),
            ready: VecDeque::new(),
        };
        if let Some(snapshot) = events.stream.take() {
            events.apply(snapshot);
        }
        events
    }

    /// Waits for the next event. Returns `None` once the membership has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    fn apply(&mut self, delivery: Delivery) {
        // Protocol events carry only a name. The address and metadata come from the newest view.
        let view = self.stream.view();
        match delivery {
            Delivery::Resync(snapshot) => self.resync(&snapshot),
            Delivery::Event(Event::MemberChanged {
                name,
                state,
                boot_id,
                incarnation,
            }) => {
                if let Some(member) = view.get(&name).or_else(|| self.live.get(&name)) {
                    self.observe(Member {
                        state,
                        boot_id,
                        incarnation,
                        ..member.clone()
                    });
                }
            }
            Delivery::Event(Event::ProfileChanged { name }) => {
                if let (Some(known), Some(newest)) = (self.live.get(&name), view.get(&name)) {
                    self.observe(Member {
                        metadata: newest.metadata.clone(),
                        ..known.clone()
                    });
                }
            }
            // A node that raises its boot id forgets the members that it suspects.
            Delivery::Event(Event::MemberForgotten { name }) => {
                if let Some(member) = self.live.get(&name).cloned() {
                    let state = MemberState::Dead;
                    self.observe(Member { state, ..member });
                }
            }
            Delivery::Event(_) => {}
        }
    }

    fn resync(&mut self, view: &MembershipView) {
        // A member that is missing from the view died or left, and its entry has since expired.
        let forgotten = self.live.values().filter(|m| view.get(m.name()).is_none());
        let mut members: Vec<Member> = forgotten.cloned().collect();
        for member in &mut members {
            member.state = MemberState::Dead;
        }
        let others = view.members.iter().filter(|m| *m.name() != view.local);
        members.extend(others.cloned());
        for member in members {
            self.observe(member);
        }
    }

    /// Queues the events that lead from the member's last reported state to `member`.
    fn observe(&mut self, member: Member) {
        if !member.state.is_live() {
            if self.live.remove(member.name()).is_some() {
                self.ready.push_back(match member.state {
                    MemberState::Left => MemberEvent::Left(member),
                    _ => MemberEvent::Dead(member),
                });
            }
            return;
        }
        let before = self.live.insert(member.name().clone(), member.clone());
        let mut report = |event: fn(Member) -> MemberEvent| {
            self.ready.push_back(event(member.clone()));
        };
        let mut was = MemberState::Alive;
        match before {
            None => report(MemberEvent::Joined),
            Some(before) if before.boot_id != member.boot_id => report(MemberEvent::Restarted),
            Some(before) => {
                was = before.state;
                if before.metadata != member.metadata {
                    report(MemberEvent::Updated);
                }
            }
        }
        match (was, member.state) {
            (MemberState::Alive, MemberState::Suspect) => report(MemberEvent::Suspected),
            (MemberState::Suspect, MemberState::Alive) => report(MemberEvent::Recovered),
            _ => {}
        }
    }
}

impl Stream for MemberEvents {
    type Item = MemberEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberEvent>> {
        while self.ready.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_next(cx)) {
                Some(delivery) => self.apply(delivery),
                None => break,
            }
        }
        Poll::Ready(self.ready.pop_front())
    }
}
