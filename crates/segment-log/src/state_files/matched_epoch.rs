//! The `matched-epoch` file. See [`rivven_core_types::ReplicaLog::save_matched_epoch`].

use std::io;
use std::path::Path;

use rivven_core_types::{LeaderEpoch, Vfs};

use crate::disk::frame::{self, FileKind};

const MATCHED_EPOCH: &str = "matched-epoch";

/// Reads the file. A corrupt one counts as missing, because the records are intact without it.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<LeaderEpoch>> {
    let body = frame::read_hint(vfs, &dir.join(MATCHED_EPOCH), FileKind::MatchedEpoch)?;
    let bytes = body.and_then(|body| body.try_into().ok());
    Ok(bytes.map(i32::from_be_bytes).map(LeaderEpoch::new))
}

/// Durably replaces the file.
pub(crate) fn save(vfs: &dyn Vfs, dir: &Path, epoch: LeaderEpoch) -> io::Result<()> {
    let bytes = frame::encode(FileKind::MatchedEpoch, &epoch.get().to_be_bytes());
    vfs.write_file_atomically(&dir.join(MATCHED_EPOCH), &bytes)
}
