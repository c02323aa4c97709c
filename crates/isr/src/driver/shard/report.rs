//! Reports the truncations and failures of a shard's replicas as [`ReplicaEvent`]s.

use rivven_core_types::{Offset, PartitionId};

use super::Shard;
use crate::core::{FetchReply, ReplicaFetched};
use crate::driver::api::events::{ReplicaEvent, TruncationReason};

/// A log's offsets before a leader's response that may truncate it.
pub(super) struct BeforeTruncation {
    reason: TruncationReason,
    start: Offset,
    end: Offset,
    high_watermark: Offset,
}

impl Shard {
    /// Captures the log's offsets; `None` if the response cannot remove a record.
    pub(super) fn before_truncation(
        &self,
        partition: PartitionId,
        reply: &FetchReply,
    ) -> Option<BeforeTruncation> {
        let reason = match reply {
            FetchReply::Fetched(ReplicaFetched::Diverging { .. }) => TruncationReason::Diverged,
            FetchReply::OutOfRange { .. } => TruncationReason::BehindLogStart,
            FetchReply::Fetched(ReplicaFetched::Data { .. }) | FetchReply::Refused => return None,
        };
        let entry = self.partitions.get(&partition)?;
        let (start, end) = (entry.log.log_start(), entry.log.log_end());
        (start < end).then(|| BeforeTruncation {
            reason,
            start,
            end,
            high_watermark: entry.core.high_watermark(),
        })
    }

    /// Reports a truncation, if there was one.
    pub(super) fn report_truncation(&self, partition: PartitionId, before: &BeforeTruncation) {
        let Some(entry) = self.partitions.get(&partition) else {
            return;
        };
        let new_end = entry.log.log_end();
        if (entry.log.log_start(), new_end) == (before.start, before.end) {
            return;
        }
        self.parts.mailbox.events.push(ReplicaEvent::Truncated {
            partition,
            reason: before.reason,
            old_end: before.end,
            new_end,
            committed_records: before.high_watermark.since(new_end.max(before.start)),
        });
    }

    /// Reports an offline replica, once.
    pub(super) fn report_offline(&mut self, partition: PartitionId) {
        if let Some(entry) = self.partitions.get_mut(&partition)
            && !std::mem::replace(&mut entry.is_offline_reported, true)
        {
            let status = entry.core.status(&*entry.log);
            self.parts.mailbox.events.push(ReplicaEvent::Offline {
                partition,
                is_corrupt: status.corrupt,
                error: status.offline_reason.unwrap_or_default(),
            });
        }
    }
}
