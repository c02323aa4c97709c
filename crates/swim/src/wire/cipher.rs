//! The encryption of a datagram's body: AES-256-GCM-SIV (RFC 8452).
//!
//! The nonce is a hash of the header and the receiver's id, so it takes no space and no randomness.
//! The header holds the sender's id, boot id and sequence number, which together do not repeat. If
//! they do, as with two processes under one name or a boot id that went back, GCM-SIV reveals only
//! whether the two datagrams are equal.

use aes_gcm_siv::{AeadInOut, Aes256GcmSiv, KeyInit, Nonce};
use sha2::{Digest, Sha256};

use crate::wire::mac::TAG_BYTES;

/// Maximum size of a header with the receiver's id: 15 fixed bytes, three varints and the id.
const MAX_ASSOCIATED_BYTES: usize = 15 + 3 * 10 + 8;

/// An encryption key, stored as AES round keys, which are zeroized on drop.
pub(crate) struct CipherKey(Aes256GcmSiv);

impl CipherKey {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self(Aes256GcmSiv::new(key.into()))
    }

    /// Encrypts `body` in place and returns the tag, which also covers `header` and `receiver`.
    /// Returns `None`, and leaves `body` as it is, if `header` is longer than any header.
    pub(crate) fn encrypt(
        &self,
        header: &[u8],
        receiver: u64,
        body: &mut [u8],
    ) -> Option<[u8; TAG_BYTES]> {
        let mut buffer = [0; MAX_ASSOCIATED_BYTES];
        let (nonce, associated) = bind(&mut buffer, header, receiver)?;
        let tag = self
            .0
            .encrypt_inout_detached(&nonce, associated, body.into());
        tag.ok().map(Into::into)
    }

    /// Decrypts `body` in place if `tag` is valid. Otherwise `body` keeps the ciphertext.
    pub(crate) fn decrypt(
        &self,
        header: &[u8],
        receiver: u64,
        body: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> bool {
        let mut buffer = [0; MAX_ASSOCIATED_BYTES];
        bind(&mut buffer, header, receiver).is_some_and(|(nonce, associated)| {
            self.0
                .decrypt_inout_detached(&nonce, associated, body.into(), tag.into())
                .is_ok()
        })
    }
}

/// Returns the nonce and the associated data, which is written to `buffer`.
fn bind<'a>(buffer: &'a mut [u8], header: &[u8], receiver: u64) -> Option<(Nonce, &'a [u8])> {
    let associated = buffer.get_mut(..header.len() + 8)?;
    let (start, end) = associated.split_at_mut(header.len());
    start.copy_from_slice(header);
    end.copy_from_slice(&receiver.to_be_bytes());
    let hash: [u8; 32] = Sha256::digest(&*associated).into();
    let nonce: [u8; 12] = *hash.first_chunk()?;
    Some((nonce.into(), associated))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_round_keys_are_wiped_on_drop() {
        fn is_wiped<T: zeroize::ZeroizeOnDrop>() {}
        is_wiped::<aes::Aes256>();
    }
}
