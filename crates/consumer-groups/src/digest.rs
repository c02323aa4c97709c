//! The incremental hash and size of the replicated state.
//!
//! The hash is the sum (mod 2^64) of one hash per record: a group's own fields, a member or an
//! offset. An update therefore hashes only the changed records, and insertion order does not
//! matter.

use serde::Serialize;

/// The kind of a hashed record. Its number seeds the hash, so records of different kinds with the
/// same bytes hash differently, and a new number gives a new version of the hash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Head = 1,
    ConsumerMember = 2,
    ClassicMember = 3,
    Offset = 4,
    ClassicDetails = 5,
    StagedOffset = 6,
    AssignmentEpochs = 7,
}

/// Estimated memory of a record beyond its encoded bytes: tree node, fixed fields and allocations.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 128;

/// The hash and the estimated size of a set of records. Both are sums that wrap, so the difference of two
/// tallies can be added to a third.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) hash: u64,
    pub(crate) bytes: usize,
}

impl Tally {
    /// Returns the hash and size of one record. The hash is FNV-1a over the record's encoding,
    /// followed by the SplitMix64 finalizer because a sum needs well-mixed terms. It detects
    /// accidents, not attacks.
    pub(crate) fn of<T: Serialize>(kind: Kind, record: &T) -> Self {
        let mut fnv = Fnv(Self {
            hash: 0xcbf2_9ce4_8422_2325 ^ (kind as u64),
            bytes: RECORD_OVERHEAD_BYTES,
        });
        // The sink accepts all bytes, so encoding cannot fail; if it did, every node would still compute
        // the same number.
        let Self { hash, bytes } =
            postcard::to_extend(record, &mut fnv).map_or_else(|_| Self::default(), |()| fnv.0);
        let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let hash = hash ^ (hash >> 31);
        Self { hash, bytes }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            hash: self.hash.wrapping_add(other.hash),
            bytes: self.bytes.wrapping_add(other.bytes),
        }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            hash: self.hash.wrapping_sub(other.hash),
            bytes: self.bytes.wrapping_sub(other.bytes),
        }
    }
}

/// Hashes (FNV-1a, 64 bit) and counts the bytes that are written to it.
struct Fnv(Tally);

impl Extend<u8> for Fnv {
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        for byte in bytes {
            self.0.hash = (self.0.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
            self.0.bytes += 1;
        }
    }
}

/// Returns the hash of one record.
pub(crate) fn record_hash<T: Serialize>(kind: Kind, record: &T) -> u64 {
    Tally::of(kind, record).hash
}
