//! Lets a fuzzer reach the decoder behind the checksum. Requires the `fuzzing` feature.

use rivven_core_types::NodeName;

use crate::wire::profile::MemberId;

/// Recomputes the checksum of a mutated, unauthenticated datagram addressed to `receiver`.
pub fn reseal(receiver: &NodeName, datagram: &mut [u8]) {
    crate::wire::envelope::reseal(MemberId::of(receiver), datagram);
}
