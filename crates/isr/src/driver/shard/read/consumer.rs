//! Consumer requests: fetches and offset lookups.

use rivven_core_types::{EpochEnd, LeaderEpoch, PartitionId, TimestampedOffset};

use crate::core::{ActiveProducer, OffsetRequest, ReadResult};
use crate::driver::command::ConsumerFetch;
use crate::driver::shard::replicas::Replicas;
use crate::error::ReplicationError;

/// Reads each partition of a fetch, and registers the fetch to be woken by the next commit.
pub(crate) fn fetch(replicas: &mut Replicas, fetch: ConsumerFetch) {
    let mut responses = Vec::with_capacity(fetch.partitions.len());
    let (mut left, mut may_exceed) = (fetch.max_bytes, fetch.may_exceed);
    // A log returns its first batch whatever the limit. Once that was too large, ask for its size.
    let mut checks_size = fetch.checks_size;
    let contact = replicas.context().has_contact();
    for (index, wanted) in fetch.partitions {
        let (partition, allowed) = (wanted.partition, wanted.max_bytes.min(left));
        let mut read = wanted;
        read.max_bytes = allowed.max(usize::from(may_exceed));
        let read = replicas.drive(partition, |core, log, view, _now, out| {
            if checks_size && allowed > 0 && log.batch_bytes(read.offset) > Some(allowed) {
                read.max_bytes = 0;
            }
            core.read_batches(&read, &fetch.options, contact, view, log, out)
        });
        let mut result = read.flatten();
        if let Ok(fetched) = &mut result {
            if fetched.record_bytes() > allowed && !may_exceed {
                fetched.withhold();
                checks_size = true;
            }
            if fetched.record_bytes() == 0 && fetched.has_more && allowed == left {
                // The response is nearly full, so do not search the other logs for a small batch.
                left = 0;
            }
            if fetched.record_bytes() > 0 {
                let meter = &replicas.context().mailbox.meter;
                meter.count(partition, 0, fetched.record_bytes() as u64);
            }
            left = left.saturating_sub(fetched.record_bytes());
            may_exceed &= fetched.record_bytes() == 0;
            if !fetch.options.rack_brokers.is_empty() {
                record_rack_read(replicas, partition, fetched);
            }
        }
        replicas.wait_for_commit(partition, &fetch.wake);
        responses.push((index, result));
    }
    let _gone = fetch.reply.send(responses);
}

/// Records a redirect to a follower, or counts the bytes that a follower has served (KIP-392).
fn record_rack_read(replicas: &mut Replicas, partition: PartitionId, fetched: &ReadResult) {
    if let Some(follower) = fetched.preferred_read_replica {
        replicas.redirected(partition, follower);
    } else if let Some(replica) = replicas.logs().get(partition)
        && replica.core.follows().is_some()
        && fetched.record_bytes() > 0
    {
        let bytes = u64::try_from(fetched.record_bytes()).unwrap_or(u64::MAX);
        crate::metrics::FOLLOWER_READ_BYTES.get().increment(bytes);
    }
}

pub(crate) fn list_offset(
    replicas: &mut Replicas,
    partition: PartitionId,
    request: OffsetRequest,
) -> Result<Option<TimestampedOffset>, ReplicationError> {
    let contact = replicas.context().has_contact();
    replicas.drive(partition, |core, log, _view, _now, out| {
        core.find_offset(request, contact, log, out)
    })?
}

pub(crate) fn epoch_end(
    replicas: &mut Replicas,
    partition: PartitionId,
    requested: LeaderEpoch,
    epoch: Option<LeaderEpoch>,
) -> Result<Option<EpochEnd>, ReplicationError> {
    replicas.drive(partition, |core, log, _view, _now, _out| {
        core.epoch_end(requested, epoch, log)
    })?
}

pub(crate) fn producers(
    replicas: &mut Replicas,
    partition: PartitionId,
) -> Result<Vec<ActiveProducer>, ReplicationError> {
    replicas.drive(partition, |core, log, _view, _now, _out| {
        if core.follows().is_none() {
            let _leads = core.check_leader(None)?;
        }
        Ok(core.active_producers(log))
    })?
}
