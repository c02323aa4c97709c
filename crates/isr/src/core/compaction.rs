//! What replication adds to log compaction (`docs/decisions/0020-log-compaction.md`).
//!
//! Each replica cleans its own log. A follower must not continue its log across a tombstone that
//! the leader has dropped, because it would keep the deleted value. Below a tombstone horizon, a
//! follower therefore copies only from a leader with the same horizon as its own. Otherwise it
//! empties its log, adopts the leader's horizon and starts again. Transaction markers are dropped
//! under the same horizon.
//!
//! A horizon never exceeds the high watermark. Such a follower thus lacks committed records, so it
//! is in neither the ISR nor the ELR, and the leader does not count its fetch as progress.

use std::ops::ControlFlow;

use rivven_core_types::{
    BatchHeader, CleaningRequest, CleanupConfig, EpochEnd, LeaderEpoch, LogError, LogSlice, Offset,
    ReplicaLog, UnixMillis,
};

use super::partition::{PartitionReplica, Role};
use super::types::ClusterView;

/// In a `Diverging` response, this epoch tells the follower to copy the log again. The response's
/// offset is then the leader's tombstone horizon.
pub(crate) const COPY_AGAIN: LeaderEpoch = LeaderEpoch::new(-2);

/// The horizon that a follower sends with its fetch position: its own while its log ends below it,
/// and otherwise 0.
#[cfg(any(test, feature = "tokio"))]
pub(crate) fn copy_horizon(log: &dyn ReplicaLog) -> Offset {
    Some(log.tombstone_horizon())
        .filter(|horizon| *horizon > log.log_end())
        .unwrap_or_default()
}

/// Returns the response for a follower at `offset` that may not continue its log.
pub(super) fn misses_tombstones(
    offset: Offset,
    theirs: Offset,
    log: &dyn ReplicaLog,
) -> Option<EpochEnd> {
    let ours = log.tombstone_horizon();
    (ours != theirs && offset < ours.max(theirs)).then_some(EpochEnd {
        epoch: COPY_AGAIN,
        end: ours,
    })
}

/// Whether a batch of a read from `from` certainly has a record at or after that offset. Lost offsets count too,
/// because a mirror must see them.
fn has_record(header: &BatchHeader, from: Offset) -> bool {
    header.is_dense() || header.is_lost() || header.record_count > 0 && header.base() >= Some(from)
}

/// Whether a read from `from` returned batches, but perhaps no record at or after that offset.
pub(super) fn lacks_record(bytes: &[u8], from: Offset) -> bool {
    let parse = |at: usize| BatchHeader::parse(bytes.get(at..)?).ok();
    let mut at = 0;
    let mut headers = std::iter::successors(parse(0), |header| {
        at += header.total_bytes;
        parse(at)
    });
    !bytes.is_empty() && !headers.any(|header| has_record(&header, from))
}

/// Reads for a consumer, so that the result has a record at or after `from` if there is one below
/// `limit`. Some clients advance only by records, and would repeat a fetch without one for ever.
pub(super) fn read_records(
    log: &dyn ReplicaLog,
    from: Offset,
    limit: Offset,
    max_bytes: usize,
) -> Result<LogSlice, LogError> {
    let slice = log.read(from, limit, max_bytes)?;
    let first = BatchHeader::parse(&slice.bytes).ok();
    let Some(first) = first.filter(|_| lacks_record(&slice.bytes, from)) else {
        return Ok(slice);
    };
    let mut next = None;
    log.scan(slice.next, &mut |header| {
        next = header.base().filter(|_| has_record(header, from));
        if next.is_some() || header.end_offset() >= Some(limit) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    let Some(next) = next.filter(|next| *next < limit) else {
        return Ok(slice);
    };
    let mut rest = log.read(next, limit, max_bytes.saturating_sub(slice.bytes.len()))?;
    if first.record_count > 0 {
        // Keep the first read's batches too. Only decompression could tell whether they have a
        // record at or after `from`.
        rest.bytes = [slice.bytes, rest.bytes].concat().into();
    }
    Ok(rest)
}

impl PartitionReplica {
    /// The limits within which this replica may clean its log, or `None` if it has no role.
    #[cfg_attr(
        not(any(test, feature = "tokio")),
        expect(dead_code, reason = "only the driver cleans")
    )]
    pub(crate) fn cleaning_request(
        &self,
        config: CleanupConfig,
        now: UnixMillis,
        view: &ClusterView,
        log: &dyn ReplicaLog,
    ) -> Option<CleaningRequest> {
        let mut end = self.last_stable_offset(log);
        if end < self.high_watermark {
            // Do not clean the last record below the last stable offset, even if it is aborted, so
            // that a `read_committed` consumer's read finds a record.
            end = Offset::new(end.get() - 1).unwrap_or(Offset::ZERO);
        }
        let mut request = CleaningRequest::new(config, now, end);
        match &self.role {
            _ if self.is_delayed() => return None,
            Role::Idle | Role::Offline(_) => return None,
            Role::Follower(_) => {}
            // The leader keeps a tombstone until every eligible follower has fetched it. Otherwise
            // a follower that is copying the log would have to restart again and again.
            Role::Leader(leader) => {
                for (broker, remote) in leader.remotes.iter() {
                    if !view.ineligible.contains(&broker) {
                        let end = remote.progress.map_or(Offset::ZERO, |p| p.log_end);
                        request.tombstone_limit = request.tombstone_limit.min(end);
                    }
                }
            }
        }
        request.producers = self.producers.needed_headers(self.high_watermark);
        let markers = self.producers.last_markers();
        request.last_markers = markers
            .filter(|(_, at)| *at < self.high_watermark)
            .collect();
        Some(request)
    }
}
