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
    ///
    /// When it returns, the node's background tasks have ended and its files, locks and ports are
    /// released, even if handles to it remain.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        inner.lifecycle.start_leaving();
        let context = &inner.context;
        context.rafts.hand_over_secondaries(context.name()).await;
        self.wait_for_controlled_shutdown().await;
        inner.generations.exchange_at_shutdown().await;
        inner.detector.leave().await;
        let _is_saved = context.incidents.save().await;
        self.abandon().await;
    }

    /// Stops without notifying peers or transferring leaderships, and releases the node's
    /// resources as [`Self::shutdown`] does. Use it when the node has lost its network and disk.
    pub async fn abandon(&self) {
        let inner = &self.inner;
        inner.lifecycle.stop().await;
        // Pending group requests are refused, which sends their clients to the next group
        // coordinator. Its timers for the members' sessions are already running.
        inner.groups.resign();
        inner.replicas.stop().await;
        inner.raft_stores.shutdown().await;
        inner.detector.shutdown().await;
        inner.context.network.rpc.shutdown().await;
        inner.held.release().await;
        inner.lifecycle.mark_released();
    }

    async fn wait_for_controlled_shutdown(&self) {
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
            tracing::warn!("the controller has not moved the leaderships; stopping anyway");
        }
        tokio::time::sleep(CLIENT_GRACE).await;
    }
}
