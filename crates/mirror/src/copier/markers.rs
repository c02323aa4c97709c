//! The reads that decide how a copy's open transactions end, before it crosses a hole of the source's log.

use rivven_core_types::{LeaderEpoch, Offset, PartitionId, RecordBatch};

use crate::partition::batches::is_stand_in;
use crate::partition::copy::{PartitionCopy, Step};
use crate::partition::transactions::{OpenTransactions, is_hole};
use crate::ports::sink::unreadable;
use crate::ports::{MirrorError, Ports, answer};
use crate::verification::reader::Reader;

/// Gives `step` the markers that the source may have dropped, or turns it into a halt.
pub(super) async fn complete(
    ports: &Ports,
    id: PartitionId,
    copy: &mut PartitionCopy,
    step: Step,
) -> Result<Step, MirrorError> {
    let Some(append) = &step.append else {
        return Ok(step);
    };
    let first = append.batches.first();
    let Some(end) = first.and_then(|batch| batch.header().base()) else {
        return Ok(step);
    };
    // If the source has overtaken the copy, the sink deletes all records, with their transactions.
    let known = copy.open.take();
    if end < append.start {
        return Ok(step);
    }
    let epoch = copy.leader_epoch();
    let mut open = match known {
        Some(open) => open,
        None if copy.has_doubt() || append.batches.iter().any(is_hole) => {
            read_open(ports, id, epoch, end).await?
        }
        None => return Ok(step),
    };
    let has_crossed_hole = open.in_doubt().is_some();
    open.look_ahead(&append.batches);
    let mut source_end = Offset::ZERO;
    if let Some(in_doubt) = open.in_doubt() {
        if ends_with_inferred_hole(&append.batches) {
            // The source has nothing more to send, so an empty read would prove nothing.
            return copy.halt_as_stale();
        }
        let start = in_doubt.start.max(append.start);
        if has_crossed_hole {
            let [mut theirs, _] = Reader::of_both(ports, id, epoch, start, false);
            while let Some(located) = theirs.next_below(end).await? {
                open.note_missed(&located)?;
            }
        }
        let [mut theirs, _] = Reader::of_both(ports, id, epoch, start, false);
        while let Some(rest) = open.in_doubt()
            && let Some(survivor) = theirs.next_below(rest.end).await?
        {
            open.note_survivor(&survivor);
        }
        open.abort_the_rest();
        source_end = theirs.end;
    }
    copy.end_transactions(open, step, source_end)
}

fn ends_with_inferred_hole(batches: &[RecordBatch]) -> bool {
    let last = batches.last().map(RecordBatch::header);
    last.is_some_and(|last| last.is_gap() && last.epoch().is_none())
}

/// Reads the copy from its last stable offset up to its `end`.
async fn read_open(
    ports: &Ports,
    id: PartitionId,
    epoch: LeaderEpoch,
    end: Offset,
) -> Result<OpenTransactions, MirrorError> {
    let log = answer(&mut ports.sink.logs(vec![id]).await, id)?;
    let mut next = log.stable.max(log.start);
    let [_, mut ours] = Reader::of_both(ports, id, epoch, next, false);
    let mut open = OpenTransactions::default();
    loop {
        let located = match ours.next_below(end).await {
            Err(error) if error == unreadable() => return Ok(open),
            read => read?,
        };
        // An earlier append may have ended between a hole and the stand-in that was to follow it.
        if next < located.as_ref().map_or(end, |it| it.base) {
            open.note_hole();
        }
        let Some(located) = located else {
            return Ok(open);
        };
        if is_stand_in(located.batch.header()) {
            // It may have filled a whole hole.
            open.note_hole();
        }
        open.note(located.batch.header());
        next = located.end;
    }
}
