//! Classifies an invalid batch as either a write that never reached the disk, or corruption.

use std::io;

use rivven_core_types::limits::{MAX_LARGE_BATCH_BYTES, MAX_RECORDS_PER_BATCH};
use rivven_core_types::{BatchHeader, HEADER_BYTES, Offset};

use crate::segment::batch_reader::{self, BatchReader, CRC_COVERS_FROM};

/// The disk's atomic write unit.
const SECTOR_BYTES: usize = 512;
/// Number of bytes searched at a time.
const SCAN_CHUNK_BYTES: usize = 1 << 20;
/// Position of the magic byte in a batch.
const MAGIC_AT: usize = 16;

/// Whether a valid batch follows the invalid one at `position`. `expected` is the offset that
/// should be at `position`.
pub(crate) fn is_followed(
    reader: &mut BatchReader<'_>,
    position: u64,
    expected: Offset,
) -> io::Result<bool> {
    let rest = reader.bytes(position, MAX_LARGE_BATCH_BYTES)?;
    let torn = batch_reader::parse(rest)
        .ok()
        .filter(|header| header.base() == Some(expected) && header.total_bytes > rest.len());
    let Some(header) = torn else {
        return has_valid_batch_from(reader, position + 1, expected);
    };
    // The batch claims to extend past the end of the file. A batch found inside it could be just a
    // record's value. It is a real successor only if the length field is corrupt, and then the CRC
    // matches the bytes up to that successor.
    let (mut crc, mut covered) = (0, CRC_COVERS_FROM);
    let mut next_ones = (HEADER_BYTES..rest.len()).filter(|at| plausible(&rest[*at..], expected));
    Ok(next_ones.any(|at| {
        crc = crc32c::crc32c_append(crc, &rest[covered..at]);
        covered = at;
        crc == header.crc
    }))
}

/// Whether any valid batch starts at or after `position`. It must have a valid magic byte, length,
/// counts and CRC, and an offset that could follow `expected`.
pub(crate) fn has_valid_batch_from(
    reader: &mut BatchReader<'_>,
    mut position: u64,
    expected: Offset,
) -> io::Result<bool> {
    loop {
        let chunk = reader.bytes(position, SCAN_CHUNK_BYTES)?;
        if chunk.len() < HEADER_BYTES {
            return Ok(false);
        }
        let starts = chunk.len() - HEADER_BYTES + 1;
        let candidates: Vec<u64> = (0..starts)
            .filter(|at| plausible(chunk.get(*at..).unwrap_or_default(), expected))
            .map(|at| position + at as u64)
            .collect();
        for candidate in candidates {
            if matches!(reader.batch(candidate, true)?, Ok(Some(_))) {
                return Ok(true);
            }
        }
        position += starts as u64;
    }
}

fn plausible(bytes: &[u8], expected: Offset) -> bool {
    if bytes.get(MAGIC_AT) != Some(&2) {
        return false;
    }
    let Ok(header) = batch_reader::parse(bytes) else {
        return false;
    };
    // A real batch after the corrupt one starts at or above `expected`, but not far above. The upper
    // bound rejects more bytes that merely look like a batch, such as a record whose value is one.
    let gap = header.base().map_or(0, |base| base.since(expected));
    let max = MAX_RECORDS_PER_BATCH as u64 * SCAN_CHUNK_BYTES as u64;
    header.base().is_some_and(|base| base >= expected) && gap <= max
}

/// Whether the invalid batch at `position` looks like a lost or torn write rather than corruption.
/// A lost write reads as zeros or as the end of the file, and starts at the start of a write or of
/// a sector.
///
/// `expected` is the offset that should be at `position`. `followed` says whether valid batches
/// follow in the same file.
pub(crate) fn looks_unwritten(
    reader: &mut BatchReader<'_>,
    position: u64,
    expected: Offset,
    followed: bool,
) -> io::Result<bool> {
    let rest = reader.length() - position;
    let bytes = reader.bytes(position, MAX_LARGE_BATCH_BYTES)?;
    let Some(head) = bytes.get(..CRC_COVERS_FROM) else {
        return Ok(true);
    };
    if head.iter().all(|b| *b == 0) {
        return Ok(true);
    }
    let Ok(header) = BatchHeader::parse(bytes) else {
        return Ok(bytes.len() < HEADER_BYTES || straddles_lost_sector(bytes, position));
    };
    if header.total_bytes as u64 > rest {
        // The file ends inside the batch, unless the length field is corrupt.
        let whole = bytes.get(CRC_COVERS_FROM..);
        let only_length_wrong = whole.is_some_and(|covered| crc32c::crc32c(covered) == header.crc);
        return Ok(!followed && !only_length_wrong);
    }
    let batch = bytes.get(..header.total_bytes).unwrap_or_default();
    let lost_start = header
        .base()
        .is_some_and(|base| lost_start(position, base, expected));
    Ok(lost_start || zero_tail(batch) || zero_sector(batch, position))
}

/// Whether the batch at `position` with base offset `base` could be the batch for `expected` after
/// losing the sector that held its first bytes. Such a batch still looks valid, because the CRC
/// does not cover the offset and epoch, and the leading bytes of the length are zeros anyway.
pub(crate) fn lost_start(position: u64, base: Offset, expected: Offset) -> bool {
    let lost = to_next_sector(position);
    let mut bytes = expected.get().to_be_bytes();
    for byte in bytes.iter_mut().take(lost) {
        *byte = 0;
    }
    (1..=MAGIC_AT).contains(&lost) && base != expected && i64::from_be_bytes(bytes) == base.get()
}

/// Whether the batch is all zeros from the start of a write, or from a whole number of sectors
/// after it.
fn zero_tail(batch: &[u8]) -> bool {
    let zeros_from = batch.iter().rposition(|b| *b != 0).map_or(0, |i| i + 1);
    let torn_from = |write: usize| {
        let sectors = zeros_from.saturating_sub(write).div_ceil(SECTOR_BYTES);
        write + sectors * SECTOR_BYTES < batch.len()
    };
    torn_from(0) || torn_from(CRC_COVERS_FROM)
}

/// The distance from `position` to the next sector boundary of the file.
fn to_next_sector(position: u64) -> usize {
    let inside = usize::try_from(position % SECTOR_BYTES as u64).unwrap_or(0);
    (SECTOR_BYTES - inside) % SECTOR_BYTES
}

/// Whether the header spans a sector boundary and is all zeros on one side of it.
fn straddles_lost_sector(bytes: &[u8], position: u64) -> bool {
    let boundary = to_next_sector(position);
    if boundary >= HEADER_BYTES {
        return false;
    }
    // Look only at the header. A short batch may end in the second sector, followed by bytes of the
    // next batch.
    let header = bytes.get(..HEADER_BYTES).unwrap_or(bytes);
    let (left, right) = header.split_at_checked(boundary).unwrap_or_default();
    let lost = |side: &[u8]| !side.is_empty() && side.iter().all(|b| *b == 0);
    lost(left) || lost(right)
}

/// Whether the batch's bytes in some sector of the file are all zeros. A partial first sector is
/// skipped, because it holds the header, which has been parsed.
fn zero_sector(batch: &[u8], position: u64) -> bool {
    let aligned = batch.get(to_next_sector(position)..).unwrap_or_default();
    aligned
        .chunks(SECTOR_BYTES)
        .any(|sector| sector.iter().all(|b| *b == 0))
}
