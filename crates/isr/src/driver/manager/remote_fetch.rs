//! Adds records from a bucket to a consumer's fetch. It takes only what is in memory, so that a cold partition
//! delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use rivven_core_types::transaction::IsolationLevel;
use tokio::sync::Notify;

use super::{ReplicationManager, tier};
use crate::driver::command::ReadOutcome;
use crate::{ReadRequest, ReadResult, ReplicationError};

struct Notifier(Arc<Notify>);

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl ReplicationManager {
    /// Corrects the shards' results for tiered partitions. Returns the indexes of those whose records are
    /// not there yet. `wake` is notified when a download ends.
    pub(super) fn add_remote_records(
        &self,
        request: &ReadRequest,
        hard_limit: Option<usize>,
        responses: &mut BTreeMap<usize, ReadOutcome>,
        wake: &Arc<Notify>,
    ) -> Vec<usize> {
        let mut awaited = Vec::new();
        let Some(tier) = self.inner.cleanup.tier() else {
            return awaited;
        };
        let max_bytes = request.max_bytes.min(hard_limit.unwrap_or(usize::MAX));
        let mut bytes: usize = responses
            .values()
            .flatten()
            .map(ReadResult::record_bytes)
            .sum();
        for (index, response) in responses {
            let mut wanted = request.partitions[*index];
            let (local_start, log_end) = match *response {
                Ok(ref read) => (read.log_start, read.high_watermark),
                Err(ReplicationError::OffsetOutOfRange {
                    log_start, log_end, ..
                }) => (log_start, log_end),
                Err(_) => continue,
            };
            let partition = wanted.partition;
            let Some(remote) = tier.log(partition) else {
                if response.is_err() && tier.is_deleted(partition) {
                    *response = Err(ReplicationError::UnknownPartition { partition });
                }
                continue;
            };
            let log_start = tier::log_start(&remote, local_start);
            if !(log_start..local_start).contains(&wanted.offset) {
                match response {
                    Ok(read) if wanted.offset >= log_start => read.log_start = log_start,
                    _ => {
                        *response = Err(ReplicationError::OffsetOutOfRange {
                            requested: wanted.offset,
                            log_start,
                            log_end,
                        })
                    }
                }
                continue;
            }
            // All that is uploaded is stable, even if a new leader does not know that yet.
            let mut read = ReadResult::new(log_start, log_end.max(remote.end()));
            let stable = self
                .last_stable_offset(wanted.partition)
                .unwrap_or_default();
            read.last_stable_offset = stable.max(remote.end()).min(read.high_watermark);
            let (left, may_exceed) = (
                max_bytes.saturating_sub(bytes),
                bytes == 0 && hard_limit.is_none(),
            );
            wanted.max_bytes = wanted.max_bytes.min(left);
            let waker = Waker::from(Arc::new(Notifier(Arc::clone(wake))));
            match (wanted.max_bytes > 0 || may_exceed)
                .then(|| tier.poll_read(&remote, &wanted, &mut read, &waker))
            {
                None => read.has_more = true,
                Some(Poll::Ready(Ok(_))) if read.bytes.len() > left && !may_exceed => {
                    read.withhold()
                }
                Some(Poll::Ready(Ok(next))) => read.has_more = next < read.last_stable_offset,
                Some(Poll::Ready(Err(_)) | Poll::Pending) => awaited.push(*index),
            }
            if request.options.isolation == IsolationLevel::ReadUncommitted {
                read.aborted_transactions.clear();
            }
            bytes += read.bytes.len();
            *response = Ok(read);
        }
        awaited
    }
}
