//! Reads the batches of one side in order.

use std::collections::VecDeque;

use rivven_core_types::{LeaderEpoch, Offset, PartitionId};

use crate::partition::batches::{self, Located};
use crate::ports::source::Fetch;
use crate::ports::{MirrorError, Ports, answer};

const READ_BYTES: usize = 4 << 20;

pub(super) struct Reader<'a> {
    ports: &'a Ports,
    partition: PartitionId,
    /// The source's leader epoch, or `None` to read the sink.
    source_epoch: Option<LeaderEpoch>,
    offset: Offset,
    unread: VecDeque<Located>,
    /// The high watermark at the last read.
    pub(super) end: Offset,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(
        ports: &'a Ports,
        partition: PartitionId,
        source_epoch: Option<LeaderEpoch>,
        offset: Offset,
    ) -> Self {
        Self {
            ports,
            partition,
            source_epoch,
            offset,
            unread: VecDeque::new(),
            end: offset,
        }
    }

    /// The next batch that has records and begins below `limit`.
    pub(super) async fn next_below(
        &mut self,
        limit: Offset,
    ) -> Result<Option<Located>, MirrorError> {
        while self.unread.is_empty() && self.offset < limit {
            let (partition, offset) = (self.partition, self.offset);
            let fetched = match self.source_epoch {
                Some(leader_epoch) => {
                    let fetches = vec![Fetch {
                        partition,
                        leader_epoch,
                        offset,
                    }];
                    answer(
                        &mut self.ports.source.fetch(fetches, READ_BYTES).await,
                        partition,
                    )?
                }
                None => self.ports.sink.read(partition, offset, READ_BYTES).await?,
            };
            self.unread = batches::split(fetched.batches, offset)?.into();
            let stuck =
                || MirrorError::new(format!("a read at offset {offset} has returned nothing"));
            (self.offset, self.end) = (self.unread.back().ok_or_else(stuck)?.end, fetched.end);
            self.unread
                .retain(|located| located.batch.record_count() > 0);
        }
        let is_below = self.unread.front().is_some_and(|next| next.base < limit);
        Ok(is_below.then(|| self.unread.pop_front()).flatten())
    }
}
