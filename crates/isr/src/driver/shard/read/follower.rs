//! The leader's handling of follower fetches. Its replication quota (KIP-73) throttles a replica
//! that is catching up, but not once the high watermark waits for that replica.

use bytes::Bytes;
use rivven_core_types::{BrokerId, MonoTime, Offset, PartitionId};

use super::deferred::DeferredReads;
use super::read_ahead::ReadAhead;
use crate::core::pipelined::FetchAhead;
use crate::core::{FetchPosition, ReplicaFetch, ReplicaFetched};
use crate::driver::api::Fetched;
use crate::driver::command::{ReplicaRead, ReplicaResponse};
use crate::driver::fetch::session::{self, ReportedPosition};
use crate::driver::fetcher::sizing::first_partition_bytes;
use crate::driver::shard::replicas::Replicas;
use crate::error::ReplicationError;

/// Records the follower's positions, and reads the records that it lacks.
pub(crate) fn fetch(
    replicas: &mut Replicas,
    deferred: &mut DeferredReads,
    read_ahead: &mut ReadAhead,
    read: ReplicaRead,
) {
    let mut responses = Vec::with_capacity(read.entries.len());
    let mut left = read.max_bytes;
    let now = replicas.context().now();
    let is_paused = read.session.as_ref().is_some_and(|s| s.is_paused());
    for reported in read.entries {
        let entry = reported.entry;
        let partition = entry.partition;
        let offset = reported.next().position.fetch_offset;
        let mut max_bytes = read.partition_max_bytes.min(left);
        let throttled = max_bytes > 0 && is_throttled(replicas, partition, read.broker, now);
        if throttled {
            let quota = replicas.context().throttles.leader.of(partition);
            // A follower with records in transit asks far more often than the others, and must not take their turns.
            let granted = if reported.ahead.is_some() {
                quota.spare(now)
            } else {
                quota.available(now)
            };
            max_bytes = max_bytes.min(granted);
        }
        let cached = replicas.tails().read(partition, offset, max_bytes);
        let is_cold = max_bytes > 0
            && cached.is_empty()
            && read.session.as_ref().is_some_and(|session| {
                read_ahead.for_follower(replicas, session, partition, offset, max_bytes)
            });
        if is_cold || !cached.is_empty() {
            // Read no records from the log, but still record the follower's progress.
            max_bytes = 0;
        }
        let fetch = ReplicaFetch {
            broker: read.broker,
            node_epoch: read.node_epoch,
            session_epoch: reported.session_epoch,
            position: entry.position,
            max_bytes,
        };
        let response = respond(replicas, &reported, &fetch, cached);
        let mut sent_nothing = false;
        let mut committed = entry.high_watermark;
        if let Ok(ReplicaFetched::Data { high_watermark, .. }) = &response.result {
            let bytes = response.record_bytes();
            committed = entry.position.fetch_offset.min(*high_watermark);
            left = left.saturating_sub(bytes);
            sent_nothing = bytes == 0 && !is_cold;
            if throttled {
                replicas
                    .context()
                    .throttles
                    .leader
                    .of(partition)
                    .spend(now, bytes);
            }
        }
        if let Some(session) = &read.session
            && let Some(replica) = replicas.logs_mut().get_mut(partition)
        {
            session::watch(&mut replica.watchers, session);
            let has_unsent = sent_nothing && offset < replica.log.log_end();
            if committed > entry.high_watermark
                && replicas.readers().are_at(partition, read.broker, now)
            {
                session.include_next(partition);
            }
            if has_unsent && !throttled {
                // The response is full, so the records go into the next one.
                session.queue_remainder(partition);
            } else if has_unsent && reported.ahead.is_none() {
                let quotas = &replicas.context().throttles.leader;
                if deferred.push(quotas, partition, session) {
                    quotas.of(partition).count_wait();
                }
            }
        }
        if is_paused && response.result.is_ok() {
            let _open = replicas.drive(partition, |core, log, view, now, out| {
                core.follower_is_paused(now, read.broker, view, log, out);
            });
        }
        resume_if_awaited(replicas, deferred, partition, read.broker, now);
        responses.push(response);
    }
    let _gone = read.reply.send(responses);
}

/// Passes a fetch to the replica's state machine. If the logs match and it reads no records, the
/// response carries `cached`, the batches from the leader's cache of uncommitted writes.
fn respond(
    replicas: &mut Replicas,
    reported: &ReportedPosition,
    fetch: &ReplicaFetch,
    cached: Vec<Bytes>,
) -> ReplicaResponse {
    let entry = reported.entry;
    let result = replicas.drive(entry.partition, |core, log, view, now, out| {
        let Some(ahead) = reported.ahead else {
            return core.serve_follower(now, (fetch, entry.horizon), view, log, out);
        };
        let ahead = FetchAhead {
            fetch,
            horizon: entry.horizon,
            sent_end: ahead.fetch_offset,
        };
        core.serve_ahead(now, &ahead, view, log, out)
    });
    let mut result = result.flatten();
    let records = match &mut result {
        Ok(ReplicaFetched::Data { bytes, .. }) if bytes.is_empty() => cached,
        Ok(ReplicaFetched::Data { bytes, .. }) => vec![std::mem::take(bytes)],
        Ok(ReplicaFetched::Diverging { .. }) | Err(_) => Vec::new(),
    };
    ReplicaResponse {
        begins_at: reported.next(),
        entry,
        result,
        records,
    }
}

/// Handles a follower's fetch that is a direct call instead of an RPC, on a leader without a
/// controller.
pub(crate) fn local_fetch(
    replicas: &mut Replicas,
    deferred: &mut DeferredReads,
    partition: PartitionId,
    broker: BrokerId,
    offset: Offset,
) -> Result<Fetched, ReplicationError> {
    let max_bytes = first_partition_bytes(&replicas.context().config);
    let replica = replicas.logs_mut().get_mut(partition);
    let is_standalone_replica = replica.is_some_and(|replica| {
        let core = &mut replica.core;
        core.add_standalone_replica(broker) || core.standalone && core.record().is_replica(broker)
    });
    if is_standalone_replica {
        replicas.add_local_follower(broker);
    }
    let response = replicas.drive(partition, |core, log, view, now, out| {
        // The caller guarantees that the replica's log matches, so use the leader's own epochs and
        // tombstone horizon.
        let position = FetchPosition {
            fetch_offset: offset,
            durable_end: offset,
            ..core.fetch_position(log)
        };
        let node_epoch = core.node_epoch_of(broker, view)?;
        let fetch = ReplicaFetch {
            broker,
            node_epoch,
            session_epoch: core.next_session_epoch(broker),
            position,
            max_bytes,
        };
        match core.serve_follower(now, (&fetch, log.tombstone_horizon()), view, log, out)? {
            ReplicaFetched::Data {
                high_watermark,
                log_start,
                bytes,
            } => Ok(Fetched {
                high_watermark,
                log_start,
                preferred_read_replica: None,
                bytes,
                has_more: false,
            }),
            ReplicaFetched::Diverging { .. } => Err(ReplicationError::OffsetOutOfRange {
                requested: offset,
                log_start: log.log_start(),
                log_end: log.log_end(),
            }),
        }
    });
    let now = replicas.context().now();
    resume_if_awaited(replicas, deferred, partition, broker, now);
    response.flatten()
}

/// Resumes a read that waits for the leader's quota if the high watermark now waits for that
/// follower, because the follower is proposed for the ISR or has caught up.
fn resume_if_awaited(
    replicas: &Replicas,
    deferred: &mut DeferredReads,
    partition: PartitionId,
    broker: BrokerId,
    now: MonoTime,
) {
    if deferred.has(partition, broker) && !is_throttled(replicas, partition, broker, now) {
        deferred.release(partition, broker);
    }
}

/// Whether the records sent to a follower count against the leader's quota.
fn is_throttled(
    replicas: &Replicas,
    partition: PartitionId,
    broker: BrokerId,
    now: MonoTime,
) -> bool {
    replicas.context().throttles.leader.of(partition).is_set()
        && replicas
            .logs()
            .get(partition)
            .is_some_and(|r| r.core.is_catching_up(broker, now, &*r.log))
}
