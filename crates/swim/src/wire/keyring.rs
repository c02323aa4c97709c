//! The keys that authenticate and encrypt datagrams, and their rotation.

use hmac::Mac;
use zeroize::Zeroizing;

use crate::config::{ClusterTag, MAX_SECRETS, SharedSecret};
use crate::encryption::SwimEncryption;
use crate::error::SwimError;
use crate::event::DropReason;
use crate::micros::Micros;
use crate::wire::cipher::CipherKey;
use crate::wire::codec::Reader;
use crate::wire::mac::{MacKey, TAG_BYTES, keyed};
use crate::wire::profile::MemberId;

/// How long a removed key still verifies datagrams: those in flight, and those from members that
/// have not learned of the removal.
const REMOVED_KEY_GRACE: Micros = Micros(10_000_000);
/// Domain separation, because other protocols may use the same shared secret.
const KEY_CONTEXT: &[u8] = b"rivven-swim/2";
const KEY_ID_CONTEXT: &[u8] = b"rivven-swim/2 key id";
const CIPHER_KEY_CONTEXT: &[u8] = b"rivven-swim/2 encryption";
/// Among a member's key ids, asks for encrypted datagrams. No key has this id, so builds that cannot
/// encrypt pass it on and ignore it.
const ASKS_ENCRYPTION: u8 = 0;

/// The ids of the keys that a member can verify datagrams with, and whether it asks for encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KeyIds {
    ids: [u8; MAX_SECRETS],
    count: u8,
}

impl KeyIds {
    pub(crate) fn as_slice(&self) -> &[u8] {
        self.ids.get(..usize::from(self.count)).unwrap_or_default()
    }

    /// Returns the ids that name a key.
    pub(crate) fn keys(&self) -> impl Iterator<Item = u8> {
        let ids = self.as_slice().iter().copied();
        ids.filter(|id| *id != ASKS_ENCRYPTION)
    }

    pub(crate) fn asks_encryption(&self) -> bool {
        self.as_slice().last() == Some(&ASKS_ENCRYPTION)
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DropReason> {
        let count = usize::from(reader.u8()?);
        if count > MAX_SECRETS {
            return Err(DropReason::Malformed);
        }
        Ok(reader.take(count)?.iter().copied().collect())
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(self.count);
        out.extend_from_slice(self.as_slice());
    }
}

/// Ids beyond [`MAX_SECRETS`] are ignored.
impl FromIterator<u8> for KeyIds {
    fn from_iter<I: IntoIterator<Item = u8>>(ids: I) -> Self {
        let mut all = Self::default();
        for (place, id) in all.ids.iter_mut().zip(ids) {
            *place = id;
            all.count += 1;
        }
        all
    }
}

struct Key {
    id: u8,
    mac: MacKey,
    cipher: CipherKey,
    /// For a removed key, the end of its grace period.
    removed_until: Option<Micros>,
}

/// The keys of one node, primary key first. `Debug` prints only their ids.
pub(crate) struct Keyring {
    cluster: ClusterTag,
    encryption: SwimEncryption,
    keys: Vec<Key>,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ids: Vec<u8> = self.keys.iter().map(|key| key.id).collect();
        f.debug_struct("Keyring")
            .field("ids", &ids)
            .finish_non_exhaustive()
    }
}

impl Keyring {
    pub(crate) fn new(
        secret: &SharedSecret,
        cluster: ClusterTag,
        encryption: SwimEncryption,
    ) -> Result<Self, SwimError> {
        let ring = Self {
            cluster,
            encryption,
            keys: derive(secret, cluster)?,
        };
        ring.check_count(ring.keys.len())?;
        Ok(ring)
    }

    pub(crate) const fn encryption(&self) -> SwimEncryption {
        self.encryption
    }

    /// Checks that a profile has space for `count` key ids and the request for encryption.
    fn check_count(&self, count: usize) -> Result<(), SwimError> {
        if self.encryption.is_on() && count >= MAX_SECRETS {
            let most = MAX_SECRETS - 1;
            let reason =
                format!("with encryption, at most {most} secrets can be installed at once");
            return Err(SwimError::config("security", reason));
        }
        Ok(())
    }

    /// Returns the ids of the keys that peers may use, primary key first.
    pub(crate) fn ids(&self) -> KeyIds {
        let held = self.keys.iter().filter(|key| key.removed_until.is_none());
        let request = self.encryption.is_on().then_some(ASKS_ENCRYPTION);
        held.map(|key| key.id).chain(request).collect()
    }

    /// Returns the first of this node's keys that is among a peer's keys `theirs`. Falls back to
    /// the primary key, which the peer may be about to install.
    pub(crate) fn common(&self, theirs: KeyIds) -> u8 {
        let mut ours = self.keys.iter().filter(|key| key.removed_until.is_none());
        ours.find(|key| theirs.as_slice().contains(&key.id))
            .map_or_else(|| self.primary(), |key| key.id)
    }

    /// Adds a key for verification without making it primary, and returns its id.
    pub(crate) fn install(&mut self, secret: &[u8]) -> Result<u8, SwimError> {
        let key = Key::derive(secret, self.cluster);
        let id = key.id;
        self.check_count(self.ids().keys().filter(|held| *held != id).count() + 1)?;
        if let Some(held) = self.keys.iter_mut().find(|held| held.id == id) {
            if !held.mac.is(&key.mac) {
                return Err(collision(id));
            }
            held.removed_until = None;
            return Ok(id);
        }
        if self.keys.len() >= MAX_SECRETS {
            let reason = format!("{MAX_SECRETS} keys are installed: remove one first");
            return Err(SwimError::config("security", reason));
        }
        self.keys.push(key);
        Ok(id)
    }

    /// Replaces the keys with those of `secret`, the first being primary. All other keys are
    /// removed as by [`Keyring::remove`]. An error changes nothing.
    pub(crate) fn replace(&mut self, secret: &SharedSecret, now: Micros) -> Result<(), SwimError> {
        let wanted = derive(secret, self.cluster)?;
        self.check_count(wanted.len())?;
        let before = std::mem::replace(&mut self.keys, wanted);
        for mut key in before {
            let stays = self.keys.iter().any(|held| held.mac.is(&key.mac));
            // If not all removed keys fit, keep those used most recently: their datagrams may still
            // be in flight.
            if !stays && self.keys.len() < MAX_SECRETS {
                let until = now + REMOVED_KEY_GRACE;
                key.removed_until = Some(key.removed_until.unwrap_or(until));
                self.keys.push(key);
            }
        }
        Ok(())
    }

    /// Returns the id of the primary key.
    pub(crate) fn primary(&self) -> u8 {
        self.keys.first().map_or(0, |key| key.id)
    }

    /// Makes `id` the primary key.
    pub(crate) fn promote(&mut self, id: u8) -> Result<(), SwimError> {
        let held = |key: &Key| key.id == id && key.removed_until.is_none();
        let Some(at) = self.keys.iter().position(held) else {
            return Err(SwimError::UnknownKey { id });
        };
        let key = self.keys.remove(at);
        self.keys.insert(0, key);
        Ok(())
    }

    /// Stops advertising the key. It still verifies datagrams for `REMOVED_KEY_GRACE`.
    pub(crate) fn remove(&mut self, id: u8, now: Micros) -> Result<(), SwimError> {
        if self.keys.first().is_some_and(|primary| primary.id == id) {
            return Err(SwimError::PrimaryKey { id });
        }
        let held = self.keys.iter_mut().find(|key| key.id == id);
        let key = held.ok_or(SwimError::UnknownKey { id })?;
        key.removed_until = Some(now + REMOVED_KEY_GRACE);
        Ok(())
    }

    /// Drops the keys whose grace period has ended.
    pub(crate) fn expire(&mut self, now: Micros) {
        self.keys
            .retain(|key| key.removed_until.is_none_or(|until| until > now));
    }

    /// Computes the tag of `signed` for `receiver`. Returns `None` if key `id` is not installed.
    pub(crate) fn tag(&self, id: u8, signed: &[u8], receiver: MemberId) -> Option<[u8; TAG_BYTES]> {
        let key = self.keys.iter().find(|key| key.id == id)?;
        Some(key.mac.tag(signed, receiver.0))
    }

    /// Verifies the tag in constant time. A removed key may share its id with a current one, so
    /// every key with that id is tried.
    pub(crate) fn verify(
        &self,
        id: u8,
        signed: &[u8],
        receiver: MemberId,
        tag: &[u8; TAG_BYTES],
    ) -> bool {
        let mut keys = self.keys.iter().filter(|key| key.id == id);
        keys.any(|key| key.mac.verify(signed, receiver.0, tag))
    }

    /// Encrypts `body` in place and returns its tag. Returns `None` if key `id` is not installed.
    pub(crate) fn encrypt(
        &self,
        id: u8,
        header: &[u8],
        receiver: MemberId,
        body: &mut [u8],
    ) -> Option<[u8; TAG_BYTES]> {
        let key = self.keys.iter().find(|key| key.id == id)?;
        key.cipher.encrypt(header, receiver.0, body)
    }

    /// Decrypts `body` in place if the tag is valid. Keys are tried as in [`Keyring::verify`].
    pub(crate) fn decrypt(
        &self,
        id: u8,
        header: &[u8],
        receiver: MemberId,
        body: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> bool {
        let mut keys = self.keys.iter().filter(|key| key.id == id);
        keys.any(|key| key.cipher.decrypt(header, receiver.0, body, tag))
    }
}

/// Derives one key per secret. Fails if two keys have the same id: peers identify keys by id, so a
/// sender could pick the wrong one.
fn derive(secret: &SharedSecret, cluster: ClusterTag) -> Result<Vec<Key>, SwimError> {
    let mut keys: Vec<Key> = Vec::new();
    for bytes in secret.candidates() {
        let key = Key::derive(bytes, cluster);
        match keys.iter().find(|held| held.id == key.id) {
            None => keys.push(key),
            // A secret given twice counts once.
            Some(held) if held.mac.is(&key.mac) => {}
            Some(_) => return Err(collision(key.id)),
        }
    }
    Ok(keys)
}

/// The error for two secrets with the same key id, which happens for one pair in 255.
fn collision(id: u8) -> SwimError {
    let reason = format!(
        "two different secrets have the key id {id} and cannot be installed together: generate another secret"
    );
    SwimError::config("security", reason)
}

impl Key {
    fn derive(secret: &[u8], cluster: ClusterTag) -> Self {
        let derive = |context: &[u8]| -> Zeroizing<[u8; 32]> {
            let derived = keyed(secret)
                .chain_update(context)
                .chain_update(cluster.get().to_be_bytes())
                .finalize();
            Zeroizing::new(derived.into_bytes().into())
        };
        let derived = derive(KEY_CONTEXT);
        let number = keyed(derived.as_slice()).chain_update(KEY_ID_CONTEXT);
        let number: [u8; 32] = number.finalize().into_bytes().into();
        Self {
            // Id 0 is reserved for "no key".
            id: number[0].max(1),
            mac: MacKey::new(&derived),
            cipher: CipherKey::new(&derive(CIPHER_KEY_CONTEXT)),
            removed_until: None,
        }
    }
}
