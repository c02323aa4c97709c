//! Shortens a remote log whose partition is truncated.

use std::collections::BTreeMap;
use std::ops::Range;

use rivven_core_types::{BatchHeader, RecordBatch};

use super::Reader;
use crate::{BlobError, Chain, LateMarker, Offset, RemoteLog};

const READ_BYTES: usize = 4 << 20;
/// The number of offsets whose headers are in memory at once.
const WINDOW: i64 = 10_000;

/// Whether a transaction may have records before this batch of it.
const fn continues_transaction(header: &BatchHeader) -> bool {
    header.is_control() || header.base_sequence != 0
}

impl Reader {
    /// The chains that are left if the partition is truncated at `end`. `markers` are the log's late ones.
    ///
    /// An object knows the outcome of each of its transactions, and one that is open at `end` may now get
    /// another. So the chains end in front of the first such transaction.
    pub async fn truncated(
        &self,
        log: &RemoteLog,
        markers: &[LateMarker],
        end: Offset,
    ) -> Result<Vec<Chain>, BlobError> {
        if end <= log.start {
            return Ok(Vec::new());
        }
        // For each producer that writes after `end`: whether its transaction may have begun before.
        let mut open = BTreeMap::new();
        self.for_each_header(log, end..log.end(), |header| {
            if header.is_transactional() {
                open.entry(header.producer_id)
                    .or_insert_with(|| continues_transaction(&header));
            }
        })
        .await?;
        for late in markers.iter().filter(|late| late.offset >= end) {
            open.entry(late.marker.producer.id.get()).or_insert(true);
        }
        open.retain(|_, may_have_begun| *may_have_begun);

        let mut kept = end.min(log.end());
        let mut searched = kept;
        while !open.is_empty() && log.start < searched {
            let from = Offset::new(searched.get() - WINDOW)
                .unwrap_or_default()
                .max(log.start);
            let mut headers = Vec::new();
            self.for_each_header(log, from..searched, |header| headers.push(header))
                .await?;
            for header in headers
                .iter()
                .rev()
                .filter(|header| header.is_transactional())
            {
                if !header.is_control() && open.contains_key(&header.producer_id) {
                    kept = kept.min(header.base().unwrap_or_default());
                }
                if header.is_control() || !continues_transaction(header) {
                    open.remove(&header.producer_id);
                }
            }
            searched = from;
        }

        let mut chains = self.part(&log.chains, log.start..kept).await?;
        if let Some(whole) = chains
            .len()
            .checked_sub(1)
            .and_then(|last| log.chains.get(last))
            && let Some(last) = chains.last_mut()
        {
            // The old head ends later, so no upload continues the chain beside its removed objects.
            last.head = whole.head;
            last.head_header_bytes = whole.head_header_bytes;
        }
        Ok(chains)
    }

    async fn for_each_header(
        &self,
        log: &RemoteLog,
        offsets: Range<Offset>,
        mut take: impl FnMut(BatchHeader),
    ) -> Result<(), BlobError> {
        let mut next = offsets.start;
        while next < offsets.end {
            let mut slice = self.read(&log.chains, next, READ_BYTES).await?;
            while let Ok(batch) = RecordBatch::split_stored(&mut slice.bytes) {
                if batch.header().base() < Some(offsets.end) {
                    take(*batch.header());
                }
            }
            next = slice.next;
        }
        Ok(())
    }
}
