//! A state in a redb file, for states that are larger than memory.
//!
//! Each batch of commands is one transaction, which also stores the [`Position`] of its last entry.
//! Most transactions are not synced. After a crash the file returns to its last sync, and the Raft
//! log supplies the rest.

pub(crate) mod image;
pub(crate) mod table;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable, TableDefinition, WriteTransaction,
};
use rivven_core_types::{CommittedEntry, Incarnation, OpenMode, RaftGroupId, Vfs, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use self::table::{DATA, DiskTable};
use crate::error::RaftStoreError;
use crate::storage::history::Digest;
use crate::storage::log::vfs_backend::VfsBackend;
use crate::types::{LastMembershipRecord, LogIdRecord, SnapshotMeta};

/// Holds the one [`Record`].
const META: TableDefinition<'_, (), &[u8]> = TableDefinition::new("meta");
const FORMAT: u8 = 1;
/// Memory for redb's page cache, in bytes. The operating system caches the rest of the file.
const CACHE_BYTES: usize = 16 * 1024 * 1024;
/// A sync is due after this many bytes were written. Commands wait for it, so it must be short.
const SYNC_BYTES: usize = 8 * 1024 * 1024;
/// What a transaction counts as towards [`SYNC_BYTES`], besides its keys and values.
const TRANSACTION_BYTES: usize = 4096;

/// Applies one encoded command, and returns its encoded output.
pub(crate) type Apply = fn(&mut DiskTable<'_>, &[u8]) -> Result<Bytes, String>;

/// The last entry that a state includes, and what Raft must know of the entries up to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Position {
    pub(crate) meta: SnapshotMeta,
    pub(crate) history: Option<Digest>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    owner: Incarnation,
    last: Option<LogIdRecord>,
    membership: LastMembershipRecord,
    history: Option<Digest>,
    /// See [`DiskTable::digest`].
    digest: u64,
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

/// An open state file.
pub(crate) struct StateFile {
    database: Database,
    backend: VfsBackend,
    /// The file's final name, for errors.
    path: PathBuf,
    /// Bytes written since the last sync.
    unsynced: AtomicUsize,
}

fn failed(path: &Path, action: &'static str, error: impl Into<redb::Error>) -> RaftStoreError {
    match error.into() {
        redb::Error::Io(source) => RaftStoreError::io(action, path)(source),
        redb::Error::Corrupted(reason) => RaftStoreError::corrupt(path, "state", reason),
        other => RaftStoreError::io(action, path)(io::Error::other(other)),
    }
}

impl StateFile {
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
        match body.first() {
            Some(&found) if found > FORMAT => Err(RaftStoreError::FormatTooNew {
                path: self.path.clone(),
                found: found.into(),
                supported: FORMAT.into(),
            }),
            _ => wire::decode(FORMAT, body, usize::MAX).map_err(|e| corrupt(&e.to_string())),
        }
    }

    fn put_record(&self, txn: &WriteTransaction, record: &Record) -> Result<(), RaftStoreError> {
        let body = wire::encode(FORMAT, record, usize::MAX).map_err(io::Error::other);
        let body = body.map_err(RaftStoreError::io("write", &self.path))?;
        let bytes = [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat();
        let fail = |error: redb::Error| failed(&self.path, "write", error);
        let mut meta = txn.open_table(META).map_err(|e| fail(e.into()))?;
        meta.insert((), &bytes[..]).map_err(|e| fail(e.into()))?;
        Ok(())
    }

    /// Runs `query` on the state as of the last transaction.
    fn read<T>(
        &self,
        query: impl FnOnce(&DiskTable<'_>, &Record) -> Result<T, RaftStoreError>,
    ) -> Result<T, RaftStoreError> {
        let open = || {
            let txn = self.database.begin_read()?;
            Ok::<_, redb::Error>((txn.open_table(META)?, txn.open_table(DATA)?))
        };
        let (meta, data) = open().map_err(|e| failed(&self.path, "read", e))?;
        let record = self.record(&meta)?;
        let index = record.last.map_or(0, |last| last.index);
        let table = DiskTable::reading(data, &self.path, index, record.digest);
        query(&table, &record)
    }

    /// Runs `edit` in a transaction that is not synced, and moves the state to `position`.
    fn write<T>(
        &self,
        position: &Position,
        edit: impl FnOnce(&mut DiskTable<'_>) -> Result<T, RaftStoreError>,
    ) -> Result<T, RaftStoreError> {
        let fail = |error: redb::Error| failed(&self.path, "write", error);
        let mut txn = self.database.begin_write().map_err(|e| fail(e.into()))?;
        let durability = txn.set_durability(Durability::None);
        durability.map_err(|e| fail(e.into()))?;
        let before = self.record(&txn.open_table(META).map_err(|e| fail(e.into()))?)?;
        let data = txn.open_table(DATA).map_err(|e| fail(e.into()))?;
        let mut table = DiskTable::writing(data, &self.path, before.digest);
        let result = edit(&mut table)?;
        let (digest, written) = (table.digest(), table.written());
        drop(table);
        self.put_record(&txn, &Record::new(before.owner, position, digest))?;
        txn.commit().map_err(|e| fail(e.into()))?;
        let written = written + TRANSACTION_BYTES;
        self.unsynced.fetch_add(written, Ordering::Relaxed);
        Ok(result)
    }

    /// Commits `txn` and all earlier transactions durably. After a shortage,
    /// [`StateFile::write_deferred`] completes that.
    fn commit_durably(&self, mut txn: WriteTransaction) -> Result<(), RaftStoreError> {
        // Without this, the start after a crash would read the whole file.
        txn.set_quick_repair(true);
        txn.commit().map_err(|e| failed(&self.path, "write", e))?;
        self.unsynced.store(0, Ordering::Relaxed);
        self.write_deferred()
    }

    fn sync(&self) -> Result<(), RaftStoreError> {
        let txn = self.database.begin_write();
        self.commit_durably(txn.map_err(|e| failed(&self.path, "write", e))?)
    }

    fn write_deferred(&self) -> Result<(), RaftStoreError> {
        let written = self.backend.write_deferred();
        written.map_err(RaftStoreError::io("write", &self.path))
    }

    fn is_sync_due(&self) -> bool {
        self.unsynced.load(Ordering::Relaxed) >= SYNC_BYTES
    }
}

/// The state of one group. It outlives the Raft core, which opens and closes it. Calls that are
/// not async block on the disk.
pub(crate) struct DiskStore {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    apply: Apply,
    file: ArcSwapOption<StateFile>,
    /// Each of the application's reads shares this, so that a stop can wait for them.
    readers: Arc<RwLock<()>>,
    /// Ends the writing or reading of an image, which may take minutes.
    is_closing: AtomicBool,
}

fn state_path(data_dir: &Path, group: RaftGroupId) -> PathBuf {
    data_dir.join("raft").join(format!("state-{group}.redb"))
}

/// The kind of state with which a group is about to start.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Memory,
    /// A state on disk. Its file is created first, so a group that has run before must have one.
    Disk {
        has_run: bool,
    },
}

/// Refuses to start a group with another kind of state than it has. Blocks.
pub(crate) fn check_kind(
    vfs: &dyn Vfs,
    data_dir: &Path,
    group: RaftGroupId,
    kind: Kind,
) -> Result<(), RaftStoreError> {
    let path = state_path(data_dir, group);
    let exists = vfs.exists(&path);
    let problem = match (kind, exists.map_err(RaftStoreError::io("look for", &path))?) {
        (Kind::Memory, true) => "holds this group's state, so start it with `start_on_disk`",
        (Kind::Disk { has_run: true }, false) => {
            "is missing: either this group keeps its state in memory and is not started with \
             `start_on_disk`, or the file is lost and the member must be replaced"
        }
        _ => return Ok(()),
    };
    Err(RaftStoreError::Config {
        field: "data_dir",
        reason: format!("{} {problem}", path.display()),
    })
}

impl DiskStore {
    pub(crate) fn new(
        vfs: Arc<dyn Vfs>,
        data_dir: &Path,
        group: RaftGroupId,
        apply: Apply,
    ) -> Self {
        Self {
            vfs,
            path: state_path(data_dir, group),
            apply,
            file: ArcSwapOption::empty(),
            readers: Arc::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn temporary(&self) -> PathBuf {
        self.path.with_extension("new")
    }

    fn file(&self) -> Result<Arc<StateFile>, RaftStoreError> {
        let closed = || RaftStoreError::Unavailable("the node is not running".to_owned());
        self.file.load_full().ok_or_else(closed)
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> Result<StateFile, RaftStoreError> {
        let file = self.vfs.open(path, mode);
        let file = file.map_err(RaftStoreError::io("open", path))?;
        crate::storage::lock::acquire(&*file, path)?;
        let backend = VfsBackend::new(file);
        let database = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(backend.clone())
            .map_err(|e| RaftStoreError::corrupt(path, "state", e))?;
        Ok(StateFile {
            database,
            backend,
            path: self.path.clone(),
            unsynced: AtomicUsize::new(0),
        })
    }

    fn exists(&self, path: &Path) -> Result<bool, RaftStoreError> {
        let exists = self.vfs.exists(path);
        exists.map_err(RaftStoreError::io("look for", path))
    }

    fn remove_temporary(&self) -> Result<(), RaftStoreError> {
        let path = self.temporary();
        if self.exists(&path)? {
            let removed = self.vfs.remove_file(&path);
            removed.map_err(RaftStoreError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Creates an empty state under the temporary name; see [`DiskStore::replace`].
    fn create(&self, owner: Incarnation) -> Result<StateFile, RaftStoreError> {
        self.remove_temporary()?;
        let file = self.open_file(&self.temporary(), OpenMode::CreateNew)?;
        let fail = |error: redb::Error| failed(&self.path, "create", error);
        let txn = file.database.begin_write().map_err(|e| fail(e.into()))?;
        txn.open_table(DATA).map_err(|e| fail(e.into()))?;
        file.put_record(&txn, &Record::new(owner, &Position::default(), 0))?;
        file.commit_durably(txn)?;
        Ok(file)
    }

    /// Makes the synced file with the temporary name the state. After a shortage, the call can be
    /// repeated.
    pub(crate) fn replace(&self, file: &Arc<StateFile>) -> Result<(), RaftStoreError> {
        let (temporary, dir) = (self.temporary(), self.path.parent().unwrap_or(&self.path));
        if self.exists(&temporary)? {
            let renamed = self.vfs.rename(&temporary, &self.path);
            renamed.map_err(RaftStoreError::io("rename", &temporary))?;
        }
        let synced = self.vfs.sync_dir(dir);
        synced.map_err(RaftStoreError::io("sync the directory", dir))?;
        self.file.store(Some(Arc::clone(file)));
        Ok(())
    }

    /// Opens the state of the data directory `owner`. A missing one starts empty; see [`check_kind`].
    pub(crate) fn open(&self, owner: Incarnation) -> Result<Position, RaftStoreError> {
        self.is_closing.store(false, Ordering::Relaxed);
        self.remove_temporary()?;
        if !self.exists(&self.path)? {
            self.replace(&Arc::new(self.create(owner)?))?;
            return Ok(Position::default());
        }
        let file = self.open_file(&self.path, OpenMode::ReadWrite)?;
        let position = file.read(|_, record| match record.owner == owner {
            true => self.position(record),
            false => {
                let reason = "it belongs to another data directory";
                Err(RaftStoreError::corrupt(&self.path, "state", reason))
            }
        })?;
        self.file.store(Some(Arc::new(file)));
        Ok(position)
    }

    fn position(&self, record: &Record) -> Result<Position, RaftStoreError> {
        let membership = record.membership.clone().decode();
        let corrupt = |reason| RaftStoreError::corrupt(&self.path, "state", reason);
        let meta = SnapshotMeta {
            last_log_id: record.last.map(Into::into),
            last_membership: membership.map_err(corrupt)?,
        };
        let history = record.history;
        Ok(Position { meta, history })
    }

    /// Applies commands, or none of them after an error. `position` is that of the batch's end.
    pub(crate) fn apply(
        &self,
        commands: &[CommittedEntry],
        position: &Position,
    ) -> Result<Vec<Bytes>, String> {
        let mut refusal = None;
        let edit = |table: &mut DiskTable<'_>| {
            let outputs = commands.iter().map(|entry| {
                table.begin_command(entry.index);
                let output = (self.apply)(table, &entry.command);
                // The application may have ignored a failed read, and gone on with a wrong value.
                table.failure().map_or(output, Err).map_err(|reason| {
                    refusal = Some(format!("applying log entry {}: {reason}", entry.index));
                    RaftStoreError::Unavailable(reason)
                })
            });
            outputs.collect()
        };
        let applied = self.file().and_then(|file| file.write(position, edit));
        applied.map_err(|error| refusal.unwrap_or_else(|| error.to_string()))
    }

    pub(crate) fn is_sync_due(&self) -> bool {
        self.file().is_ok_and(|file| file.is_sync_due())
    }

    pub(crate) fn sync(&self) -> Result<(), RaftStoreError> {
        self.file()?.sync()
    }

    /// Whether writes wait in memory for disk space. Does not block.
    pub(crate) fn has_deferred(&self) -> bool {
        self.file().is_ok_and(|file| file.backend.has_deferred())
    }

    pub(crate) fn write_deferred(&self) -> Result<(), RaftStoreError> {
        self.file()?.write_deferred()
    }

    pub(crate) fn digest(&self) -> Option<u64> {
        self.file().ok()?.read(|_, record| Ok(record.digest)).ok()
    }

    /// The permit for [`DiskStore::read`].
    pub(crate) async fn enter(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.readers).read_owned().await
    }

    /// Runs a query of the application.
    pub(crate) fn read<T>(
        &self,
        _permit: OwnedRwLockReadGuard<()>,
        query: impl FnOnce(&DiskTable<'_>) -> Result<T, RaftStoreError>,
    ) -> Result<T, RaftStoreError> {
        let file = self.file()?;
        file.read(|table, _| query(table))
    }

    pub(crate) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Refuses further reads and waits for the running ones. Dropping the result syncs and closes
    /// the file, which blocks.
    pub(crate) async fn take_file(&self) -> Option<Arc<StateFile>> {
        let file = self.file.swap(None);
        drop(self.readers.write().await);
        file
    }

    /// Closes the file after a start that has failed.
    pub(crate) fn abandon(&self) {
        self.file.store(None);
    }
}
