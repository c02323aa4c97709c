//! Turns batches into the next objects of a chain.

use std::collections::BTreeSet;

use rivven_core_types::ProducerId;

use crate::object::{Chunk, Header};
use crate::{
    AbortedTransaction, BatchError, BlobError, BlobStore, Bytes, Chain, Entropy, Offset,
    StoredObject, UnixMillis, document, split_stored_batches,
};

/// Builds objects in memory, and does no I/O. [`crate::Reader::resume`] returns one for a chain that has objects.
#[derive(Debug)]
#[non_exhaustive]
pub struct Writer {
    chain: Chain,
    header: Header,
    parts: Vec<Bytes>,
    has_undated_batch: bool,
    /// The producers whose last batch so far is part of a transaction.
    open: BTreeSet<ProducerId>,
}

/// A finished object that is not stored yet.
#[derive(Debug)]
#[non_exhaustive]
pub struct Upload {
    chain: Chain,
    parts: Vec<Bytes>,
    open: BTreeSet<ProducerId>,
}

impl Writer {
    /// A good size for one [`Self::push`]. A read of any record downloads all that was pushed with it.
    pub const CHUNK_BYTES: usize = 1 << 20;

    /// Begins a chain with a random id at `start`.
    pub fn new(
        cluster: crate::ClusterId,
        partition: crate::PartitionId,
        start: Offset,
        entropy: &dyn Entropy,
    ) -> Self {
        Self::continuing(
            Chain::new(cluster, partition, entropy.next_u64(), start),
            Header::default(),
        )
    }

    pub(crate) const fn continuing(chain: Chain, header: Header) -> Self {
        Self {
            chain,
            header,
            parts: Vec::new(),
            has_undated_batch: false,
            open: BTreeSet::new(),
        }
    }

    /// The offset at which the next batch must begin.
    pub fn end(&self) -> Offset {
        self.header
            .chunks
            .last()
            .map_or(self.chain.end, |last| last.end)
    }

    /// The bytes that were pushed since the last [`Self::seal`].
    pub fn pending_bytes(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    /// Adds whole batches as a log has them, with the aborted transactions that have records in them.
    /// The first batch of a chain may begin before its start.
    ///
    /// # Errors
    /// A batch is corrupt, or does not continue the offsets and epochs. Nothing changed.
    pub fn push(
        &mut self,
        mut bytes: Bytes,
        aborted: Vec<AbortedTransaction>,
    ) -> Result<(), BatchError> {
        const MISFIT: BatchError = BatchError::Inconsistent("it does not continue the chain");
        let (mut batches, mut end) = (split_stored_batches(bytes.clone())?, self.end());
        let first = batches.first_mut().ok_or(MISFIT)?;
        // Compaction may have merged the batches on both sides of the chain's end into one gap.
        if let Some(rest) = first.gap_from(end) {
            bytes = [&rest.bytes()[..], &bytes[first.bytes().len()..]]
                .concat()
                .into();
            *first = rest;
        }
        let base = first.header().base().ok_or(MISFIT)?;
        if self.chain.written_bytes == 0
            && self.parts.is_empty()
            && first.header().end_offset() > Some(end)
        {
            end = end.min(base);
        }
        let (mut epochs, mut max_timestamp, mut is_undated) =
            (self.header.epochs.clone(), -1, false);
        for header in batches.iter().map(|batch| batch.header()) {
            let last = epochs.last().map(|(epoch, _)| *epoch);
            let epoch = header
                .epoch()
                .filter(|epoch| *epoch >= last.unwrap_or(self.chain.last_epoch))
                .ok_or(MISFIT)?;
            epochs.extend((last != Some(epoch)).then_some((epoch, end)));
            end = header
                .end_offset()
                .filter(|_| header.base() == Some(end))
                .ok_or(MISFIT)?;
            max_timestamp = header.max_timestamp.max(max_timestamp);
            is_undated |=
                header.record_count > 0 && header.max_timestamp < header.base_timestamp.max(0);
        }
        for header in batches.iter().map(|batch| batch.header()) {
            match header.producer() {
                Some((id, ..)) if header.is_control() => drop(self.open.remove(&id)),
                Some((id, ..)) if header.is_transactional() => drop(self.open.insert(id)),
                _ => {}
            }
        }
        let crc = crc32c::crc32c(&bytes);
        self.header.chunks.push(Chunk {
            end,
            bytes: bytes.len(),
            crc,
            max_timestamp,
            aborted,
        });
        self.header.epochs = epochs;
        self.has_undated_batch |= is_undated;
        self.parts.push(bytes);
        Ok(())
    }

    /// Finishes an object with all that was pushed. Its age counts from `now` if a timestamp is missing
    /// or lies in the future.
    ///
    /// # Errors
    /// Nothing was pushed.
    pub fn seal(&mut self, now: UnixMillis, entropy: &dyn Entropy) -> Result<Upload, BlobError> {
        let (mut own, epochs) = (self.header.own, &self.header.epochs);
        let Some((&(_, start), &(last_epoch, _))) = epochs.first().zip(epochs.last()) else {
            return Err(BlobError::Unavailable("an object needs a batch".to_owned()));
        };
        (own.last.start, own.last.end, own.last.nonce) = (start, self.end(), entropy.next_u64());
        own.last_epoch = last_epoch;
        own.written_bytes = self.chain.written_bytes + self.pending_bytes() as u64;
        own.max_timestamp = self
            .header
            .chunks
            .iter()
            .map(|chunk| chunk.max_timestamp)
            .fold(-1, i64::max);
        own.newest = if self.has_undated_batch {
            now.0
        } else {
            own.max_timestamp.min(now.0)
        };
        self.header.own = own;
        let mut parts = vec![self.header.encode()?];
        parts.append(&mut self.parts);
        self.header.become_head(&mut self.chain);
        self.header = self.header.successor();
        self.has_undated_batch = false;
        Ok(Upload {
            chain: self.chain,
            parts,
            open: self.open.clone(),
        })
    }
}

impl Upload {
    /// The producers that have a transaction with records from this object's writer, and no marker up to its end.
    pub fn open_producers(&self) -> BTreeSet<ProducerId> {
        self.open.clone()
    }

    /// Stores the object, reads it back and compares it. Returns the chain that ends with it, which is
    /// whole once the writer's earlier uploads have succeeded too.
    ///
    /// After an error, or if the call is cancelled, continue with a new writer from the last whole chain.
    pub async fn store(self, store: &dyn BlobStore) -> Result<Chain, BlobError> {
        let name = StoredObject::of(&self.chain, self.chain.head).name();
        let stored = document::create_verified(store, &name, &self.parts).await;
        if stored.is_err() {
            // Nobody else knows this name. If the object stays, a sweep finds it.
            drop(store.delete(&name).await);
        }
        stored.map(|()| self.chain)
    }
}
