//! After a crash: what stands in the journal is written into the logs, before any of them is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{
    JournalError, LogError, Offset, OpenMode, PartitionId, SectorJournal, Vfs, VfsFile,
};

use super::entries::{Piece, Pieces, take_up};
use super::{JOURNAL, KEY, SETTLED, read_settled, write_settled};
use crate::cut_record;
use crate::durable_mark::DurableMark;
use crate::files;
use crate::meta::Meta;
use crate::open_files::lacks_descriptor;
use crate::recovery::corrupt;
use crate::segment::Segment;
use crate::shutdown;
use crate::store::{parse_dir, partition_dir};

/// As many logs are completed at once; each holds a few open files.
const AT_ONCE: usize = 128;

/// What the journal has of a log.
type LogPieces<'a> = (&'a PartitionId, &'a BTreeMap<Offset, Vec<Piece>>);

/// Empties the journal of the store in `dir` into the logs, and returns it if it is of this length.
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
                "the journal is damaged: every log may have lost records"
            );
            distrust_all(vfs, dir)?;
        }
        Err(error) => return Err(error),
    }
    discard(vfs, dir)?;
    Ok(None)
}

/// Removes the journal, durably.
pub(super) fn discard(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    // Without the first the second does not count.
    for name in [SETTLED, JOURNAL] {
        if vfs.exists(&dir.join(name))? {
            vfs.remove_file(&dir.join(name))?;
            vfs.sync_dir(dir)?;
        }
    }
    Ok(())
}

/// The journal, of which nothing is needed any more, and its length; `None` if it was never used.
fn replay(vfs: &dyn Vfs, dir: &Path) -> Result<Option<(SectorJournal, usize)>, LogError> {
    let Some(found) = read(vfs, dir, OpenMode::ReadWrite)? else {
        return Ok(None);
    };
    if !found.pieces.is_empty() && shutdown::is_of_earlier_build(vfs, dir)? {
        // It has changed the logs since, and knew of no journal.
        return Err(corrupt(
            Offset::ZERO,
            "an earlier build has run since it was written",
        ));
    }
    if !found.pieces.is_empty() {
        let logs = found.pieces.len();
        tracing::info!(logs, "completing the logs from their journal");
    }
    let logs: Vec<_> = found.pieces.iter().collect();
    for some in logs.chunks(AT_ONCE) {
        complete(vfs, dir, some)?;
    }
    if found.journal.last() > found.settled {
        write_settled(vfs, dir, found.length, found.journal.last())?;
    } else {
        // The process that wrote it may have ended before its name was durable.
        vfs.sync_dir(dir)?;
    }
    Ok(Some((found.journal, found.length)))
}

/// The logs that the next start completes from the journal.
pub(crate) fn incomplete(vfs: &dyn Vfs, dir: &Path) -> Result<BTreeSet<PartitionId>, LogError> {
    let found = read(vfs, dir, OpenMode::Read)?;
    Ok(found.map_or_else(BTreeSet::new, |found| found.pieces.into_keys().collect()))
}

/// A journal, and what stands in it.
struct Found {
    journal: SectorJournal,
    length: usize,
    settled: u64,
    pieces: Pieces,
}

fn read(vfs: &dyn Vfs, dir: &Path, mode: OpenMode) -> Result<Option<Found>, LogError> {
    let damaged = |what: &str| corrupt(Offset::ZERO, what);
    let settled = match vfs.read_file(&dir.join(SETTLED), files::MAX_SMALL_FILE_BYTES) {
        Ok(settled) => read_settled(&settled).map_err(|what| damaged(&what)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) if lacks_descriptor(&e) => Err(e.into()),
        // A disk that cannot read what it has must not stop the whole node.
        Err(e) => Err(damaged(&e.to_string())),
    };
    let (length, settled) = settled?;
    let file = match vfs.open(&dir.join(JOURNAL), mode) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(damaged("it is missing")),
        file => file?,
    };
    let opened = SectorJournal::open(file, length, KEY, settled);
    let (journal, frames) = opened.map_err(|error| match error {
        JournalError::Io(error) if lacks_descriptor(&error) => LogError::Io(error),
        error => damaged(&error.to_string()),
    })?;
    let mut pieces = Pieces::new();
    for frame in &frames {
        take_up(frame, &mut pieces).ok_or_else(|| damaged("a frame is malformed"))?;
    }
    Ok(Some(Found {
        journal,
        length,
        settled,
        pieces,
    }))
}

/// Writes into logs, durably, what the journal has of them. One that cannot be written counts as cut.
fn complete(vfs: &dyn Vfs, dir: &Path, logs: &[LogPieces<'_>]) -> io::Result<()> {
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
        match synced {
            Err(error) if lacks_descriptor(&error) => return Err(error),
            Err(error) => {
                tracing::error!(dir = %log.display(), %error, "a log cannot be completed from the journal");
                distrust(vfs, &log)?;
            }
            Ok(()) => {}
        }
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
        let path = Segment::path(log, *base);
        let from_start = pieces.first().is_some_and(|(position, _)| *position == 0);
        if !from_start && !vfs.exists(&path)? {
            // Retention has removed it since.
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

/// Any log may lack what was durable in the journal alone. What is there becomes durable.
fn distrust_all(vfs: &dyn Vfs, dir: &Path) -> Result<(), LogError> {
    for path in vfs.read_dir(dir)? {
        // Without `meta` it was never begun.
        let Some(partition) = parse_dir(&path) else {
            continue;
        };
        if matches!(Meta::load(vfs, &path, partition), Ok(None)) {
            continue;
        }
        distrust(vfs, &path)?;
        for (_, segment) in Segment::list(vfs, &path)? {
            let synced = vfs.open(&segment, OpenMode::ReadWrite)?.sync_data();
            if let Err(error) = synced {
                tracing::error!(path = %segment.display(), %error, "a segment cannot be synced");
            }
        }
    }
    Ok(())
}

/// Has a log opened as one that has been cut, and read as a whole.
pub(super) fn distrust(vfs: &dyn Vfs, log: &Path) -> io::Result<()> {
    let _bytes = cut_record::add(vfs, log, 1)?;
    DurableMark::remove(vfs, log)
}
