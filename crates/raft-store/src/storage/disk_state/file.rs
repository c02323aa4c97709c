//! An open state file and its transactions. All calls block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, RwLock};

use redb::{
    CompactionError, CompactionMode, Database, Durability, ReadTransaction, ReadableDatabase as _,
    ReadableTable, StorageBackend as _, TableDefinition, WriteTransaction,
};
use rivven_core_types::{Incarnation, Unpoisoned as _, wire};
use serde::{Deserialize, Serialize};

use super::Position;
use super::checksums::Checksums;
use super::session_table::SessionTable;
use super::space::Space;
use super::table::{DATA, DiskTable};
use crate::error::RaftStoreError;
use crate::runtime::guard;
use crate::storage::history::Digest;
use crate::storage::log::vfs_backend::open_checked;
use crate::types::{LastMembershipRecord, LogIdRecord, SnapshotMeta};

/// Holds the one [`Record`].
const META: TableDefinition<'_, (), &[u8]> = TableDefinition::new("meta");
const FORMAT: u8 = 1;
/// The format of a file with sessions. Its record is the same, but an earlier release would drop them.
const SESSIONS_FORMAT: u8 = 2;
/// A sync is due after this many bytes were written. Commands wait for it, so it must be short.
pub(super) const SYNC_BYTES: usize = 8 * 1024 * 1024;
/// What a transaction counts as towards [`SYNC_BYTES`], besides its keys and values.
const TRANSACTION_BYTES: usize = 4096;

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) owner: Incarnation,
    pub(super) last: Option<LogIdRecord>,
    membership: LastMembershipRecord,
    history: Option<Digest>,
    /// See [`DiskTable::digest`].
    pub(super) digest: u64,
}

impl Record {
    fn new(owner: Incarnation, position: &Position, digest: u64) -> Self {
        Self {
            owner,
            last: position.meta.last_log_id.map(Into::into),
            membership: (&position.meta.last_membership).into(),
            history: position.history,
            digest,
        }
    }
}

/// The state as of one transaction.
pub(super) struct View<'a> {
    pub(super) table: DiskTable<'a>,
    pub(super) record: Record,
    txn: ReadTransaction,
    path: &'a Path,
}

impl View<'_> {
    pub(super) fn position(&self) -> Result<Position, RaftStoreError> {
        let membership = self.record.membership.clone().decode();
        let meta = SnapshotMeta {
            last_log_id: self.record.last.map(Into::into),
            last_membership: membership
                .map_err(|reason| RaftStoreError::corrupt(self.path, "state", reason))?,
        };
        Ok(Position {
            meta,
            history: self.record.history,
        })
    }

    pub(super) fn sessions(&self) -> Result<SessionTable, RaftStoreError> {
        SessionTable::load(&self.txn).map_err(|e| failed(self.path, "read", e))
    }
}

pub(crate) struct StateFile {
    /// Only a compaction locks it for writing.
    database: RwLock<Database>,
    pub(super) backend: Checksums,
    /// The file's final name, for errors.
    path: PathBuf,
    /// Bytes written since the last sync.
    unsynced: AtomicUsize,
    sessions: Mutex<SessionTable>,
    space: Mutex<Space>,
}

pub(super) fn failed(
    path: &Path,
    action: &'static str,
    error: impl Into<redb::Error>,
) -> RaftStoreError {
    match error.into() {
        redb::Error::Io(source) => RaftStoreError::io(action, path)(source),
        redb::Error::Corrupted(reason) => RaftStoreError::corrupt(path, "state", reason),
        redb::Error::TableDoesNotExist(_) => RaftStoreError::corrupt(path, "state", "it is empty"),
        other => RaftStoreError::io(action, path)(io::Error::other(other)),
    }
}

impl StateFile {
    /// Call [`Self::initialize`] or [`Self::load`] next.
    pub(super) fn open(
        backend: Checksums,
        path: &Path,
        cache_bytes: usize,
    ) -> Result<Self, RaftStoreError> {
        let database = open_checked(backend.clone(), cache_bytes)
            .map_err(|e| RaftStoreError::corrupt(path, "state", e))?;
        Ok(Self {
            database: RwLock::new(database),
            backend,
            path: path.to_owned(),
            unsynced: AtomicUsize::new(0),
            sessions: Mutex::default(),
            space: Mutex::default(),
        })
    }

    pub(super) fn initialize(&self, owner: Incarnation) -> Result<(), RaftStoreError> {
        let txn = self.begin()?;
        txn.open_table(DATA)
            .map_err(|e| failed(&self.path, "create", e))?;
        self.put_record(&txn, FORMAT, &Record::new(owner, &Position::default(), 0))?;
        self.commit_durably(txn)
    }

    /// Verifies every pair. An earlier release may have copied a damaged one into a page with a valid checksum.
    pub(super) fn load(&self, owner: Incarnation) -> Result<Position, RaftStoreError> {
        self.read(|view| {
            if view.record.owner != owner {
                return Err(RaftStoreError::corrupt(
                    &self.path,
                    "state",
                    "it belongs to another data directory",
                ));
            }
            guard(&self.space).live = view.table.verify_all()?;
            *guard(&self.sessions) = view.sessions()?;
            view.position()
        })
    }

    fn record(
        &self,
        meta: &impl ReadableTable<(), &'static [u8]>,
    ) -> Result<Record, RaftStoreError> {
        let corrupt = |reason: &str| RaftStoreError::corrupt(&self.path, "state", reason);
        let stored = meta.get(()).map_err(|e| failed(&self.path, "read", e))?;
        let stored = stored.ok_or_else(|| corrupt("it has no log position"))?;
        let parts = stored.value().split_last_chunk();
        let parts = parts.filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
        let (body, _) = parts.ok_or_else(|| corrupt("the checksum does not match"))?;
        let format = body.first().map_or(FORMAT, |found| FORMAT.max(*found));
        if format > SESSIONS_FORMAT {
            return Err(RaftStoreError::FormatTooNew {
                path: self.path.clone(),
                found: format.into(),
                supported: SESSIONS_FORMAT.into(),
            });
        }
        wire::decode(format, body, usize::MAX).map_err(|e| corrupt(&e.to_string()))
    }

    fn put_record(
        &self,
        txn: &WriteTransaction,
        format: u8,
        record: &Record,
    ) -> Result<(), RaftStoreError> {
        let body = wire::encode(format, record, usize::MAX).map_err(io::Error::other);
        let body = body.map_err(RaftStoreError::io("write", &self.path))?;
        let bytes = [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat();
        let mut meta = txn
            .open_table(META)
            .map_err(|e| failed(&self.path, "write", e))?;
        meta.insert((), &bytes[..])
            .map_err(|e| failed(&self.path, "write", e))?;
        Ok(())
    }

    pub(super) fn check_intact(&self) -> Result<(), RaftStoreError> {
        self.backend.damage().map_or(Ok(()), |reason| {
            Err(RaftStoreError::corrupt(&self.path, "state", reason))
        })
    }

    /// Runs `query` on the state as of the last transaction.
    pub(super) fn read<T>(
        &self,
        query: impl FnOnce(&View<'_>) -> Result<T, RaftStoreError>,
    ) -> Result<T, RaftStoreError> {
        let answer = self.view().and_then(|view| query(&view));
        // The query may have ignored a failed read.
        self.check_intact()?;
        answer
    }

    fn view(&self) -> Result<View<'_>, RaftStoreError> {
        let path = &self.path;
        let txn = self
            .database
            .read()
            .unpoisoned()
            .begin_read()
            .map_err(|e| failed(path, "read", e))?;
        let record = self.record(&txn.open_table(META).map_err(|e| failed(path, "read", e))?)?;
        let data = txn.open_table(DATA).map_err(|e| failed(path, "read", e))?;
        let index = record.last.map_or(0, |last| last.index);
        Ok(View {
            table: DiskTable::reading(data, path, index, record.digest),
            record,
            txn,
            path,
        })
    }

    fn begin(&self) -> Result<WriteTransaction, RaftStoreError> {
        self.database
            .read()
            .unpoisoned()
            .begin_write()
            .map_err(|e| failed(&self.path, "write", e))
    }

    /// Runs `edit` in a transaction that is not synced, and moves the state to `position`.
    pub(super) fn write<T>(
        &self,
        position: &Position,
        edit: impl FnOnce(&mut DiskTable<'_>, &mut SessionTable) -> Result<T, RaftStoreError>,
    ) -> Result<T, RaftStoreError> {
        let fail = |error: redb::Error| failed(&self.path, "write", error);
        let mut txn = self.begin()?;
        txn.set_durability(Durability::None)
            .map_err(|e| fail(e.into()))?;
        let before = self.record(&txn.open_table(META).map_err(|e| fail(e.into()))?)?;
        let data = txn.open_table(DATA).map_err(|e| fail(e.into()))?;
        let mut table = DiskTable::writing(data, &self.path, before.digest);
        table.live_bytes = self.live_bytes();
        let mut sessions = guard(&self.sessions);
        let result = edit(&mut table, &mut sessions)?;

        let record = Record::new(before.owner, position, table.digest());
        self.unsynced
            .fetch_add(table.written() + TRANSACTION_BYTES, Ordering::Relaxed);
        guard(&self.space).live = table.live_bytes;
        drop(table);
        sessions.save(&txn).map_err(fail)?;
        let format = if sessions.sessions.is_unused() {
            FORMAT
        } else {
            SESSIONS_FORMAT
        };
        self.put_record(&txn, format, &record)?;
        txn.commit().map_err(|e| fail(e.into()))?;
        Ok(result)
    }

    /// Commits `txn` and all earlier transactions durably. After a shortage,
    /// [`StateFile::write_deferred`] completes that.
    fn commit_durably(&self, mut txn: WriteTransaction) -> Result<(), RaftStoreError> {
        // Without this, redb would take damage for a torn commit, and go back to the one before.
        txn.set_two_phase_commit(true);
        txn.commit().map_err(|e| failed(&self.path, "write", e))?;
        self.unsynced.store(0, Ordering::Relaxed);
        self.write_deferred()
    }

    pub(super) fn sync(&self) -> Result<(), RaftStoreError> {
        self.commit_durably(self.begin()?)
    }

    pub(super) fn write_deferred(&self) -> Result<(), RaftStoreError> {
        self.backend
            .file
            .write_deferred()
            .map_err(RaftStoreError::io("write", &self.path))
    }

    pub(super) fn is_sync_due(&self) -> bool {
        self.unsynced.load(Ordering::Relaxed) >= SYNC_BYTES
    }

    pub(super) fn live_bytes(&self) -> u64 {
        guard(&self.space).live
    }

    pub(super) fn is_wasteful(&self) -> bool {
        !self.backend.file.has_deferred()
            && self
                .backend
                .len()
                .is_ok_and(|bytes| guard(&self.space).is_wasteful(bytes))
    }

    /// Gives the free pages back to the file system, unless a read is in progress.
    pub(super) fn compact(&self) -> Result<(), RaftStoreError> {
        match self
            .database
            .write()
            .unpoisoned()
            .compact(CompactionMode::Balanced)
        {
            Ok(_) => {}
            Err(CompactionError::TransactionInProgress) => return Ok(()),
            Err(error) => return Err(failed(&self.path, "compact", error)),
        }
        let bytes = self
            .backend
            .len()
            .map_err(io::Error::from)
            .map_err(RaftStoreError::io("read", &self.path))?;
        guard(&self.space).note_compacted(bytes);
        Ok(())
    }
}
