//! The end of an active segment, held in memory while the journal makes it durable.
//!
//! # Invariants
//! - The bytes that the file lacks fit into its last disk block, so writing them needs no free space.
//! - The durable mark may cover them only because the journal has them. Every sync of the file therefore
//!   writes them first.

use std::io::{self, IoSlice};
use std::sync::Arc;

use rivven_core_types::VfsFile;

use super::errors::is_shortage;
use super::open_files::PooledFile;

pub(crate) const BLOCK_BYTES: u64 = 4096;

/// Whether a file of `length` bytes can grow by `more` without another block.
pub(crate) const fn fits_last_block(length: u64, more: u64) -> bool {
    length + more <= length.next_multiple_of(BLOCK_BYTES)
}

#[derive(Debug)]
pub(super) struct Tail {
    file: Arc<dyn VfsFile>,
    /// The file position of `bytes`. It is at most `stored`.
    start: u64,
    bytes: Vec<u8>,
    /// The file has everything below this position.
    stored: u64,
    /// The file of the durable mark, and its next contents.
    pub(super) mark: Option<(Arc<PooledFile>, Vec<u8>)>,
}

impl Tail {
    pub(super) const fn new(file: Arc<dyn VfsFile>, length: u64) -> Self {
        Self {
            file,
            start: length,
            bytes: Vec::new(),
            stored: length,
            mark: None,
        }
    }

    pub(super) const fn start(&self) -> u64 {
        self.start
    }

    pub(super) const fn stored(&self) -> u64 {
        self.stored
    }

    pub(super) const fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn index(&self, position: u64) -> usize {
        let index = usize::try_from(position.saturating_sub(self.start)).unwrap_or(usize::MAX);
        index.min(self.bytes.len())
    }

    /// The bytes from `position` on, unless that lies before the tail.
    pub(super) fn bytes_at(&self, position: u64) -> Option<&[u8]> {
        (position >= self.start).then(|| &self.bytes[self.index(position)..])
    }

    /// Adds records, and writes to the file if they begin a block. The journal has yet to copy the bytes from
    /// `flushed` on, so up to a block of those stays in memory.
    pub(super) fn append(&mut self, records: &[u8], flushed: u64) -> io::Result<()> {
        let end = self.end();
        if !fits_last_block(end, records.len() as u64) {
            let missing = &self.bytes[self.index(self.stored)..];
            self.file.write_records_at(
                &mut [IoSlice::new(missing), IoSlice::new(records)],
                self.stored,
            )?;
            self.stored = end + records.len() as u64;
            let dropped = self.index(flushed.max(end.saturating_sub(BLOCK_BYTES)));
            self.bytes.drain(..dropped);
            self.start += dropped as u64;
        }
        self.bytes.extend_from_slice(records);
        Ok(())
    }

    /// Writes the missing bytes and the durable mark. It may be repeated after an error.
    pub(super) fn write_out(&mut self) -> io::Result<()> {
        // If another program has truncated the file, a write would hide that behind a hole. The next append reports it.
        if self.stored < self.end() && self.file.len()? >= self.stored {
            self.file
                .write_all_at(&self.bytes[self.index(self.stored)..], self.stored)?;
            self.stored = self.end();
        }
        let Some((file, contents)) = self.mark.take() else {
            return Ok(());
        };
        match file.write_hint_at(&contents, 0) {
            // An outdated mark is still correct. The log itself reports a missing file.
            Err(error) if is_shortage(&error) || error.kind() == io::ErrorKind::NotFound => Ok(()),
            written => written,
        }
    }
}

/// A sync has not run, because the disk had no space for a tail. Nothing is lost.
#[derive(Debug, thiserror::Error)]
#[error("no space for the end of a segment")]
pub(crate) struct Unwritten;

impl Unwritten {
    pub(crate) fn error() -> io::Error {
        io::Error::new(io::ErrorKind::StorageFull, Self)
    }

    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}
