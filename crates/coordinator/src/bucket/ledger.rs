//! Keeps the [`Ledger`] in the metadata. That needs no bucket.

use rivven_core_types::{BoxFuture, Bytes};
use rivven_metadata::{BucketCommand, ClusterState, MetadataLevel};
use rivven_tiered_log::ledger::Ledger;
use rivven_tiered_log::schedule::Time;

use super::shared::{RETRY_PAUSE, Result, Shared, commit, current, failed, is_upgraded};
use crate::ClusterCoordinator;
use crate::sync::lock;

/// How often a change is tried while others come first.
const ATTEMPTS: usize = 4;

pub(super) fn read(state: &ClusterState) -> Result<Ledger> {
    let bytes = state.bucket().ledger().ok_or_else(|| {
        failed("the cluster is starting, or a node runs a version without buckets")
    })?;
    Ok(Ledger::decode(bytes)?)
}

pub(super) fn time(node: &ClusterCoordinator, ledger: &Ledger) -> Time {
    lock(&Shared::of(node).stopwatch).read(ledger, node.now(), node.ports().clock.wall())
}

fn encode(ledger: &Ledger, state: &ClusterState) -> Result<Bytes> {
    if is_upgraded(state) {
        Ok(ledger.encode()?)
    } else {
        Ok(ledger.encode_first_version()?)
    }
}

async fn save(node: &ClusterCoordinator, ledger: &Ledger, state: &ClusterState) -> Result<()> {
    let command = BucketCommand::Save {
        as_of: state.applied(),
        ledger: encode(ledger, state)?,
        holds_logs: ledger.running().is_some(),
    };
    commit(node, command).await
}

/// Returns once the cluster has a ledger.
pub(super) async fn create(node: ClusterCoordinator) {
    let mut states = node.watch_cluster_state();
    loop {
        // A node that replays its log passes through the time before the ledger.
        let Ok(state) = current(&node).await else {
            continue;
        };
        let ledger = read(&state).ok();
        if ledger.as_ref().is_none_or(Ledger::is_new) {
            Shared::of(&node).is_founder.get_or_init(|| ());
        }
        if state.bucket().ledger().is_some() {
            return;
        }
        if state.level() >= MetadataLevel::THIRTEENTH {
            let _the_next_round_sees_it = save(&node, &Ledger::default(), &state).await;
        }
        drop(state);
        drop(tokio::time::timeout(RETRY_PAUSE, states.changed()).await);
    }
}

/// Changes the ledger, and returns it. If a response is lost, `change` meets its own result.
pub(super) fn update<'a>(
    node: &'a ClusterCoordinator,
    change: &'a mut (dyn FnMut(&mut Ledger, Time) -> Result<()> + Send),
) -> BoxFuture<'a, Result<Ledger>> {
    Box::pin(async move {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let state = current(node).await?;
            let mut ledger = read(&state)?;
            let now = time(node, &ledger);
            let before = encode(&ledger, &state)?;
            change(&mut ledger, now)?;
            let needs_time = is_upgraded(&state) && ledger.needs_time(now);
            if encode(&ledger, &state)? == before && !needs_time {
                return Ok(ledger);
            }
            ledger.note_time(now);
            let saved = save(node, &ledger, &state).await;
            if saved.is_ok() || attempts.next().is_none() {
                // The stopwatch goes on from the stored time as soon as it sees that.
                time(node, &read(&node.cluster_state())?);
                return saved.map(|()| ledger);
            }
        }
    })
}

/// Makes a change that cannot be refused.
pub(super) async fn apply(
    node: &ClusterCoordinator,
    mut change: impl FnMut(&mut Ledger, Time) + Send,
) -> Result<Ledger> {
    let mut accepted = |ledger: &mut Ledger, now| {
        change(ledger, now);
        Ok(())
    };
    update(node, &mut accepted).await
}
