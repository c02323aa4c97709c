//! An open file that is lent to regions, the byte ranges that are sent to consumers without a copy.
//! It keeps its descriptor even if the pool closes the file.

use std::io;
#[cfg(unix)]
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rivven_core_types::VfsFile;

/// Counts the loans of one pool, or of one file. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct Loans(Arc<AtomicUsize>);

impl Loans {
    pub(super) fn count(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }

    /// Returns `None` if there are `limit` loans already.
    pub(super) fn lend(
        &self,
        file: Arc<dyn VfsFile>,
        limit: usize,
        of_file: &Self,
    ) -> Option<Loan> {
        let is_within = self.0.fetch_add(1, Ordering::Relaxed) < limit;
        of_file.0.fetch_add(1, Ordering::Relaxed);
        let loans = [self.clone(), of_file.clone()];
        // A refused loan is dropped here, which takes it off the counts again.
        let loan = Loan { file, loans };
        is_within.then_some(loan)
    }
}

/// A lent file. It counts as a loan until it is dropped, and cannot be used to change the file.
#[derive(Debug)]
pub(super) struct Loan {
    pub(super) file: Arc<dyn VfsFile>,
    loans: [Loans; 2],
}

impl Drop for Loan {
    fn drop(&mut self) {
        for loans in &self.loans {
            loans.0.fetch_sub(1, Ordering::Release);
        }
    }
}

impl VfsFile for Loan {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    #[cfg(unix)]
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }
}
