//! Finds where the batches of a segment continue after damage.
//!
//! A valid CRC proves no boundary, because a record may contain a batch. Each method therefore
//! needs independent facts that agree.

use std::io;

use rivven_core_types::limits::MAX_LARGE_BATCH_BYTES;
use rivven_core_types::{BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, LeaderEpoch, Offset};

use crate::segment::batch_reader::{self, BatchReader, CRC_COVERS_FROM};

/// Position of the magic byte in a batch.
const MAGIC_AT: usize = 16;
/// Size of the fields before the CRC, which it does not cover.
pub(super) const PREFIX_BYTES: usize = MAGIC_AT + 1;

/// A byte position at which a batch starts or the batches end, and the offset there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) position: u64,
    pub(super) offset: Offset,
}

impl Place {
    /// The place after the batch that starts here.
    pub(super) fn after(self, header: &BatchHeader) -> Self {
        Self {
            position: self.position + header.total_bytes as u64,
            offset: header.end_offset().unwrap_or(self.offset),
        }
    }
}

/// Encodes the fields before a batch's CRC.
pub(super) fn prefix(base: Offset, total_bytes: usize, epoch: LeaderEpoch) -> Vec<u8> {
    let length = i32::try_from(total_bytes - LENGTH_PREFIX_BYTES).unwrap_or(i32::MAX);
    let mut bytes = base.get().to_be_bytes().to_vec();
    bytes.extend(length.to_be_bytes());
    bytes.extend(epoch.get().to_be_bytes());
    bytes.push(2);
    bytes
}

/// A segment file, and what other files say about its batches.
pub(super) struct Boundaries<'a> {
    pub(super) reader: BatchReader<'a>,
    /// The places in the segment's index, in order.
    pub(super) indexed: Vec<Place>,
    /// The base of the next segment. The last segment reaches at least this offset.
    pub(super) end: Offset,
    pub(super) is_last: bool,
}

impl Boundaries<'_> {
    pub(super) fn may_reach(&self, offset: Offset) -> bool {
        self.is_last || offset <= self.end
    }

    /// Whether the index or the end of the file confirms the place.
    fn is_known(&self, place: Place) -> bool {
        let is_end = place.offset >= self.end && self.may_reach(place.offset);
        is_end && place.position == self.reader.length()
            || self.indexed.binary_search(&place).is_ok()
    }

    /// Whether the place is known, or the bytes there begin with its offset.
    pub(super) fn continues_at(&mut self, place: Place) -> io::Result<bool> {
        if place.position > self.reader.length() || !self.may_reach(place.offset) {
            return Ok(false);
        }
        let base = place.offset.get().to_be_bytes();
        Ok(self.is_known(place) || self.reader.bytes(place.position, base.len())? == base)
    }

    /// The header at `place`, if it has that offset and its batch ends within the file.
    fn header(&mut self, place: Place) -> io::Result<Option<BatchHeader>> {
        let header = batch_reader::parse(self.reader.bytes(place.position, HEADER_BYTES)?).ok();
        let fits = |header: &BatchHeader| place.after(header).position <= self.reader.length();
        Ok(header.filter(|header| header.base() == Some(place.offset) && fits(header)))
    }

    /// The true header of the batch at `place`, if only fields before its CRC are damaged. The
    /// batch ends where the next offset follows and the CRC matches.
    pub(super) fn restore(
        &mut self,
        place: Place,
        epoch: LeaderEpoch,
    ) -> io::Result<Option<BatchHeader>> {
        let mut head = prefix(place.offset, HEADER_BYTES, epoch);
        let stored = self.reader.bytes(place.position, HEADER_BYTES)?;
        head.extend(stored.iter().skip(PREFIX_BYTES));
        let Ok(mut header) = batch_reader::parse(&head) else {
            return Ok(None);
        };
        let (mut crc, mut covered) = (0, CRC_COVERS_FROM);
        let rest = usize::try_from(self.reader.length() - place.position).unwrap_or(usize::MAX);
        for length in HEADER_BYTES..=rest.min(MAX_LARGE_BATCH_BYTES) {
            header.total_bytes = length;
            let next = place.after(&header);
            if !self.continues_at(next)? {
                continue;
            }
            let bytes = self
                .reader
                .bytes(place.position + covered as u64, length - covered)?;
            (crc, covered) = (crc32c::crc32c_append(crc, bytes), length);
            if crc == header.crc {
                return Ok(Some(header));
            }
            if self.skip_one(place)? == Some(next) {
                // The length is right, so the damage is in what the CRC covers.
                break;
            }
        }
        Ok(None)
    }

    /// The place after the damaged batch at `place`, if its length and its offsets agree on it.
    pub(super) fn skip_one(&mut self, place: Place) -> io::Result<Option<Place>> {
        let Some(header) = self.header(place)? else {
            return Ok(None);
        };
        let next = place.after(&header);
        // Beyond the known end, only the record count can confirm the last offset.
        let is_credible = next.offset <= self.end || header.is_dense();
        Ok((is_credible && self.continues_at(next)?).then_some(next))
    }

    /// The first certain place after the damage at `from`, and the number of valid batches before
    /// it that are not certainly the log's own.
    pub(super) fn search(&mut self, from: Place) -> io::Result<(Option<Place>, u64)> {
        let (mut position, mut doubtful) = (from.position + HEADER_BYTES as u64, 0);
        // The place at which the last run of batches ended without reaching a known place. It is
        // remembered so that the same run is not followed twice.
        let mut dead_end = None;
        while position < self.reader.length() {
            if let Some((place, header)) = self.candidate(position, from.offset)? {
                if dead_end != Some(place) && self.leads_to_known(place)? {
                    if self.is_known(place) || !self.is_field(position, header.total_bytes)? {
                        return Ok((Some(place), doubtful));
                    }
                } else {
                    dead_end = Some(place.after(&header));
                }
                doubtful += 1;
            }
            position += 1;
        }
        Ok((None, doubtful))
    }

    /// The valid batch at `position`, if its offsets could follow the damaged offset `after`.
    fn candidate(
        &mut self,
        position: u64,
        after: Offset,
    ) -> io::Result<Option<(Place, BatchHeader)>> {
        let head = self.reader.bytes(position, HEADER_BYTES)?;
        if head.get(MAGIC_AT) != Some(&2) {
            return Ok(None);
        }
        let base = batch_reader::parse(head).ok().and_then(|h| h.base());
        let Some(offset) = base.filter(|base| *base > after && self.may_reach(*base)) else {
            return Ok(None);
        };
        let header = self.reader.batch(position, true)?.ok().flatten();
        Ok(header.map(|header| (Place { position, offset }, header)))
    }

    /// Whether consecutive batches lead from `start` to a known place, or further than any record
    /// is long.
    fn leads_to_known(&mut self, start: Place) -> io::Result<bool> {
        let mut place = start;
        while !self.is_known(place)
            && place.position - start.position <= MAX_LARGE_BATCH_BYTES as u64
        {
            let Some(header) = self.header(place)? else {
                return Ok(false);
            };
            place = place.after(&header);
        }
        Ok(true)
    }

    /// Whether the bytes before `position` encode `length` as a record encodes a field's length.
    /// The batch there may then be just the value of a record's last header. Such a value ends
    /// where its own batch ends, so the log seems to continue after it.
    fn is_field(&mut self, position: u64, length: usize) -> io::Result<bool> {
        let (mut varint, mut rest) = (Vec::new(), length << 1);
        while rest > 0 {
            let [low, ..] = rest.to_le_bytes();
            rest >>= 7;
            varint.push(if rest > 0 { low | 0x80 } else { low });
        }
        Ok(self
            .reader
            .bytes(position - varint.len() as u64, varint.len())?
            == varint)
    }
}
