//! Makes a log the mirror of its own former mirror.

use rivven_core_types::{Bytes, Offset, PartitionId, UnixMillis};

use crate::partition::agreement::Agreement;
use crate::partition::batches;
use crate::partition::checkpoint::{Checkpoint, Doubt, Halt, Sighting};
use crate::ports::source::{EpochQuery, Fetch};
use crate::ports::{MirrorError, Ports, answer};
use crate::survey::Standing;

/// The first checkpoint of a log whose source was its mirror, and was promoted at the time `at` with
/// this `cut_over` offset.
///
/// Stop all other writes to the log, store the checkpoint, and list the topic in
/// [`crate::Sink::mirrors`]. The link then sets aside the records that the source lacks, and copies
/// only what is new.
pub fn reversed_checkpoint(cut_over: Offset, at: UnixMillis) -> Result<Bytes, MirrorError> {
    let checkpoint = Checkpoint {
        fresh: Some(Sighting { at, end: cut_over }),
        halt: Some(Halt::Reversed(cut_over)),
        ..Checkpoint::default()
    };
    checkpoint.encode()
}

/// Like [`reversed_checkpoint`], for a log that has lost records since. It is set aside whole, and copied again.
pub fn recopied_checkpoint(cut_over: Offset, at: UnixMillis) -> Result<Bytes, MirrorError> {
    let checkpoint = Checkpoint {
        fresh: Some(Sighting { at, end: cut_over }),
        halt: Some(Halt::Reversed(Offset::ZERO)),
        ..Checkpoint::default()
    };
    checkpoint.encode()
}

/// Adds the source's history to the `first` checkpoint of a log whose own promotion is called off. `promoted` is its
/// checkpoint at that promotion. The link can then find a loss at the source without comparing records.
pub fn reopened_checkpoint(first: &[u8], promoted: &[u8]) -> Result<Bytes, MirrorError> {
    let mut checkpoint = Checkpoint::decode(first)?;
    let promoted = Checkpoint::decode(promoted).unwrap_or_default();
    checkpoint.epochs = promoted.epochs;
    checkpoint.doubt = promoted.doubt;
    checkpoint.encode()
}

/// Whether the log with this checkpoint may still have records that a reversal is to set aside.
pub fn has_stray_records(checkpoint: &[u8]) -> bool {
    let halt = Checkpoint::decode(checkpoint)
        .ok()
        .and_then(|stored| stored.halt);
    matches!(halt, Some(Halt::Reversed(_) | Halt::Stray(_)))
}

/// Whether the log with this checkpoint is truncated only because it lacks its beginning. Its source has
/// all its records, so a sink need not keep them.
pub fn is_all_at_source(checkpoint: &[u8]) -> bool {
    Checkpoint::decode(checkpoint).is_ok_and(|stored| stored.halt == Some(Halt::LacksStart))
}

/// Compares the last batch below the cut-over, because either side may have lost records since.
/// Returns the checkpoint with which to go on. Unless the batches are equal, a compacted log is copied again,
/// and any other stops.
pub(crate) async fn settle(
    ports: &Ports,
    partition: PartitionId,
    standing: &Standing,
    cut_over: Offset,
    is_compacted: bool,
) -> Result<Checkpoint, MirrorError> {
    let Standing { log, source, .. } = standing;
    let mut shared = cut_over.min(log.end).min(source.end);
    let mut checkpoint = Checkpoint {
        fresh: standing.checkpoint.fresh.filter(|_| shared == cut_over),
        ..Checkpoint::default()
    };
    if shared <= source.start {
        checkpoint.floor = shared;
    } else if shared <= log.start {
        shared = Offset::ZERO;
    } else {
        let offset = Offset::new(shared.get() - 1).map_err(MirrorError::new)?;
        let fetch = Fetch {
            partition,
            leader_epoch: source.leader_epoch,
            offset,
        };
        let theirs = answer(&mut ports.source.fetch(vec![fetch], 1).await, partition)?;
        let ours = ports.sink.read(partition, offset, 1).await?;
        let first = |bytes| {
            let first = batches::split(bytes, offset)?.into_iter().next();
            first.ok_or_else(|| MirrorError::new("the last shared record is not committed yet"))
        };
        let (theirs, ours) = (first(theirs.batches)?, first(ours.batches)?);
        if ours.is_same(&theirs) && ours.end == shared && ours.batch.record_count() > 0 {
            checkpoint.note_epoch(theirs.epoch, theirs.base..theirs.end);
            // The former mirror may have missed a deletion before it was promoted. The topic may have been
            // compacted only then.
            let earlier = standing.checkpoint.doubt;
            if is_compacted || earlier.is_some() {
                checkpoint.doubt = Some(Doubt {
                    until: shared,
                    was_late: earlier.is_some_and(|doubt| doubt.was_late),
                });
            }
        } else if !is_compacted
            || ours.batch.header().is_dense() && theirs.contradicts(ours.batch.header())
        {
            // The operator has agreed only to give up the records from the cut-over on.
            checkpoint.halt = Some(Halt::Diverged(Offset::ZERO));
            return Ok(checkpoint);
        } else {
            shared = Offset::ZERO;
        }
    }
    // Moved groups keep their places in a log that is copied again, so the same records must come back.
    if shared == Offset::ZERO
        && let Some(promotion) = checkpoint.fresh
        && has_lost(ports, partition, standing, promotion.end).await?
    {
        checkpoint.halt = Some(Halt::Diverged(Offset::ZERO));
        return Ok(checkpoint);
    }
    checkpoint.halt = (shared < log.end).then_some(Halt::Stray(shared));
    Ok(checkpoint)
}

/// Whether the source's epochs show that it has lost records below `end`.
async fn has_lost(
    ports: &Ports,
    partition: PartitionId,
    standing: &Standing,
    end: Offset,
) -> Result<bool, MirrorError> {
    if standing.checkpoint.epochs.is_empty() {
        return Ok(false);
    }
    let mut agreement = Agreement::new(&standing.checkpoint, end);
    while let Some(epoch) = agreement.question() {
        let query = EpochQuery {
            partition,
            leader_epoch: standing.source.leader_epoch,
            epoch,
        };
        agreement.take(answer(
            &mut ports.source.epoch_ends(vec![query]).await,
            partition,
        )?);
    }
    Ok(agreement.verdict().is_some())
}
