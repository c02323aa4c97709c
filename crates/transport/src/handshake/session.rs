//! The HMAC proofs that a peer knows the shared secret, and the session keys derived from it.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::Abilities;
use super::messages::encode;
use crate::error::HandshakeError;
use crate::frame::FrameSeal;

const MAC_KEY_INITIATOR: &[u8] = b"rivven transport 1 seal initiator";
const MAC_KEY_RESPONDER: &[u8] = b"rivven transport 1 seal responder";

/// A running hash of the handshake messages so far, each prefixed with its length.
#[derive(Debug, Clone, Default)]
pub(super) struct Transcript(Sha256);

impl Transcript {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.0.update(length.to_be_bytes());
        self.0.update(bytes);
    }

    pub(super) fn add_message<T: Serialize>(&mut self, message: &T) -> Result<(), HandshakeError> {
        self.add(&encode(message)?);
        Ok(())
    }
}

/// An HMAC over `label` and the transcript. Its key is derived from the secret, because other
/// protocols, such as gossip, use the same secret.
fn keyed(secret: &[u8], label: &[u8], transcript: &Transcript) -> Hmac<Sha256> {
    const ANY_LENGTH: &str = "HMAC takes a key of any length";
    let mut derive = <Hmac<Sha256> as KeyInit>::new_from_slice(secret).expect(ANY_LENGTH);
    derive.update(b"rivven transport 1 key");
    let key = Zeroizing::new(<[u8; 32]>::from(derive.finalize().into_bytes()));
    let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key.as_slice()).expect(ANY_LENGTH);
    mac.update(label);
    mac.update(&transcript.0.clone().finalize());
    mac
}

pub(super) fn prove(secret: &[u8], label: &[u8], transcript: &Transcript) -> [u8; 32] {
    keyed(secret, label, transcript)
        .finalize()
        .into_bytes()
        .into()
}

/// Verifies a proof in constant time.
pub(super) fn verify(
    secret: &[u8],
    label: &[u8],
    transcript: &Transcript,
    proof: &[u8; 32],
) -> bool {
    keyed(secret, label, transcript).verify_slice(proof).is_ok()
}

/// The keys that authenticate the frames of one connection, one per direction. They are wiped from
/// memory when dropped.
#[doc(hidden)]
pub struct SessionKeys {
    send: Zeroizing<[u8; 32]>,
    receive: Zeroizing<[u8; 32]>,
    /// Creates the fastest authenticator that both sides have.
    seal: fn(&[u8; 32]) -> FrameSeal,
}

impl SessionKeys {
    /// Derives the initiator's keys. The transcript includes the abilities of both sides, so an
    /// attacker cannot change the choice of the MAC.
    pub(super) fn derive(secret: &[u8], transcript: &Transcript, peer: Abilities) -> Self {
        Self {
            seal: match peer.0 & Abilities::AEGIS {
                #[cfg(feature = "aegis")]
                Abilities::AEGIS => FrameSeal::aegis,
                _ => FrameSeal::new,
            },
            send: Zeroizing::new(prove(secret, MAC_KEY_INITIATOR, transcript)),
            receive: Zeroizing::new(prove(secret, MAC_KEY_RESPONDER, transcript)),
        }
    }

    /// Converts the initiator's keys to the responder's.
    pub(super) fn swapped(self) -> Self {
        Self {
            send: self.receive,
            receive: self.send,
            seal: self.seal,
        }
    }

    /// Creates the authenticators for outgoing and for incoming frames, in that order.
    pub fn seals(&self) -> (FrameSeal, FrameSeal) {
        ((self.seal)(&self.send), (self.seal)(&self.receive))
    }
}

impl fmt::Debug for SessionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKeys(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_use_gmac_unless_both_sides_have_aegis() {
        let uses_gmac = |peer: u32| {
            let keys = SessionKeys::derive(b"secret", &Transcript::default(), Abilities(peer));
            let tag = keys.seals().0.seal(b"h", b"m", b"b");
            tag == FrameSeal::new(&keys.send).seal(b"h", b"m", b"b")
        };
        assert!(uses_gmac(0) && uses_gmac(Abilities::ZSTD));
        assert_eq!(uses_gmac(u32::MAX), !cfg!(feature = "aegis"));
    }
}
