//! What is durable of a group: its database, and in front of that the journal that takes most writes.

use std::sync::Arc;

use rivven_core_types::{Incarnation, OpenMode, Vfs, wire};

use crate::db::{Change, Db, SharedDb};
use crate::error::RaftStoreError;
use crate::journal::{JOURNAL_BYTES, Journal};

/// Version byte of a frame.
const FRAME_VERSION: u8 = 1;

/// The log of one group on its disk. After an error it must be given up.
#[derive(Debug)]
pub(crate) struct DiskLog {
    db: SharedDb,
    journal: Journal,
    half_bytes: usize,
    /// What the half of the journal holds that is written, in order.
    fresh: Vec<Change>,
}

/// Moves into the database what only its journal holds. The journal itself stays as it is.
pub(crate) fn replay(
    vfs: &dyn Vfs,
    db: &Db,
    incarnation: Incarnation,
    mode: OpenMode,
) -> Result<Journal, RaftStoreError> {
    let settled = db.settled()?.unwrap_or_default();
    let owner = (db.group(), incarnation);
    let (journal, frames) = Journal::open(vfs, db.path(), mode, owner, settled)?;
    let mut changes = Vec::new();
    for frame in frames {
        let decoded = wire::decode::<Vec<Change>>(FRAME_VERSION, &frame, JOURNAL_BYTES);
        let corrupt = |error| RaftStoreError::corrupt(journal.path(), "frame", error);
        changes.extend(decoded.map_err(corrupt)?);
    }
    // Also when the only new frame was cut short: its number must not be used again.
    if journal.last() > settled {
        db.commit(&changes, journal.last())?;
    }
    Ok(journal)
}

impl DiskLog {
    /// Opens the log of a database, which has everything when this returns. Of each half of the journal, which
    /// is made if there is none yet, at most `half_bytes` are used.
    pub(crate) fn open(
        vfs: &dyn Vfs,
        db: Db,
        incarnation: Incarnation,
        half_bytes: usize,
    ) -> Result<Self, RaftStoreError> {
        if db.settled()?.is_none() {
            Journal::create(vfs, db.path())?;
            db.begin_journal()?;
        }
        let journal = replay(vfs, &db, incarnation, OpenMode::ReadWrite)?;
        db.raise_format(incarnation)?;
        Ok(Self {
            db: Arc::new(db),
            journal,
            half_bytes,
            fresh: Vec::new(),
        })
    }

    /// The database, for readers. It lacks what is in the journal alone.
    pub(crate) const fn db(&self) -> &SharedDb {
        &self.db
    }

    /// Whether nothing was written since the last [`DiskLog::turn`].
    pub(crate) const fn is_fresh(&self) -> bool {
        self.fresh.is_empty()
    }

    /// Makes changes durable in the journal, all or none of them. Gives them back if this half has no room
    /// for them.
    pub(crate) fn write(
        &mut self,
        changes: Vec<Change>,
    ) -> Result<Option<Vec<Change>>, RaftStoreError> {
        let frame = wire::encode(FRAME_VERSION, &changes, usize::MAX)
            .map_err(|e| RaftStoreError::corrupt(self.journal.path(), "change", e))?;
        if !self.journal.append(&frame, self.half_bytes)? {
            return Ok(Some(changes));
        }
        self.fresh.extend(changes);
        Ok(None)
    }

    /// Goes on in the other half, which must have been moved into the database. What this one holds is to be
    /// moved next.
    pub(crate) fn turn(&mut self) -> Vec<Change> {
        self.journal.turn();
        std::mem::take(&mut self.fresh)
    }

    /// The number of the last frame.
    pub(crate) const fn last_frame(&self) -> u64 {
        self.journal.last()
    }

    /// Puts changes into the database, which must have everything before them.
    pub(crate) fn commit(&self, changes: &[Change]) -> Result<(), RaftStoreError> {
        self.db.commit(changes, self.journal.last())
    }
}
