//! Converts the files in which version 0.1.4 kept its evidence of a rollback.
//!
//! They exist only if that version was the last to write the store, so they take precedence over
//! `POSITIONS`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rivven_core_types::{Gather as _, LogError, Offset, PartitionId, Vfs};

use super::files::{self, Position, SLOT_BYTES, Stored};
use crate::disk::frame::{self, FRAME_BYTES, Fields, FileKind};
use crate::disk::layout::{partition_dir, partitions};
use crate::state_files::high_watermarks;

/// A copy of the checkpoint, written after it.
const CHECKPOINT_COPY: &str = "HIGH-WATERMARKS";
/// Slots with the high watermarks that replicas have reached by catching up.
const CATCH_UPS: &str = "CATCH-UPS";
const CATCH_UP_BYTES: usize = FRAME_BYTES + 28;
/// How often each log was truncated.
const TRUNCATION_COUNTS: &str = "TRUNCATIONS";
/// The same count inside a log's directory.
const OWN_COUNT: &str = "truncations";
const OUTER_FILES: [&str; 3] = [TRUNCATION_COUNTS, CHECKPOINT_COPY, CATCH_UPS];

fn exist(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    let exists = |name| vfs.exists(&dir.with_file_name(name));
    OUTER_FILES
        .into_iter()
        .try_fold(false, |any, name| Ok(any || exists(name)?))
}

/// What `POSITIONS` would hold beside a directory with `inner_stamp`. `None` if there is nothing to
/// convert. A log from before one of its truncations gets [`Offset::MAX`].
pub(super) fn load(
    vfs: &dyn Vfs,
    dir: &Path,
    inner_stamp: u64,
) -> Result<Option<Stored>, LogError> {
    if !exist(vfs, dir)? {
        return Ok(None);
    }
    let checkpoint = BTreeMap::from_iter(high_watermarks::load(vfs, dir)?);
    let mut all = high_watermarks::read(vfs, &dir.with_file_name(CHECKPOINT_COPY))?;
    let is_ahead =
        |(id, offset): &(PartitionId, Offset)| checkpoint.get(id).unwrap_or(&Offset::ZERO) < offset;
    let stamp = inner_stamp.saturating_add(u64::from(all.iter().any(is_ahead)));
    all.extend(checkpoint);
    let catch_ups = files::read_slots(vfs, &dir.with_file_name(CATCH_UPS))?.unwrap_or_default();
    all.extend(catch_ups.chunks(SLOT_BYTES).filter_map(decode_catch_up));
    for (partition, count) in truncation_counts(vfs, dir)? {
        let log = partition_dir(dir, partition);
        // A directory that cannot be read fails alone, when its log is opened.
        if vfs.exists(&log)? && own_count(vfs, &log).is_ok_and(|own| own < count) {
            all.push((partition, Offset::MAX));
        }
    }
    // The last entry of a partition wins.
    all.sort_unstable();
    let logs = all.into_iter().map(|(id, at)| (id, Position::at(at)));
    let logs = logs.gather();
    Ok(Some(Stored { stamp, logs }))
}

fn decode_catch_up(slot: &[u8]) -> Option<(PartitionId, Offset)> {
    let mut fields = Fields(frame::decode(FileKind::CatchUp, slot.get(..CATCH_UP_BYTES)?).ok()?);
    Some((fields.partition()?, fields.offset()?))
}

fn truncation_counts(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<(PartitionId, u64)>> {
    let (path, max) = (
        dir.with_file_name(TRUNCATION_COUNTS),
        frame::MAX_CHECKPOINT_BYTES,
    );
    let body = frame::read(vfs, &path, FileKind::TruncationTable, max)?;
    let body = body.and_then(Result::ok).unwrap_or_default();
    let mut fields = Fields(&body);
    let entry = || Some((fields.partition()?, u64::from_be_bytes(fields.array()?)));
    Ok(std::iter::from_fn(entry).collect())
}

fn own_count(vfs: &dyn Vfs, log: &Path) -> io::Result<u64> {
    let body = frame::read_hint(vfs, &log.join(OWN_COUNT), FileKind::TruncationCount)?;
    let count = body.and_then(|body| Fields(&body).array());
    Ok(count.map_or(0, u64::from_be_bytes))
}

/// Deletes the files, once `POSITIONS` has replaced them.
pub(super) fn remove(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    if !exist(vfs, dir)? {
        return Ok(());
    }
    for name in OUTER_FILES {
        frame::remove_if_present(vfs, &dir.with_file_name(name))?;
    }
    vfs.sync_dir(dir.parent().unwrap_or(dir))?;
    for partition in partitions(vfs, dir)? {
        let count = partition_dir(dir, partition).join(OWN_COUNT);
        // A failure is harmless, because nothing reads a count file that is left behind.
        frame::remove_if_present(vfs, &count).unwrap_or_default();
    }
    Ok(())
}
