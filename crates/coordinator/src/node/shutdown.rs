//! Graceful and immediate shutdown of a node.

use std::time::Duration;

use super::ClusterCoordinator;

/// How long a graceful shutdown waits for the controller to move this broker's leaderships.
const CONTROLLED_SHUTDOWN_WAIT: Duration = Duration::from_secs(5);
/// How long a stopping broker keeps responding "not the leader" after its leaderships have moved.
/// That response costs a client a metadata refresh, whereas a broken connection costs up to 1.5
/// seconds.
const CLIENT_GRACE: Duration = Duration::from_millis(200);

impl ClusterCoordinator {
    /// Shuts down gracefully: transfers leaderships, leaves the SWIM cluster, flushes the logs and
    /// closes the stores. The waits are bounded, so a node that cannot reach a controller still
    /// stops.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        inner.lifecycle.start_leaving();
        self.hand_groups_over().await;
        self.wait_for_permission().await;
        inner.generations.exchange_at_shutdown().await;
        inner.detector.leave().await;
        self.abandon().await;
    }

    /// Stops without notifying peers or transferring leaderships, and releases the node's
    /// resources. Use it when the node has lost its network and disk.
    pub async fn abandon(&self) {
        let inner = &self.inner;
        inner.lifecycle.stop();
        // Redirects remaining requests to the next group coordinator, whose session timers already
        // run.
        inner.groups.resign();
        if let Some(replication) = inner.replicas.manager() {
            replication.shutdown().await;
        }
        inner.groups_node.lock().await.shutdown().await;
        inner.raft_node.lock().await.shutdown().await;
        inner.context.network.rpc.shutdown().await;
    }

    /// Makes another voter the group coordinator now, instead of after an election timeout.
    async fn hand_groups_over(&self) {
        let raft = &self.inner.context.groups_raft;
        if !raft.is_leader() {
            return;
        }
        let status = raft.status();
        let own = self.context().name();
        let Some(successor) = status.voters.iter().find(|v| v.name != *own) else {
            return;
        };
        if let Err(error) = raft.transfer_leadership(&successor.name).await {
            tracing::debug!(%error, "the group coordinator is not handed over");
        }
    }

    async fn wait_for_permission(&self) {
        let alone = self
            .cluster_state()
            .brokers()
            .filter(|b| b.is_active())
            .count()
            <= 1;
        if alone || self.session().local.is_none() {
            return;
        }
        let mut session = self.watch_session();
        let permitted = async {
            while !session.borrow_and_update().may_stop {
                if session.changed().await.is_err() {
                    return;
                }
            }
        };
        if tokio::time::timeout(CONTROLLED_SHUTDOWN_WAIT, permitted)
            .await
            .is_err()
        {
            tracing::warn!("no controller has taken the leaderships over; stopping all the same");
        }
        tokio::time::sleep(CLIENT_GRACE).await;
    }
}
