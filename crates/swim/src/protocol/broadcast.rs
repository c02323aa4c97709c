//! Admits this node's broadcasts, and sends the first copies without waiting for gossip.

use bytes::Bytes;

use crate::gossip::{put_update, retransmissions};
use crate::members::Members;
use crate::micros::Micros;
use crate::protocol::context::Context;
use crate::protocol::pace::Pace;
use crate::wire::message::{Message, put_event};

/// Maximum number of broadcasts that a node starts per second, and at once.
const PACE: Pace = Pace::new(250, 32);
/// Maximum number of first copies sent per second, and at once. A receiver drops a datagram that is
/// overtaken by one sent 64 later to any member, so longer bursts would not survive reordering.
const COPY_PACE: Pace = Pace::new(1_000, 32);

/// Paces this node's broadcasts.
#[derive(Debug)]
pub(crate) struct Broadcaster {
    broadcasts: Pace,
    copies: Pace,
    /// When the rate limits next allow a broadcast, if that time is still in the future.
    refilled_at: Micros,
}

impl Broadcaster {
    pub(crate) const fn new() -> Self {
        Self {
            broadcasts: PACE,
            copies: COPY_PACE,
            refilled_at: Micros::NEVER,
        }
    }

    /// Returns when a driver should retry the broadcasts that it holds back.
    pub(crate) const fn next_due(&self) -> Micros {
        self.refilled_at
    }

    pub(crate) fn step(&mut self, now: Micros) {
        if self.refilled_at <= now {
            self.refilled_at = Micros::NEVER;
        }
    }

    pub(crate) fn is_ready(&self, now: Micros, members: &Members) -> bool {
        has_audience(members) && members.gossip().events.has_room() && self.ready_at(members) <= now
    }

    fn ready_at(&self, members: &Members) -> Micros {
        let copies_at = self.copies.ready_at(fanout(members));
        copies_at.max(self.broadcasts.ready_at(1))
    }

    /// Queues the event for gossip, and sends it to as many distinct members as gossip will. In a
    /// small cluster those are all members. The caller has checked [`Self::is_ready`].
    pub(crate) fn send(&mut self, cx: &mut Context<'_>, payload: &Bytes) {
        let origin = cx.members.local().profile().endpoint;
        let events = &mut cx.members.gossip_mut().events;
        let Some(seq) = events.broadcast(origin, payload.clone()) else {
            return;
        };
        let fanout = fanout(cx.members);
        self.broadcasts.take(cx.now, 1);
        self.copies.take(cx.now, fanout);
        self.refilled_at = self.ready_at(cx.members);
        self.step(cx.now);
        let mut event = Vec::new();
        put_event(&mut event, origin, seq, payload);
        let mut chosen = Vec::with_capacity(fanout);
        while chosen.len() < fanout
            && let Some(slot) = cx.random_live(&chosen)
            && let Some(outgoing) = cx.to_member(slot)
        {
            chosen.push(slot);
            let mut bytes = cx.envelope.begin(&outgoing.binding);
            let digest = cx.table().digest();
            Message::Gossip { digest }.put(&mut bytes, false);
            // A receiver ignores the event unless it knows this node, which may just have joined.
            let end = cx.envelope.body_end() - event.len();
            put_update(&mut bytes, end, &cx.members.local().update(true));
            bytes.extend_from_slice(&event);
            cx.finish(&outgoing, bytes);
        }
    }
}

fn fanout(members: &Members) -> usize {
    usize::from(retransmissions(members.table())).min(members.table().live())
}

/// Returns whether another live member would accept this node's datagrams.
pub(crate) fn has_audience(members: &Members) -> bool {
    members.table().live() > 0 && members.local().is_member()
}
