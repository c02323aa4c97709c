//! A journal of fixed length, for what must be durable at once and goes to its place later: a write costs one
//! frame here and one sync.
//!
//! The file is filled with zeros when it is made, so that a sync has no metadata to write. It is made of sectors,
//! each with a checksum of its own. A disk writes a sector whole or not at all: where the power cut a write short,
//! some of its sectors are still the old ones, and every one of them is sound. A sector that is not sound is
//! therefore damage and never the end of the journal.
//!
//! Frames are numbered without a gap, no number is used twice, and one is written only when the one before it
//! is durable. There are two halves: what one holds is settled elsewhere while the other is written. Up to which
//! frame that is done is for the owner to remember.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::vfs::{OpenMode, Vfs, VfsFile};

/// What a disk writes as one unit.
const SECTOR_BYTES: usize = 512;
/// What is left of a sector for the frame: before it stand the frame's number and length, behind it the checksum.
const BODY_BYTES: usize = SECTOR_BYTES - 8 - 8 - 4;

/// Why a journal cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The file cannot be read. Nothing changed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Frames that were durable are not there as they were written. Nothing changed; retrying cannot help.
    #[error("the journal is damaged: {0}")]
    Damaged(String),
}

/// An open journal. After a failed write or sync it must be given up: what is on disk is unknown.
#[derive(Debug)]
pub struct SectorJournal {
    file: Arc<dyn VfsFile>,
    /// What every checksum begins with.
    key: u32,
    half_bytes: usize,
    /// Where the half that is written begins.
    begin: usize,
    /// Where the next frame goes.
    end: usize,
    last: u64,
    /// The sectors of the frame that is written.
    sectors: Vec<u8>,
}

impl SectorJournal {
    /// Makes a journal of so many bytes, durably, in place of one that a crash left half made.
    pub fn create(vfs: &dyn Vfs, path: &Path, bytes: usize) -> io::Result<()> {
        let file = vfs.open(path, OpenMode::Create)?;
        file.set_len(0)?;
        file.write_all_at(&vec![0; bytes], 0)?;
        file.sync_data()?;
        vfs.sync_dir(path.parent().unwrap_or(path))
    }

    /// Opens a journal of so many bytes of which everything up to frame `settled`, the last one of a half, is
    /// elsewhere; returns the frames behind that one. `key` tells it from the journals of others.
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
        let half_bytes = bytes / 2 / SECTOR_BYTES * SECTOR_BYTES;
        let read = read_frames(key, &content, half_bytes, settled);
        let (frames, last) = read.map_err(JournalError::Damaged)?;
        let journal = Self {
            file,
            key,
            half_bytes,
            begin: 0,
            end: 0,
            last,
            sectors: Vec::new(),
        };
        Ok((journal, frames))
    }

    /// The greatest number that was ever written.
    pub const fn last(&self) -> u64 {
        self.last
    }

    /// Writes a frame, which is durable after [`SectorJournal::sync`]. `false`, and nothing is written, if it
    /// would end beyond `most` bytes of this half.
    pub fn write(&mut self, frame: &[u8], most: usize) -> io::Result<bool> {
        let end = self.end + frame.len().div_ceil(BODY_BYTES) * SECTOR_BYTES;
        if end > self.begin + most.min(self.half_bytes) {
            return Ok(false);
        }
        self.last += 1;
        self.sectors.clear();
        lay_out(self.key, self.end, self.last, frame, &mut self.sectors);
        self.file.write_all_at(&self.sectors, self.end as u64)?;
        self.end = end;
        Ok(true)
    }

    /// Makes the frame durable that was written last.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// The next frame begins the other half. Whatever that holds must be settled.
    pub const fn turn(&mut self) {
        self.begin = self.half_bytes - self.begin;
        self.end = self.begin;
    }
}

/// A sound sector. One that was never written belongs to frame 0, which does not exist.
#[derive(Debug, Clone, Copy, Default)]
struct Sector<'a> {
    frame: u64,
    /// Length of the whole frame.
    length: usize,
    body: &'a [u8],
}

/// The checksum covers where the sector stands, so that one in a wrong place is noticed too.
fn checksum(key: u32, at: usize, sector: &[u8]) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c_append(key, &(at as u64).to_le_bytes()),
        sector,
    )
}

/// Adds the sectors of a frame that begins at `at`.
fn lay_out(key: u32, mut at: usize, number: u64, frame: &[u8], out: &mut Vec<u8>) {
    let length = frame.len() as u64;
    for body in frame.chunks(BODY_BYTES) {
        let begin = out.len();
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(body);
        out.resize(begin + SECTOR_BYTES - 4, 0);
        let sum = checksum(key, at, out.get(begin..).unwrap_or_default());
        out.extend_from_slice(&sum.to_le_bytes());
        at += SECTOR_BYTES;
    }
}

/// `None` if the sector is damaged.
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

/// The frame of this number, if it begins at this sector and was written whole.
fn read_frame(
    sectors: &[Option<Sector<'_>>],
    at: usize,
    number: u64,
) -> Result<Option<Vec<u8>>, String> {
    let sectors = sectors.get(at..).unwrap_or_default();
    let damaged = || format!("a sector of frame {number} is damaged");
    let first = match sectors.first() {
        None => return Ok(None),
        Some(first) => first.ok_or_else(damaged)?,
    };
    if first.frame != number {
        return Ok(None);
    }
    let sectors = sectors.get(..first.length.div_ceil(BODY_BYTES));
    let sectors = sectors.ok_or("a frame is longer than the journal")?;
    // The power went while it was written: nobody was told of it.
    if sectors
        .iter()
        .flatten()
        .any(|sector| sector.frame != number)
    {
        return Ok(None);
    }
    let mut frame = Vec::with_capacity(sectors.len() * BODY_BYTES);
    for sector in sectors {
        frame.extend_from_slice(sector.ok_or_else(damaged)?.body);
    }
    frame.truncate(first.length);
    Ok(Some(frame))
}

/// The frames behind `settled`, and the greatest number that was ever written.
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
    let (mut frames, mut next, mut behind) = (Vec::new(), settled + 1, 0);
    // Each stands behind the one before it, or begins a half.
    'frames: loop {
        for at in [behind, 0, half_bytes / SECTOR_BYTES] {
            if let Some(frame) = read_frame(&sectors, at, next)? {
                behind = at + frame.len().div_ceil(BODY_BYTES);
                frames.push(frame);
                next += 1;
                continue 'frames;
            }
        }
        break;
    }
    // At most the next one can have been cut short: it was written when all before it were durable.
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

    /// A journal whose frames 1 to 20 are settled, and above them frames 21 to 23, of which only the sectors that
    /// `is_written` names have reached the disk.
    fn journal(is_written: impl Fn(usize) -> bool) -> Vec<u8> {
        let mut old = Vec::new();
        for number in 1..=20 {
            lay_out(KEY, old.len(), number, &frame(number, 1), &mut old);
        }
        let mut new = Vec::new();
        for (number, sectors) in (21..).zip(SIZES) {
            lay_out(KEY, new.len(), number, &frame(number, sectors), &mut new);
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
    fn a_last_frame_that_the_power_cut_short_is_dropped_and_nothing_else() {
        for mask in 0..16 {
            let file = journal(|sector| sector < 6 || mask & (1 << (sector - 6)) != 0);
            let (frames, newest) = read_frames(KEY, &file, HALF_BYTES, 20).unwrap();
            let (count, last) = match mask {
                0 => (2, 22),
                15 => (3, 23),
                // Its number is taken, so that what is left of it never completes another one.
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
            lay_out(KEY, at, number, &frame(number, 2), &mut sectors);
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
            let behind: Vec<_> = (settled + 1..=25).map(|number| frame(number, 2)).collect();
            assert_eq!(
                read_frames(KEY, &file, HALF_BYTES, settled),
                Ok((behind, 25))
            );
        }
        // The first half was written over: nothing of it may still be needed.
        let refused = read_frames(KEY, &file, HALF_BYTES, 15).unwrap_err();
        assert!(refused.contains("is missing"), "{refused}");
    }

    #[test]
    fn an_earlier_frame_that_is_not_whole_is_damage() {
        for lost in 0..6 {
            let file = journal(|sector| sector != lost);
            let refused = read_frames(KEY, &file, HALF_BYTES, 20).unwrap_err();
            assert!(refused.contains("is missing"), "{lost}: {refused}");
        }
    }

    #[test]
    fn a_bit_that_turns_over_in_a_frame_is_damage_and_never_the_end_of_the_journal() {
        let mut file = journal(|_| true);
        for byte in 0..SIZES.iter().sum::<usize>() * SECTOR_BYTES {
            file[byte] ^= 1 << (byte % 8);
            let refused = read_frames(KEY, &file, HALF_BYTES, 20).unwrap_err();
            assert!(refused.contains("is damaged"), "{byte}: {refused}");
            file[byte] ^= 1 << (byte % 8);
        }
        assert_eq!(read_frames(KEY, &file, HALF_BYTES, 20), Ok((whole(), 23)));
    }

    #[test]
    fn the_journal_of_another_store_and_a_sector_in_a_wrong_place_are_damage() {
        let file = journal(|_| true);
        assert!(read_frames(KEY + 1, &file, HALF_BYTES, 20).is_err());
        let mut swapped = file;
        swapped.copy_within(2 * SECTOR_BYTES..3 * SECTOR_BYTES, 3 * SECTOR_BYTES);
        assert!(read_frames(KEY, &swapped, HALF_BYTES, 20).is_err());
    }
}
