//! A leader's response that would truncate committed records. The follower either refuses it, or
//! first hands those records to the log store, so that an operator can still read them.

use rivven_core_types::{LeaderEpoch, LogError, Offset, PartitionId, UnixMillis};

use super::replicas::Replicas;
use crate::core::conflict::Precaution;
use crate::core::{FetchPosition, FetchReply};

/// Maximum bytes copied for one response. The leader repeats the response until the copy is
/// complete, and the shard serves its other partitions in between.
const STEP_BYTES: usize = if cfg!(test) { 1 } else { 16 << 20 };

/// The progress of copying a log's tail.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TailCopy {
    /// The leader epoch and the offset for which the copy was begun.
    cause: (LeaderEpoch, Offset),
    began: UnixMillis,
    next: Offset,
}

/// What to do with a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Handle it. `is_kept` says whether the store has a copy of records that it removes.
    Handle { is_kept: bool },
    /// Ignore it, and fetch again.
    Ignore,
}

pub(super) fn check(
    replicas: &mut Replicas,
    partition: PartitionId,
    asked: &FetchPosition,
    reply: &FetchReply,
) -> Verdict {
    let precaution = replicas.logs().get(partition).and_then(|replica| {
        let elections = || replicas.context().controller.unclean_elections(partition);
        replica
            .core
            .precaution((asked, reply), elections, &*replica.log)
    });
    let Some(precaution) = precaution else {
        return Verdict::Handle { is_kept: false };
    };
    if let Precaution::Copy(from) = precaution {
        match copy_step(replicas, partition, (asked.leader_epoch, from)) {
            Ok(Some(is_kept)) => return Verdict::Handle { is_kept },
            Ok(None) | Err(LogError::NoDescriptor(_)) => {}
            // The unclean election has accepted the loss of these records, and the replica must be
            // able to catch up, so truncate without a copy.
            Err(error) => {
                tracing::error!(%partition, %error, "cannot keep a copy of truncated records");
                return Verdict::Handle { is_kept: false };
            }
        }
    }
    // Driving the replica also makes it fetch again.
    let _open = replicas.drive(partition, |core, log, _view, _now, _out| match precaution {
        Precaution::Hold(from) => core.hold(from, log),
        Precaution::Offer(at) => core.make_offer(at),
        Precaution::Copy(_) => {}
    });
    Verdict::Ignore
}

/// Copies the next part of the tail. Once nothing is left, returns whether the store has kept it.
pub(super) fn copy_step(
    replicas: &mut Replicas,
    partition: PartitionId,
    cause: (LeaderEpoch, Offset),
) -> Result<Option<bool>, LogError> {
    let context = replicas.context();
    let (store, now) = (context.logs.clone(), context.clock.wall());
    let Some(replica) = replicas.logs_mut().get_mut(partition) else {
        return Ok(Some(false));
    };
    let begun = replica.tail_copy.as_deref().copied();
    let mut copy = begun
        .filter(|copy| copy.cause == cause)
        .unwrap_or(TailCopy {
            cause,
            began: now,
            next: cause.1,
        });
    let (from, end) = (
        copy.next.max(replica.log.log_start()),
        replica.log.log_end(),
    );
    let slice = replica.log.read(from, end, STEP_BYTES)?;
    let is_kept = store.keep_truncated(partition, copy.began, from, &slice.bytes)?;
    copy.next = slice.next;
    let has_more = is_kept && from < slice.next && slice.next < end;
    replica.tail_copy = has_more.then(|| Box::new(copy));
    Ok((!has_more).then_some(is_kept))
}
