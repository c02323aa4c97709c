//! Encrypts the users in a backup with AES-256-GCM. The result is a random salt, the ciphertext and its tag.

use std::num::NonZeroU32;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use rivven_coordinator::bucket::BackupKey;
use rivven_core_types::{Entropy as _, OsEntropy};
use zeroize::Zeroizing;

const MIN_SECRET_BYTES: usize = 32;
const SALT_BYTES: usize = 32;
const ITERATIONS: u32 = 100_000;

pub(crate) struct Secret(Zeroizing<String>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

impl Secret {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let text = Zeroizing::new(super::credentials::read_file(path)?);
        (text.trim().len() >= MIN_SECRET_BYTES).then_some(Self(text)).ok_or_else(|| format!("{} needs at least {MIN_SECRET_BYTES} characters; `openssl rand -base64 32` makes such a secret", path.display()))
    }

    /// Each salt gives a key that encrypts once, so the nonce can be constant.
    fn key(&self, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let mut key = Zeroizing::new([0; 32]);
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            NonZeroU32::new(ITERATIONS)?,
            salt,
            self.0.trim().as_bytes(),
            &mut *key,
        );
        Some((
            LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &*key).ok()?),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        ))
    }
}

impl BackupKey for Secret {
    fn seal(&self, mut plain: Vec<u8>) -> Option<Vec<u8>> {
        let mut salt = [0; SALT_BYTES];
        OsEntropy.fill(&mut salt);
        let (key, nonce) = self.key(&salt)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut plain)
            .ok()?;
        Some([&salt[..], &plain].concat())
    }

    fn open(&self, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (salt, rest) = sealed.split_at_mut_checked(SALT_BYTES)?;
        let (key, nonce) = self.key(salt)?;
        Some(key.open_in_place(nonce, Aad::empty(), rest).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_the_users() {
        let [right, wrong] = ["right", "wrong"].map(|text| Secret(text.to_owned().into()));
        let sealed = right.seal(b"alice".to_vec()).unwrap();
        assert!(sealed.windows(5).all(|part| part != b"alice"));
        assert_eq!(wrong.open(sealed.clone()), None);
        assert_eq!(right.open(sealed).unwrap(), b"alice");
    }
}
