//! Read-only inspection of the logs of a stopped node.

use std::path::Path;

use rivven_core_types::{LeaderEpoch, LogError, Offset, OpenMode, PartitionId, Vfs, VfsFile};

use crate::disk::layout::{partition_dir, partitions};
use crate::disk::overlay::Overlay;
use crate::journal;
use crate::log::creation::check_unused;
use crate::recovery::torn_write;
use crate::segment::batch_reader::{BODY_WINDOW_BYTES, BatchReader, window_bytes};
use crate::segment::{Segment, swap};
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::{EPOCHS, EpochTable};
use crate::state_files::meta::{META, Meta, Pending};
use crate::state_files::stored_logs::{STORED_LOGS, StoredLogs};
use crate::state_files::{compaction, loss_record};

const AWAITS_REPLAY: &str =
    "the newest records may be only in the journal, from which the next start completes the log";

/// The contents of one segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// The base offset in the file name.
    pub base: Offset,
    /// The offset after the last valid batch.
    pub end: Offset,
    /// Total size of the valid batches, in bytes.
    pub bytes: u64,
    /// Size of the file, in bytes.
    pub file_bytes: u64,
    /// Number of valid batches.
    pub batches: u64,
}

/// The contents of one partition directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition.
    pub partition: PartitionId,
    /// The log start offset.
    pub log_start: Offset,
    /// The offset after the last valid, contiguous batch.
    pub end: Offset,
    /// The offset below which everything is known to have been durable, if one was recorded.
    pub durable_mark: Option<Offset>,
    /// Whether records may have been acknowledged before they were durable
    /// (`durability=replicated`).
    pub lazy: bool,
    /// Bytes that recovery has truncated, and whose loss has not been acknowledged with
    /// `LogStore::acknowledge_cut` yet.
    pub cut_bytes: u64,
    /// The leader epochs and their start offsets.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The segments, in offset order.
    pub segments: Vec<SegmentReport>,
    /// Something that the next recovery will repair, such as a torn tail or an interrupted
    /// operation. This is not corruption.
    pub remark: Option<String>,
    /// Why recovery would reject or truncate this log.
    pub problem: Option<String>,
}

/// Reports on every partition of the store in `dir`, without changing anything. For a store opened
/// with [`open_dir`](crate::SegmentLogStore::open_dir), `dir` is the `logs` subdirectory.
///
/// With `verify`, this reads all records and checks every CRC. Otherwise it reads only the batch
/// headers. Records that are only in the journal count as part of their segments.
///
/// # Errors
/// [`LogError::Io`] if the directory or a file cannot be read. Corruption is not an error: it
/// appears in [`PartitionReport::problem`].
pub fn inspect(vfs: &dyn Vfs, dir: &Path, verify: bool) -> Result<Vec<PartitionReport>, LogError> {
    let partitions = partitions(vfs, dir)?;
    let mut journal_problem = None;
    let preview = match journal::preview(vfs, dir) {
        // The journal is corrupt. The next start will assume that every log may have lost records.
        Err(LogError::Corrupt { what, .. }) => {
            let what = what.trim_start_matches("the journal is corrupt: ");
            journal_problem = Some(format!(
                "its newest records may be lost, because the journal is corrupt: {what}"
            ));
            journal::Preview::default()
        }
        found => found?,
    };
    let reports = partitions.into_iter().map(|partition| {
        let replayed = preview.of(vfs, dir, partition)?;
        let has_entries = replayed.is_some();
        let mut report =
            inspect_partition(vfs, &replayed.unwrap_or_default(), dir, partition, verify)?;
        report.problem = report.problem.or_else(|| journal_problem.clone());
        if has_entries && report.remark.is_none() && report.problem.is_none() {
            report.remark = Some(AWAITS_REPLAY.to_owned());
        }
        Ok(report)
    });
    reports.collect()
}

fn inspect_partition(
    vfs: &dyn Vfs,
    replayed: &Overlay,
    dir: &Path,
    partition: PartitionId,
    verify: bool,
) -> Result<PartitionReport, LogError> {
    let dir = partition_dir(dir, partition);
    let mut report = PartitionReport {
        partition,
        log_start: Offset::ZERO,
        end: Offset::ZERO,
        durable_mark: DurableMark::peek(vfs, &dir)?,
        lazy: false,
        cut_bytes: loss_record::load(vfs, &dir)?,
        epochs: Vec::new(),
        segments: Vec::new(),
        remark: None,
        problem: None,
    };
    match scan(vfs, replayed, &dir, verify, &mut report) {
        Ok(()) => {}
        Err(LogError::Corrupt { at, what }) => {
            report.problem = Some(format!("at offset {at}: {what}"))
        }
        Err(error) => return Err(error),
    }
    if report.problem.is_none() && report.durable_mark.is_some_and(|mark| mark > report.end) {
        report.problem = Some("the log ends below its durable mark".to_owned());
    }
    Ok(report)
}

/// Whether `STORED-LOGS` shows that the log in `dir` has never had a record.
fn is_unlisted(vfs: &dyn Vfs, dir: &Path, partition: PartitionId) -> Result<bool, LogError> {
    let store = dir.parent().unwrap_or(dir);
    let listed = StoredLogs::load(vfs, &store.with_file_name(STORED_LOGS))?;
    Ok(listed.is_some_and(|listed| !listed.contains(&partition)))
}

fn scan(
    vfs: &dyn Vfs,
    replayed: &Overlay,
    dir: &Path,
    verify: bool,
    report: &mut PartitionReport,
) -> Result<(), LogError> {
    let Some(meta) = Meta::load(replayed.or(vfs, &dir.join(META)), dir, report.partition)? else {
        check_unused(vfs, dir)?;
        if is_unlisted(vfs, dir, report.partition)? {
            report.remark =
                Some("an interrupted creation will be completed at the next start".to_owned());
        } else {
            report.problem = Some("there is no `meta`".to_owned());
        }
        return Ok(());
    };
    (report.log_start, report.lazy) = (meta.log_start, meta.lazy);
    report.end = meta.log_start;
    if meta.pending != Pending::Nothing {
        // The mark belongs to the records that are being deleted.
        report.durable_mark = None;
        report.remark = Some(format!(
            "an interrupted {:?} will be completed at the next start",
            meta.pending
        ));
        return Ok(());
    }
    let _valid = compaction::load(vfs, dir)?;
    let table = EpochTable::load(replayed.or(vfs, &dir.join(EPOCHS)), dir)?;
    report.epochs = table
        .as_ref()
        .map(|t| t.entries().to_vec())
        .unwrap_or_default();
    let mut files = swap::list_segments(vfs, dir)?;
    for (base, path) in Segment::list(replayed, dir)? {
        if !vfs.exists(&path)? {
            files.push((base, path));
        }
    }
    files.sort_unstable();
    let below = files.partition_point(|(base, _)| *base <= meta.log_start);
    files.drain(..below.saturating_sub(1));
    // The first segment may begin below the log start, but not above it.
    let first_base = files.first().map_or(meta.log_start, |(base, _)| *base);
    let mut expected = first_base.min(meta.log_start);
    let last = files.len().saturating_sub(1);
    for (index, (base, path)) in files.into_iter().enumerate() {
        if base != expected {
            report.problem = Some(format!("the segment that begins at {expected} is missing"));
            return Ok(());
        }
        let file = replayed.or(vfs, &path).open(&path, OpenMode::Read)?;
        let length = file.len()?;
        let window = window_bytes(verify);
        let mut reader = BatchReader::new(file.as_ref(), length, window);
        let (mut bytes, mut batches) = (0, 0);
        let bad = loop {
            let header = match reader.batch(bytes, verify)? {
                Ok(Some(header)) => header,
                Ok(None) => break None,
                Err(what) => break Some(what),
            };
            let first = batches == 0 && index == 0;
            let continues =
                header.base() == Some(expected) || first && header.base() < Some(meta.log_start);
            let agrees = table
                .as_ref()
                .is_none_or(|t| t.agrees_with(&header, meta.log_start));
            if !continues || !agrees {
                break Some("offset or leader epoch contradicts the preceding batches".to_owned());
            }
            bytes += header.total_bytes as u64;
            batches += 1;
            expected = header.end_offset().unwrap_or(expected);
        };
        report.end = expected.max(meta.log_start);
        report.segments.push(SegmentReport {
            base,
            end: expected,
            bytes,
            file_bytes: length,
            batches,
        });
        if let Some(what) = bad {
            let what = format!("{} at byte {bytes}: {what}", path.display());
            let durable = report.durable_mark.is_some_and(|mark| expected < mark);
            if index == last && !durable && may_be_torn(file.as_ref(), bytes, expected)? {
                report.remark = Some(format!("perhaps a torn tail: {what}"));
            } else {
                report.problem = Some(what);
            }
            return Ok(());
        }
    }
    Ok(())
}

/// Whether recovery takes the bad batch at `position` of the last segment for a torn write.
fn may_be_torn(file: &dyn VfsFile, position: u64, expected: Offset) -> Result<bool, LogError> {
    let mut reader = BatchReader::new(file, file.len()?, BODY_WINDOW_BYTES);
    let lost_start = |base| torn_write::lost_start(position, base, expected);
    if let Ok(Some(header)) = reader.batch(position, true)?
        && !header.base().is_some_and(lost_start)
    {
        return Ok(false);
    }
    let followed = torn_write::is_followed(&mut reader, position, expected)?;
    Ok(!followed || torn_write::looks_unwritten(&mut reader, position, expected, followed)?)
}
