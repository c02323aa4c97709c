//! A fixed-size write-ahead journal, for data that must be durable immediately and is written to
//! its final location later. Each write is stored as one *frame*, a run of whole sectors, and costs
//! one sync.
//!
//! The file is zero-filled at creation, so that a sync has no metadata to write. It consists of
//! sectors, each with its own checksum. A disk writes a sector atomically, so a write torn by a
//! power loss leaves a mix of old and new sectors that are all valid. An invalid sector therefore
//! always means corruption, and never the end of the journal.
//!
//! Frames have consecutive numbers that are never reused, and a frame is written only after the
//! previous one is durable. The journal has two halves. While one is written, the other is
//! *settled*: its data is made durable in its final location. The code that uses the journal must
//! store the number of the last settled frame.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::storage::vfs::{OpenMode, Vfs, VfsFile};

/// The disk's atomic write unit.
const SECTOR_BYTES: usize = 512;
/// The payload size of a sector. The frame's number and length precede the payload, and the
/// checksum follows it.
const BODY_BYTES: usize = SECTOR_BYTES - 8 - 8 - 4;
/// A new journal is filled in writes of this size. Linux caches a larger write in larger units, and
/// each frame's write and sync then visit all blocks of its unit.
const FILL_BYTES: usize = 64 << 10;
/// It is synced in steps of this size, so that other syncs do not wait behind all of it.
const FILL_SYNC_BYTES: usize = 4 << 20;

/// Why a journal cannot be opened.
#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
pub enum JournalError {
    /// The file cannot be read. Nothing changed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Durable frames are missing or corrupt. Nothing changed, and a retry will fail again.
    #[error("the journal is corrupt: {0}")]
    Damaged(String),
}

/// An open journal. It must not be used after a failed write or sync, because its contents on disk
/// are then unknown.
#[derive(Debug)]
#[doc(hidden)]
pub struct SectorJournal {
    file: Arc<dyn VfsFile>,
    /// The initial value of every checksum.
    key: u32,
    half_bytes: usize,
    /// The file position at which the half of the journal that is being written starts.
    start: usize,
    /// The position of the next frame.
    end: usize,
    last: u64,
    /// A buffer for the sectors of the frame that is being written.
    sectors: Vec<u8>,
}

impl SectorJournal {
    /// Durably creates a journal of `bytes` bytes. Replaces any partial file left by a crash.
    pub fn create(vfs: &dyn Vfs, path: &Path, bytes: usize) -> io::Result<()> {
        let file = vfs.open(path, OpenMode::Create)?;
        file.set_len(0)?;
        let zeros = vec![0; FILL_BYTES];
        for at in (0..bytes).step_by(FILL_BYTES) {
            if at > 0 && at.is_multiple_of(FILL_SYNC_BYTES) {
                file.sync_data()?;
            }
            file.write_all_at(&zeros[..FILL_BYTES.min(bytes - at)], at as u64)?;
        }
        file.sync_data()?;
        vfs.sync_dir(path.parent().unwrap_or(path))
    }

    /// Opens a journal of `bytes` bytes, and returns the frames after frame number `settled`. The
    /// data of all frames up to that one must be durable in its final location, and that frame must
    /// be the last in its half of the journal. `key` seeds the checksums, so that another store's
    /// journal is rejected.
    pub fn open(
        file: Arc<dyn VfsFile>,
        bytes: usize,
        key: u32,
        settled: u64,
    ) -> Result<(Self, Vec<Vec<u8>>), JournalError> {
        let length = file.len()?;
        if length != bytes as u64 {
            let what = format!("{length} bytes long instead of {bytes}");
            return Err(JournalError::Damaged(what));
        }
        let mut content = vec![0; bytes];
        file.read_exact_at(&mut content, 0)?;
        let journal = Self::unused(file, bytes, key);
        let read = read_frames(key, &content, journal.half_bytes, settled);
        let (frames, last) = read.map_err(JournalError::Damaged)?;
        Ok((Self { last, ..journal }, frames))
    }

    /// Opens a journal that has just been created, without reading it.
    pub fn unused(file: Arc<dyn VfsFile>, bytes: usize, key: u32) -> Self {
        Self {
            file,
            key,
            half_bytes: bytes / 2 / SECTOR_BYTES * SECTOR_BYTES,
            start: 0,
            end: 0,
            last: 0,
            sectors: Vec::new(),
        }
    }

    /// The greatest frame number ever written.
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Writes a frame, which is durable after [`SectorJournal::sync`]. Returns `false`, without
    /// writing, if the frame would end beyond the first `most` bytes of the current half.
    pub fn write(&mut self, frame: &[u8], most: usize) -> io::Result<bool> {
        let end = self.end + frame.len().div_ceil(BODY_BYTES) * SECTOR_BYTES;
        if end > self.start + most.min(self.half_bytes) {
            return Ok(false);
        }
        self.last += 1;
        self.sectors.clear();
        encode_frame(self.key, self.end, self.last, frame, &mut self.sectors);
        self.file.write_all_at(&self.sectors, self.end as u64)?;
        self.end = end;
        Ok(true)
    }

    /// Takes back a [`SectorJournal::write`] that has failed for lack of space. A part of its frame
    /// may be on disk, so the next write must repeat the same frame.
    pub const fn retract(&mut self) {
        self.last -= 1;
    }

    /// Makes the last written frame durable.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Switches to the other half of the journal for the next frame. That overwrites the frames
    /// there, so their data must already be durable in its final location.
    pub const fn turn(&mut self) {
        self.start = self.half_bytes - self.start;
        self.end = self.start;
    }
}

/// A valid sector. A sector that was never written has frame number 0, which no frame uses.
#[derive(Debug, Clone, Copy, Default)]
struct Sector<'a> {
    frame: u64,
    /// Length of the whole frame.
    length: usize,
    body: &'a [u8],
}

/// The checksum covers the sector's position, so that a misplaced sector is detected too.
fn checksum(key: u32, at: usize, sector: &[u8]) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c_append(key, &(at as u64).to_le_bytes()),
        sector,
    )
}

/// Appends to `out` the sectors of a frame that starts at position `at`.
fn encode_frame(key: u32, mut at: usize, number: u64, frame: &[u8], out: &mut Vec<u8>) {
    let length = frame.len() as u64;
    for body in frame.chunks(BODY_BYTES) {
        let start = out.len();
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(body);
        out.resize(start + SECTOR_BYTES - 4, 0);
        let sum = checksum(key, at, out.get(start..).unwrap_or_default());
        out.extend_from_slice(&sum.to_le_bytes());
        at += SECTOR_BYTES;
    }
}

/// Returns `None` if the sector is corrupt.
fn read_sector(key: u32, at: usize, sector: &[u8]) -> Option<Sector<'_>> {
    if [0; SECTOR_BYTES].starts_with(sector) {
        return Some(Sector::default());
    }
    let (rest, sum) = sector.split_last_chunk::<4>()?;
    if u32::from_le_bytes(*sum) != checksum(key, at, rest) {
        return None;
    }
    let (frame, rest) = rest.split_first_chunk::<8>()?;
    let (length, body) = rest.split_first_chunk::<8>()?;
    Some(Sector {
        frame: u64::from_le_bytes(*frame),
        length: usize::try_from(u64::from_le_bytes(*length)).ok()?,
        body,
    })
}

/// Returns frame `number` if it starts at sector `at` and was written completely.
fn read_frame(
    sectors: &[Option<Sector<'_>>],
    at: usize,
    number: u64,
) -> Result<Option<Vec<u8>>, String> {
    let sectors = sectors.get(at..).unwrap_or_default();
    let corrupt = || format!("a sector of frame {number} is corrupt");
    let first = match sectors.first() {
        None => return Ok(None),
        Some(first) => first.ok_or_else(corrupt)?,
    };
    if first.frame != number {
        return Ok(None);
    }
    let sectors = sectors.get(..first.length.div_ceil(BODY_BYTES));
    let sectors = sectors.ok_or("a frame is longer than the journal")?;
    // The write was torn by a power loss, so the frame was never acknowledged.
    if sectors
        .iter()
        .flatten()
        .any(|sector| sector.frame != number)
    {
        return Ok(None);
    }
    let mut frame = Vec::with_capacity(sectors.len() * BODY_BYTES);
    for sector in sectors {
        frame.extend_from_slice(sector.ok_or_else(corrupt)?.body);
    }
    frame.truncate(first.length);
    Ok(Some(frame))
}

/// Returns the frames after `settled`, and the greatest frame number ever written.
fn read_frames(
    key: u32,
    file: &[u8],
    half_bytes: usize,
    settled: u64,
) -> Result<(Vec<Vec<u8>>, u64), String> {
    let sectors = file.chunks(SECTOR_BYTES).enumerate();
    let sectors: Vec<_> = sectors
        .map(|(number, sector)| read_sector(key, number * SECTOR_BYTES, sector))
        .collect();
    let (mut frames, mut next, mut following) = (Vec::new(), settled + 1, 0);
    // Each frame directly follows the previous one, or is at the start of either half of the file.
    'frames: loop {
        for at in [following, 0, half_bytes / SECTOR_BYTES] {
            if let Some(frame) = read_frame(&sectors, at, next)? {
                following = at + frame.len().div_ceil(BODY_BYTES);
                frames.push(frame);
                next += 1;
                continue 'frames;
            }
        }
        break;
    }
    // Only frame `next` can be torn, because it was written after all earlier ones were durable.
    let newest = sectors.iter().flatten().map(|sector| sector.frame).max();
    let newest = newest.map_or(settled, |newest| newest.max(settled));
    if newest > next {
        return Err(format!(
            "frame {next} is missing, and frame {newest} is there"
        ));
    }
    Ok((frames, newest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: u32 = 7;
    const HALF_BYTES: usize = 64 * SECTOR_BYTES;
    /// Sectors of each frame.
    const SIZES: [usize; 3] = [1, 5, 4];

    fn frame(number: u64, sectors: usize) -> Vec<u8> {
        vec![u8::try_from(number).unwrap(); sectors * BODY_BYTES - 9]
    }

    /// A journal with settled frames 1 to 20, overwritten by frames 21 to 23. Only the sectors
    /// selected by `is_written` have reached the disk.
    fn journal(is_written: impl Fn(usize) -> bool) -> Vec<u8> {
        let mut old = Vec::new();
        for number in 1..=20 {
            encode_frame(KEY, old.len(), number, &frame(number, 1), &mut old);
        }
        let mut new = Vec::new();
        for (number, sectors) in (21..).zip(SIZES) {
            encode_frame(KEY, new.len(), number, &frame(number, sectors), &mut new);
        }
        let written = (0..new.len()).filter(|byte| is_written(byte / SECTOR_BYTES));
        written.for_each(|byte| old[byte] = new[byte]);
        old
    }

    fn whole() -> Vec<Vec<u8>> {
        let frames = (21..).zip(SIZES);
        frames.map(|(number, n)| frame(number, n)).collect()
    }

    #[test]
    fn only_a_torn_last_frame_is_dropped() {
        for mask in 0..16 {
            let file = journal(|sector| sector < 6 || mask & (1 << (sector - 6)) != 0);
            let (frames, newest) = read_frames(KEY, &file, HALF_BYTES, 20).unwrap();
            let (count, last) = match mask {
                0 => (2, 22),
                15 => (3, 23),
                // The torn frame's number is used up, so its remains can never complete a later
                // frame.
                _ => (2, 23),
            };
            assert_eq!(newest, last, "{mask:b}");
            assert_eq!(frames, whole()[..count], "{mask:b}");
        }
    }

    /// Frames 21 and 22 end the second half, 23 to 25 begin the first one.
    #[test]
    fn frames_go_on_in_the_other_half() {
        let mut file = vec![0; 2 * HALF_BYTES];
        let mut write = |at: usize, number| {
            let mut sectors = Vec::new();
            encode_frame(KEY, at, number, &frame(number, 2), &mut sectors);
            file[at..at + sectors.len()].copy_from_slice(&sectors);
        };
        for (at, number) in (0..).step_by(2 * SECTOR_BYTES).zip(10..=19) {
            write(at, number);
        }
        for (at, number) in (HALF_BYTES..).step_by(2 * SECTOR_BYTES).zip(20..=22) {
            write(at, number);
        }
        for (at, number) in (0..).step_by(2 * SECTOR_BYTES).zip(23..=25) {
            write(at, number);
        }
        for settled in [19, 22, 25] {
            let following: Vec<_> = (settled + 1..=25).map(|number| frame(number, 2)).collect();
            assert_eq!(
                read_frames(KEY, &file, HALF_BYTES, settled),
                Ok((following, 25))
            );
        }
        // The first half was overwritten, so none of its old frames may still be needed.
        let refused = read_frames(KEY, &file, HALF_BYTES, 15).unwrap_err();
        assert!(refused.contains("is missing"), "{refused}");
    }

    #[test]
    fn an_incomplete_earlier_frame_is_corruption() {
        for lost in 0..6 {
            let file = journal(|sector| sector != lost);
            let refused = read_frames(KEY, &file, HALF_BYTES, 20).unwrap_err();
            assert!(refused.contains("is missing"), "{lost}: {refused}");
        }
    }

    #[test]
    fn a_flipped_bit_is_corruption_and_never_the_end_of_the_journal() {
        let mut file = journal(|_| true);
        for byte in 0..SIZES.iter().sum::<usize>() * SECTOR_BYTES {
            file[byte] ^= 1 << (byte % 8);
            let refused = read_frames(KEY, &file, HALF_BYTES, 20).unwrap_err();
            assert!(refused.contains("is corrupt"), "{byte}: {refused}");
            file[byte] ^= 1 << (byte % 8);
        }
        assert_eq!(read_frames(KEY, &file, HALF_BYTES, 20), Ok((whole(), 23)));
    }

    #[test]
    fn a_foreign_journal_and_a_misplaced_sector_are_corruption() {
        let file = journal(|_| true);
        assert!(read_frames(KEY + 1, &file, HALF_BYTES, 20).is_err());
        let mut swapped = file;
        swapped.copy_within(2 * SECTOR_BYTES..3 * SECTOR_BYTES, 3 * SECTOR_BYTES);
        assert!(read_frames(KEY, &swapped, HALF_BYTES, 20).is_err());
    }
}
