//! Writes the files of a salvage.

use std::io;
use std::path::Path;

use rivven_core_types::{OpenMode, Vfs};

use super::survey::{DamagedSegment, Patch};
use crate::disk::frame::remove_if_present;
use crate::segment::Segment;
use crate::segment::batch_reader::{BODY_WINDOW_BYTES, BatchReader};
use crate::segment::swap::{self, Swap};

/// Durably copies a segment from the directory `log` to `kept`.
pub(super) fn keep(
    vfs: &dyn Vfs,
    log: &Path,
    segment: &DamagedSegment,
    kept: &Path,
) -> io::Result<()> {
    let base = segment.offsets.start;
    let temporary = swap::temporary_path(kept, base);
    copy(vfs, &Segment::path(log, base), &temporary, &[])?;
    vfs.rename(&temporary, &Segment::path(kept, base))?;
    vfs.sync_dir(kept)
}

/// Replaces a segment by its patched form and removes its index, as one step across a crash.
pub(super) fn replace(vfs: &dyn Vfs, log: &Path, segment: &DamagedSegment) -> io::Result<()> {
    let base = segment.offsets.start;
    let temporary = swap::temporary_path(log, base);
    copy(vfs, &Segment::path(log, base), &temporary, &segment.patches)?;
    let _committed = Swap::commit(vfs, log, segment.offsets.clone())??;
    swap::recover(vfs, log)
}

/// Writes and syncs a patched copy. A failure leaves no file, because the disk may be full.
fn copy(vfs: &dyn Vfs, from: &Path, to: &Path, patches: &[Patch]) -> io::Result<()> {
    remove_if_present(vfs, to)?;
    write(vfs, from, to, patches).inspect_err(|_| drop(vfs.remove_file(to)))
}

fn write(vfs: &dyn Vfs, from: &Path, to: &Path, patches: &[Patch]) -> io::Result<()> {
    let source = vfs.open(from, OpenMode::Read)?;
    let target = vfs.open(to, OpenMode::CreateNew)?;
    let length = source.len()?;
    let mut reader = BatchReader::new(source.as_ref(), length, BODY_WINDOW_BYTES);
    let (mut read, mut written) = (0, 0);
    let patches = patches
        .iter()
        .map(|p| (p.damage.bytes.clone(), p.replacement.as_slice()));
    for (replaced, replacement) in patches.chain([(length..length, [].as_slice())]) {
        for at in (read..replaced.start).step_by(BODY_WINDOW_BYTES) {
            let left = usize::try_from(replaced.start - at).unwrap_or(usize::MAX);
            let bytes = reader.bytes(at, left.min(BODY_WINDOW_BYTES))?;
            target.write_all_at(bytes, written)?;
            written += bytes.len() as u64;
        }
        target.write_all_at(replacement, written)?;
        written += replacement.len() as u64;
        read = replaced.end;
    }
    // Retention dates records without a timestamp by their file.
    if let Some(time) = source.modified() {
        target.set_modified(time)?;
    }
    target.sync_data()
}
