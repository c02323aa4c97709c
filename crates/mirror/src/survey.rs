//! Reads the state of partitions on both sides, and compares their histories.

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, PartitionId};

use crate::completeness::Shortfall;
use crate::partition::agreement::Agreement;
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::ports::sink::LocalLog;
use crate::ports::source::{Bounds, EpochQuery};
use crate::ports::{Answers, Offsets, Ports, answer};

/// One partition on both sides.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) log: LocalLog,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) source: Bounds,
    agreement: Agreement,
    /// A promoted log has a retention of its own.
    has_ended: bool,
}

impl Standing {
    /// Why the copy must not go on, whether or not that is stored yet.
    pub(crate) fn halt(&self) -> Option<Halt> {
        let lacks_start = || {
            let lacking = Shortfall::of_copy(&self.log, &self.checkpoint, &self.source);
            (!self.has_ended && !lacking.before.is_empty()).then_some(Halt::LacksStart)
        };
        let stored = self.checkpoint.halt;
        stored
            .or_else(|| self.agreement.verdict())
            .or_else(lacks_start)
    }

    fn query(&self, partition: PartitionId) -> Option<EpochQuery> {
        let (leader_epoch, epoch) = (self.source.leader_epoch, self.agreement.question()?);
        (self.checkpoint.halt.is_none()).then_some(EpochQuery {
            partition,
            leader_epoch,
            epoch,
        })
    }
}

/// Returns an answer for each partition. It changes nothing. A log counts only up to its offset in
/// `cut_over`, because later records are no copies.
pub(crate) async fn survey(
    ports: &Ports,
    partitions: Vec<PartitionId>,
    cut_over: &Offsets,
) -> Answers<Standing> {
    if partitions.is_empty() {
        return BTreeMap::new();
    }
    let mut logs = ports.sink.logs(partitions.clone()).await;
    let mut bounds = ports.source.bounds(partitions.clone()).await;
    let mut standing = |id| {
        let (log, source) = (answer(&mut logs, id)?, answer(&mut bounds, id)?);
        let checkpoint = Checkpoint::of(&log)?;
        let agreement = Agreement::new(&checkpoint, *cut_over.get(&id).unwrap_or(&log.end));
        Ok(Standing {
            log,
            checkpoint,
            source,
            agreement,
            has_ended: cut_over.contains_key(&id),
        })
    };
    let mut all: Answers<Standing> = partitions.iter().map(|id| (*id, standing(*id))).gather();
    loop {
        let queries: Vec<EpochQuery> = all
            .iter()
            .filter_map(|(id, standing)| standing.as_ref().ok()?.query(*id))
            .collect();
        if queries.is_empty() {
            return all;
        }
        let mut ends = ports.source.epoch_ends(queries).await;
        for (id, entry) in &mut all {
            if let Ok(standing) = entry
                && standing.query(*id).is_some()
            {
                match answer(&mut ends, *id) {
                    Ok(end) => standing.agreement.take(end),
                    Err(error) => *entry = Err(error),
                }
            }
        }
    }
}
