//! The single reads with which a copier settles a question about one partition.

use std::time::Duration;

use rivven_core_types::{Offset, PartitionId};

use crate::partition::batches;
use crate::partition::copy::PartitionCopy;
use crate::ports::sink::unreadable;
use crate::ports::source::Fetch;
use crate::ports::{MirrorError, Ports, answer};
use crate::survey::Standing;

/// Gives a copy its last batch, to compare with the source's. The epochs may not describe that batch:
/// a sink can lose an uncommitted append, store a later checkpoint, and then elect a replica that has it.
pub(super) async fn with_last_batch(
    ports: &Ports,
    id: PartitionId,
    mut copy: PartitionCopy,
) -> Result<PartitionCopy, MirrorError> {
    if let Some(offset) = copy.last_shared() {
        match ports.sink.read(id, offset, 1).await {
            Ok(ours) if ours.batches.is_empty() => {
                return Err(MirrorError::new(
                    "its last records are not yet on enough replicas",
                ));
            }
            Ok(ours) => copy.confirm_from(offset, ours.batches),
            Err(error) if error == unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(copy)
}

/// Whether the source has no records from the offset of `fetch` up to `end`. A fetch of one partition
/// always brings a batch if there is one, while a larger one may have no room for it.
pub(super) async fn is_hole(ports: &Ports, fetch: Fetch, end: Offset) -> bool {
    let last = Offset::new(end.get() - 1).unwrap_or_default();
    for offset in [fetch.offset, last] {
        let mut answers = ports.source.fetch(vec![Fetch { offset, ..fetch }], 1).await;
        let is_empty = answer(&mut answers, fetch.partition)
            .is_ok_and(|fetched| fetched.batches.is_empty() && end <= fetched.end);
        if !is_empty {
            return false;
        }
    }
    true
}

/// Whether the records that a copy lacks at its beginning have expired. Each cluster deletes whole segments,
/// so a log that has had a retention of its own often begins a little later than its source.
pub(super) async fn has_expired(
    ports: &Ports,
    partition: PartitionId,
    standing: &Standing,
    retention: Option<Duration>,
) -> Result<bool, MirrorError> {
    let Some(retention) = retention else {
        return Ok(false);
    };
    let last = standing.log.start.min(standing.source.end).get() - 1;
    let fetch = Fetch {
        partition,
        leader_epoch: standing.source.leader_epoch,
        offset: Offset::new(last).map_err(MirrorError::new)?,
    };
    let fetched = answer(&mut ports.source.fetch(vec![fetch], 1).await, partition)?;
    let batches = batches::split(fetched.batches, fetch.offset)?;
    let first = batches.first();
    let first =
        first.ok_or_else(|| MirrorError::new("the source has not sent its first records"))?;
    let written_at = first.batch.header().max_timestamp;
    let age = u64::try_from(ports.clock.wall().0.saturating_sub(written_at));
    Ok(written_at >= 0 && age.is_ok_and(|age| Duration::from_millis(age) > retention))
}
