//! The authentication tag of a datagram: HMAC-SHA256 (RFC 2104), truncated to 128 bits.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Length of a tag in bytes: half of the HMAC-SHA256 output (RFC 2104, section 5).
pub(crate) const TAG_BYTES: usize = 16;

/// An HMAC key, stored as the inner and outer SHA-256 states. Both are zeroized on drop.
pub(crate) struct MacKey(Hmac<Sha256>);

impl MacKey {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self(keyed(key))
    }

    /// Returns whether both keys are equal, by comparing their MACs of the empty message in
    /// constant time.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.0.clone().finalize() == other.0.clone().finalize()
    }

    /// Computes the tag of `message` followed by the big-endian `suffix`, the receiver's id.
    pub(crate) fn tag(&self, message: &[u8], suffix: u64) -> [u8; TAG_BYTES] {
        let output = self.over(message, suffix).finalize();
        let mut tag = [0; TAG_BYTES];
        tag.copy_from_slice(&output.as_bytes()[..TAG_BYTES]);
        tag
    }

    /// Verifies `tag` in constant time.
    pub(crate) fn verify(&self, message: &[u8], suffix: u64, tag: &[u8; TAG_BYTES]) -> bool {
        self.over(message, suffix)
            .verify_truncated_left(tag)
            .is_ok()
    }

    fn over(&self, message: &[u8], suffix: u64) -> Hmac<Sha256> {
        let mut mac = self.0.clone();
        mac.update(message);
        mac.update(&suffix.to_be_bytes());
        mac
    }
}

/// Creates an HMAC-SHA256 instance from a key of any length.
pub(crate) fn keyed(key: &[u8]) -> Hmac<Sha256> {
    <Hmac<Sha256> as KeyInit>::new_from_slice(key).expect("HMAC takes keys of any length")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::Digest;
    use zeroize::ZeroizeOnDrop;

    use super::*;

    /// HMAC by its definition in RFC 2104, section 2.
    fn reference(key: &[u8; 32], message: &[u8], suffix: u64) -> Vec<u8> {
        let padded = |pad: u8| {
            let block: [u8; 64] = std::array::from_fn(|i| key.get(i).unwrap_or(&0) ^ pad);
            Sha256::new_with_prefix(block)
        };
        let inner = padded(0x36).chain_update(message);
        let inner = inner.chain_update(suffix.to_be_bytes()).finalize();
        padded(0x5c).chain_update(inner).finalize()[..TAG_BYTES].to_vec()
    }

    /// The expected tag comes from Python's `hmac` module.
    #[test]
    fn a_tag_equals_that_of_another_implementation() {
        let mac = MacKey::new(&std::array::from_fn(|i| u8::try_from(i).unwrap()));
        let tag = mac.tag(b"a datagram", 0x0102_0304_0506_0708);
        assert_eq!(
            u128::from_be_bytes(tag),
            0x0fff_5602_4107_3c45_113e_6fd8_fca4_112c
        );
    }

    /// Fails to compile without the `zeroize` feature of `sha2`.
    #[test]
    fn the_hash_states_that_hold_a_key_are_wiped_on_drop() {
        fn is_wiped<T: ZeroizeOnDrop>() {}
        is_wiped::<<Sha256 as hmac::EagerHash>::Core>();
    }

    /// Every place where the padding may begin, and every length of a datagram.
    #[test]
    fn messages_of_every_length_have_the_tag_of_rfc_2104() {
        let key = std::array::from_fn(|i| u8::try_from(i * 7).unwrap());
        let mac = MacKey::new(&key);
        let message: Vec<u8> = (0..=255).cycle().take(1_300).collect();
        for length in 0..=message.len() {
            let message = &message[..length];
            let expected = reference(&key, message, 0x0102_0304_0506_0708);
            assert_eq!(
                mac.tag(message, 0x0102_0304_0506_0708).as_slice(),
                expected,
                "{length}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_key_and_message_have_the_tag_of_rfc_2104(
            key in any::<[u8; 32]>(),
            message in proptest::collection::vec(any::<u8>(), 0..300),
            suffix in any::<u64>(),
            flip in 0usize..TAG_BYTES * 8,
        ) {
            let mac = MacKey::new(&key);
            let mut tag = mac.tag(&message, suffix);
            let expected = reference(&key, &message, suffix);
            prop_assert_eq!(tag.as_slice(), expected);
            prop_assert!(mac.verify(&message, suffix, &tag));
            tag[flip / 8] ^= 1 << (flip % 8);
            prop_assert!(!mac.verify(&message, suffix, &tag));
        }
    }
}
