//! Filters fetched batches as a `read_committed` Kafka consumer does. It shares no code with the
//! node's own client.

use std::collections::{BTreeMap, BTreeSet};

use rivven_coordinator::ClusterCoordinator;
use rivven_core_types::transaction::{IsolationLevel, Marker};
use rivven_core_types::{Offset, PartitionId, split_stored_batches};
use rivven_isr::{FetchPartition, ReadRequest, ReadResult};

const MAX_FETCH_BYTES: usize = 1 << 20;

/// What a `read_committed` consumer gets from a range of offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedRead {
    /// The start of the range.
    pub from: Offset,
    /// The consumer's next position.
    pub next: Offset,
    /// The key and value at each offset. A missing key is empty.
    pub records: BTreeMap<i64, (String, Option<String>)>,
}

impl CommittedRead {
    pub(crate) const fn at(from: Offset) -> Self {
        Self {
            from,
            next: from,
            records: BTreeMap::new(),
        }
    }

    /// Reads the whole replica on `node`, which may be a follower.
    ///
    /// # Errors
    /// The replica does not serve reads, or its last stable offset is below its log end.
    pub async fn of_replica(
        node: &ClusterCoordinator,
        partition: PartitionId,
    ) -> Result<Self, String> {
        Self::from_offset(node, partition, None).await
    }

    /// Like [`Self::of_replica`]. A `start` may lie in the bucket.
    pub(crate) async fn from_offset(
        node: &ClusterCoordinator,
        partition: PartitionId,
        start: Option<Offset>,
    ) -> Result<Self, String> {
        let replication = node.replication().ok_or("replication has not started")?;
        let local = node.session().local.ok_or("the node is not registered")?;
        let status = replication
            .status(partition)
            .ok_or("the replica is missing")?;
        let mut read = Self::at(start.unwrap_or(status.log_start));
        loop {
            let wanted = FetchPartition {
                partition,
                offset: read.next,
                current_leader_epoch: None,
                max_bytes: MAX_FETCH_BYTES,
            };
            let request = ReadRequest::new(vec![wanted], MAX_FETCH_BYTES)
                .with_isolation(IsolationLevel::ReadCommitted)
                .with_rack_brokers([local.id]);
            let fetched = replication.read_batches(&request, None).await.remove(0);
            let fetched = fetched.map_err(|error| error.to_string())?;
            read.extend(&fetched)?;
            if read.next >= status.log_end {
                return Ok(read);
            }
            if read.next == wanted.offset {
                return Err(format!("the log ends at {}: {fetched:?}", status.log_end));
            }
        }
    }

    /// Adds the response to a fetch at the next position.
    pub(crate) fn extend(&mut self, fetched: &ReadResult) -> Result<(), String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut listed = fetched.aborted_transactions.iter().peekable();
        let mut aborting = BTreeSet::new();
        for batch in split_stored_batches(fetched.bytes.clone()).map_err(|e| e.to_string())? {
            let header = batch.header();
            let end = header.end_offset().ok_or("a batch without offsets")?;
            while let Some(aborted) = listed.next_if(|aborted| aborted.first_offset < end) {
                aborting.insert(aborted.producer_id);
            }
            let marker = Marker::from_batch(&batch).map_err(|e| e.to_string())?;
            if let Some(abort) = marker.filter(|marker| !marker.outcome.is_commit()) {
                aborting.remove(&abort.producer.id);
            }
            let producer = header.producer().filter(|_| header.is_transactional());
            if !header.is_control() && producer.is_none_or(|(id, ..)| !aborting.contains(&id)) {
                for record in batch.records() {
                    let record = record.map_err(|e| e.to_string())?;
                    if record.offset >= self.next.get() {
                        let key = text(record.key.unwrap_or_default());
                        self.records
                            .insert(record.offset, (key, record.value.map(text)));
                    }
                }
            }
            self.next = self.next.max(end);
        }
        Ok(())
    }
}
