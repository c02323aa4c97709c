//! Frame authentication: a MAC over the frame, with the frame's sequence number as the nonce.
//! Frames are not encrypted.
//!
//! The sender and the receiver each process every byte, so for large batches this is the highest
//! cost after copying. Every build has AES-256-GMAC (NIST SP 800-38D). Two builds with the feature
//! `aegis` use AEGISMAC-256X2 instead, which is about four times as fast.

use std::fmt;

use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};
use ghash::universal_hash::UniversalHash;
use ghash::{Block, GHash};

use crate::error::FrameError;

/// Length of an authentication tag, in bytes.
#[doc(hidden)]
pub const SEAL_BYTES: usize = 16;

type Tag = [u8; SEAL_BYTES];
/// A frame's header, message and body. The header holds the other two lengths, so no two different
/// frames give the same input.
type Parts<'a> = [&'a [u8]; 3];

/// Computes or verifies the authentication tags for one direction of one connection.
///
/// A frame's sequence number, which is the nonce, is never sent. Each side counts frames, so a
/// replayed, dropped or reordered frame fails verification.
///
/// GMAC is secure only if a nonce is never reused under one key. Each direction of each connection
/// has its own key, derived from fresh random bytes of both sides, and the counter only increases.
#[doc(hidden)]
pub struct FrameSeal {
    key: Key,
    counter: u64,
}

enum Key {
    Gmac(Box<Gmac>),
    #[cfg(feature = "aegis")]
    Aegis(zeroize::Zeroizing<[u8; 32]>),
}

impl FrameSeal {
    /// Creates the GMAC authenticator for one direction with that direction's `key`, starting at
    /// frame 0.
    pub fn new(key: &[u8; 32]) -> Self {
        let key = Key::Gmac(Box::new(Gmac::new(key)));
        Self { key, counter: 0 }
    }

    /// Like [`Self::new`], with AEGIS.
    #[cfg(feature = "aegis")]
    pub(crate) fn aegis(key: &[u8; 32]) -> Self {
        let key = Key::Aegis((*key).into());
        Self { key, counter: 0 }
    }

    const fn next_nonce(&mut self) -> [u8; 8] {
        let nonce = self.counter.to_be_bytes();
        // No connection lives long enough to send 2^64 frames.
        self.counter = self.counter.wrapping_add(1);
        nonce
    }

    /// Computes the tag of the next frame.
    pub fn seal(&mut self, header: &[u8], meta: &[u8], body: &[u8]) -> [u8; SEAL_BYTES] {
        let (nonce, parts) = (self.next_nonce(), [header, meta, body]);
        match &self.key {
            Key::Gmac(gmac) => xor(gmac.hash(parts).finalize().into(), gmac.mask(nonce)),
            #[cfg(feature = "aegis")]
            Key::Aegis(key) => aegis_mac(key, &aegis_nonce(nonce), parts).finalize(),
        }
    }

    /// Verifies the tag of the next frame in constant time.
    pub fn check(
        &mut self,
        header: &[u8],
        meta: &[u8],
        body: &[u8],
        seal: &[u8; SEAL_BYTES],
    ) -> Result<(), FrameError> {
        let (nonce, parts) = (self.next_nonce(), [header, meta, body]);
        let is_valid = match &self.key {
            Key::Gmac(gmac) => {
                let expected = xor(*seal, gmac.mask(nonce));
                gmac.hash(parts).verify(&expected.into()).is_ok()
            }
            #[cfg(feature = "aegis")]
            Key::Aegis(key) => {
                let mac = aegis_mac(key, &aegis_nonce(nonce), parts);
                mac.verify(seal).is_ok()
            }
        };
        is_valid.then_some(()).ok_or(FrameError::Seal)
    }
}

struct Gmac {
    cipher: Aes256,
    hash: GHash,
}

impl Gmac {
    fn new(key: &[u8; 32]) -> Self {
        let cipher = Aes256::new(key.into());
        let mut hash_key = Block::default();
        cipher.encrypt_block(&mut hash_key);
        let hash = GHash::new(&hash_key);
        Self { cipher, hash }
    }

    /// The GHASH of the parts, each zero-padded to 16-byte blocks.
    fn hash(&self, parts: Parts<'_>) -> GHash {
        let mut hash = self.hash.clone();
        let mut padded = 0_u64;
        for part in parts {
            hash.update_padded(part);
            padded += part.len().next_multiple_of(16) as u64;
        }
        let mut lengths = Block::default();
        lengths[..8].copy_from_slice(&(padded * 8).to_be_bytes());
        hash.update(&[lengths]);
        hash
    }

    /// The mask that turns a hash into a tag.
    fn mask(&self, nonce: [u8; 8]) -> Block {
        let mut mask = Block::default();
        mask[4..12].copy_from_slice(&nonce);
        mask[15] = 1;
        self.cipher.encrypt_block(&mut mask);
        mask
    }
}

fn xor(mut bytes: Tag, mask: Block) -> Tag {
    for (byte, mask) in bytes.iter_mut().zip(mask) {
        *byte ^= mask;
    }
    bytes
}

#[cfg(feature = "aegis")]
type AegisMac = aegis::aegis256x2::Aegis256X2Mac<SEAL_BYTES>;

#[cfg(feature = "aegis")]
fn aegis_nonce(counter: [u8; 8]) -> [u8; 32] {
    let mut nonce = [0; 32];
    nonce[24..].copy_from_slice(&counter);
    nonce
}

#[cfg(feature = "aegis")]
fn aegis_mac(key: &[u8; 32], nonce: &[u8; 32], parts: Parts<'_>) -> AegisMac {
    let mut mac = AegisMac::new_with_nonce(key, nonce);
    parts.into_iter().for_each(|part| mac.update(part));
    mac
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

    /// The vector is that of the AEGIS specification. It keeps a new version of the library from
    /// changing the wire format.
    #[cfg(feature = "aegis")]
    #[test]
    fn the_faster_tag_is_that_of_aegismac_256x2_over_the_joined_parts() {
        let (mut key, mut nonce) = ([0; 32], [0; 32]);
        key[..2].copy_from_slice(&[0x10, 0x01]);
        nonce[..3].copy_from_slice(&[0x10, 0x00, 0x02]);
        let data: Vec<u8> = (0..35).collect();
        let tag = aegis_mac(&key, &nonce, [&data[..24], &data[24..29], &data[29..]]).finalize();
        assert_eq!(u128::from_be_bytes(tag), 0xfb319cb6dd728a764606fb14d37f2a5e);
    }

    #[cfg(feature = "aegis")]
    #[test]
    fn the_faster_tag_covers_every_part_and_the_sequence_number() {
        let frame: [&[u8]; 3] = [b"header", b"message", b"body"];
        let seal = FrameSeal::aegis(&[9; 32]).seal(frame[0], frame[1], frame[2]);
        let check = |receiver: &mut FrameSeal, [header, meta, body]: Parts<'_>| {
            receiver.check(header, meta, body, &seal).is_ok()
        };
        let mut receiver = FrameSeal::aegis(&[9; 32]);
        assert!(check(&mut receiver, frame));
        assert!(!check(&mut receiver, frame), "a replay");
        for part in 0..3 {
            let mut altered = frame;
            altered[part] = b"other";
            assert!(!check(&mut FrameSeal::aegis(&[9; 32]), altered));
        }
    }
}
