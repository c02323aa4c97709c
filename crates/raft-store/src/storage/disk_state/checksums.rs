//! Verifies every page that redb reads from a state file.
//!
//! redb checks its own checksums only when it opens the file. It reads each page in use for that, and this backend
//! notes their checksums then. It notes those of later writes too. So damage never reaches redb, and is never copied
//! into a new page. This takes 4 bytes of memory for each 4 KiB of the file.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};

use redb::{BackendError, StorageBackend};
use tokio::sync::Notify;

use crate::runtime::guard;
use crate::storage::log::vfs_backend::VfsBackend;

const PAGE_BYTES: usize = 4096;
/// The checksum of a page that was neither read nor written.
const UNKNOWN: u32 = 0;
/// The bytes that a scrub reads at once. Writes wait for that.
const SCRUB_BYTES: u64 = 128 * 1024;

#[derive(Debug, Default)]
struct Pages {
    sums: Mutex<Vec<u32>>,
    /// Where the scrub goes on. A write holds this lock too, so that the scrub sees none half done.
    scrubbed: Mutex<u64>,
    damage: OnceLock<String>,
}

/// Clones share the file and its checksums.
#[derive(Debug, Clone)]
pub(super) struct Checksums {
    pub(super) file: VfsBackend,
    pages: Arc<Pages>,
    on_damage: Arc<Notify>,
}

/// The numbers of the pages that these bytes touch.
fn pages_of(offset: u64, length: usize) -> Range<usize> {
    let number = |page: u64| usize::try_from(page).unwrap_or(usize::MAX);
    number(offset / PAGE_BYTES as u64)..number((offset + length as u64).div_ceil(PAGE_BYTES as u64))
}

/// The checksum of each page that `data` touches. Only redb's header is no whole page.
fn sums_of(offset: u64, data: &[u8]) -> Vec<u32> {
    if !offset.is_multiple_of(PAGE_BYTES as u64) || !data.len().is_multiple_of(PAGE_BYTES) {
        return vec![UNKNOWN; pages_of(offset, data.len()).len()];
    }
    data.chunks(PAGE_BYTES)
        .map(|page| crc32c::crc32c(page).max(1))
        .collect()
}

impl Checksums {
    pub(super) fn new(file: VfsBackend, on_damage: Arc<Notify>) -> Self {
        Self {
            file,
            pages: Arc::default(),
            on_damage,
        }
    }

    /// What was found. The file takes no further reads or writes after that.
    pub(super) fn damage(&self) -> Option<&str> {
        self.pages.damage.get().map(String::as_str)
    }

    fn check_intact(&self) -> io::Result<()> {
        self.damage()
            .map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    fn report(&self, reason: String) -> Result<(), BackendError> {
        self.pages.damage.get_or_init(|| reason);
        self.on_damage.notify_one();
        Ok(self.check_intact()?)
    }

    fn with_sums<T>(&self, pages: Range<usize>, edit: impl FnOnce(&mut [u32]) -> T) -> T {
        let mut sums = guard(&self.pages.sums);
        if sums.len() < pages.end {
            sums.resize(pages.end, UNKNOWN);
        }
        edit(&mut sums[pages])
    }

    /// Verifies about `bytes` more of the file, and begins again after its end. Blocks.
    pub(super) fn scrub(&self, bytes: u64) -> io::Result<()> {
        let mut buffer = Vec::new();
        for _ in 0..bytes.div_ceil(SCRUB_BYTES) {
            let mut offset = guard(&self.pages.scrubbed);
            let end = guard(&self.pages.sums).len() as u64 * PAGE_BYTES as u64;
            let length = end.saturating_sub(*offset).min(SCRUB_BYTES);
            if length == 0 {
                *offset = 0;
                break;
            }
            buffer.resize(usize::try_from(length).unwrap_or(0), 0);
            self.read(*offset, &mut buffer)?;
            *offset += length;
        }
        Ok(())
    }
}

impl StorageBackend for Checksums {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.check_intact()?;
        if let Err(error) = self.file.read(offset, out) {
            return self.report(format!("the page at byte {offset} cannot be read: {error}"));
        }
        let found = sums_of(offset, out);
        let differs = self.with_sums(pages_of(offset, out.len()), |known| {
            known.iter_mut().zip(found).position(|(known, found)| {
                if *known == UNKNOWN {
                    *known = found;
                }
                found != UNKNOWN && found != *known
            })
        });
        match differs {
            Some(page) => self.report(format!(
                "the checksum of the page at byte {} does not match",
                offset + (page * PAGE_BYTES) as u64
            )),
            None => Ok(()),
        }
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.check_intact()?;
        let _scrub = guard(&self.pages.scrubbed);
        guard(&self.pages.sums).truncate(pages_of(length, 0).start);
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check_intact()?;
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check_intact()?;
        let sums = sums_of(offset, data);
        let _scrub = guard(&self.pages.scrubbed);
        self.file.write(offset, data)?;
        self.with_sums(pages_of(offset, data.len()), |known| {
            known.copy_from_slice(&sums)
        });
        Ok(())
    }
}
