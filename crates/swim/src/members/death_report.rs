//! When this node accepts another member's report of a death.

use crate::micros::Micros;
use crate::table::Table;
use crate::table::registry::Slot;
use crate::table::suspicion::Suspicion;

/// The response to another member's report of a death.
pub(super) enum Verdict {
    /// Declare the member dead.
    Accept,
    /// Start this suspicion instead.
    Suspect(Suspicion),
    /// Replace the running suspicion with this one, which ends earlier.
    Shorten(Suspicion),
    Ignore,
}

/// Decides how to treat a report of the death of a member that this node considers live.
///
/// The report is accepted only if this node's own suspicion has run long enough. Otherwise the
/// member gets time to refute. Without this rule, after a partition heals, a node would accept the
/// other side's false reports about members on its own side.
pub(super) fn judge(
    now: Micros,
    table: &Table,
    slot: Slot,
    incarnation: u32,
    min_timeout: Micros,
) -> Verdict {
    let reported = Suspicion::from_death_report(now, min_timeout);
    let held = table.get(slot).map(|(_, row)| row.incarnation);
    match table.suspicion(slot) {
        Some(running) if held == Some(incarnation) => {
            if running.accepts_death_report(now) {
                Verdict::Accept
            } else if reported.deadline() < running.deadline() {
                Verdict::Shorten(running.shortened(&reported))
            } else {
                Verdict::Ignore
            }
        }
        _ => Verdict::Suspect(reported),
    }
}
