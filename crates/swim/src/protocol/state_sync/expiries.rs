//! When this node's own keys expire.
//!
//! Only the owner knows these times. It deletes an expired key like any other, so the members need
//! no common clock, and a build that knows no expiry follows too.

use std::collections::{BTreeMap, BTreeSet};

use crate::micros::Micros;

/// The keys of this node's state that have a time to live.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    by_key: BTreeMap<String, Micros>,
    by_time: BTreeSet<(Micros, String)>,
}

impl Expiries {
    /// Replaces the time at which `key` expires. `None` means never.
    pub(super) fn set(&mut self, key: String, at: Option<Micros>) {
        if let Some((key, old)) = self.by_key.remove_entry(&key) {
            self.by_time.remove(&(old, key));
        }
        if let Some(at) = at {
            self.by_time.insert((at, key.clone()));
            self.by_key.insert(key, at);
        }
    }

    pub(super) fn next_due(&self) -> Micros {
        self.by_time.first().map_or(Micros::NEVER, |(at, _)| *at)
    }

    /// Returns the keys that have expired at `now`.
    pub(super) fn due(&self, now: Micros) -> impl Iterator<Item = &str> {
        let due = self.by_time.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, key)| key.as_str())
    }
}
