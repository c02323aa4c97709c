//! The store's `high-watermarks` file: a checkpoint of the high watermark of every partition.

use std::io;
use std::path::Path;

use rivven_core_types::{LogError, Offset, PartitionId, Vfs};

use crate::disk::frame::{self, Fields, FileKind};

const CHECKPOINT: &str = "high-watermarks";

/// Reads the file. A missing or corrupt file has no entries.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<(PartitionId, Offset)>, LogError> {
    read(vfs, &dir.join(CHECKPOINT))
}

/// Like [`load`], for a file of the same format elsewhere.
pub(crate) fn read(vfs: &dyn Vfs, path: &Path) -> Result<Vec<(PartitionId, Offset)>, LogError> {
    let bytes = match vfs.read_file(path, frame::MAX_CHECKPOINT_BYTES) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) if e.kind() == io::ErrorKind::InvalidData => Vec::new(),
        Err(e) => return Err(e.into()),
    };
    match decode(&bytes) {
        Ok(entries) => Ok(entries),
        Err(what) => {
            // The checkpoint is only a hint (KIP-101).
            tracing::warn!(path = %path.display(), what, "the high-watermark checkpoint is unreadable");
            Ok(Vec::new())
        }
    }
}

/// Durably replaces the file.
pub(crate) fn save(
    vfs: &dyn Vfs,
    dir: &Path,
    high_watermarks: &[(PartitionId, Offset)],
) -> Result<(), LogError> {
    let mut body = Vec::with_capacity(high_watermarks.len() * 28);
    for (partition, offset) in high_watermarks {
        frame::put_partition(&mut body, *partition);
        body.extend_from_slice(&offset.get().to_be_bytes());
    }
    if body.len() + 64 > frame::MAX_CHECKPOINT_BYTES {
        let text = format!("{} partitions exceed a checkpoint", high_watermarks.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text).into());
    }
    let bytes = frame::encode(FileKind::Checkpoint, &body);
    Ok(vfs.write_file_atomically(&dir.join(CHECKPOINT), &bytes)?)
}

fn decode(bytes: &[u8]) -> Result<Vec<(PartitionId, Offset)>, String> {
    let mut fields = Fields(frame::decode(FileKind::Checkpoint, bytes)?);
    let mut entries = Vec::with_capacity(fields.0.len() / 28);
    while !fields.0.is_empty() {
        let (Some(partition), Some(offset)) = (fields.partition(), fields.offset()) else {
            return Err("malformed".to_owned());
        };
        entries.push((partition, offset));
    }
    Ok(entries)
}
