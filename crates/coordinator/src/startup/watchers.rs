//! Background jobs that find peers at new addresses, and that detect this node's removal, a data
//! directory that is an older copy or is gone, or a Raft store that has failed or diverged.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rivven_core_types::FencedState;
use rivven_raft_store::{RaftHandle, RaftState};

use crate::environment::anchored::AnchoredVfs;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::incidents::Incident;
use crate::node::jobs::stop_with;
use crate::node::{ClusterCoordinator, Inner};

/// How often the node checks that its data directory is still there.
const DATA_DIR_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the node when its data directory is deleted or replaced. It would otherwise go on
/// acknowledging records and voting, into files that no restart finds.
pub(super) async fn watch_data_dir(node: ClusterCoordinator, vfs: Arc<AnchoredVfs>) {
    let ports = node.ports();
    let path = loop {
        tokio::time::sleep(DATA_DIR_INTERVAL).await;
        let vfs = Arc::clone(&vfs);
        let check = move || vfs.lost().map(ToOwned::to_owned);
        if let Ok(Some(path)) = blocking::run(&ports.io, "rivven-identity", check).await {
            break path;
        }
    };
    stop_with(node, CoordinatorError::DataDirLost { path });
}

/// Finds peers whose addresses changed while this node was down.
pub(super) async fn rediscover_peers(node: ClusterCoordinator) {
    let inner = &node.inner;
    let is_in_session = || inner.session.borrow().is_active();
    inner.bootstrapper.rediscover_peers(is_in_session).await;
}

/// Reports a fatal error when an operator has removed this node. The node learns that from its own
/// metadata or, while it has no broker session, from its peers.
pub(super) async fn watch_removal(node: ClusterCoordinator) {
    let inner = &node.inner;
    let own = &inner.context.own;
    let mut states = inner.context.state.subscribe();
    let removed = async {
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let gone = state.broker_by_name(&own.name).is_some_and(|record| {
                record.incarnation == own.incarnation && record.state == FencedState::Removed
            });
            if gone || states.changed().await.is_err() {
                return gone;
            }
        }
    };
    let is_in_session = || inner.session.borrow().is_active();
    let error = tokio::select! {
        biased;
        gone = removed => {
            let (name, by) = (own.name.clone(), own.name.clone());
            if !gone {
                return;
            }
            inner.context.rafts.wait_until_released(own.raft_id).await;
            CoordinatorError::Removed { name, by }
        }
        error = inner.bootstrapper.watch_removal(is_in_session) => error,
    };
    inner.lifecycle.fail(error);
}

/// Compares generations with the voters. A generation is a counter on disk that reveals a restored
/// or cloned data directory. Reports a fatal error if the node must not run on its data directory.
pub(super) async fn watch_generations(inner: Arc<Inner>) {
    let members = || inner.bootstrapper.members_found();
    inner.generations.learn_voters(members).await;
    let exchange = async {
        let error = inner.generations.run(&inner.bootstrapper).await;
        inner.lifecycle.fail(error);
    };
    join(inner.generations.check_voters(), exchange).await;
}

pub(super) async fn watch_rafts(node: ClusterCoordinator) {
    let inner = &*node.inner;
    let watch = |raft| join(watch_raft(inner, raft), watch_histories(inner, raft));
    join_all(inner.context.rafts.iter().map(watch)).await;
}

/// Reports a permanently failed Raft store as a fatal error, so that the node stops and another can
/// take over.
async fn watch_raft(inner: &Inner, raft: &RaftHandle) {
    let mut status = raft.watch_status();
    let failed = status
        .wait_for(|status| status.state == RaftState::Failed)
        .await;
    if let Ok(status) = failed {
        let reason = status.failure.unwrap_or_else(|| "unknown".to_owned());
        let error = rivven_core_types::ProposeError::Unavailable { reason };
        inner.lifecycle.fail(error.into());
    }
}

/// Raises an incident for each member that has stopped because its history is not the group's.
async fn watch_histories(inner: &Inner, raft: &RaftHandle) {
    let (mut diverged, mut reported) = (raft.watch_diverged(), 0);
    loop {
        let names = diverged.borrow_and_update().clone();
        for node in names.iter().skip(reported).cloned() {
            let group = raft.group();
            (inner.context.incidents).raise(Incident::HistoryDiffers { node, group });
        }
        reported = names.len();
        if diverged.changed().await.is_err() {
            return;
        }
    }
}
