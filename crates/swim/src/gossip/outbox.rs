//! The queue of updates to gossip, with their transmit counts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::table::registry::Slot;

/// The priority of an update, highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A member left.
    Leave,
    /// This node refuted a suspicion.
    Me,
    /// A member is suspected.
    Suspect,
    /// Another member refuted a suspicion.
    Refuted,
    /// A member is dead.
    Gone,
    /// A member joined or restarted.
    Join,
    /// A member changed its metadata or key ids.
    Profile,
}

impl Class {
    /// Returns whether the update justifies a dedicated gossip datagram.
    pub(crate) const fn is_urgent(self) -> bool {
        !matches!(self, Self::Profile)
    }

    /// Returns whether the update includes the member's profile (name, addresses, metadata), which
    /// receivers cannot have yet.
    pub(crate) const fn is_full(self) -> bool {
        matches!(self, Self::Join | Self::Profile)
    }
}

/// The result of writing an update into a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Written {
    /// The update was written.
    Yes,
    /// The update does not fit.
    DoesNotFit,
    /// The update no longer exists.
    Obsolete,
}

/// Number of updates that fail to fit before a datagram counts as full.
const MAX_MISFITS: usize = 4;

type Order = (Class, u16, Reverse<u32>, Slot);

/// The updates still to gossip, at most one per member. They are ordered by class, then by fewest
/// transmissions, then newest first.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pending: BTreeMap<Slot, Order>,
    order: BTreeSet<Order>,
    age: u32,
    /// The number of updates of an urgent class with fewer than `urgent_until` transmissions. These
    /// get dedicated gossip datagrams; the others wait to be piggybacked.
    urgent: usize,
    /// The transmit count at which an update stops being urgent.
    urgent_until: u16,
    picked: Vec<Order>,
}

impl Outbox {
    /// Queues an update about a member, replacing any older one.
    pub(crate) fn push(&mut self, slot: Slot, class: Class) {
        self.remove(slot);
        self.age = self.age.wrapping_add(1);
        self.insert((class, 0, Reverse(self.age), slot));
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        if let Some(order) = self.pending.remove(&slot) {
            self.order.remove(&order);
            self.urgent -= usize::from(self.is_urgent(&order));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether any queued update justifies a dedicated gossip datagram.
    pub(crate) const fn has_urgent(&self) -> bool {
        self.urgent > 0
    }

    /// Returns whether a non-urgent update is queued.
    pub(crate) fn has_non_urgent(&self) -> bool {
        self.order
            .last()
            .is_some_and(|(class, ..)| !class.is_urgent())
    }

    /// Sets the transmit count at which an update stops being urgent.
    pub(crate) fn set_urgent_until(&mut self, times: u16) {
        if self.urgent_until != times {
            self.urgent_until = times;
            let urgent = self.order.iter().filter(|order| self.is_urgent(order));
            self.urgent = urgent.count();
        }
    }

    /// Passes updates to `write` in priority order until the datagram is full. Each written update
    /// counts as one transmission, and is dropped after `limit` of them.
    pub(crate) fn pick(&mut self, limit: u16, mut write: impl FnMut(Slot, Class) -> Written) {
        let mut picked = std::mem::take(&mut self.picked);
        let mut misfits = 0;
        for order in &self.order {
            let (class, _, _, slot) = *order;
            match write(slot, class) {
                Written::Yes | Written::Obsolete => picked.push(*order),
                Written::DoesNotFit => misfits += 1,
            }
            if misfits == MAX_MISFITS {
                break;
            }
        }
        for order in picked.drain(..) {
            let (class, transmits, age, slot) = order;
            self.remove(slot);
            if transmits + 1 < limit {
                self.insert((class, transmits + 1, age, slot));
            }
        }
        self.picked = picked;
    }

    /// Returns the highest transmit count in the queue.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn max_transmits(&self) -> u16 {
        let transmits = self.pending.values().map(|(_, transmits, ..)| *transmits);
        transmits.max().unwrap_or(0)
    }

    fn insert(&mut self, order: Order) {
        self.urgent += usize::from(self.is_urgent(&order));
        self.order.insert(order);
        self.pending.insert(order.3, order);
    }

    fn is_urgent(&self, (class, transmits, ..): &Order) -> bool {
        class.is_urgent() && *transmits < self.urgent_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_sent_by_priority_then_transmit_count_up_to_a_limit() {
        let mut outbox = Outbox::default();
        outbox.set_urgent_until(1);
        outbox.push(Slot(1), Class::Profile);
        outbox.push(Slot(2), Class::Gone);
        outbox.push(Slot(3), Class::Suspect);
        outbox.push(Slot(4), Class::Gone);
        assert!(outbox.has_urgent() && outbox.has_non_urgent());
        let mut transmits = Vec::new();
        for _ in 0..3 {
            let mut room = 2;
            outbox.pick(2, |slot, _| {
                if room == 0 {
                    return Written::DoesNotFit;
                }
                room -= 1;
                transmits.push(slot.0);
                Written::Yes
            });
        }
        assert_eq!(transmits, [3, 4, 3, 2, 4, 2]);
        assert!(!outbox.has_urgent() && !outbox.is_empty());
        outbox.push(Slot(1), Class::Leave);
        assert!(outbox.has_urgent());
        outbox.remove(Slot(1));
        assert!(outbox.is_empty() && !outbox.has_urgent());
    }
}
