//! The positions in memory, and the slot of each in the file.

use std::collections::BTreeMap;

use rivven_core_types::{LeaderEpoch, Offset, PartitionId, PartitionMap};

use super::files::{self, NO_EPOCH, Position, SLOT_BYTES};
use crate::state_files::epoch_table::EpochTable;

/// A slot that must be written. Without an `entry` it is free.
pub(super) struct Change {
    pub(super) slot: u32,
    pub(super) entry: Option<(PartitionId, Position)>,
    pub(super) is_decrease: bool,
}

#[derive(Debug)]
struct Entry {
    slot: u32,
    /// Whether this process has used the log.
    is_used: bool,
    position: Position,
    /// The log end. `None` for a log that this store has not opened, such as one of another store.
    end: Option<Offset>,
    /// The log's epochs. Empty while the position is at the log end.
    epochs: EpochTable,
}

impl Entry {
    /// Moves the position to `offset`, or to the log end if that is lower.
    fn move_to(&mut self, offset: Offset) {
        let offset = self.end.map_or(offset, |end| offset.min(end));
        if offset != self.position.offset {
            let epoch = self.epochs.before(offset);
            self.position = Position { offset, epoch };
        }
        if self.end == Some(offset) {
            self.epochs = EpochTable::default();
        }
    }

    /// What the file holds for this log. A position at offset 0 says nothing.
    fn stored(&self, partition: PartitionId) -> Option<(PartitionId, Position)> {
        (self.position.offset > Offset::ZERO).then_some((partition, self.position))
    }

    fn change_since(&self, partition: PartitionId, before: Position) -> Option<Change> {
        (self.position != before).then(|| Change {
            slot: self.slot,
            entry: self.stored(partition),
            is_decrease: self.position.offset < before.offset,
        })
    }
}

/// The entry of a used log whose position is its end. Most logs are idle, so it is kept small.
#[derive(Debug, Clone, Copy)]
struct IdleEntry {
    offset: Offset,
    epoch: i32,
    slot: u32,
}

impl IdleEntry {
    fn of(entry: &Entry) -> Option<Self> {
        let Position { offset, epoch } = entry.position;
        (entry.is_used && entry.end == Some(offset)).then(|| Self {
            offset,
            epoch: epoch.map_or(NO_EPOCH, LeaderEpoch::get),
            slot: entry.slot,
        })
    }

    fn expand(self) -> Entry {
        let epoch = (self.epoch != NO_EPOCH).then(|| LeaderEpoch::new(self.epoch));
        Entry {
            slot: self.slot,
            is_used: true,
            position: Position {
                offset: self.offset,
                epoch,
            },
            end: Some(self.offset),
            epochs: EpochTable::default(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Table {
    /// The highest stamp that is durable inside the directory.
    pub(super) stamp: u64,
    entries: BTreeMap<PartitionId, Entry>,
    /// The entries that were idle at the last checkpoint. They are not in `entries`.
    idle: PartitionMap<IdleEntry>,
    /// The number of slots for positions. They follow the stamp's.
    slots: u32,
    free: Vec<u32>,
}

impl Table {
    pub(super) fn new(stamp: u64, logs: BTreeMap<PartitionId, Position>) -> Self {
        let mut table = Self {
            stamp,
            entries: BTreeMap::new(),
            idle: PartitionMap::default(),
            slots: 0,
            free: Vec::new(),
        };
        for (partition, position) in logs {
            table.entry(partition).position = position;
        }
        table
    }

    /// Moves a log's entry to `entries`, if it is idle.
    fn wake(&mut self, partition: PartitionId) {
        let idle = self.idle.remove(&partition);
        self.entries
            .extend(idle.map(|idle| (partition, idle.expand())));
    }

    /// The slots that are in use, and their contents.
    fn stored(&self) -> impl Iterator<Item = (u32, (PartitionId, Position))> {
        let of = |id: PartitionId, entry: &Entry| Some((entry.slot, entry.stored(id)?));
        let idle = (self.idle.iter()).filter_map(move |(id, idle)| of(id, &idle.expand()));
        idle.chain(self.entries.iter().filter_map(move |(id, e)| of(*id, e)))
    }

    fn entry(&mut self, partition: PartitionId) -> &mut Entry {
        self.wake(partition);
        self.entries.entry(partition).or_insert_with(|| Entry {
            slot: self.free.pop().unwrap_or_else(|| {
                self.slots += 1;
                self.slots
            }),
            is_used: false,
            position: Position::at(Offset::ZERO),
            end: None,
            epochs: EpochTable::default(),
        })
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = (PartitionId, Offset)> {
        self.stored()
            .map(|(_, (partition, position))| (partition, position.offset))
    }

    /// The end of a log that this store has opened.
    pub(super) fn end(&self, partition: PartitionId) -> Option<Offset> {
        match self.entries.get(&partition) {
            Some(entry) => entry.end,
            None => self.idle.get(&partition).map(|idle| idle.offset),
        }
    }

    pub(super) fn observe(&mut self, partition: PartitionId, end: Offset, epochs: &EpochTable) {
        if self
            .idle
            .get(&partition)
            .is_some_and(|idle| idle.offset == end)
        {
            return;
        }
        let entry = self.entry(partition);
        (entry.is_used, entry.end) = (true, Some(end));
        if end != entry.position.offset && entry.epochs.last() != epochs.last() {
            entry.epochs = epochs.clone();
        }
    }

    /// Lowers each position to its log's end, and so accepts the loss of what the log is known to
    /// lack.
    pub(super) fn lower_to_log_ends(&mut self) {
        for entry in self.entries.values_mut() {
            entry.move_to(entry.position.offset);
        }
    }

    /// Raises the positions to the checkpoint's high watermarks. A checkpoint is saved in the
    /// background, so it may be older than a position. It therefore lowers no position, and drops
    /// only those of logs that this process has not used.
    pub(super) fn checkpoint(&mut self, stamp: u64, high_watermarks: &[(PartitionId, Offset)]) {
        self.stamp = stamp;
        self.entries.retain(|_, entry| {
            self.free.extend((!entry.is_used).then_some(entry.slot));
            entry.is_used
        });
        for (partition, offset) in high_watermarks.iter().filter(|(_, o)| *o > Offset::ZERO) {
            if !self.idle.contains_key(partition) {
                let entry = self.entry(*partition);
                entry.move_to(entry.position.offset.max(*offset));
            }
        }
        self.pack_idle();
    }

    /// Like [`Self::checkpoint`], while no file is kept. It leaves all signs of a loss as they are.
    pub(super) fn checkpoint_in_memory(&mut self, high_watermarks: &[(PartitionId, Offset)]) {
        for (partition, offset) in high_watermarks {
            if let Some(entry) = self.entries.get_mut(partition)
                && entry.end >= Some(entry.position.offset)
            {
                entry.move_to(entry.position.offset.max(*offset));
            }
        }
        self.pack_idle();
    }

    fn pack_idle(&mut self) {
        self.entries.retain(|partition, entry| {
            let idle = IdleEntry::of(entry);
            idle.map(|idle| self.idle.insert(*partition, idle))
                .is_none()
        });
    }

    pub(super) fn record(
        &mut self,
        partition: PartitionId,
        high_watermark: Offset,
        log_end: Offset,
    ) -> Option<Change> {
        self.wake(partition);
        if high_watermark == Offset::ZERO && !self.entries.contains_key(&partition) {
            return None;
        }
        let entry = self.entry(partition);
        let before = entry.position;
        entry.is_used = log_end > Offset::ZERO || entry.end.is_some();
        entry.move_to(before.offset.max(high_watermark).min(log_end));
        entry.change_since(partition, before)
    }

    pub(super) fn lower(
        &mut self,
        partition: PartitionId,
        end: Offset,
        epochs: &EpochTable,
    ) -> Option<Change> {
        self.wake(partition);
        let entry = self.entries.get_mut(&partition)?;
        let before = entry.position;
        entry.epochs = epochs.clone();
        // Lower the known log end too, so that no checkpoint raises the position again before the
        // records are gone.
        entry.end = Some(end);
        entry.move_to(before.offset);
        entry.change_since(partition, before)
    }

    pub(super) fn forget(&mut self, partition: PartitionId) -> Option<Change> {
        self.wake(partition);
        let slot = self.entries.remove(&partition)?.slot;
        self.free.push(slot);
        Some(Change {
            slot,
            entry: None,
            is_decrease: true,
        })
    }

    /// The whole file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut slots = vec![[0; SLOT_BYTES]; self.slots as usize + 1];
        slots[0] = files::encode_stamp(self.stamp);
        for (slot, (partition, position)) in self.stored() {
            slots[slot as usize] = files::encode(partition, position);
        }
        slots.into_flattened()
    }
}
