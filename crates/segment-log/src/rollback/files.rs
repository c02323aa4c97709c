//! The file `stamp` inside the store's directory, and `POSITIONS` beside it.
//!
//! `POSITIONS` consists of slots that are overwritten in place. The first holds the stamp, and each
//! other one the position of a log.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{Gather as _, LeaderEpoch, Offset, OpenMode, PartitionId, Vfs, VfsFile};

use crate::disk::frame::{self, FRAME_BYTES, Fields, FileKind};

const STAMP: &str = "stamp";
const POSITIONS: &str = "POSITIONS";
/// No slot crosses a sector boundary.
pub(super) const SLOT_BYTES: usize = 64;
const STAMP_BYTES: usize = FRAME_BYTES + 8;
const POSITION_BYTES: usize = FRAME_BYTES + 32;
pub(super) const NO_EPOCH: i32 = -1;

/// How far a log is known to have had committed records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: Offset,
    /// The leader epoch of the record before `offset`, if known.
    pub(crate) epoch: Option<LeaderEpoch>,
}

impl Position {
    pub(super) const fn at(offset: Offset) -> Self {
        Self {
            offset,
            epoch: None,
        }
    }
}

/// The content of `POSITIONS`.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) stamp: u64,
    pub(super) logs: BTreeMap<PartitionId, Position>,
}

/// Reads a file of slots. Returns `None` if it does not exist.
pub(super) fn read_slots(vfs: &dyn Vfs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match vfs.read_file(path, frame::MAX_CHECKPOINT_BYTES) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) if e.kind() == io::ErrorKind::InvalidData => Ok(Some(Vec::new())),
        bytes => bytes.map(Some),
    }
}

/// Reads `POSITIONS`, without its corrupt slots. Returns `None` if it does not exist.
pub(super) fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<Stored>> {
    let bytes = read_slots(vfs, &dir.with_file_name(POSITIONS))?;
    Ok(bytes.map(|bytes| Stored {
        stamp: decode_stamp(&bytes).unwrap_or(0),
        logs: bytes.chunks(SLOT_BYTES).filter_map(decode).gather(),
    }))
}

/// Durably replaces `POSITIONS`, and opens it.
pub(super) fn create(vfs: &dyn Vfs, dir: &Path, contents: &[u8]) -> io::Result<Arc<dyn VfsFile>> {
    let path = dir.with_file_name(POSITIONS);
    vfs.write_file_atomically(&path, contents)?;
    vfs.open(&path, OpenMode::ReadWrite)
}

/// Overwrites one slot, without a sync. `None` frees it.
pub(super) fn write_slot(
    file: &dyn VfsFile,
    slot: u32,
    entry: Option<(PartitionId, Position)>,
) -> io::Result<()> {
    let bytes = entry.map_or([0; SLOT_BYTES], |(id, position)| encode(id, position));
    file.write_all_at(&bytes, u64::from(slot) * SLOT_BYTES as u64)
}

/// The stamp inside the directory. A missing or corrupt one is 0.
pub(super) fn load_inner_stamp(vfs: &dyn Vfs, dir: &Path) -> io::Result<u64> {
    let bytes = read_slots(vfs, &dir.join(STAMP))?;
    Ok(bytes.and_then(|bytes| decode_stamp(&bytes)).unwrap_or(0))
}

pub(super) fn create_inner_stamp(vfs: &dyn Vfs, dir: &Path, stamp: u64) -> io::Result<()> {
    vfs.write_file_atomically(&dir.join(STAMP), &encode_stamp(stamp))
}

pub(super) fn overwrite_inner_stamp(vfs: &dyn Vfs, dir: &Path, stamp: u64) -> io::Result<()> {
    let file = vfs.open(&dir.join(STAMP), OpenMode::ReadWrite)?;
    file.write_all_at(&encode_stamp(stamp), 0)?;
    file.sync_data()
}

pub(super) fn encode_stamp(stamp: u64) -> [u8; SLOT_BYTES] {
    padded(&frame::encode(FileKind::Stamp, &stamp.to_be_bytes()))
}

fn decode_stamp(slot: &[u8]) -> Option<u64> {
    let body = frame::decode(FileKind::Stamp, slot.get(..STAMP_BYTES)?).ok()?;
    Fields(body).array().map(u64::from_be_bytes)
}

pub(super) fn encode(partition: PartitionId, position: Position) -> [u8; SLOT_BYTES] {
    let mut body = Vec::with_capacity(POSITION_BYTES);
    frame::put_partition(&mut body, partition);
    body.extend(position.offset.get().to_be_bytes());
    body.extend((position.epoch.map_or(NO_EPOCH, LeaderEpoch::get)).to_be_bytes());
    padded(&frame::encode(FileKind::Position, &body))
}

fn decode(slot: &[u8]) -> Option<(PartitionId, Position)> {
    let body = frame::decode(FileKind::Position, slot.get(..POSITION_BYTES)?).ok()?;
    let mut fields = Fields(body);
    let (partition, offset) = (fields.partition()?, fields.offset()?);
    let epoch = Some(i32::from_be_bytes(fields.array()?)).filter(|epoch| *epoch != NO_EPOCH);
    let epoch = epoch.map(LeaderEpoch::new);
    Some((partition, Position { offset, epoch }))
}

fn padded(frame: &[u8]) -> [u8; SLOT_BYTES] {
    std::array::from_fn(|index| frame.get(index).copied().unwrap_or(0))
}
