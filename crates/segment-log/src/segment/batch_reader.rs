//! Reads batches from a segment file through a buffer window, so that a scan neither loads the
//! whole file nor makes a system call per batch.

use std::io;

use bytes::Bytes;
use rivven_core_types::transaction::Outcome;
use rivven_core_types::{BatchHeader, HEADER_BYTES, RecordBatch, VfsFile};

use super::transactions;

/// Position in a batch of the first byte that its CRC-32C covers.
pub(crate) const CRC_COVERS_FROM: usize = 21;
/// Window size for a scan of headers, in bytes.
const HEADER_WINDOW_BYTES: usize = 16 << 10;
/// Window size for a scan of whole batches, in bytes.
pub(crate) const BODY_WINDOW_BYTES: usize = 1 << 20;

/// The window size for a scan that checks CRCs, or that reads only headers.
pub(crate) const fn window_bytes(crc: bool) -> usize {
    if crc {
        BODY_WINDOW_BYTES
    } else {
        HEADER_WINDOW_BYTES
    }
}

pub(crate) struct BatchReader<'a> {
    file: &'a dyn VfsFile,
    length: u64,
    window: usize,
    start: u64,
    buffer: Vec<u8>,
}

impl<'a> BatchReader<'a> {
    /// Reads the first `length` bytes of `file`.
    pub(crate) fn new(file: &'a dyn VfsFile, length: u64, window: usize) -> Self {
        Self {
            file,
            length,
            window,
            start: 0,
            buffer: Vec::new(),
        }
    }

    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    /// Returns `want` bytes at `position`, or fewer at the end of the file.
    pub(crate) fn bytes(&mut self, position: u64, want: usize) -> io::Result<&[u8]> {
        let rest = usize::try_from(self.length.saturating_sub(position)).unwrap_or(usize::MAX);
        let want = want.min(rest);
        let skip = position.checked_sub(self.start);
        let skip = skip.and_then(|s| usize::try_from(s).ok());
        let inside = skip.is_some_and(|s| s + want <= self.buffer.len());
        if !inside {
            self.buffer.resize(want.max(self.window).min(rest), 0);
            self.start = position;
            self.file.read_exact_at(&mut self.buffer, position)?;
        }
        let skip = if inside { skip.unwrap_or(0) } else { 0 };
        Ok(self.buffer.get(skip..skip + want).unwrap_or_default())
    }

    /// Returns the header of the batch at `position`, `Ok(None)` at the end of the file, or an
    /// inner error if no valid batch is there. Checks the CRC if `crc` is set.
    pub(crate) fn batch(
        &mut self,
        position: u64,
        crc: bool,
    ) -> io::Result<Result<Option<BatchHeader>, String>> {
        let head = self.bytes(position, HEADER_BYTES)?;
        if head.is_empty() {
            return Ok(Ok(None));
        }
        let header = match parse(head) {
            Ok(header) => header,
            Err(what) => return Ok(Err(what)),
        };
        let available = self.length - position;
        if header.total_bytes as u64 > available {
            let needed = header.total_bytes;
            return Ok(Err(format!(
                "the batch needs {needed} bytes, the file has {available}"
            )));
        }
        // Only the CRC tells a compacted batch from one with a corrupt record count.
        let crc = crc || !header.is_dense();
        if crc && self.crc(position, header.total_bytes)? != header.crc {
            return Ok(Err("CRC-32C mismatch".to_owned()));
        }
        Ok(Ok(Some(header)))
    }

    /// Computes the CRC of the batch at `position`. A large batch is read in steps, since no memory
    /// budget covers the buffer.
    fn crc(&mut self, position: u64, length: usize) -> io::Result<u32> {
        let mut crc = 0;
        for done in (0..length).step_by(BODY_WINDOW_BYTES) {
            let step = self.bytes(position + done as u64, BODY_WINDOW_BYTES.min(length - done))?;
            let covered = step.get(CRC_COVERS_FROM.saturating_sub(done)..);
            crc = crc32c::crc32c_append(crc, covered.unwrap_or_default());
        }
        Ok(crc)
    }

    /// The outcome of the marker in the valid batch at `position`, if it holds one.
    pub(crate) fn outcome(
        &mut self,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<Option<Outcome>> {
        if !header.is_control() {
            return Ok(None);
        }
        let mut bytes = Bytes::copy_from_slice(self.bytes(position, header.total_bytes)?);
        let batch = RecordBatch::split_stored(&mut bytes).ok();
        Ok(batch.as_ref().and_then(transactions::outcome_of))
    }
}

/// Parses a stored header. In addition to the format's rules, it checks that the base offset and
/// epoch have been assigned, and that the record count fits the last offset delta.
pub(crate) fn parse(bytes: &[u8]) -> Result<BatchHeader, String> {
    let header = BatchHeader::parse(bytes).map_err(|e| e.to_string())?;
    let offsets = i64::from(header.last_offset_delta) + 1;
    if header.end_offset().is_none() || header.epoch().is_none() {
        return Err("the offset or the epoch is negative".to_owned());
    }
    if !(0..=offsets).contains(&i64::from(header.record_count)) {
        return Err("record count and last offset delta disagree".to_owned());
    }
    Ok(header)
}

/// Whether the batch's bytes match the CRC in its header.
pub(crate) fn crc_matches(batch: &[u8], header: &BatchHeader) -> bool {
    batch
        .get(CRC_COVERS_FROM..header.total_bytes)
        .is_some_and(|covered| crc32c::crc32c(covered) == header.crc)
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{BatchBuilder, LeaderEpoch, Offset, OpenMode, OsVfs, Vfs as _};

    use super::*;

    #[test]
    fn every_step_of_a_large_batch_is_checked_in_a_small_buffer() {
        let value = vec![7; 3 * BODY_WINDOW_BYTES];
        let builder = BatchBuilder::new(0).record(0, None, Some(&value));
        let batch = builder.build_within(usize::MAX).unwrap();
        let (head, rest) = batch.stamped(Offset::ZERO, LeaderEpoch::new(0));
        let stored = [&head[..], &rest].concat();
        let dir = tempfile::tempdir().unwrap();
        let file = OsVfs
            .open(&dir.path().join("log"), OpenMode::Create)
            .unwrap();
        let is_valid = |bytes: &[u8]| {
            file.write_all_at(bytes, 0).unwrap();
            let mut reader = BatchReader::new(&*file, bytes.len() as u64, 0);
            let checked = reader.batch(0, true).unwrap();
            assert!(reader.buffer.capacity() <= BODY_WINDOW_BYTES);
            checked.is_ok()
        };
        assert!(is_valid(&stored));
        for at in [BODY_WINDOW_BYTES - 1, BODY_WINDOW_BYTES, stored.len() - 1] {
            let mut corrupt = stored.clone();
            corrupt[at] ^= 1;
            assert!(!is_valid(&corrupt), "byte {at}");
        }
    }
}
