//! Crash recovery: replays the journal into the logs before any of them is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{
    Gather as _, JournalError, LogError, Offset, OpenMode, PartitionId, SectorJournal, Vfs, VfsFile,
};

use super::entries::{Piece, Pieces, apply_frame};
use super::{JOURNAL, KEY, SETTLED, creations, read_settled, write_settled};
use crate::disk::errors::{corrupt, is_missing_data};
use crate::disk::frame;
use crate::disk::layout::{parse_dir, partition_dir};
use crate::disk::overlay::Overlay;
use crate::segment::Segment;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EPOCHS;
use crate::state_files::loss_record;
use crate::state_files::meta::{META, Meta};
use crate::state_files::shutdown;

/// Number of logs replayed at a time. Each holds a few files open.
const LOGS_PER_ROUND: usize = 64;

/// The name of `journal-settled` while the journal is being deleted. Without either file, a journal with frames is corrupt.
const DISCARDED: &str = "journal-discarded";

/// The journal's data for one log.
type LogPieces<'a> = (&'a PartitionId, &'a BTreeMap<Offset, Vec<Piece>>);

/// Replays the journal of the store in `dir` into the logs. Returns the journal for reuse if its
/// length is `bytes`, and deletes it otherwise.
///
/// An I/O error leaves the journal as it is, because it may hold the only durable copy of records.
pub(super) fn recover(
    vfs: &dyn Vfs,
    dir: &Path,
    bytes: usize,
) -> Result<Option<SectorJournal>, LogError> {
    match replay(vfs, dir) {
        Ok(Some((journal, length))) if length == bytes => return Ok(Some(journal)),
        Ok(_) => {}
        Err(LogError::Corrupt { what, .. }) => {
            tracing::error!(
                what,
                "the journal is corrupt: every log may have lost records"
            );
            record_loss_for_all(vfs, dir)?;
        }
        Err(error) => return Err(error),
    }
    discard(vfs, dir)?;
    Ok(None)
}

/// Durably deletes the journal.
pub(super) fn discard(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    if vfs.exists(&dir.join(SETTLED))? {
        vfs.rename(&dir.join(SETTLED), &dir.join(DISCARDED))?;
        vfs.sync_dir(dir)?;
    }
    for name in [JOURNAL, DISCARDED] {
        if vfs.exists(&dir.join(name))? {
            vfs.remove_file(&dir.join(name))?;
            vfs.sync_dir(dir)?;
        }
    }
    Ok(())
}

/// Replays the journal into the logs, and durably records that no frame needs replaying again.
/// Returns the journal with its length, or `None` if it was never used.
fn replay(vfs: &dyn Vfs, dir: &Path) -> Result<Option<(SectorJournal, usize)>, LogError> {
    let Some(found) = read(vfs, dir, OpenMode::ReadWrite)? else {
        return Ok(None);
    };
    if !found.pieces.is_empty() && shutdown::was_used_without_journal(vfs, dir)? {
        // A build without journal support may have changed the logs, so the entries may be stale.
        return Err(corrupt(
            Offset::ZERO,
            "a build without journal support has run since it was written",
        ));
    }
    if !found.pieces.is_empty() {
        let logs = found.pieces.len();
        tracing::info!(logs, "replaying the journal into the logs");
    }
    let logs: Vec<_> = found.pieces.iter().collect();
    for some in logs.chunks(LOGS_PER_ROUND) {
        replay_into(vfs, dir, some)?;
    }
    if found.journal.last() > found.settled {
        write_settled(vfs, dir, found.length, found.journal.last())?;
    } else {
        // The previous process may have stopped before the directory entry of `journal-settled` was
        // durable.
        vfs.sync_dir(dir)?;
    }
    Ok(Some((found.journal, found.length)))
}

/// Returns the logs that the next start will replay journal entries into.
pub(crate) fn incomplete(vfs: &dyn Vfs, dir: &Path) -> Result<BTreeSet<PartitionId>, LogError> {
    let found = read(vfs, dir, OpenMode::Read)?;
    Ok(found.map_or_else(BTreeSet::new, |found| found.pieces.into_keys().gather()))
}

/// Reads the journal without changing anything.
pub(crate) fn preview(vfs: &dyn Vfs, dir: &Path) -> Result<Preview, LogError> {
    let found = read(vfs, dir, OpenMode::Read)?;
    Ok(Preview(found.map(|found| found.pieces).unwrap_or_default()))
}

/// What the next start will write into the logs.
#[derive(Default)]
pub(crate) struct Preview(Pieces);

impl Preview {
    /// The files of a log that the replay may change, as they will be then. `None` if it has no entries.
    pub(crate) fn of(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        partition: PartitionId,
    ) -> io::Result<Option<Overlay>> {
        let Some(segments) = self.0.get(&partition) else {
            return Ok(None);
        };
        let log = partition_dir(dir, partition);
        let paths = segments.keys().map(|base| Segment::path(&log, *base));
        let overlay = Overlay::of(vfs, paths.chain([log.join(META), log.join(EPOCHS)]))?;
        write(&overlay, &log, segments)?;
        Ok(Some(overlay))
    }
}

/// Whether the store's journal has records that the segment files in the directory `log` lack. Opening the store writes them.
///
/// # Errors
/// [`LogError::Corrupt`] or [`LogError::Io`] if the journal cannot be read.
pub fn awaits_replay(vfs: &dyn Vfs, log: &Path) -> Result<bool, LogError> {
    let Some((store, partition)) = log.parent().zip(parse_dir(log)) else {
        return Ok(false);
    };
    let segments = read(vfs, store, OpenMode::Read)?
        .and_then(|mut found| found.pieces.remove(&partition))
        .unwrap_or_default();
    let Some((base, pieces)) = segments.range(..creations::NO_SEGMENT).next_back() else {
        return Ok(false);
    };
    let end = pieces
        .iter()
        .map(|(position, bytes)| position + bytes.len() as u64)
        .max();
    let stored = match Segment::list(vfs, log)?.pop() {
        Some((last, path)) => Some((last, vfs.open(&path, OpenMode::Read)?.len()?)),
        None => None,
    };
    Ok(stored < end.map(|end| (*base, end)))
}

/// An opened journal and the entries that still have to be replayed.
struct OpenedJournal {
    journal: SectorJournal,
    length: usize,
    settled: u64,
    pieces: Pieces,
}

fn read(vfs: &dyn Vfs, dir: &Path, mode: OpenMode) -> Result<Option<OpenedJournal>, LogError> {
    let corruption = |what: &str| corrupt(Offset::ZERO, what);
    let settled = match vfs.read_file(&dir.join(SETTLED), frame::MAX_SMALL_FILE_BYTES) {
        Ok(settled) => read_settled(&settled).map_err(|what| corruption(&what)),
        Err(e) if e.kind() == io::ErrorKind::NotFound && has_frames(vfs, dir)? => {
            Err(corruption("`journal-settled` is missing"))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) if e.kind() == io::ErrorKind::InvalidData => Err(corruption(&e.to_string())),
        Err(e) => Err(unreadable(dir, &e)),
    };
    let (length, settled) = settled?;
    let file = match vfs.open(&dir.join(JOURNAL), mode) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(corruption("it is missing")),
        file => file?,
    };
    let opened = SectorJournal::open(file, length, KEY, settled);
    let (journal, frames) = opened.map_err(|error| match error {
        JournalError::Io(error) if !is_missing_data(&error) => unreadable(dir, &error),
        error => corruption(&error.to_string()),
    })?;
    let mut pieces = Pieces::new();
    for frame in &frames {
        apply_frame(frame, &mut pieces).ok_or_else(|| corruption("a frame is malformed"))?;
    }
    Ok(Some(OpenedJournal {
        journal,
        length,
        settled,
        pieces,
    }))
}

/// Whether the journal has ever been written, and is not being deleted.
fn has_frames(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    if vfs.exists(&dir.join(DISCARDED))? || !vfs.exists(&dir.join(JOURNAL))? {
        return Ok(false);
    }
    let mut frame_number = [0; 8];
    vfs.open(&dir.join(JOURNAL), OpenMode::Read)?
        .read_at(&mut frame_number, 0)?;
    Ok(frame_number != [0; 8])
}

fn unreadable(dir: &Path, error: &io::Error) -> LogError {
    let text = format!(
        "cannot read the journal in {}: {error}. It may hold acknowledged records: repair the disk, \
         or delete the file `{JOURNAL}` to give them up",
        dir.display()
    );
    LogError::Io(io::Error::new(error.kind(), text))
}

/// Durably writes the journal's data into `logs`.
fn replay_into(vfs: &dyn Vfs, dir: &Path, logs: &[LogPieces<'_>]) -> io::Result<()> {
    let mut written = Vec::new();
    for (partition, segments) in logs {
        let log = partition_dir(dir, **partition);
        if vfs.exists(&log)? {
            let files = write(vfs, &log, segments);
            written.push((log, files));
        }
    }
    if written.len() > 1 {
        vfs.write_back(dir);
    }
    for (log, files) in written {
        let synced = files.and_then(|files| {
            files.iter().try_for_each(|file| file.sync_data())?;
            vfs.sync_dir(&log)
        });
        synced.map_err(|error| {
            let text = format!(
                "cannot replay the journal into {}: {error}. The journal keeps its records: repair \
                 the disk, or move that directory away to give up its newest records",
                log.display()
            );
            io::Error::new(error.kind(), text)
        })?;
    }
    Ok(())
}

fn write(
    vfs: &dyn Vfs,
    log: &Path,
    segments: &BTreeMap<Offset, Vec<Piece>>,
) -> io::Result<Vec<Arc<dyn VfsFile>>> {
    let mut files = Vec::new();
    for (base, pieces) in segments {
        if *base == creations::NO_SEGMENT {
            files.extend(creations::replay(vfs, log, pieces)?);
            continue;
        }
        let path = Segment::path(log, *base);
        let from_start = pieces.first().is_some_and(|(position, _)| *position == 0);
        if !from_start && !vfs.exists(&path)? {
            // Retention has deleted the segment since the entry was written.
            continue;
        }
        let file = vfs.open(&path, OpenMode::Create)?;
        for (position, bytes) in pieces {
            file.write_all_at(bytes, *position)?;
        }
        files.push(file);
    }
    Ok(files)
}

/// Marks every log as having lost records, because any of them may lack data that was durable only
/// in the journal. Also syncs the data that the logs do have.
fn record_loss_for_all(vfs: &dyn Vfs, dir: &Path) -> Result<(), LogError> {
    for path in vfs.read_dir(dir)? {
        // A directory without `meta` belongs to a log whose creation never completed.
        let Some(partition) = parse_dir(&path) else {
            continue;
        };
        if matches!(Meta::load(vfs, &path, partition), Ok(None)) {
            continue;
        }
        record_loss(vfs, &path)?;
        for (_, segment) in Segment::list(vfs, &path)? {
            let synced = vfs.open(&segment, OpenMode::ReadWrite)?.sync_data();
            if let Err(error) = synced {
                tracing::error!(path = %segment.display(), %error, "a segment cannot be synced");
            }
        }
    }
    Ok(())
}

/// Marks a log as having lost records, and makes the next recovery verify all of it.
fn record_loss(vfs: &dyn Vfs, log: &Path) -> io::Result<()> {
    let _bytes = loss_record::add(vfs, log, 1)?;
    DurableMark::remove(vfs, log)
}
