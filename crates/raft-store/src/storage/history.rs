//! The digest of a member's history: a checksum of all entries that it has applied.
//!
//! Raft takes two entries with the same term and index for identical. That fails if members run on
//! copies of their disks from different times. Members therefore compare digests.
//!
//! A snapshot has no digest, so that every release can read it. A member that starts from one
//! without knowing its digest begins a new sum there, and later adopts the leader's.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::EntryPayload;
use rivven_core_types::{RaftGroupId, Vfs, wire};
use serde::{Deserialize, Serialize};

use crate::types::{Entry, LogIdRecord};

/// For how many of its last applied entries a member can give the digest.
const RECENT_ENTRIES: usize = 8_192;
const FILE_VERSION: u8 = 1;
const MAX_FILE_BYTES: usize = 256;

/// The sum of the checksums of the entries from the index `origin` up to `last`. Only digests with
/// the same origin can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) origin: u64,
    pub(crate) last: LogIdRecord,
    pub(crate) sum: u64,
}

/// Adds a word to a hash, with the finalizer of SplitMix64.
pub(crate) const fn mix(sum: u64, word: u64) -> u64 {
    let x = sum ^ word;
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// The checksum of one entry. It leaves out the content of a membership, because the survivors of a
/// lost quorum may each write their own addresses into the same entry.
fn checksum(entry: &Entry) -> u64 {
    let content = match &entry.payload {
        EntryPayload::Normal(command) => {
            (command.0.len() as u64) << 32 | u64::from(crc32c::crc32c(&command.0))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    let words = [entry.log_id.leader_id.term, entry.log_id.index, content];
    words.into_iter().fold(0x9e37_79b9_7f4a_7c15, mix)
}

/// The digests of the last applied entries.
#[derive(Debug, Default)]
pub(crate) struct History {
    origin: u64,
    last: Option<LogIdRecord>,
    /// The sums up to `last`, oldest first.
    recent: VecDeque<u64>,
    /// A saved digest whose entry has not been applied again yet. The sums are unknown until then.
    awaited: Option<Digest>,
}

impl History {
    /// The history of a state that was restored from a snapshot, or is new.
    pub(crate) fn after(snapshot: Option<LogIdRecord>) -> Self {
        Self {
            origin: snapshot.map_or(0, |last| last.index + 1),
            last: snapshot,
            recent: snapshot.iter().map(|_| 0).collect(),
            awaited: None,
        }
    }

    /// Continues the digest that an earlier process has saved, unless the snapshot is newer.
    pub(crate) fn resume(&mut self, saved: Digest) {
        self.awaited = Some(saved);
        self.adopt_awaited();
    }

    fn adopt_awaited(&mut self) {
        let Some(last) = self.last else { return };
        let reached = self.awaited.take_if(|saved| saved.last.index <= last.index);
        if let Some(saved) = reached.filter(|saved| saved.last == last) {
            self.adopt(saved);
        }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) {
        let before = self.recent.back().copied().unwrap_or(0);
        if self.recent.len() == RECENT_ENTRIES {
            self.recent.pop_front();
        }
        self.recent.push_back(before.wrapping_add(checksum(entry)));
        self.last = Some(entry.log_id.into());
        self.adopt_awaited();
    }

    /// The digest at the last applied entry.
    pub(crate) fn digest(&self) -> Option<Digest> {
        self.digest_at(self.last?)
    }

    /// The digest that results from applying `entries`.
    pub(crate) fn digest_after<'a>(
        &self,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Option<Digest> {
        let (mut sum, mut last) = (self.recent.back().copied().unwrap_or(0), self.last);
        for entry in entries {
            (sum, last) = (sum.wrapping_add(checksum(entry)), Some(entry.log_id.into()));
        }
        let (origin, last) = (self.origin, last?);
        (self.awaited.is_none()).then_some(Digest { origin, last, sum })
    }

    /// The digest at the index of `last`, if that entry is among the recent ones.
    pub(crate) fn digest_at(&self, last: LogIdRecord) -> Option<Digest> {
        let age = self.last?.index.checked_sub(last.index)?;
        let sum = *self.recent.iter().rev().nth(usize::try_from(age).ok()?)?;
        let origin = self.origin;
        (self.awaited.is_none()).then_some(Digest { origin, last, sum })
    }

    /// Takes over another member's digest of a recent entry.
    pub(crate) fn adopt(&mut self, digest: Digest) {
        if let Some(own) = self.digest_at(digest.last) {
            let shift = digest.sum.wrapping_sub(own.sum);
            for sum in &mut self.recent {
                *sum = sum.wrapping_add(shift);
            }
            self.origin = digest.origin;
        }
    }
}

/// The file that holds a digest from the newest snapshot or later. Its calls block.
#[derive(Debug, Clone)]
pub(crate) struct HistoryFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
}

impl HistoryFile {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, data_dir: &Path, group: RaftGroupId) -> Self {
        let path = data_dir.join("raft").join(format!("history-{group}"));
        Self { vfs, path }
    }

    /// `None` if the file is missing or cannot be read. The member then adopts its leader's digest.
    pub(crate) fn load(&self) -> Option<Digest> {
        let bytes = self.vfs.read_file(&self.path, MAX_FILE_BYTES).ok()?;
        let (body, crc) = bytes.split_last_chunk()?;
        (u32::from_le_bytes(*crc) == crc32c::crc32c(body)).then_some(())?;
        wire::decode(FILE_VERSION, body, MAX_FILE_BYTES).ok()
    }

    /// A failure costs only the comparison after the next start, so it is not an error.
    pub(crate) fn save(&self, digest: Digest) {
        let write = || {
            let body = wire::encode(FILE_VERSION, &digest, MAX_FILE_BYTES);
            let body = body.map_err(io::Error::other)?;
            let bytes = [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat();
            self.vfs.write_file_atomically(&self.path, &bytes)
        };
        if let Err(error) = write() {
            tracing::warn!(path = %self.path.display(), %error, "cannot save the digest of the history");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, LogId};

    fn applied(mut history: History, indexes: std::ops::Range<u64>, text: &'static str) -> History {
        for index in indexes {
            history.apply(&Entry {
                log_id: LogId::new_term_index(1, index),
                payload: EntryPayload::Normal(Command(text.into())),
            });
        }
        history
    }

    #[test]
    fn one_other_command_shows_in_every_later_digest() {
        let [a, b] = ["a", "b"].map(|text| applied(History::default(), 0..1, text));
        let [a, b] = [a, b].map(|history| applied(history, 1..10_000, "same"));
        assert_ne!(a.digest(), b.digest());
        let at = |index| a.digest_at(LogIdRecord { term: 1, index });
        assert!(at(0).is_none() && at(5_000).is_some() && at(10_000).is_none());
    }

    #[test]
    fn a_saved_digest_continues_across_a_snapshot_that_is_not_newer() {
        let upto = |end| applied(History::default(), 0..end, "a");
        let snapshot = Some(LogIdRecord { term: 1, index: 4 });
        for (saved_end, continues) in [(4, false), (5, true), (8, true)] {
            let mut history = History::after(snapshot);
            history.resume(upto(saved_end).digest().unwrap());
            assert_eq!(history.digest().is_none(), saved_end == 8);
            let digest = applied(history, 5..10, "a").digest().unwrap();
            assert_eq!(Some(digest) == upto(10).digest(), continues);
            assert_eq!(digest.origin, if continues { 0 } else { 5 });
        }
    }

    /// Members of different builds compare digests.
    #[test]
    fn the_digest_is_stable() {
        let digest = applied(History::default(), 0..3, "a").digest().unwrap();
        assert_eq!(digest.sum, 0xf014_bcc7_812d_5e89);
    }
}
