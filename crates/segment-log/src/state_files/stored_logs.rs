//! The `STORED-LOGS` file, which lists the logs that should exist on disk.
//!
//! A log that was never written has no directory, and neither has a log whose directory was lost.
//! Only this list distinguishes them. A log is added after its directory is durable, so that a crash
//! in between does not look like a loss, and before its first record. It is taken off the list only
//! after its removal. The file is stored next to the store's directory, so that it is not lost
//! together with the logs.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{LogError, Offset, OpenMode, PartitionId, TopicId, Vfs, VfsFile};

use crate::disk::errors::{is_out_of_descriptors, is_shortage};
use crate::disk::frame::{self, Fields, FileKind};

pub(crate) const STORED_LOGS: &str = "STORED-LOGS";
/// The fixed length of a record: the frame, the entry type and the partition.
const RECORD_BYTES: usize = frame::FRAME_BYTES + 1 + 16 + 4;
/// Maximum size of the list, in bytes: about 1.9 million records.
const MAX_BYTES: usize = 64 << 20;
/// From this size on, the list is compacted whenever it has doubled since it was last rewritten.
const COMPACT_BYTES: u64 = 1 << 20;

/// Copying this many bytes of the list takes less time than one sync.
const BYTES_PER_SYNC: u64 = 64 << 10;
/// The syncs that replacing the file costs, with a margin.
const SYNCS_PER_COPY: u64 = 3;

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The first record. It distinguishes an empty list from an empty file, which is corrupt.
    Begin = 0,
    Stored = 1,
    Removed = 2,
}

/// The list, open for appending.
#[derive(Debug)]
pub(crate) struct StoredLogs {
    file: Arc<dyn VfsFile>,
    length: u64,
    /// The file's length when it was last rewritten.
    rewritten_length: u64,
    failed: bool,
    /// Whether the file was replaced, and its directory has not been synced since.
    is_renamed: bool,
}

impl StoredLogs {
    /// Reads the list. Returns `None` if it is missing or corrupt, in which case the set of logs is
    /// unknown. A torn last record is ignored, because its log had no records yet.
    pub(crate) fn load(
        vfs: &dyn Vfs,
        path: &Path,
    ) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        let read = match vfs.read_file(path, MAX_BYTES) {
            Ok(bytes) => match frame::other_version(FileKind::StoredLogs, &bytes) {
                Some(what) => {
                    let (at, what) = (Offset::ZERO, format!("{}: {what}", path.display()));
                    return Err(LogError::Corrupt { at, what });
                }
                None => decode(&bytes),
            },
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => Err(e.to_string()),
            Err(e) => return Err(e.into()),
        };
        if let Err(what) = &read {
            tracing::error!(path = %path.display(), what, "the list of stored logs is corrupt");
        }
        Ok(read.ok())
    }

    /// Durably replaces the list.
    pub(crate) fn rewrite(
        vfs: &dyn Vfs,
        path: &Path,
        stored: &[PartitionId],
    ) -> Result<Self, LogError> {
        let bytes = encode(stored);
        vfs.write_file_atomically(path, &bytes)?;
        let length = bytes.len() as u64;
        Ok(Self {
            file: vfs.open(path, OpenMode::ReadWrite)?,
            length,
            rewritten_length: length,
            failed: false,
            is_renamed: false,
        })
    }

    /// Rewrites the list without the removed logs once it has grown enough. Otherwise a
    /// long-running process that creates and removes partitions could grow it beyond [`MAX_BYTES`].
    pub(crate) fn compact(&mut self, vfs: &dyn Vfs, path: &Path) -> Result<(), LogError> {
        if self.failed || self.length < COMPACT_BYTES.max(2 * self.rewritten_length) {
            return Ok(());
        }
        match Self::load(vfs, path)? {
            // Rebuild from the list rather than from the directories, because a directory may have
            // been lost.
            Some(stored) => {
                let stored: Vec<_> = stored.into_iter().collect();
                self.replace(vfs, path, &encode(&stored))?;
                self.rewritten_length = self.length;
            }
            // The file was corrupted externally. The next start treats the set of logs as unknown.
            None => self.failed = true,
        }
        Ok(())
    }

    /// Durably appends a record for each partition. After a failed write the file's contents are
    /// unknown, so every later call fails.
    pub(crate) fn add_all(
        &mut self,
        vfs: &dyn Vfs,
        path: &Path,
        entry: Entry,
        partitions: &[PartitionId],
    ) -> io::Result<()> {
        if self.failed {
            let text = "an earlier write of the list of stored logs failed";
            return Err(io::Error::other(text));
        }
        if partitions.len() as u64 > SYNCS_PER_COPY + self.length / BYTES_PER_SYNC {
            self.replace_with_longer(vfs, path, entry, partitions)?;
        } else {
            partitions.iter().try_for_each(|p| self.add(entry, *p))?;
        }
        if self.is_renamed {
            let synced = vfs.sync_dir(path.parent().unwrap_or_else(|| Path::new(".")));
            self.failed = synced.as_ref().is_err_and(|e| !is_out_of_descriptors(e));
            synced?;
            self.is_renamed = false;
        }
        Ok(())
    }

    /// Replaces the file with a copy that has more records. Appending them together would allow a
    /// torn record before the last.
    fn replace_with_longer(
        &mut self,
        vfs: &dyn Vfs,
        path: &Path,
        entry: Entry,
        partitions: &[PartitionId],
    ) -> io::Result<()> {
        let length = usize::try_from(self.length).map_err(io::Error::other)?;
        let mut bytes = self.file.read_to_vec_at(length, 0)?;
        bytes.extend(partitions.iter().flat_map(|p| record(entry, *p)));
        self.replace(vfs, path, &bytes)
    }

    /// Replaces the file. `add_all` syncs its directory.
    fn replace(&mut self, vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temporary = path.with_extension("tmp");
        frame::remove_if_present(vfs, &temporary)?;
        let file = vfs.open(&temporary, OpenMode::CreateNew)?;
        file.write_all_at(bytes, 0)?;
        file.sync_data()?;
        vfs.rename(&temporary, path)
            .inspect_err(|error| self.failed = !is_shortage(error))?;
        (self.file, self.length) = (file, bytes.len() as u64);
        self.is_renamed = true;
        Ok(())
    }

    fn add(&mut self, entry: Entry, partition: PartitionId) -> io::Result<()> {
        // Each record is synced before the next, so that only the last one can be torn.
        self.failed = true;
        let bytes = record(entry, partition);
        // After a shortage, the next record overwrites what has been written of this one.
        self.file
            .write_all_at(&bytes, self.length)
            .inspect_err(|error| self.failed = !is_shortage(error))?;
        self.file.sync_data()?;
        self.failed = false;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

fn encode(stored: &[PartitionId]) -> Vec<u8> {
    let placeholder = PartitionId::new(TopicId::from_bytes([0; 16]), 0);
    let mut bytes = record(Entry::Begin, placeholder);
    for partition in stored {
        bytes.extend(record(Entry::Stored, *partition));
    }
    bytes
}

fn record(entry: Entry, partition: PartitionId) -> Vec<u8> {
    let mut body = vec![entry as u8];
    frame::put_partition(&mut body, partition);
    frame::encode(FileKind::StoredLogs, &body)
}

fn decode(bytes: &[u8]) -> Result<BTreeSet<PartitionId>, String> {
    let mut stored = BTreeSet::new();
    let mut records = bytes.chunks(RECORD_BYTES).enumerate().peekable();
    if records.peek().is_none() {
        return Err("the file is empty".to_owned());
    }
    while let Some((n, bytes)) = records.next() {
        let (entry, partition) = match read_record(bytes) {
            Ok(read) => read,
            Err(_) if n > 0 && records.peek().is_none() => break,
            Err(what) => return Err(format!("record {n}: {what}")),
        };
        match (n, entry) {
            (0, Entry::Begin) => {}
            (1.., Entry::Stored) => drop(stored.insert(partition)),
            (1.., Entry::Removed) => drop(stored.remove(&partition)),
            _ => return Err(format!("record {n}: {entry:?} does not belong there")),
        }
    }
    Ok(stored)
}

fn read_record(bytes: &[u8]) -> Result<(Entry, PartitionId), String> {
    let mut fields = Fields(frame::decode(FileKind::StoredLogs, bytes)?);
    let (Some([entry]), Some(partition)) = (fields.array(), fields.partition()) else {
        return Err("malformed".to_owned());
    };
    let entry = match entry {
        0 => Entry::Begin,
        1 => Entry::Stored,
        2 => Entry::Removed,
        other => return Err(format!("entry {other}")),
    };
    Ok((entry, partition))
}
