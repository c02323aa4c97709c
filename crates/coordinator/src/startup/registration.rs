//! A broker's first registration after a start. It reports the replicas that have lost records.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, Gather as _, PartitionId};
use rivven_isr::LocalBroker;
use rivven_metadata::ClusterState;

use super::after_lost_quorum;
use crate::broker::inventory::DiskInventory;
use crate::broker::logs::NodeLogs;
use crate::broker::partition_events::Topic;
use crate::broker::session::BrokerSession;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::incidents::Incident;
use crate::node::Inner;

pub(super) async fn register(
    inner: &Inner,
    session: &BrokerSession,
    inventory: &DiskInventory,
    logs: &NodeLogs,
) -> Result<LocalBroker, CoordinatorError> {
    let is_stale = inner.generations.wait_until_checked().await;
    after_lost_quorum::fence_non_members(inner).await;
    let mut lossy: BTreeSet<PartitionId> = inventory.unclean.iter().copied().gather();
    let mut rolled_back = BTreeSet::new();
    let mut add_losses = |broker: BrokerId, state: &ClusterState| {
        if is_stale {
            lossy.extend(state.partitions_of(broker).map(|partition| partition.id));
        }
        rolled_back.extend(inventory.rolled_back(broker, state));
        lossy.extend(&rolled_back);
        lossy.extend(inventory.missing(broker, state));
        Vec::from_iter(lossy.iter().copied())
    };
    let state = inner.context.state.current();
    let reported = match state.broker_by_name(inner.context.name()) {
        Some(own) => add_losses(own.id, &state),
        None => inventory.unclean.clone(),
    };
    let mut local = session.register(&reported).await;
    // Only now is the metadata known to be current. No replica of this broker is elected leader
    // before the broker's first heartbeat, so it can still register again to report more.
    let state = inner.context.state.current();
    let all = add_losses(local.id, &state);
    if all.len() > reported.len() {
        local = session.register(&all).await;
    }
    // The operator knows that a new disk lacks all records, and that a restored one lacks those
    // since its backup. Damage from before the backup is news.
    let is_restored = inner.generations.restore().is_restored();
    let is_news = |id: &PartitionId| !is_restored || inventory.is_damaged(id);
    if !inventory.is_new() {
        let mut short: BTreeSet<_> = rolled_back.iter().copied().filter(is_news).gather();
        // A partition's only replica goes on with such a log, but may lack its last records too.
        short.extend(inventory.in_older_copy(local.id, &state));
        let mut missing = inventory.missing(local.id, &state);
        missing.retain(is_news);
        report_rollback(inner, &short, &missing).await;
    }
    if is_stale || !rolled_back.is_empty() {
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

/// Runs `work`, which needs a current registration, and returns that registration.
///
/// An attempt to register that was held up in the network can commit after a later one, and replace it. The
/// replicas then wait for ever, and no heartbeat is sent yet that would reveal it. So this registers again,
/// and repeats `work`.
pub(super) async fn keep_during<F: Future<Output = ()>>(
    inner: &Inner,
    session: &BrokerSession,
    mut local: LocalBroker,
    inventory: &DiskInventory,
    work: impl Fn() -> F,
) -> LocalBroker {
    loop {
        tokio::select! {
            biased;
            () = work() => return local,
            true = is_replaced(inner, local) => {}
        }
        tracing::warn!("a late request has replaced this registration; registering again");
        local = session.register(&inventory.unclean).await;
    }
}

/// Waits until the metadata has a later registration of this broker. Returns false if the node stops first.
async fn is_replaced(inner: &Inner, local: LocalBroker) -> bool {
    let mut states = inner.context.state.subscribe();
    let epoch = |state: &ClusterState| state.broker(local.id).map(|own| own.node_epoch);
    while epoch(&states.borrow_and_update()) <= Some(local.node_epoch) {
        if states.changed().await.is_err() {
            return false;
        }
    }
    true
}

async fn report_rollback(
    inner: &Inner,
    rolled_back: &BTreeSet<PartitionId>,
    missing: &[PartitionId],
) {
    let state = inner.context.state.current();
    if let Some(first) = rolled_back.first() {
        tracing::error!(
            logs = rolled_back.len(), topic = %Topic(&state, first), partition = first.index.get(),
            "logs lack committed records: they were deleted or replaced by an older copy; reporting their records as lost"
        );
    }
    if let Some(first) = missing.first() {
        tracing::error!(
            logs = missing.len(), topic = %Topic(&state, first), partition = first.index.get(),
            "logs that this broker should hold are gone"
        );
    }
    let all: BTreeSet<&PartitionId> = rolled_back.iter().chain(missing).gather();
    if let Some(first) = all.first() {
        let (partition, logs) = (**first, all.len());
        let incident = Incident::LogsRolledBack { partition, logs };
        inner.context.incidents.raise_durably(incident).await;
    }
}
