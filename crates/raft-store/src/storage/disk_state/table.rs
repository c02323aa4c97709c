//! [`DiskTable`]: the application's view of a state on disk.
//!
//! Each stored value ends with a CRC-32C of
//! the key's length, the key and the value, which every read verifies.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use redb::{AccessGuard, ReadOnlyTable, ReadableTable as _, TableDefinition};
use rivven_core_types::LogIndex;

use super::file::failed;
use super::space::pair_bytes;
use crate::error::RaftStoreError;
use crate::storage::history::mix;

type Raw = &'static [u8];

pub(super) const DATA: TableDefinition<'_, Raw, Raw> = TableDefinition::new("data");

enum Access<'a> {
    Read(ReadOnlyTable<Raw, Raw>),
    Write(redb::Table<'a, Raw, Raw>),
}

/// The state of a [`DiskState`](crate::DiskState): a map from bytes to bytes, ordered by key.
///
/// A command changes it through `&mut DiskTable`, and a read sees it at one log index through
/// `&DiskTable`. Every method fails if the disk fails or a stored value is corrupt.
pub struct DiskTable<'a> {
    access: Access<'a>,
    path: &'a Path,
    index: LogIndex,
    digest: u64,
    written: usize,
    /// The size of all pairs, during a command.
    pub(super) live_bytes: u64,
    failure: OnceLock<String>,
}

impl fmt::Debug for DiskTable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskTable")
            .field("path", &self.path)
            .field("index", &self.index)
            .finish_non_exhaustive()
    }
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let length = crc32c::crc32c(&(key.len() as u64).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(length, key), value)
}

/// What one pair adds to the digest.
fn share(crc: u32, value: &[u8]) -> u64 {
    mix(u64::from(crc) << 32, value.len() as u64 + 1)
}

impl<'a> DiskTable<'a> {
    const fn new(access: Access<'a>, path: &'a Path, index: u64, digest: u64) -> Self {
        Self {
            access,
            path,
            index: LogIndex::new(index),
            digest,
            written: 0,
            live_bytes: 0,
            failure: OnceLock::new(),
        }
    }

    pub(super) const fn reading(
        table: ReadOnlyTable<Raw, Raw>,
        path: &'a Path,
        index: u64,
        digest: u64,
    ) -> Self {
        Self::new(Access::Read(table), path, index, digest)
    }

    pub(super) const fn writing(
        table: redb::Table<'a, Raw, Raw>,
        path: &'a Path,
        digest: u64,
    ) -> Self {
        Self::new(Access::Write(table), path, 0, digest)
    }

    pub(super) const fn begin_command(&mut self, index: LogIndex) {
        self.index = index;
    }

    /// A sum over all pairs, which each change updates.
    pub(super) const fn digest(&self) -> u64 {
        self.digest
    }

    /// The bytes of the keys and values that were written or removed.
    pub(super) const fn written(&self) -> usize {
        self.written
    }

    /// The first error that a method has returned.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    fn remember(&self, error: RaftStoreError) -> RaftStoreError {
        self.failure.get_or_init(|| error.to_string());
        error
    }

    /// Splits stored bytes into the value and its share of the digest.
    fn verify(&self, key: &[u8], stored: Bytes) -> Result<(Bytes, u64), RaftStoreError> {
        match stored.split_last_chunk() {
            Some((value, crc)) if checksum(key, value) == u32::from_le_bytes(*crc) => {
                let share = share(u32::from_le_bytes(*crc), value);
                Ok((stored.slice(..value.len()), share))
            }
            _ => {
                let what = format!("value of the key \"{}\"", key.escape_ascii());
                let reason = "the checksum does not match";
                Err(self.remember(RaftStoreError::corrupt(self.path, what, reason)))
            }
        }
    }

    /// Checks that the pairs are intact, in order and complete. Returns their size.
    pub(super) fn verify_all(&self) -> Result<u64, RaftStoreError> {
        let corrupt = |reason| Err(RaftStoreError::corrupt(self.path, "state", reason));
        let mut digest = 0_u64;
        let mut bytes = 0;
        let mut last = None;
        for pair in self.with_prefix([])? {
            let (key, value) = pair?;
            digest = digest.wrapping_add(share(checksum(&key, &value), &value));
            bytes += pair_bytes(&key, &value);
            if last.replace(key) >= last {
                return corrupt("its keys are out of order");
            }
        }
        if digest != self.digest {
            return corrupt("its pairs do not add up to its digest");
        }
        Ok(bytes)
    }

    fn unreadable(&self, error: redb::StorageError) -> RaftStoreError {
        self.remember(failed(self.path, "read", error))
    }

    /// During a command, its index in the log. During a read, the index of the last applied entry.
    /// It is the same on every member, so it can serve as a revision or a fencing token.
    pub const fn index(&self) -> LogIndex {
        self.index
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// [`RaftStoreError::Io`] or [`RaftStoreError::Corrupt`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, RaftStoreError> {
        let key = key.as_ref();
        let found = match &self.access {
            Access::Read(table) => table.get(key).map(|found| found.map(copy)),
            Access::Write(table) => table.get(key).map(|found| found.map(copy)),
        };
        let found = found.map_err(|error| self.unreadable(error))?;
        let value = found.map(|stored| Ok(self.verify(key, stored)?.0));
        value.transpose()
    }

    /// The keys in `range` with their values, in order. They are read as the iterator advances.
    ///
    /// # Errors
    /// As [`DiskTable::get`], here or in any item.
    pub fn range<K: AsRef<[u8]>>(
        &self,
        range: impl RangeBounds<K>,
    ) -> Result<
        impl DoubleEndedIterator<Item = Result<(Bytes, Bytes), RaftStoreError>>,
        RaftStoreError,
    > {
        let (start, end) = (range.start_bound(), range.end_bound());
        self.between(start.map(K::as_ref), end.map(K::as_ref))
    }

    /// The keys that start with `prefix`, with their values, in order. The empty prefix gives all.
    ///
    /// # Errors
    /// As [`DiskTable::range`].
    pub fn with_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<
        impl DoubleEndedIterator<Item = Result<(Bytes, Bytes), RaftStoreError>>,
        RaftStoreError,
    > {
        let mut end = prefix.as_ref().to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        let end = match end.last_mut() {
            Some(last) => {
                *last += 1;
                Bound::Excluded(&end[..])
            }
            None => Bound::Unbounded,
        };
        self.between(Bound::Included(prefix.as_ref()), end)
    }

    fn between<'t>(
        &'t self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<
        impl DoubleEndedIterator<Item = Result<(Bytes, Bytes), RaftStoreError>> + use<'t, 'a>,
        RaftStoreError,
    > {
        let pairs = match &self.access {
            Access::Read(table) => table.range((start, end)),
            Access::Write(table) => table.range((start, end)),
        };
        let pairs = pairs.map_err(|error| self.unreadable(error))?;
        // redb may repeat an error for ever, and a caller that only counts would never end.
        let pairs = UpToError {
            pairs,
            has_failed: false,
        };
        Ok(pairs.map(move |pair| {
            let (key, stored) = pair.map_err(|error| self.unreadable(error))?;
            let key = copy(key);
            let (value, _) = self.verify(&key, copy(stored))?;
            Ok((key, value))
        }))
    }

    /// Sets the value of `key`, and returns the previous one.
    ///
    /// # Errors
    /// As [`DiskTable::get`].
    pub fn insert(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, RaftStoreError> {
        self.replace(key.as_ref(), Some(value.as_ref()))
    }

    /// Removes `key`, and returns its value.
    ///
    /// # Errors
    /// As [`DiskTable::get`].
    pub fn remove(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, RaftStoreError> {
        self.replace(key.as_ref(), None)
    }

    fn replace(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Option<Bytes>, RaftStoreError> {
        let Access::Write(table) = &mut self.access else {
            let reason = "a read cannot change the state".to_owned();
            return Err(RaftStoreError::Unavailable(reason));
        };
        self.written += key.len() + value.map_or(0, <[u8]>::len);
        let old = match value {
            Some(value) => {
                let crc = checksum(key, value);
                self.live_bytes += pair_bytes(key, value);
                self.digest = self.digest.wrapping_add(share(crc, value));
                table.insert(key, &[value, &crc.to_le_bytes()].concat()[..])
            }
            None => table.remove(key),
        };
        let old = old.map(|old| old.map(copy));
        let old = old.map_err(|error| self.remember(failed(self.path, "write", error)))?;
        let Some(stored) = old else { return Ok(None) };
        let (old, share) = self.verify(key, stored)?;
        self.digest = self.digest.wrapping_sub(share);
        self.written += old.len();
        self.live_bytes = self.live_bytes.saturating_sub(pair_bytes(key, &old));
        Ok(Some(old))
    }
}

fn copy(stored: AccessGuard<'_, Raw>) -> Bytes {
    Bytes::copy_from_slice(stored.value())
}

/// Ends after the first error.
struct UpToError<I> {
    pairs: I,
    has_failed: bool,
}

impl<T, E, I: Iterator<Item = Result<T, E>>> UpToError<I> {
    fn step(&mut self, next: fn(&mut I) -> Option<I::Item>) -> Option<I::Item> {
        if self.has_failed {
            return None;
        }
        next(&mut self.pairs).inspect(|pair| self.has_failed = pair.is_err())
    }
}

impl<T, E, I: Iterator<Item = Result<T, E>>> Iterator for UpToError<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.step(I::next)
    }
}

impl<T, E, I: DoubleEndedIterator<Item = Result<T, E>>> DoubleEndedIterator for UpToError<I> {
    fn next_back(&mut self) -> Option<I::Item> {
        self.step(I::next_back)
    }
}
