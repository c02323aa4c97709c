//! User events: small application messages, gossiped to every member and delivered at most once.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::wire::message::put_event;
use crate::wire::profile::{Endpoint, MemberId};
use crate::wire::replay::Window;

/// Maximum number of events being gossiped at once. A new event evicts the oldest.
const MAX_PENDING: usize = 64;

#[derive(Debug)]
struct Pending {
    origin: Endpoint,
    seq: u32,
    payload: Bytes,
    transmits: u16,
}

/// The events being gossiped, and the record of those already received.
#[derive(Debug, Default)]
pub(crate) struct UserEvents {
    pending: VecDeque<Pending>,
    /// The event sequence numbers already received, per originating member. An entry is removed
    /// only with its member, whose events would otherwise circulate again.
    seen: BTreeMap<MemberId, Window>,
    next_seq: u32,
}

impl UserEvents {
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Queues an event of this node, which is `origin`.
    pub(crate) fn broadcast(&mut self, origin: Endpoint, payload: Bytes) {
        self.next_seq = self.next_seq.saturating_add(1);
        self.queue(origin, self.next_seq, payload);
    }

    /// Queues another member's event and returns its payload, unless it was received before.
    pub(crate) fn receive(&mut self, origin: Endpoint, seq: u32, payload: &[u8]) -> Option<Bytes> {
        if !self.note(origin, seq) {
            return None;
        }
        let payload = Bytes::copy_from_slice(payload);
        self.queue(origin, seq, payload.clone());
        Some(payload)
    }

    fn queue(&mut self, origin: Endpoint, seq: u32, payload: Bytes) {
        if self.pending.len() >= MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back(Pending {
            origin,
            seq,
            payload,
            transmits: 0,
        });
    }

    /// Records an event, and returns whether it is new.
    fn note(&mut self, origin: Endpoint, seq: u32) -> bool {
        let window = self.seen.entry(origin.id).or_default();
        if origin.boot_id < window.boot_id {
            return false;
        }
        if origin.boot_id > window.boot_id {
            *window = Window::for_boot_id(origin.boot_id);
        }
        // Sequence numbers start at 1, because a new window's highest number is zero.
        window.note(u64::from(seq))
    }

    /// Forgets which events were received from a removed member.
    pub(crate) fn forget(&mut self, id: MemberId) {
        self.seen.remove(&id);
    }

    /// Appends events to `bytes` up to a length of `end`, least transmitted first. An event is
    /// dropped after `limit` transmissions.
    pub(crate) fn pick(&mut self, limit: u16, bytes: &mut Vec<u8>, end: usize) {
        let mut order: Vec<&mut Pending> = self.pending.iter_mut().collect();
        order.sort_by_key(|pending| pending.transmits);
        for pending in order {
            let mark = bytes.len();
            put_event(bytes, pending.origin, pending.seq, &pending.payload);
            if bytes.len() > end {
                bytes.truncate(mark);
            } else {
                pending.transmits += 1;
            }
        }
        self.pending.retain(|pending| pending.transmits < limit);
    }
}
