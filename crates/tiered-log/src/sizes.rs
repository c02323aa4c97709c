//! Estimates of sizes, from offsets alone.

use std::ops::Range;

use crate::{Chain, Offset};

/// Estimates the size of a `part` of a log from the size of the `whole`.
pub fn estimate(part: Range<Offset>, whole: Range<Offset>, whole_bytes: u64) -> u64 {
    let bytes = u128::from(whole_bytes) * u128::from(part.end.since(part.start));
    u64::try_from(bytes / u128::from(whole.end.since(whole.start).max(1))).unwrap_or(u64::MAX)
}

/// An estimate of a chain's bytes below `offset`, for when its headers cannot be read.
pub(crate) fn bytes_below(chain: &Chain, offset: Offset) -> u64 {
    chain.expired_bytes + estimate(chain.start..offset, chain.start..chain.end, chain.bytes())
}
