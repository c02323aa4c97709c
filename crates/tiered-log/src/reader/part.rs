//! The parts of an object that are downloaded, and their checks.

use std::ops::Range;
use std::sync::Arc;

use crate::document::read_checked;
use crate::object::Header;
use crate::{BlobError, BlobStore, Bytes, Layout, LeaderEpoch, ObjectId, StoredObject};

/// Each part counts as at least this much memory, which bounds their number.
const MIN_BYTES: usize = 32 << 10;
/// A decoded header takes about so many times its size.
const HEADER_FACTOR: usize = 3;
/// The most damaged objects in a row that a search passes.
const MAX_PASSED: usize = 64;

/// What to download.
#[derive(Debug, Clone)]
pub(super) enum Part {
    Header {
        bytes: u32,
    },
    /// The header of the nearest intact object before this one, which is lost. It is found by a listing.
    ///
    /// No object of the chain has a later epoch than this.
    Predecessor(Passing, LeaderEpoch),
    Chunk(Arc<Header>, usize),
    /// The whole object, of which only the header is kept.
    Whole,
}

/// The objects that the search for a predecessor passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Passing {
    Lost,
    /// The result is then no evidence of a loss.
    AlsoRefused,
}

/// Identifies a part within its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Slot {
    Header,
    Predecessor(Passing),
    Chunk(usize),
}

/// A header, with the bytes of a chunk if one was asked for.
pub(super) type Loaded = Result<(Arc<Header>, Bytes), BlobError>;

impl Slot {
    pub(super) const fn is_listing(self) -> bool {
        matches!(self, Self::Predecessor(_))
    }

    pub(super) const fn is_chunk(self) -> bool {
        matches!(self, Self::Chunk(_))
    }
}

impl Part {
    pub(super) const fn slot(&self) -> Slot {
        match self {
            Self::Header { .. } | Self::Whole => Slot::Header,
            Self::Predecessor(passing, _) => Slot::Predecessor(*passing),
            Self::Chunk(_, index) => Slot::Chunk(*index),
        }
    }

    pub(super) fn memory(&self) -> usize {
        MIN_BYTES.max(match self {
            Self::Header { bytes } => *bytes as usize * HEADER_FACTOR,
            Self::Chunk(header, index) => header.chunks[*index].bytes,
            Self::Predecessor(..) | Self::Whole => 0,
        })
    }

    pub(super) async fn download(&self, store: &dyn BlobStore, object: StoredObject) -> Loaded {
        let name = object.name();
        let header = match self {
            Self::Header { bytes } => header(store, object, *bytes).await?,
            Self::Predecessor(passing, epoch) => {
                predecessor(store, object, *passing, *epoch).await?
            }
            Self::Whole => {
                read_checked(store, &name, None, |bytes| Header::verify(&object, bytes)).await?
            }
            Self::Chunk(header, index) => {
                let check = |bytes: &Bytes| {
                    if header.chunks[*index].matches(bytes) {
                        Ok((Arc::clone(header), bytes.clone()))
                    } else {
                        Err(BlobError::Damaged(name.clone()))
                    }
                };
                return read_checked(store, &name, Some(place(header, *index)), check).await;
            }
        };
        Ok((Arc::new(header), Bytes::new()))
    }
}

fn place(header: &Header, chunk: usize) -> Range<u64> {
    let at = |count| u64::from(header.own.header_bytes) + header.chunk_bytes(count);
    at(chunk)..at(chunk + 1)
}

async fn header(
    store: &dyn BlobStore,
    object: StoredObject,
    bytes: u32,
) -> Result<Header, BlobError> {
    let range = Some(0..u64::from(bytes));
    read_checked(store, &object.name(), range, |bytes| {
        Header::decode(&object, bytes)
    })
    .await
}

/// Reads a header whose size is not known, or returns `None` if the object is lost.
async fn listed_header(
    store: &dyn BlobStore,
    object: StoredObject,
) -> Result<Option<Header>, BlobError> {
    // Most headers are this small.
    let mut read = header(store, object, 16 << 10).await;
    if matches!(read, Err(BlobError::Damaged(_))) {
        let name = object.name();
        read = read_checked(store, &name, None, |bytes| Header::decode(&object, bytes)).await;
    }
    match read {
        Ok(header) => Ok(Some(header)),
        Err(BlobError::Damaged(_) | BlobError::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Fails with `NotFound` if no earlier object is intact.
async fn predecessor(
    store: &dyn BlobStore,
    lost: StoredObject,
    passing: Passing,
    last_epoch: LeaderEpoch,
) -> Result<Header, BlobError> {
    let mut earlier = Layout::siblings(store, lost).await?;
    earlier.retain(|id| id.end <= lost.id.start);
    earlier.sort_unstable_by_key(|id| id.end);
    let same_end = |a: &ObjectId, b: &ObjectId| a.end == b.end;
    for (passed, rivals) in earlier.chunk_by(same_end).rev().enumerate() {
        if passed == MAX_PASSED {
            let reason = format!(
                "too many objects before {} are damaged; put back or remove those from offset {} up to it",
                lost.name(),
                rivals[0].end
            );
            return Err(BlobError::Unavailable(reason));
        }
        let mut headers = Vec::new();
        for &id in rivals {
            match listed_header(store, StoredObject { id, ..lost }).await {
                Err(_) if passing == Passing::AlsoRefused => {
                    // No choice among rivals is safe without all of them.
                    headers.clear();
                    break;
                }
                header => headers.extend(header?),
            }
        }
        headers.retain(|header| header.own.last_epoch <= last_epoch);
        if let Some(header) = choose(headers, lost)? {
            return Ok(header);
        }
    }
    Err(BlobError::NotFound(lost.name()))
}

/// Chooses among uploads that end at one offset. They differ only if a twin of the cluster has written one, or
/// a leader before an unclean election. Nothing then tells which is the chain's.
fn choose(mut rivals: Vec<Header>, lost: StoredObject) -> Result<Option<Header>, BlobError> {
    let Some(chosen) = rivals.pop() else {
        return Ok(None);
    };
    if rivals.iter().any(|rival| differ(rival, &chosen)) {
        let reason = format!(
            "{} is lost, and the objects before it disagree; put it back, or remove the uploads of the other copy of the cluster",
            lost.name()
        );
        return Err(BlobError::Unavailable(reason));
    }
    Ok(Some(chosen))
}

/// Whether two uploads that end at one offset have other records.
fn differ(a: &Header, b: &Header) -> bool {
    let totals = |it: &Header| (it.own.last_epoch, it.own.written_bytes);
    let last_chunks = a.chunks.last().zip(b.chunks.last());
    totals(a) != totals(b) || last_chunks.is_some_and(|(a, b)| a.bytes == b.bytes && a.crc != b.crc)
}
