//! A broker's first registration after a start. It reports the replicas that have lost records.
//!
//! The field `rolled_back_log` makes a line of the log a notice of the node.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, PartitionId};
use rivven_isr::LocalBroker;
use rivven_metadata::ClusterState;

use super::after_lost_quorum;
use crate::broker::inventory::DiskInventory;
use crate::broker::logs::NodeLogs;
use crate::broker::partition_events::Topic;
use crate::broker::session::BrokerSession;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::node::Inner;

/// The replicas that a broker reports as having lost records.
struct Losses<'a> {
    inventory: &'a DiskInventory,
    /// Whether the whole data directory is an older copy.
    is_stale: bool,
    /// Whether any log is an older copy.
    is_rolled_back: bool,
    partitions: BTreeSet<PartitionId>,
}

impl Losses<'_> {
    /// Adds the replicas whose logs are, or may be, older copies.
    fn add_restored(&mut self, broker: BrokerId, state: &ClusterState) {
        if self.is_stale {
            let all = state.partitions_of(broker).map(|partition| partition.id);
            self.partitions.extend(all);
        }
        let [rolled_back, _] = self.inventory.rolled_back(broker, state);
        let suspect = self.inventory.suspect(&rolled_back, broker, state);
        if let Some(first) = rolled_back.first()
            && !std::mem::replace(&mut self.is_rolled_back, true)
        {
            tracing::error!(
                logs = rolled_back.len(), topic = %Topic(state, first), partition = first.index.get(),
                suspect_logs = suspect.len(), rolled_back_log = %first,
                "logs lack committed records: they were deleted or replaced by an older copy; reporting their records as lost"
            );
        }
        self.partitions.extend(rolled_back);
        self.partitions.extend(suspect);
    }

    fn list(&self) -> Vec<PartitionId> {
        self.partitions.iter().copied().collect()
    }
}

pub(super) async fn register(
    inner: &Inner,
    session: &BrokerSession,
    inventory: &DiskInventory,
    logs: &NodeLogs,
) -> Result<LocalBroker, CoordinatorError> {
    let is_stale = inner.generations.wait_until_checked().await;
    after_lost_quorum::fence_non_members(inner).await;
    let mut losses = Losses {
        inventory,
        is_stale,
        is_rolled_back: false,
        partitions: inventory.unclean.iter().copied().collect(),
    };
    let state = inner.context.state.current();
    if let Some(own) = state.broker_by_name(inner.context.name()) {
        losses.add_restored(own.id, &state);
    }
    let reported = losses.list();
    let mut local = session.register(&reported).await;
    // Only now is the metadata known to be current. No replica of this broker is elected leader
    // before the broker's first heartbeat, so it can still register again to report more.
    let state = inner.context.state.current();
    losses.add_restored(local.id, &state);
    let [_, harmless] = inventory.rolled_back(local.id, &state);
    if let Some(first) = harmless.first() {
        tracing::warn!(
            logs = harmless.len(), topic = %Topic(&state, first), partition = first.index.get(),
            rolled_back_log = %first,
            "logs lack committed records that they had; they are outside the ISR, and fetch them again"
        );
    }
    let missing = inventory.missing(local.id, &state);
    if let Some(first) = missing.first() {
        tracing::error!(
            logs = missing.len(), topic = %Topic(&state, first), partition = first.index.get(),
            rolled_back_log = %first,
            "logs that this broker should hold are gone"
        );
        losses.partitions.extend(missing);
    }
    if losses.partitions.len() > reported.len() {
        local = session.register(&losses.list()).await;
    }
    if is_stale || losses.is_rolled_back {
        inner.generations.finish_restore().await?;
    }
    // The controller now knows every log that has lost records, so the log store can clear its
    // on-disk records of those losses.
    let (logs, truncated) = (logs.clone(), inventory.unclean.clone());
    let acknowledge = move || {
        logs.store().remember_stored()?;
        let mut truncated = truncated.into_iter();
        Ok(truncated.try_for_each(|partition| logs.store().acknowledge_cut(partition))?)
    };
    blocking::outlast_shortage(&inner.context.ports.io, "rivven-recovery", acknowledge).await?;
    Ok(local)
}
