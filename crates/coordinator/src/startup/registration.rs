//! A broker's first registration after a start. It reports the replicas that have lost records.

use std::collections::BTreeSet;

use rivven_core_types::PartitionId;
use rivven_isr::LocalBroker;

use super::after_lost_quorum;
use crate::broker::inventory::DiskInventory;
use crate::broker::logs::NodeLogs;
use crate::broker::partition_events::Topic;
use crate::broker::session::BrokerSession;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::node::Inner;

pub(super) async fn register(
    inner: &Inner,
    session: &BrokerSession,
    inventory: &DiskInventory,
    logs: &NodeLogs,
) -> Result<LocalBroker, CoordinatorError> {
    let is_stale = inner.generations.wait_until_checked().await;
    after_lost_quorum::fence_non_members(inner).await;
    let mut unclean: BTreeSet<PartitionId> = inventory.unclean.iter().copied().collect();
    let state = inner.context.state.current();
    let own = state.broker_by_name(inner.context.name());
    if is_stale && let Some(own) = own {
        unclean.extend(state.partitions_of(own.id).map(|partition| partition.id));
    }
    let rolled_back = own.map(|own| inventory.rolled_back(own.id, &state));
    let rolled_back = rolled_back.unwrap_or_default();
    let is_restored = is_stale || !rolled_back.is_empty();
    if let Some(first) = rolled_back.first() {
        tracing::error!(
            logs = rolled_back.len(), topic = %Topic(&state, first), partition = first.index.get(),
            "logs lack committed records: they were deleted or replaced by an older copy; reporting their records as lost"
        );
    }
    unclean.extend(rolled_back);
    let mut unclean: Vec<PartitionId> = unclean.into_iter().collect();
    let mut local = session.register(&unclean).await;
    // No replica of this broker is elected leader before the broker's first heartbeat, so it can
    // still register again to report deleted logs.
    let missing = inventory.missing(local.id, &inner.context.state.current());
    if !missing.is_empty() {
        tracing::error!(
            logs = missing.len(),
            "logs that this broker should hold are gone"
        );
        unclean.extend(missing);
        local = session.register(&unclean).await;
    }
    if is_restored {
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
