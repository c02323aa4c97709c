//! A few members probe a newly suspected member out of turn.
//!
//! Under Lifeguard's dynamic timeout, a correct suspicion ends early only when two more members
//! confirm it. All members together probe a given member about once per period, so occasionally
//! none does for a second, and detecting that crash takes twice as long. A few of the members that
//! learn of a suspicion therefore use their next probe on the suspect. A suspect that is alive
//! learns of the suspicion from each of these probes, so a false suspicion also ends sooner.

use std::collections::VecDeque;

use crate::table::Table;
use crate::table::registry::Slot;
use crate::table::round::mix;
use crate::table::suspicion::Suspicion;
use crate::view::MemberState;
use crate::wire::profile::MemberId;

/// Average number of members that probe a new suspect out of turn, at any cluster size. This yields
/// the two required confirmations with probability 0.997 and does not flood the suspect.
const CHECKERS: u64 = 8;
/// Maximum number of suspects queued for an out-of-turn probe. In a mass failure the regular probes
/// find the remaining dead members.
const MAX_CHECKS: usize = 16;

/// Suspects to probe before the regular probe order continues.
#[derive(Debug, Default)]
pub(crate) struct Checks(VecDeque<Slot>);

impl Checks {
    /// Decides whether this node probes a new suspect out of turn, and queues it if so. The
    /// decision is a hash of this node's id and the suspect's, so the members need no coordination.
    pub(crate) fn consider(
        &mut self,
        table: &Table,
        local: MemberId,
        slot: Slot,
        suspicion: &Suspicion,
    ) {
        let accusers = suspicion.accusers.as_slice();
        let settled = accusers.is_empty() || accusers.contains(&local);
        let Some((profile, row)) = table.get(slot).filter(|_| !settled) else {
            return;
        };
        let episode = mix(profile.boot_id() ^ u64::from(row.incarnation));
        let draw_hash = mix(local.0 ^ mix(profile.id().0 ^ episode));
        let others = table.live().max(1) as u64;
        if draw_hash % others < CHECKERS && self.0.len() < MAX_CHECKS {
            self.0.push_back(slot);
        }
    }

    /// Returns the next queued member that is still suspected.
    pub(crate) fn next(&mut self, table: &Table) -> Option<Slot> {
        while let Some(slot) = self.0.pop_front() {
            let held = table.get(slot);
            if held.is_some_and(|(_, row)| row.state == MemberState::Suspect) {
                return Some(slot);
            }
        }
        None
    }
}
