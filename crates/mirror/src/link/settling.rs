//! Finds a cut whose open transactions the source's cleaner may have settled before they were copied.
//!
//! A cleaner clears the transactional bit of committed batches, and need not leave a hole. A failover could then not
//! abort those batches, although their transaction was open at the cut.

use rivven_core_types::PartitionId;

use super::view::View;
use crate::partition::batches;
use crate::ports::cut::{Cut, CutPoint};
use crate::ports::source::{Fetch, Source};
use crate::ports::{MirrorError, answer};

/// One batch of each log is enough, but a fetch cannot ask for that.
const BYTES_PER_LOG: usize = 16 << 10;
const MAX_BYTES: usize = 4 << 20;

/// Call it once the copy has all records of the cut. A cleaner works upwards, so it has settled none of these
/// transactions if the first batch of the oldest one is unchanged.
pub(super) async fn is_settled(
    source: &dyn Source,
    cut: &Cut,
    view: &View,
) -> Result<bool, MirrorError> {
    let probe = |(id, point): (&PartitionId, &CutPoint)| {
        let standing = view.sound(*id)?;
        let is_at_risk = point.stable < point.end && view.compacted.contains(&id.topic);
        is_at_risk.then_some(Fetch {
            partition: *id,
            leader_epoch: standing.source.leader_epoch,
            offset: point.stable,
        })
    };
    let mut unanswered = Vec::from_iter(cut.logs.iter().filter_map(probe));
    while !unanswered.is_empty() {
        let asked = std::mem::take(&mut unanswered);
        let max_bytes = asked.len().saturating_mul(BYTES_PER_LOG).min(MAX_BYTES);
        let mut answers = source.fetch(asked.clone(), max_bytes).await;
        for fetch in &asked {
            let fetched = answer(&mut answers, fetch.partition)?;
            match batches::split(fetched.batches, fetch.offset)?.first() {
                Some(first)
                    if first.base == fetch.offset && first.batch.header().is_transactional() => {}
                Some(_) => return Ok(true),
                None => unanswered.push(*fetch),
            }
        }
        // A fetch brings at least one batch, unless the cleaner has removed them all.
        if unanswered.len() == asked.len() {
            return Ok(true);
        }
    }
    Ok(false)
}
