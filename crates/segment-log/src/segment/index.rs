//! The `<base offset>.index` files. Each holds the result of scanning a segment, so that recovery
//! does not have to scan it again.
//!
//! They are only an optimization and are never synced. If an index is missing, corrupt, or
//! describes other records than the segment holds, the segment is scanned instead. The leader epoch
//! of the last indexed record shows whether the records are the same.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{LeaderEpoch, Offset, Vfs};
use serde::{Deserialize, Serialize};

use crate::disk::frame::{self, Fields, FileKind};
use crate::segment::transactions::Summary;

const SUFFIX: &str = "index";
const ENTRY_BYTES: usize = 24;
/// The first bytes of an index that has transactions. Any other index starts with its length, which
/// is never 0.
const WITH_TRANSACTIONS: [u8; 8] = [0; 8];

/// The position of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexEntry {
    /// Its base offset.
    pub(crate) offset: Offset,
    pub(crate) position: u64,
    /// Greatest timestamp of the batches before it in the segment.
    pub(crate) max_before: i64,
}

/// The index of the first `length` bytes of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    /// Total size of the indexed batches, in bytes. Never 0.
    pub(crate) length: u64,
    /// The offset after the last indexed batch.
    pub(crate) end: Offset,
    /// The leader epoch of the last indexed batch.
    pub(crate) last_epoch: LeaderEpoch,
    pub(crate) first_timestamp: i64,
    pub(crate) max_timestamp: i64,
    pub(crate) entries: Vec<IndexEntry>,
    /// `None` if the indexed batches include no transactional batch and no marker.
    pub(crate) transactions: Option<Arc<Summary>>,
}

/// The path of a segment's index file.
pub(crate) fn path(segment: &Path) -> PathBuf {
    segment.with_extension(SUFFIX)
}

/// Removes a segment file and its index.
pub(crate) fn remove_segment(vfs: &dyn Vfs, segment: &Path) -> io::Result<()> {
    remove(vfs, segment)?;
    frame::remove_if_present(vfs, segment)
}

/// Removes the index of a segment, if there is one.
pub(crate) fn remove(vfs: &dyn Vfs, segment: &Path) -> io::Result<()> {
    frame::remove_if_present(vfs, &path(segment))
}

impl SegmentIndex {
    /// Reads the index of a segment. Returns `None` if it is missing or unusable.
    pub(crate) fn load(vfs: &dyn Vfs, segment: &Path) -> io::Result<Option<Self>> {
        let body = frame::read_hint(vfs, &path(segment), FileKind::SegmentIndex)?;
        Ok(body.and_then(|body| Self::decode(&body)))
    }

    /// Overwrites the index file in place, without a sync.
    pub(crate) fn store(&self, vfs: &dyn Vfs, segment: &Path) -> io::Result<()> {
        let mut body = Vec::with_capacity(36 + self.entries.len() * ENTRY_BYTES);
        if let Some(transactions) = &self.transactions {
            body.extend_from_slice(&WITH_TRANSACTIONS);
            transactions.encode(&mut body);
        }
        body.extend_from_slice(&self.length.to_be_bytes());
        body.extend_from_slice(&self.end.get().to_be_bytes());
        body.extend_from_slice(&self.last_epoch.get().to_be_bytes());
        body.extend_from_slice(&self.first_timestamp.to_be_bytes());
        body.extend_from_slice(&self.max_timestamp.to_be_bytes());
        for entry in &self.entries {
            body.extend_from_slice(&entry.offset.get().to_be_bytes());
            body.extend_from_slice(&entry.position.to_be_bytes());
            body.extend_from_slice(&entry.max_before.to_be_bytes());
        }
        frame::write_hint(vfs, &path(segment), FileKind::SegmentIndex, &body)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let mut fields = Fields(body);
        let mut transactions = None;
        if let Some(rest) = body.strip_prefix(&WITH_TRANSACTIONS) {
            fields = Fields(rest);
            transactions = Some(Arc::new(Summary::decode(&mut fields)?));
        }
        let mut index = Self {
            transactions,
            length: u64::from_be_bytes(fields.array()?),
            end: fields.offset()?,
            last_epoch: LeaderEpoch::new(i32::from_be_bytes(fields.array()?)),
            first_timestamp: i64::from_be_bytes(fields.array()?),
            max_timestamp: i64::from_be_bytes(fields.array()?),
            entries: Vec::with_capacity(fields.0.len() / ENTRY_BYTES),
        };
        while !fields.0.is_empty() {
            index.entries.push(IndexEntry {
                offset: fields.offset()?,
                position: u64::from_be_bytes(fields.array()?),
                max_before: i64::from_be_bytes(fields.array()?),
            });
        }
        let first = index.entries.first()?;
        (first.position == 0 && index.length > 0).then_some(index)
    }
}
