//! User events: small application messages, gossiped to every member and delivered at most once.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::detector::Detector;
use crate::event::{DropReason, Event, Output};
use crate::table::registry::Slot;
use crate::wire::message::{MAX_EVENT_BYTES, put_event};
use crate::wire::profile::{Endpoint, MemberId};
use crate::wire::replay::Window;

/// Maximum number of events being gossiped at once. A new event evicts the oldest.
const MAX_PENDING: usize = 64;

#[derive(Debug)]
struct Pending {
    origin: Endpoint,
    seq: u32,
    payload: Bytes,
    told: u16,
}

/// The events being gossiped, and the record of those already received.
#[derive(Debug, Default)]
pub(crate) struct UserEvents {
    pending: VecDeque<Pending>,
    /// A window per member. It is removed only with the member, because its events would otherwise
    /// circulate again.
    seen: BTreeMap<MemberId, Window>,
    next_seq: u32,
}

impl UserEvents {
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    fn tell(&mut self, origin: Endpoint, seq: u32, payload: Bytes) {
        if self.pending.len() >= MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back(Pending {
            origin,
            seq,
            payload,
            told: 0,
        });
    }

    /// Records an event, and returns whether it is new.
    fn note(&mut self, origin: Endpoint, seq: u32) -> bool {
        let window = self.seen.entry(origin.id).or_default();
        if origin.boot_id < window.boot_id {
            return false;
        }
        if origin.boot_id > window.boot_id {
            *window = Window::of_life(origin.boot_id);
        }
        // Sequence numbers start at 1, because the window starts at zero.
        window.note(u64::from(seq))
    }

    /// Drops the window of a removed member.
    pub(crate) fn forget(&mut self, id: MemberId) {
        self.seen.remove(&id);
    }

    /// Appends the events that fit, least transmitted first.
    pub(crate) fn pick(&mut self, limit: u16, bytes: &mut Vec<u8>, end: usize) {
        let mut order: Vec<&mut Pending> = self.pending.iter_mut().collect();
        order.sort_by_key(|pending| pending.told);
        for pending in order {
            let mark = bytes.len();
            put_event(bytes, pending.origin, pending.seq, &pending.payload);
            if bytes.len() > end {
                bytes.truncate(mark);
            } else {
                pending.told += 1;
            }
        }
        self.pending.retain(|pending| pending.told < limit);
    }
}

impl Detector {
    pub(crate) fn broadcast(&mut self, payload: Bytes, out: &mut Vec<Output>) {
        if payload.len() > MAX_EVENT_BYTES {
            let reason = DropReason::Overloaded;
            return out.push(Output::Event(Event::Dropped { reason }));
        }
        self.events.next_seq = self.events.next_seq.saturating_add(1);
        let (origin, seq) = (self.me.profile.endpoint, self.events.next_seq);
        self.events.tell(origin, seq, payload);
    }

    /// Delivers a new event and queues it for gossip.
    pub(crate) fn admit_event(
        &mut self,
        origin: Endpoint,
        seq: u32,
        payload: &[u8],
        out: &mut Vec<Output>,
    ) {
        // Ignore an event from an unknown member without recording it, so that a later copy is
        // accepted.
        let slot: Option<Slot> = self.table.find(origin.id);
        let Some((profile, _)) = slot.and_then(|slot| self.table.get(slot)) else {
            return;
        };
        let name = profile.info.name.clone();
        if !self.events.note(origin, seq) {
            return;
        }
        let payload = Bytes::copy_from_slice(payload);
        self.events.tell(origin, seq, payload.clone());
        out.push(Output::Event(Event::User {
            origin: name,
            payload,
        }));
    }
}
