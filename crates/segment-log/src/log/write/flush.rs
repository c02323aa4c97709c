//! Flushing. A log becomes durable through a copy in the store's shared journal, or through a sync
//! of its own files.

use std::io;

use rivven_core_types::{FlushJob, Offset, PartitionId};

use crate::journal::{Journal, Unsettled, put_records};
use crate::log::SegmentLog;
use crate::log::write::eviction::Eviction;

/// Maximum number of unflushed bytes that a log copies to the journal. Above this, syncing its own
/// files is cheaper than the copy.
const MOST_COPIED_BYTES: u64 = 32 << 10;

/// The blocking part of a flush.
struct Flush {
    partition: PartitionId,
    journal: Journal,
    /// The journal's departure count when the flush started.
    departures: u64,
    unsettled: io::Result<Unsettled>,
    /// The unflushed byte range of each file in `unsettled`.
    pieces: Vec<Piece>,
    eviction: Eviction,
}

struct Piece {
    segment: Offset,
    position: u64,
    length: u64,
}

impl FlushJob for Flush {
    fn join_journal(&mut self) -> bool {
        let length: u64 = self.pieces.iter().map(|piece| piece.length).sum();
        let Ok(unsettled) = &self.unsettled else {
            return false;
        };
        if length > MOST_COPIED_BYTES || unsettled.gate.has_failed() {
            return false;
        }
        let mut entry = Vec::new();
        for (piece, file) in self.pieces.iter().zip(&unsettled.files) {
            let Ok(length) = u32::try_from(piece.length) else {
                return false;
            };
            let place = (piece.position, length);
            let read = |bytes: &mut [u8]| file.read_exact_at(bytes, piece.position);
            if put_records(&mut entry, self.partition, piece.segment, place, read).is_err() {
                return false;
            }
        }
        self.eviction.run();
        let unsettled = unsettled.clone();
        let journal = &self.journal;
        journal.stage(self.partition, self.departures, entry, unsettled)
    }

    fn run(mut self: Box<Self>) -> io::Result<()> {
        self.unsettled?.sync(self.journal.open_files())?;
        self.eviction.run();
        Ok(())
    }
}

impl SegmentLog {
    /// Returns the blocking job that makes all appended records durable.
    pub(crate) fn flush_job(&mut self) -> Box<dyn FlushJob> {
        self.flushing = (self.end(), self.written());
        let flushed = self.flushed;
        let dirty = self
            .segments
            .iter()
            .filter(|s| s.before + s.length > flushed);
        let (mut pieces, mut files) = (Vec::new(), Ok(Vec::new()));
        for segment in dirty {
            let position = flushed.saturating_sub(segment.before);
            pieces.push(Piece {
                segment: segment.base,
                position,
                length: segment.length - position,
            });
            files = files.and_then(|mut files| {
                files.push(segment.file.unsynced()?);
                Ok(files)
            });
        }
        let unsettled = files.map(|files| Unsettled {
            dir: self.dir.clone(),
            files,
            names: self.gate.names(),
            gate: self.gate.clone(),
        });
        Box::new(Flush {
            partition: self.meta.partition,
            journal: self.journal.clone(),
            departures: self.journal.departures(),
            unsettled,
            pieces,
            eviction: self.begin_eviction(),
        })
    }
}
