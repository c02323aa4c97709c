//! What a login is checked against: a user's credential, or a decoy that looks like one.

use zeroize::Zeroizing;

use super::{DEFAULT_ITERATIONS, SALT_BYTES, is_same, mac};
use crate::{ScramCredential, ScramMechanism, SecurityState, User};

/// The mechanisms, in the order in which a password check prefers their credentials.
const BY_COST: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];
/// A decoy imitates one of at most this many users.
const MAX_MODELS: usize = 128;
/// Kafka's Java client makes its salts of these characters.
const BASE_36: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// A credential, real or decoy.
pub(super) struct Account {
    pub(super) mechanism: ScramMechanism,
    pub(super) salt: Vec<u8>,
    pub(super) iterations: u32,
    pub(super) stored_key: Zeroizing<Vec<u8>>,
    pub(super) server_key: Zeroizing<Vec<u8>>,
    /// The user's id, or why this is a decoy.
    user: Result<u64, &'static str>,
}

impl Account {
    /// The account for a SCRAM exchange.
    pub(super) fn for_scram(state: &SecurityState, name: &str, mechanism: ScramMechanism) -> Self {
        Self::find(state, name, &[mechanism])
    }

    /// The account for checking a password, which any credential of the user can do.
    pub(super) fn for_password(state: &SecurityState, name: &str) -> Self {
        Self::find(state, name, &BY_COST)
    }

    fn find(state: &SecurityState, name: &str, mechanisms: &[ScramMechanism]) -> Self {
        // Make the decoy for known users too, so that both take the same time.
        let mut account = std::hint::black_box(Self::decoy(state, name, mechanisms));
        let Some(user) = state.user(name) else {
            return account;
        };
        let Some((mechanism, credential)) = first_credential(user, mechanisms) else {
            account.user = Err("the user has no credential for this mechanism");
            return account;
        };
        Self {
            mechanism,
            salt: credential.salt().to_vec(),
            iterations: credential.iterations(),
            stored_key: Zeroizing::new(credential.stored_key().to_vec()),
            server_key: Zeroizing::new(credential.server_key().to_vec()),
            user: Ok(user.id()),
        }
    }

    /// Makes up a credential, the same on every node and at every attempt. Its mechanism, its
    /// iterations and the form of its salt are those of a real user, whom the name selects.
    fn decoy(state: &SecurityState, name: &str, mechanisms: &[ScramMechanism]) -> Self {
        let secret = |key: &[u8], data: &[u8]| mac(ScramMechanism::Sha512, key, data);
        let key = secret(state.decoy_seed(), name.as_bytes());
        let choice = key.first_chunk().map_or(0, |b| u64::from_be_bytes(*b));
        // Choose the user that the decoy imitates by rendezvous hashing, so that adding or deleting
        // a user changes the decoys of few names.
        let models = state.users().take(MAX_MODELS).filter_map(|user| {
            Some((mix(choice ^ user.id()), first_credential(user, mechanisms)?))
        });
        let model = models.max_by_key(|(rank, _)| *rank).map(|(_, model)| model);
        let fallback = mechanisms
            .first()
            .copied()
            .unwrap_or(ScramMechanism::Sha256);
        let mechanism = model.map_or(fallback, |(mechanism, _)| mechanism);
        let model = model.map(|(_, credential)| credential);
        let length = model.map_or(SALT_BYTES, |model| model.salt().len());
        let is_text = model.is_some_and(|model| model.salt().iter().all(|b| BASE_36.contains(b)));
        let blocks = (0_u32..).map(|block| secret(&key, format!("{mechanism} {block}").as_bytes()));
        let salt = blocks.flat_map(|block| block.to_vec()).take(length);
        let as_text = |byte: u8| BASE_36[usize::from(byte) % BASE_36.len()];
        let no_key = Zeroizing::new(vec![0; mechanism.key_bytes()]);
        Self {
            mechanism,
            salt: salt.map(|b| if is_text { as_text(b) } else { b }).collect(),
            iterations: model.map_or(DEFAULT_ITERATIONS, ScramCredential::iterations),
            stored_key: no_key.clone(),
            server_key: no_key,
            user: Err("unknown user"),
        }
    }

    /// Returns the user's id if `stored_key` is that of a real user, and otherwise the reason for
    /// the audit log.
    pub(super) fn admit(&self, stored_key: &[u8]) -> Result<u64, &'static str> {
        let is_right = std::hint::black_box(is_same(stored_key, &self.stored_key));
        let id = self.user?;
        is_right.then_some(id).ok_or("wrong password")
    }
}

fn first_credential<'a>(
    user: &'a User,
    mechanisms: &[ScramMechanism],
) -> Option<(ScramMechanism, &'a ScramCredential)> {
    let mut mechanisms = mechanisms.iter();
    mechanisms.find_map(|&mechanism| Some((mechanism, user.credential(mechanism)?)))
}

/// The finalizer of SplitMix64.
const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
