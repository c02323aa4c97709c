//! Copies a range of a led log into the next objects of a chain. Tiering and backups both use it.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_core_types::{BatchHeader, ProducerId, RecordBatch};

use super::ports::{ExportRequest, Exported};
use super::{Bucket, Result};
use crate::obstacle::passing;
use crate::{BlobError, BoxFuture, Chain, Offset, PartitionId, Upload, Writer};

/// The most objects of one call, and how many of them may be in flight.
const MAX_OBJECTS: usize = 8;
const CONCURRENT_OBJECTS: usize = 4;
/// A call begins no further object after this time.
const MAX_TIME: std::time::Duration = std::time::Duration::from_secs(5);

pub(super) struct Copy<'a> {
    pub(super) bucket: Bucket<'a>,
    pub(super) id: PartitionId,
    /// Its `leader_epoch` and `to` apply to each read.
    pub(super) request: ExportRequest,
    pub(super) object_bytes: usize,
    /// Whether the rate limit of backups applies.
    pub(super) is_paced: bool,
    /// An object that is not full is uploaded only if it begins below this offset.
    pub(super) due_to: Offset,
    /// Judges each read, given where the chain ends.
    pub(super) check: &'a (dyn Fn(&Exported, Offset) -> Result<()> + Sync),
}

/// A chain, and the producers that have an open transaction at its end.
pub(super) type Copied = (Chain, BTreeSet<ProducerId>);

/// A writer that continues `chain`, or `None` if there is none or its head is lost or refused.
pub(super) async fn resume(bucket: Bucket<'_>, chain: Option<&Chain>) -> Result<Option<Writer>> {
    let Some(chain) = chain else {
        return Ok(None);
    };
    match bucket.local.reader.resume(chain).await {
        Err(BlobError::Damaged(_) | BlobError::NotFound(_)) => Ok(None),
        Err(_) if bucket.local.reader.refused(chain).contains(&chain.head) => Ok(None),
        resumed => Ok(Some(resumed?)),
    }
}

impl Copy<'_> {
    /// Returns the longer chain, if an object was stored. A later object's error then shows in the next call.
    pub(super) fn run(&self, writer: Writer) -> BoxFuture<'_, Result<Option<Copied>>> {
        let bucket = self.bucket;
        let end = bucket.node.now() + MAX_TIME;
        let next = move |(mut writer, is_first): (Writer, bool)| async move {
            let mut turn = if self.is_paced {
                Some(bucket.local.backup_turn.lock().await)
            } else {
                None
            };
            if let Some(turn) = turn.as_deref().filter(|turn| **turn > bucket.node.now()) {
                tokio::time::sleep(turn.since(bucket.node.now())).await;
            }
            let began = bucket.node.now();
            let memory = bucket.reserve(self.object_bytes).await;
            let upload = if is_first || bucket.node.now() < end {
                self.fill(&mut writer).await?
            } else {
                None
            };
            if let Some((turn, (_, bytes))) = turn.as_deref_mut().zip(upload.as_ref()) {
                *turn = began
                    + std::time::Duration::from_micros(
                        *bytes as u64 * 1_000_000
                            / bucket.local.options.backup_bytes_per_second.max(1),
                    );
            }
            let stored = upload.map(|(upload, _)| async move {
                let _memory = memory;
                let open = upload.open_producers();
                Result::Ok((upload.store(bucket.store()).await?, open))
            });
            Result::Ok(stored.map(|stored| (stored, (writer, false))))
        };
        let mut uploads = stream::try_unfold((writer, true), next)
            .take(MAX_OBJECTS)
            .try_buffered(CONCURRENT_OBJECTS)
            .boxed();
        Box::pin(async move {
            let mut longest = None;
            loop {
                match uploads.next().await {
                    Some(Ok(copied)) => longest = Some(copied),
                    Some(Err(error)) if longest.is_none() => return Err(error),
                    Some(Err(_)) | None => return Ok(longest),
                }
            }
        })
    }

    /// Returns the next object with its size.
    async fn fill(&self, writer: &mut Writer) -> Result<Option<(Upload, usize)>> {
        let is_due = writer.end() < self.due_to;
        let mut request = self.request;
        request.max_bytes = Writer::CHUNK_BYTES.min(self.object_bytes);
        request.last_epoch = None;
        // One further chunk would take the object well beyond its size.
        while writer.pending_bytes() + request.max_bytes / 2 < self.object_bytes {
            request.from = writer.end();
            let exported = self.bucket.export(self.id, request).await?;
            (self.check)(&exported, request.from)?;
            let Ok(first) = BatchHeader::parse(&exported.bytes) else {
                if is_due && writer.pending_bytes() > 0 {
                    break;
                }
                return Ok(None);
            };
            let (base, epoch) = first
                .base()
                .zip(first.epoch())
                .ok_or_else(|| passing("a batch has no offset"))?;
            let pushed = match RecordBatch::gap(request.from, base) {
                Some(gap) => writer.push(
                    gap.restamped(request.from, epoch).bytes().clone(),
                    Vec::new(),
                ),
                None => writer.push(exported.bytes, exported.aborted),
            };
            pushed.map_err(passing)?;
        }
        let bytes = writer.pending_bytes();
        Ok(Some((
            writer.seal(self.bucket.wall(), self.bucket.entropy())?,
            bytes,
        )))
    }
}
