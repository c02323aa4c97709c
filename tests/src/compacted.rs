//! The workload and the checker for compacted topics, which the simulator and chaos runs share.

mod checker;
mod codecs;
#[cfg(test)]
mod tests;

use rivven_core_types::Rng;

pub use checker::{Broken, CompactedLog, Removable, Summary};
pub use codecs::{Codecs, compressed, decompressed};

/// Keys that are overwritten throughout a run.
const HOT_KEYS: u64 = 4;
/// The other keys come from a window of this size, which moves by one every few records.
const WINDOW_KEYS: u64 = 32;
const RECORDS_PER_KEY: u64 = 4;

/// Draws the key of a partition's next record, and returns it with `value` or, for a third of the
/// records, a tombstone. Most keys are soon left alone, so that a lost or resurrected value stays
/// visible.
pub fn draw_write<'a>(rng: &mut Rng, sent: usize, value: &'a [u8]) -> (String, Option<&'a [u8]>) {
    let window = sent as u64 / RECORDS_PER_KEY;
    let key = match rng.below(8) {
        0 | 1 => rng.below(HOT_KEYS),
        2 => rng.below(window + 1),
        _ => window + rng.below(WINDOW_KEYS),
    };
    (format!("key-{key}"), (rng.below(3) > 0).then_some(value))
}
