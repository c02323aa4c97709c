//! Announces this node's departure until a few members acknowledge it.

use std::collections::BTreeSet;

use crate::event::Event;
use crate::gossip::outbox::Class;
use crate::micros::Micros;
use crate::protocol::context::Context;
use crate::table::registry::Slot;
use crate::wire::profile::MemberId;

/// Maximum number of rounds, half a period apart, in which a departure is announced.
const LEAVE_ROUNDS: u32 = 12;
/// Members notified of the departure in each round. They gossip it to the others.
const LEAVE_FANOUT: usize = 8;
/// Acknowledgements after which a departure is complete.
const LEAVE_ACKS: usize = 3;

/// A departure in progress.
#[derive(Debug)]
pub(crate) struct Departure {
    rounds_left: u32,
    next: Micros,
    acknowledged: BTreeSet<MemberId>,
}

impl Departure {
    pub(crate) const fn new(now: Micros) -> Self {
        Self {
            rounds_left: LEAVE_ROUNDS,
            next: now,
            acknowledged: BTreeSet::new(),
        }
    }

    pub(crate) const fn next_due(&self) -> Micros {
        self.next
    }

    pub(crate) fn on_ack(&mut self, sender: MemberId) {
        if self.acknowledged.len() < LEAVE_ACKS {
            self.acknowledged.insert(sender);
        }
    }

    /// Sends the next round if it is due. Returns whether the departure has finished.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>) -> bool {
        if self.next > cx.now {
            return false;
        }
        let (live, acknowledged) = (cx.table().live(), self.acknowledged.len());
        if acknowledged >= LEAVE_ACKS.min(live) || self.rounds_left == 0 {
            cx.emit(Event::LeaveFinished { acknowledged });
            return true;
        }
        self.rounds_left -= 1;
        self.next = cx.now + Micros(cx.interval().0 / 2);
        // Queue the departure again, so that it is the first update in every datagram.
        cx.members.gossip_mut().outbox.push(Slot::ME, Class::Leave);
        let mut notified = Vec::new();
        for _ in 0..LEAVE_FANOUT.min(live) {
            if let Some(slot) = cx.random_live(&notified) {
                notified.push(slot);
                cx.ping(slot);
            }
        }
        false
    }
}
