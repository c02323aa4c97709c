//! The file `CATCH-UPS` beside the store's directory: the high watermarks that replicas have reached
//! by catching up.
//!
//! Such a replica becomes electable for old records that its last checkpoint does not cover. Each
//! partition has a slot that is overwritten in place, so a fetch costs one small write.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rivven_core_types::{Offset, OpenMode, PartitionId, Unpoisoned, Vfs, VfsFile};

use crate::disk::frame::{self, FRAME_BYTES, Fields, FileKind};

const FILE: &str = "CATCH-UPS";
/// No slot crosses a sector boundary.
const SLOT_BYTES: usize = 64;
const BODY_BYTES: usize = 28;

/// Reads the slots of the store in `dir`. A free or corrupt slot is `None`.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<Option<(PartitionId, Offset)>>> {
    let bytes = match vfs.read_file(&dir.with_file_name(FILE), frame::MAX_CHECKPOINT_BYTES) {
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::InvalidData
            ) =>
        {
            Vec::new()
        }
        bytes => bytes?,
    };
    Ok(bytes.chunks(SLOT_BYTES).map(decode).collect())
}

fn decode(slot: &[u8]) -> Option<(PartitionId, Offset)> {
    let body = frame::decode(FileKind::CatchUp, slot.get(..FRAME_BYTES + BODY_BYTES)?);
    let mut fields = Fields(body.ok()?);
    Some((fields.partition()?, fields.offset()?)).filter(|(_, offset)| *offset > Offset::ZERO)
}

fn encode(partition: PartitionId, offset: Offset) -> Vec<u8> {
    let mut body = Vec::with_capacity(BODY_BYTES);
    frame::put_partition(&mut body, partition);
    body.extend_from_slice(&offset.get().to_be_bytes());
    let mut slot = frame::encode(FileKind::CatchUp, &body);
    slot.resize(SLOT_BYTES, 0);
    slot
}

#[derive(Debug)]
struct Slot {
    index: usize,
    offset: Offset,
    /// Whether this process has opened the replica. No checkpoint will cover any other.
    is_open: bool,
}

#[derive(Debug, Default)]
struct Slots {
    used: BTreeMap<PartitionId, Slot>,
    free: Vec<usize>,
    is_dirty: bool,
    /// Whether a failure was logged since the last checkpoint.
    has_warned: bool,
}

impl Slots {
    fn warn_on_failure(&mut self, result: io::Result<()>) {
        if let Err(error) = result
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "cannot save a catch-up; the next checkpoint covers it");
        }
    }
}

/// The open file.
#[derive(Debug)]
pub(crate) struct CatchUps {
    file: Arc<dyn VfsFile>,
    slots: Mutex<Slots>,
    /// Held during a sync, so that no caller returns while another one syncs its writes.
    syncing: Mutex<()>,
}

impl CatchUps {
    /// Opens or creates the file. The caller syncs its directory.
    pub(crate) fn open(vfs: &dyn Vfs, dir: &Path) -> io::Result<Self> {
        let mut slots = Slots::default();
        for (index, entry) in load(vfs, dir)?.into_iter().enumerate() {
            let Some((partition, offset)) = entry else {
                slots.free.push(index);
                continue;
            };
            let slot = Slot {
                index,
                offset,
                is_open: false,
            };
            let duplicate = slots.used.insert(partition, slot);
            slots.free.extend(duplicate.map(|slot| slot.index));
        }
        Ok(Self {
            file: vfs.open(&dir.with_file_name(FILE), OpenMode::Create)?,
            slots: Mutex::new(slots),
            syncing: Mutex::default(),
        })
    }

    /// See [`rivven_core_types::LogStore::record_catch_up`].
    pub(crate) fn record(&self, partition: PartitionId, high_watermark: Offset, log_end: Offset) {
        let slots = &mut *self.slots.lock().unpoisoned();
        let (index, before) = match slots.used.remove(&partition) {
            Some(slot) => (slot.index, slot.offset),
            None if high_watermark == Offset::ZERO => return,
            None => (slots.free.pop().unwrap_or(slots.used.len()), Offset::ZERO),
        };
        let offset = before.max(high_watermark).min(log_end);
        if offset == Offset::ZERO {
            slots.free.push(index);
        } else {
            let _none = slots.used.insert(
                partition,
                Slot {
                    index,
                    offset,
                    is_open: true,
                },
            );
        }
        if offset != before {
            slots.is_dirty = true;
            let position = (index * SLOT_BYTES) as u64;
            slots.warn_on_failure(self.file.write_all_at(&encode(partition, offset), position));
        }
    }

    pub(crate) fn sync(&self) {
        let _turn = self.syncing.lock().unpoisoned();
        let is_dirty = std::mem::take(&mut self.slots.lock().unpoisoned().is_dirty);
        if is_dirty {
            let synced = self.file.sync_data();
            self.slots.lock().unpoisoned().warn_on_failure(synced);
        }
    }

    /// Empties the file if the durable `checkpoint` covers all of it. A checkpoint is saved in the
    /// background, so it may be older than a slot.
    pub(crate) fn after_checkpoint(&self, checkpoint: &[(PartitionId, Offset)]) {
        let mut slots = self.slots.lock().unpoisoned();
        slots.has_warned = false;
        let covered = checkpoint.iter().filter(|(partition, saved)| {
            let slot = slots.used.get(partition);
            slot.is_some_and(|slot| slot.is_open && slot.offset <= *saved)
        });
        let open = slots.used.values().filter(|slot| slot.is_open);
        let is_empty = slots.used.is_empty() && slots.free.is_empty();
        if !is_empty && covered.count() == open.count() && self.file.set_len(0).is_ok() {
            *slots = Slots {
                is_dirty: true,
                ..Slots::default()
            };
        }
        drop(slots);
        self.sync();
    }
}
