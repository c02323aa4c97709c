//! Reads the batches of one side in order.

use std::collections::VecDeque;

use rivven_core_types::{LeaderEpoch, Offset, PartitionId};

use crate::partition::batches::{self, Located};
use crate::ports::source::{Fetch, Fetched};
use crate::ports::{MirrorError, Ports, answer};

/// Reads double in size, because some readers need only the first batch.
const FIRST_READ_BYTES: usize = 64 << 10;
const MAX_READ_BYTES: usize = 4 << 20;
const ATTEMPTS: u32 = 4;
/// So many empty reads in a row show that a compacted log ends with a hole.
const READS_OF_A_HOLE: u32 = 3;

pub(crate) struct Reader<'a> {
    ports: &'a Ports,
    partition: PartitionId,
    /// The source's leader epoch, or `None` to read the sink.
    source_epoch: Option<LeaderEpoch>,
    offset: Offset,
    read_bytes: usize,
    may_end_with_hole: bool,
    unread: VecDeque<Located>,
    /// The high watermark at the last read.
    pub(crate) end: Offset,
}

impl<'a> Reader<'a> {
    /// Returns the readers of the source and of the sink.
    pub(crate) fn of_both(
        ports: &'a Ports,
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        offset: Offset,
        is_compacted: bool,
    ) -> [Self; 2] {
        [Some(leader_epoch), None].map(|source_epoch| Self {
            ports,
            partition,
            source_epoch,
            offset,
            read_bytes: FIRST_READ_BYTES,
            may_end_with_hole: is_compacted && source_epoch.is_some(),
            unread: VecDeque::new(),
            end: offset,
        })
    }

    /// A whole comparison would begin anew after a failure, so one read gets several attempts.
    async fn read(&self) -> Result<Fetched, MirrorError> {
        let Self {
            ports,
            partition,
            offset,
            read_bytes,
            ..
        } = *self;
        let mut attempt = 1;
        loop {
            let read = match self.source_epoch {
                Some(leader_epoch) => {
                    let fetch = Fetch {
                        partition,
                        leader_epoch,
                        offset,
                    };
                    answer(
                        &mut ports.source.fetch(vec![fetch], read_bytes).await,
                        partition,
                    )
                }
                None => ports.sink.read(partition, offset, read_bytes).await,
            };
            if read.is_ok() || attempt == ATTEMPTS {
                return read;
            }
            attempt += 1;
        }
    }

    /// The next batch that has records and begins below `limit`.
    pub(crate) async fn next_below(
        &mut self,
        limit: Offset,
    ) -> Result<Option<Located>, MirrorError> {
        let mut empty_reads = 0;
        while self.unread.is_empty() && self.offset < limit {
            let offset = self.offset;
            let fetched = self.read().await?;
            self.unread = batches::split(fetched.batches, offset)?.into();
            self.end = fetched.end;
            self.read_bytes = MAX_READ_BYTES.min(2 * self.read_bytes);
            empty_reads = if self.unread.is_empty() {
                empty_reads + 1
            } else {
                0
            };
            match self.unread.back() {
                Some(last) => self.offset = last.end,
                None if empty_reads < READS_OF_A_HOLE => {}
                None if self.may_end_with_hole && offset < fetched.end => self.offset = fetched.end,
                None => {
                    let reason = format!("a read at offset {offset} has returned nothing");
                    return Err(MirrorError::new(reason));
                }
            }
            self.unread
                .retain(|located| located.batch.record_count() > 0);
        }
        let is_below = self.unread.front().is_some_and(|next| next.base < limit);
        Ok(is_below.then(|| self.unread.pop_front()).flatten())
    }
}
