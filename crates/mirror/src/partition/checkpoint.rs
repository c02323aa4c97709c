//! The facts that are stored beside a mirrored log. The position is not among them: it is the log end.

use std::ops::Range;

use rivven_core_types::{Bytes, LeaderEpoch, Offset, UnixMillis, wire};
use serde::{Deserialize, Serialize};

use crate::ports::MirrorError;
use crate::ports::sink::LocalLog;

const VERSION: u8 = 1;
/// The fields of the first version, followed by those about holes. It is written only for a copy that has had one.
const WITH_HOLES: u8 = 2;
const MAX_BYTES: usize = 256;
pub(crate) const MAX_EPOCHS: usize = 8;

/// The first offset that was copied in a leader epoch of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochStart {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) start: Offset,
}

/// All that the source had committed at the time `at` lies below `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sighting {
    pub(crate) at: UnixMillis,
    pub(crate) end: Offset,
}

/// Why a copy has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// The two logs are known to be equal only below this offset.
    Diverged(Offset),
    Stale,
    /// The source was a mirror of this log up to this offset. The copier has yet to compare them.
    Reversed(Offset),
    /// Like `Diverged`, after a reversal. The operator has agreed to the resync already.
    Stray(Offset),
    /// The source has all records of the copy, and earlier ones too.
    LacksStart,
}

/// The source had removed records before they were copied, and they may have been tombstones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Doubt {
    /// The end of the last hole.
    pub(crate) until: Offset,
    /// Whether the copy was behind for longer than the `delete.retention.ms` that it knew of.
    pub(crate) was_late: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The source's latest epochs, in order. Each is stored before its records.
    pub(crate) epochs: Vec<EpochStart>,
    /// The copy vouches for no record below this offset, because the source had none there, or only expired ones.
    pub(crate) floor: Offset,
    /// A log that reaches this end lacks no tombstone that the source could drop before this time
    /// plus its `delete.retention.ms`.
    pub(crate) fresh: Option<Sighting>,
    pub(crate) overtaken: Option<Range<Offset>>,
    pub(crate) halt: Option<Halt>,
    /// Whether a resync has removed records, and the copy has not caught up since.
    pub(crate) is_resyncing: bool,
    #[serde(skip)]
    pub(crate) doubt: Option<Doubt>,
    /// The source's high watermark when the last hole or settled batch was fetched. Any record or marker below it
    /// may have caused that, so the copy is not the source's log as it was at a lower end.
    #[serde(skip)]
    pub(crate) whole_from: Offset,
}

impl Checkpoint {
    pub(crate) fn of(log: &LocalLog) -> Result<Self, MirrorError> {
        Self::decode(&log.checkpoint)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MirrorError> {
        let join = |(rest, doubt, whole_from): (Self, _, _)| Self {
            doubt,
            whole_from,
            ..rest
        };
        let decoded = match bytes.first() {
            None => Ok(Self::default()),
            Some(&WITH_HOLES) => wire::decode(WITH_HOLES, bytes, MAX_BYTES).map(join),
            Some(_) => wire::decode(VERSION, bytes, MAX_BYTES),
        };
        decoded.map_err(|error| MirrorError::new(format!("its checkpoint is unreadable: {error}")))
    }

    pub(crate) fn encode(&self) -> Result<Bytes, MirrorError> {
        let encoded = if self.doubt.is_none() && self.whole_from == Offset::ZERO {
            wire::encode(VERSION, self, MAX_BYTES)
        } else {
            wire::encode(WITH_HOLES, &(self, self.doubt, self.whole_from), MAX_BYTES)
        };
        encoded.map_err(MirrorError::new)
    }

    /// The next offset to copy. The floor is stored first, so a log may not have reached it yet.
    pub(crate) fn position(&self, log_end: Offset) -> Offset {
        log_end.max(self.floor)
    }

    /// The checkpoint of a running copy that was truncated to `end`.
    pub(crate) fn truncated(mut self, end: Offset) -> Self {
        self.epochs.retain(|entry| entry.start < end);
        if let Some(fresh) = &mut self.fresh {
            fresh.end = fresh.end.min(end);
        }
        self.whole_from = self.whole_from.min(end);
        if let Some(doubt) = &mut self.doubt {
            doubt.until = doubt.until.min(end);
        }
        Self { halt: None, ..self }
    }

    /// Whether the entries give all these offsets this epoch.
    fn describes(&self, epoch: LeaderEpoch, offsets: &Range<Offset>) -> bool {
        let begun = |entry: &&EpochStart| entry.start <= offsets.start || entry.start < offsets.end;
        let last = self.epochs.iter().rfind(begun);
        last.is_some_and(|last| last.epoch == epoch && last.start <= offsets.start)
    }

    /// Notes that these offsets have `epoch`. Returns whether the epoch is new.
    pub(crate) fn note_epoch(&mut self, epoch: LeaderEpoch, offsets: Range<Offset>) -> bool {
        // Later entries were stored for an append that this leader lacks. They stay while the source
        // agrees with them, because a replica that has that append may still be elected.
        if self.describes(epoch, &offsets) {
            return false;
        }
        let start = offsets.start;
        self.epochs.retain(|entry| entry.start < start);
        let is_new = self.epochs.last().is_none_or(|last| last.epoch < epoch);
        if is_new {
            self.epochs.push(EpochStart { epoch, start });
            self.epochs
                .drain(..self.epochs.len().saturating_sub(MAX_EPOCHS));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: Bytes) -> Result<Checkpoint, MirrorError> {
        Checkpoint::of(&LocalLog::new(
            Offset::ZERO,
            Offset::ZERO,
            Offset::ZERO,
            bytes,
        ))
    }

    fn filled(epochs: usize, epoch: i32, numbers: [i64; 7]) -> Checkpoint {
        let [start, floor, at, end, from, to, agreed] = numbers.map(|n| Offset::new(n).unwrap());
        let (epoch, at) = (LeaderEpoch::new(epoch), UnixMillis(at.get()));
        Checkpoint {
            epochs: vec![EpochStart { epoch, start }; epochs],
            floor,
            fresh: Some(Sighting { at, end }),
            overtaken: Some(from..to),
            halt: Some(Halt::Diverged(agreed)),
            is_resyncing: true,
            doubt: None,
            whole_from: Offset::ZERO,
        }
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        let checkpoint = filled(1, 9, [1, 2, 3, 4, 5, 6, 7]);
        let bytes = Bytes::from_static(&[1, 1, 18, 2, 4, 1, 6, 8, 1, 10, 12, 1, 0, 14, 1]);
        assert_eq!(checkpoint.encode(), Ok(bytes.clone()));
        assert_eq!(decode(bytes.clone()), Ok(checkpoint.clone()));
        assert!(decode(bytes.slice(..5)).is_err());

        let doubt = Some(Doubt {
            until: Offset::new(8).unwrap(),
            was_late: true,
        });
        let checkpoint = Checkpoint {
            doubt,
            whole_from: Offset::new(9).unwrap(),
            ..checkpoint
        };
        let bytes = Bytes::from([&[2], &bytes[1..], &[1, 16, 1, 18]].concat());
        assert_eq!(checkpoint.encode(), Ok(bytes.clone()));
        assert_eq!(decode(bytes), Ok(checkpoint));
    }

    #[test]
    fn the_epochs_of_a_lost_append_stay_until_the_source_contradicts_them() {
        let at = |offset| Offset::new(offset).unwrap();
        let note = |checkpoint: &mut Checkpoint, epoch, start, end| {
            checkpoint.note_epoch(LeaderEpoch::new(epoch), at(start)..at(end));
            let entries = checkpoint.epochs.iter();
            Vec::from_iter(entries.map(|entry| (entry.epoch.get(), entry.start.get())))
        };
        let mut checkpoint = Checkpoint::default();
        for (epoch, start) in [(0, 0), (1, 10), (2, 20)] {
            note(&mut checkpoint, epoch, start, start + 10);
        }
        // The next leader has only the offsets below 5.
        assert_eq!(note(&mut checkpoint, 0, 5, 10), [(0, 0), (1, 10), (2, 20)]);
        assert_eq!(note(&mut checkpoint, 1, 10, 15), [(0, 0), (1, 10), (2, 20)]);
        assert_eq!(note(&mut checkpoint, 1, 15, 21), [(0, 0), (1, 10)]);
        assert_eq!(note(&mut checkpoint, 3, 5, 6), [(0, 0), (3, 5)]);
    }

    #[test]
    fn the_largest_checkpoint_fits() {
        let mut largest = filled(MAX_EPOCHS, i32::MAX, [i64::MAX; 7]);
        largest.whole_from = Offset::MAX;
        largest.doubt = Some(Doubt {
            until: Offset::MAX,
            was_late: true,
        });
        assert_eq!(decode(largest.encode().unwrap()), Ok(largest));
    }
}
