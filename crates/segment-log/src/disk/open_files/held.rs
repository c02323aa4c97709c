//! The calls of a segment file that may have a [`Tail`].

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use rivven_core_types::Unpoisoned;

use super::PooledFile;
use crate::disk::tail::Tail;

impl PooledFile {
    pub(super) fn tail(&self) -> MutexGuard<'_, Option<Box<Tail>>> {
        self.tail.lock().unpoisoned()
    }

    /// Lets small appends stay in memory, until the next [`Self::write_tail`] or [`Self::forbid_unused_tail`].
    pub(crate) fn allow_tail(&self) {
        self.may_hold.store(true, Ordering::Relaxed);
    }

    pub(crate) fn allows_tail(&self) -> bool {
        self.may_hold.load(Ordering::Relaxed)
    }

    /// The length that the operating system's file must have, if there is a tail.
    pub(crate) fn stored_length(&self) -> Option<u64> {
        self.tail().as_deref().map(Tail::stored)
    }

    /// Appends to a file of `length` bytes. See [`Tail::append`].
    pub(crate) fn append_to_tail(
        &self,
        records: &[u8],
        length: u64,
        flushed: u64,
    ) -> io::Result<()> {
        let file = self.opened_to_write()?;
        self.tail()
            .get_or_insert_with(|| Box::new(Tail::new(file, length)))
            .append(records, flushed)
    }

    /// Leaves a write of the durable mark to [`Self::write_tail`]. Returns `false` if there is no tail.
    pub(crate) fn defer_mark(&self, mark: &Arc<Self>, contents: impl FnOnce() -> Vec<u8>) -> bool {
        let mut tail = self.tail();
        if let Some(tail) = &mut *tail {
            tail.mark = Some((Arc::clone(mark), contents()));
        }
        tail.is_some()
    }

    /// Gives the operating system all that is held in memory, and sends later appends there too.
    pub(crate) fn write_tail(&self) -> io::Result<()> {
        self.may_hold.store(false, Ordering::Relaxed);
        self.empty_tail()
    }

    /// Sends later appends to the operating system, unless one has come since [`Self::empty_tail`].
    pub(crate) fn forbid_unused_tail(&self) {
        if self.tail().is_none() {
            self.may_hold.store(false, Ordering::Relaxed);
        }
    }

    /// Like [`Self::write_tail`], but later appends may begin a new tail.
    pub(crate) fn empty_tail(&self) -> io::Result<()> {
        let mut tail = self.tail();
        if let Some(tail) = &mut *tail {
            tail.write_out()?;
        }
        *tail = None;
        Ok(())
    }

    /// Like [`Self::write_tail`], when the log closes. After a failure, the journal tries again.
    pub(crate) fn close_tail(&self) {
        if self.write_tail().is_err()
            && let Some(tail) = &mut *self.tail()
        {
            // The mark's path may soon belong to another log.
            tail.mark = None;
        }
    }

    pub(super) fn read_with_tail(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Some(held) = self.tail().as_ref().and_then(|tail| tail.bytes_at(offset)) {
            let length = held.len().min(buffer.len());
            buffer[..length].copy_from_slice(&held[..length]);
            return Ok(length);
        }
        // This read may end early, but not before the tail.
        self.opened()?.read_at(buffer, offset)
    }

    /// Whether the tail has bytes below `end`.
    pub(super) fn reaches_tail(&self, end: u64) -> bool {
        self.tail().as_ref().is_some_and(|tail| tail.start() < end)
    }
}
