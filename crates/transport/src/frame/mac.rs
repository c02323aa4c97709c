//! Frame authentication: AES-256-GMAC (NIST SP 800-38D) over the frame, with the frame's sequence
//! number as the nonce. Frames are not encrypted.
//!
//! The sender and the receiver each process every byte, so for large batches this is the highest
//! cost after copying. With CPU instructions for both, GMAC takes a third of the time of
//! HMAC-SHA256.

use std::fmt;

use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};
use ghash::universal_hash::UniversalHash;
use ghash::{Block, GHash};

use crate::error::FrameError;

/// Length of an authentication tag, in bytes.
#[doc(hidden)]
pub const SEAL_BYTES: usize = 16;

/// Computes or verifies the authentication tags for one direction of one connection.
///
/// A frame's sequence number, which is the nonce, is never sent. Each side counts frames, so a
/// replayed, dropped or reordered frame fails verification.
///
/// GMAC is secure only if a nonce is never reused under one key. Each direction of each connection
/// has its own key, derived from fresh random bytes of both sides, and the counter only increases.
#[doc(hidden)]
pub struct FrameSeal {
    cipher: Aes256,
    hash: GHash,
    counter: u64,
}

impl FrameSeal {
    /// Creates the authenticator for one direction with that direction's `key`, starting at frame
    /// 0.
    pub fn new(key: &[u8; 32]) -> Self {
        let cipher = Aes256::new(key.into());
        let mut hash_key = Block::default();
        cipher.encrypt_block(&mut hash_key);
        let hash = GHash::new(&hash_key);
        Self {
            cipher,
            hash,
            counter: 0,
        }
    }

    /// Returns the GHASH of the next frame, and the mask that turns the hash into a tag.
    fn next(&mut self, parts: [&[u8]; 3]) -> (GHash, Block) {
        let mut hash = self.hash.clone();
        let mut padded = 0_u64;
        for part in parts {
            hash.update_padded(part);
            padded += part.len().next_multiple_of(16) as u64;
        }
        let mut lengths = Block::default();
        lengths[..8].copy_from_slice(&(padded * 8).to_be_bytes());
        hash.update(&[lengths]);

        let mut mask = Block::default();
        mask[4..12].copy_from_slice(&self.counter.to_be_bytes());
        mask[15] = 1;
        self.cipher.encrypt_block(&mut mask);
        // No connection lives long enough to send 2^64 frames.
        self.counter = self.counter.wrapping_add(1);
        (hash, mask)
    }

    /// Computes the tag of the next frame. The header, message and body are each zero-padded to
    /// 16-byte blocks. The header holds the other two lengths, so no two different frames have the
    /// same blocks.
    pub fn seal(&mut self, header: &[u8], meta: &[u8], body: &[u8]) -> [u8; SEAL_BYTES] {
        let (hash, mask) = self.next([header, meta, body]);
        xor(hash.finalize().into(), mask)
    }

    /// Verifies the tag of the next frame in constant time.
    pub fn check(
        &mut self,
        header: &[u8],
        meta: &[u8],
        body: &[u8],
        seal: &[u8; SEAL_BYTES],
    ) -> Result<(), FrameError> {
        let (hash, mask) = self.next([header, meta, body]);
        hash.verify(&xor(*seal, mask).into())
            .map_err(|_| FrameError::Seal)
    }
}

fn xor(mut bytes: [u8; SEAL_BYTES], mask: Block) -> [u8; SEAL_BYTES] {
    for (byte, mask) in bytes.iter_mut().zip(mask) {
        *byte ^= mask;
    }
    bytes
}

impl fmt::Debug for FrameSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameSeal")
            .field("counter", &self.counter)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected tags come from OpenSSL: AES-256-GCM without plaintext, with the padded parts as
    /// associated data.
    #[test]
    fn the_tag_is_that_of_aes_256_gcm_over_the_padded_parts() {
        let mut key = [0; 32];
        key.iter_mut().zip(0..).for_each(|(byte, n)| *byte = n);
        let body: Vec<u8> = (0..200).collect();
        let frames: [(&[u8], &[u8], u128); 3] = [
            (b"message", &body, 0xd9589c9edb3f2958e14aac0c0b261f60),
            (b"message", &body, 0x1f7b121819b7e3c94f5d35a849f2cb37),
            (b"", b"", 0x0623fe79e0736083829f8be8e574aee0),
        ];
        let mut sender = FrameSeal::new(&key);
        let mut receiver = FrameSeal::new(&key);
        for (meta, body, tag) in frames {
            let seal = sender.seal(&[b'h'; 24], meta, body);
            assert_eq!(u128::from_be_bytes(seal), tag);
            assert_eq!(receiver.check(&[b'h'; 24], meta, body, &seal), Ok(()));
        }
    }
}
