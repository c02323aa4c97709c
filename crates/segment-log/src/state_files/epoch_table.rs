//! The leader epoch table, which maps each epoch to its start offset (KIP-101). Epochs and offsets
//! both increase strictly.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{BatchHeader, EpochEnd, LeaderEpoch, LogError, Offset, Vfs};

use crate::disk::frame::{self, Fields, FileKind};

pub(crate) const EPOCHS: &str = "epochs";
const ENTRY_BYTES: usize = 12;
/// Maximum number of entries, given the file's size limit.
const MAX_EPOCHS: usize = (frame::MAX_EPOCHS_FILE_BYTES - 64) / ENTRY_BYTES;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EpochTable {
    /// The entries. This is a boxed slice, which is smaller than a `Vec`, because every idle log
    /// has one and it rarely changes.
    entries: Box<[(LeaderEpoch, Offset)]>,
}

impl EpochTable {
    /// Changes the entries. Returns whether their number has changed.
    fn edit(&mut self, change: impl FnOnce(&mut Vec<(LeaderEpoch, Offset)>)) -> bool {
        let mut entries = std::mem::take(&mut self.entries).into_vec();
        let before = entries.len();
        change(&mut entries);
        self.entries = entries.into();
        self.entries.len() != before
    }

    /// The epochs and their start offsets.
    pub(crate) fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    pub(crate) fn last(&self) -> Option<(LeaderEpoch, Offset)> {
        self.entries.last().copied()
    }

    /// Whether the last record below `end` belongs to `epoch`. If that was also true earlier, all
    /// records below `end` are unchanged since then (the Log Matching Property, Raft paper, section
    /// 5.3).
    pub(crate) fn is_unchanged_below(&self, end: Offset, epoch: LeaderEpoch) -> bool {
        self.before(end) == Some(epoch)
    }

    /// The epoch of the last record below `end`.
    pub(crate) fn before(&self, end: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|(_, start)| *start < end);
        let (epoch, _) = self.entries.get(after.checked_sub(1)?)?;
        Some(*epoch)
    }

    /// Returns the greatest epoch above `epoch` that has records below `end`, if any.
    pub(crate) fn has_records_above(&self, epoch: LeaderEpoch, end: Offset) -> Option<LeaderEpoch> {
        let mut above = self.entries.iter().rev();
        above
            .find(|(e, start)| *e > epoch && *start < end)
            .map(|(e, _)| *e)
    }

    pub(crate) fn contains(&self, epoch: LeaderEpoch, start: Offset) -> bool {
        self.entries.contains(&(epoch, start))
    }

    /// Drops every entry with an equal or greater epoch or start offset, then adds this one
    /// (Kafka's `LeaderEpochFileCache.assign`).
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        self.edit(|entries| {
            entries.retain(|(e, s)| *e < epoch && *s < start);
            entries.push((epoch, start));
        });
    }

    /// See [`rivven_core_types::ReplicaLog::epoch_end`].
    pub(crate) fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<EpochEnd> {
        if self.last().is_none_or(|(last, _)| epoch > last) {
            return None;
        }
        let after = self.entries.partition_point(|(e, _)| *e <= epoch);
        let (epoch, _) = *self.entries.get(after.checked_sub(1)?)?;
        let end = self.entries.get(after).map_or(log_end, |(_, start)| *start);
        Some(EpochEnd { epoch, end })
    }

    /// Whether the table assigns the batch's epoch to all of the batch's offsets from `log_start`
    /// on.
    pub(crate) fn agrees_with(&self, header: &BatchHeader, log_start: Offset) -> bool {
        let (Some(base), Some(end)) = (header.base(), header.end_offset()) else {
            return false;
        };
        if end <= log_start {
            return true;
        }
        let base = base.max(log_start);
        let after = self.entries.partition_point(|(_, start)| *start <= base);
        let entry = after.checked_sub(1).and_then(|i| self.entries.get(i));
        let next = self.entries.get(after);
        entry.is_some_and(|(epoch, _)| header.epoch() == Some(*epoch))
            && next.is_none_or(|(_, start)| end <= *start)
    }

    /// Drops the entries that start at or beyond `end`. Returns whether there were any.
    pub(crate) fn truncate(&mut self, end: Offset) -> bool {
        self.edit(|entries| entries.retain(|(_, start)| *start < end))
    }

    /// Whether an epoch starts beyond `end`.
    pub(crate) fn reaches_beyond(&self, end: Offset) -> bool {
        self.last().is_some_and(|(_, start)| start > end)
    }

    /// Drops the entries that start beyond `end`, and returns whether there were any. An epoch
    /// without records may start exactly at `end` (KAFKA-7415).
    pub(crate) fn drop_beyond(&mut self, end: Offset) -> bool {
        self.edit(|entries| entries.retain(|(_, start)| *start <= end))
    }

    /// Drops the epochs that are entirely below `log_start`. Returns whether anything changed.
    pub(crate) fn trim(&mut self, log_start: Offset) -> bool {
        let after = self
            .entries
            .partition_point(|(_, start)| *start <= log_start);
        let Some(first) = after.checked_sub(1) else {
            return false;
        };
        self.edit(|entries| drop(entries.drain(..first)));
        match self.entries.first_mut() {
            Some((_, start)) if *start != log_start => {
                *start = log_start;
                true
            }
            _ => first > 0,
        }
    }

    /// Adds a stored batch while the table is being rebuilt. Returns `false` if its epoch is lower
    /// than the previous one.
    pub(crate) fn add_scanned(&mut self, epoch: LeaderEpoch, base: Offset) -> bool {
        match self.last() {
            Some((last, _)) if epoch < last => false,
            Some((last, _)) if epoch == last => true,
            _ => {
                self.edit(|entries| entries.push((epoch, base)));
                true
            }
        }
    }

    /// Reads the file. Returns `None` if it does not exist.
    pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Self>, LogError> {
        let (path, max) = (dir.join(EPOCHS), frame::MAX_EPOCHS_FILE_BYTES);
        let Some(body) = frame::read(vfs, &path, FileKind::Epochs, max)? else {
            return Ok(None);
        };
        let body = body.map_err(|what| corrupt(&what))?;
        let mut fields = Fields(&body);
        let mut entries: Vec<(LeaderEpoch, Offset)> = Vec::with_capacity(body.len() / ENTRY_BYTES);
        while !fields.0.is_empty() {
            let (Some(epoch), Some(start)) = (fields.array(), fields.offset()) else {
                return Err(corrupt("malformed"));
            };
            let epoch = LeaderEpoch::new(i32::from_be_bytes(epoch));
            if entries
                .last()
                .is_some_and(|(e, s)| *e >= epoch || *s >= start)
            {
                return Err(corrupt("the entries do not increase"));
            }
            entries.push((epoch, start));
        }
        let entries = entries.into();
        Ok(Some(Self { entries }))
    }

    /// Durably replaces the file.
    pub(crate) fn save(&self, vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
        vfs.write_file_atomically(&dir.join(EPOCHS), &self.encode()?)
    }

    /// The file's path and contents.
    pub(crate) fn file(&self, dir: &Path) -> io::Result<(PathBuf, Vec<u8>)> {
        Ok((dir.join(EPOCHS), self.encode()?))
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        if self.entries.len() > MAX_EPOCHS {
            let text = format!("the epoch table is full: {MAX_EPOCHS} entries");
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, text));
        }
        let mut body = Vec::with_capacity(self.entries.len() * ENTRY_BYTES);
        for (epoch, start) in &self.entries {
            body.extend_from_slice(&epoch.get().to_be_bytes());
            body.extend_from_slice(&start.get().to_be_bytes());
        }
        Ok(frame::encode(FileKind::Epochs, &body))
    }
}

fn corrupt(what: &str) -> LogError {
    LogError::Corrupt {
        at: Offset::ZERO,
        what: format!("partition file `{EPOCHS}`: {what}"),
    }
}
