//! Tracks this node's successor on the ring of live member ids. The node probes its successor every
//! second period.
//!
//! With random probe orders alone, probes of a member are nearly independent, and occasionally none
//! happens for seven periods. On the ring each member is monitored by its predecessor, so a crashed
//! member is probed within two periods. Rapid also monitors over rings (Suresh et al., USENIX ATC
//! 2018). The remaining periods cycle through all members, which finds those whose predecessor died
//! with them.

use crate::table::registry::Slot;
use crate::wire::profile::MemberId;

/// The successor on the ring, maintained without sorting all members.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    /// The successor's distance on the ring, and its slot.
    next: Option<(u64, Slot)>,
    /// The successor was removed, so `next` may not be the nearest member.
    stale: bool,
}

impl Ring {
    /// Records that a member became live.
    pub(crate) fn gain(&mut self, own: MemberId, id: MemberId, slot: Slot) {
        let ahead = id.0.wrapping_sub(own.0);
        if self.next.is_none_or(|(nearest, _)| ahead < nearest) {
            self.next = Some((ahead, slot));
        }
    }

    /// Records that a member is no longer live.
    pub(crate) fn lose(&mut self, slot: Slot) {
        if self.next.is_some_and(|(_, next)| next == slot) {
            (self.next, self.stale) = (None, true);
        }
    }

    /// Returns the successor. Calls `live`, which lists all live members, only if the successor
    /// must be recomputed.
    pub(crate) fn next<I: Iterator<Item = (Slot, MemberId)>>(
        &mut self,
        own: MemberId,
        live: impl FnOnce() -> I,
    ) -> Option<Slot> {
        if std::mem::take(&mut self.stale) {
            self.next = None;
            for (slot, id) in live() {
                self.gain(own, id, slot);
            }
        }
        self.next.map(|(_, slot)| slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_live_one_on_the_ring_is_watched_whoever_comes_and_goes() {
        let own = MemberId(100);
        let mut live: Vec<(Slot, MemberId)> = Vec::new();
        let mut ring = Ring::default();
        let mut rng = rivven_core_types::Rng::new(1);
        for step in 0..2_000u32 {
            if live.len() < 3 || rng.below(2) == 0 {
                let id = MemberId(rng.next_u64());
                live.push((Slot(step), id));
                ring.gain(own, id, Slot(step));
            } else {
                let at = usize::try_from(rng.below(live.len() as u64)).unwrap();
                let (slot, _) = live.swap_remove(at);
                ring.lose(slot);
            }
            let nearest = live
                .iter()
                .min_by_key(|(_, id)| id.0.wrapping_sub(own.0))
                .map(|(slot, _)| *slot);
            assert_eq!(ring.next(own, || live.iter().copied()), nearest);
        }
        // The ring wraps around from the greatest id to the least.
        let mut ring = Ring::default();
        ring.gain(MemberId(u64::MAX), MemberId(7), Slot(1));
        ring.gain(MemberId(u64::MAX), MemberId(9), Slot(2));
        assert_eq!(
            ring.next(MemberId(u64::MAX), std::iter::empty),
            Some(Slot(1))
        );
    }
}
