//! The key-value state that one member publishes.

pub(crate) mod delta;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::config::{fnv1a, fnv1a_from};
use crate::error::SwimError;
use crate::state_limits::{MAX_KEY_BYTES, MAX_KEYS, MAX_STATE_BYTES, MAX_TOMBSTONES};
use crate::table::round::mix;

#[derive(Clone, PartialEq, Eq)]
struct Entry {
    /// The version of the state that wrote the value.
    version: u64,
    value: Bytes,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Contents {
    version: u64,
    entries: BTreeMap<Arc<str>, Entry>,
    /// The keys deleted after version `floor`, each with the version that deleted it.
    tombstones: BTreeMap<Arc<str>, u64>,
    /// The oldest version from which a delta can be built.
    floor: u64,
    /// The total size of the keys and values of `entries`.
    bytes: usize,
    /// The sum of the hashes of `entries`.
    checksum: u64,
}

/// An immutable snapshot of one member's key-value state. Cloning it is cheap.
///
/// Only the member itself writes its state. A snapshot is always a state that the member really
/// had, never a mix of two versions.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NodeState(Arc<Contents>);

impl NodeState {
    /// Returns the value of `key`.
    pub fn get(&self, key: &str) -> Option<&Bytes> {
        self.0.entries.get(key).map(|entry| &entry.value)
    }

    /// Returns the keys and values, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let entries = self.0.entries.iter();
        entries.map(|(key, entry)| (&**key, &entry.value))
    }

    /// Returns the keys that start with `prefix` and their values, sorted by key.
    #[cfg(feature = "tokio")]
    pub(crate) fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&str, &Bytes)> {
        use std::ops::Bound::{Included, Unbounded};
        let entries = self
            .0
            .entries
            .range::<str, _>((Included(prefix), Unbounded));
        let entries = entries.take_while(move |(key, _)| key.starts_with(prefix));
        entries.map(|(key, entry)| (&**key, &entry.value))
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.0.entries.len()
    }

    /// Returns whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.0.entries.is_empty()
    }

    /// Returns a number that increases with every update. It starts again when the member restarts.
    pub fn version(&self) -> u64 {
        self.0.version
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.0.checksum
    }

    /// Returns whether both are clones of one snapshot.
    #[cfg(feature = "tokio")]
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns the next version, or `None` if `changes` change nothing. A value of `None` deletes
    /// its key.
    pub(crate) fn updated(
        &self,
        changes: BTreeMap<String, Option<Bytes>>,
    ) -> Result<Option<Self>, SwimError> {
        let mut next = None;
        let version = self.0.version.saturating_add(1);
        for (key, value) in changes {
            if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
                let length = key.len();
                let reason = format!("a key has {length} bytes; 1 to {MAX_KEY_BYTES} are allowed");
                return Err(SwimError::config("state", reason));
            }
            if self.get(&key) != value.as_ref() {
                let next = next.get_or_insert_with(|| Contents::clone(&self.0));
                next.write(&key, version, value.as_deref());
            }
        }
        let Some(mut next) = next else {
            return Ok(None);
        };
        if !next.fits() {
            let reason = format!(
                "would have {} bytes in {} keys; at most {MAX_STATE_BYTES} bytes and {MAX_KEYS} \
                 keys are allowed",
                next.bytes,
                next.entries.len()
            );
            return Err(SwimError::config("state", reason));
        }
        next.version = version;
        let mut deletions: Vec<u64> = next.tombstones.values().copied().collect();
        deletions.sort_unstable();
        if let Some(too_old) = deletions.iter().rev().nth(MAX_TOMBSTONES) {
            next.raise_floor(*too_old);
        }
        Ok(Some(Self(Arc::new(next))))
    }

    /// Returns the same keys and values under a version above `foreign`, which an earlier process
    /// with the same boot id published. No delta leads to the result.
    pub(crate) fn outranking(&self, foreign: u64) -> Self {
        let mut next = Contents::clone(&self.0);
        next.version = next.version.max(foreign).saturating_add(1);
        next.raise_floor(next.version);
        Self(Arc::new(next))
    }
}

impl Contents {
    /// Copies the value, so that it does not keep a larger buffer alive.
    fn write(&mut self, key: &str, version: u64, value: Option<&[u8]>) {
        self.tombstones.remove(key);
        if let Some(old) = self.entries.remove(key) {
            self.bytes -= key.len() + old.value.len();
            self.checksum = self.checksum.wrapping_sub(hash(key, &old));
        }
        let Some(value) = value.map(Bytes::copy_from_slice) else {
            self.tombstones.insert(key.into(), version);
            return;
        };
        let entry = Entry { version, value };
        self.bytes += key.len() + entry.value.len();
        self.checksum = self.checksum.wrapping_add(hash(key, &entry));
        self.entries.insert(key.into(), entry);
    }

    fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        self.tombstones.retain(|_, version| *version > self.floor);
    }

    fn fits(&self) -> bool {
        self.bytes <= MAX_STATE_BYTES && self.entries.len() <= MAX_KEYS
    }
}

fn hash(key: &str, entry: &Entry) -> u64 {
    let start = mix(fnv1a(key.as_bytes()) ^ mix(entry.version));
    mix(fnv1a_from(start, &entry.value))
}

/// Prints no values, which may be large or confidential.
impl fmt::Debug for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeState")
            .field("version", &self.0.version)
            .field("keys", &self.0.entries.len())
            .field("bytes", &self.0.bytes)
            .finish()
    }
}
