//! Finds topics and partition leaders, calls peers, and paces retries.

use std::time::Duration;

use rivven_core_types::{Lane, LeaderEpoch, NodeName, PartitionId, RpcError, TopicName};
use rivven_metadata::{ClusterState, TopicRecord};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Client, ClientError};
use crate::backoff::Backoff;
use crate::node::ClusterCoordinator;
use crate::peers::Method;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// Added to the time that a peer may wait, so that its response arrives before the call times out.
pub(super) const NETWORK_SLACK: Duration = Duration::from_secs(5);
/// The cause of a timeout during the first attempt.
pub(super) const NO_RESPONSE: &str = "no response yet";

/// The deadline of one call, and the state of its retries.
#[derive(Debug, Clone)]
pub(super) struct Deadline {
    pub(super) at: Instant,
    timeout: Duration,
    backoff: Backoff,
    /// Why the last attempt failed.
    pub(super) cause: String,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        Self {
            at: Instant::now() + timeout,
            timeout,
            backoff: BACKOFF,
            cause: NO_RESPONSE.to_owned(),
        }
    }

    pub(super) fn left(&self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }

    pub(super) fn expired(&self, operation: String) -> ClientError {
        ClientError::Timeout {
            operation,
            timeout: self.timeout,
            cause: self.cause.clone(),
        }
    }

    /// Pauses before the next attempt. Fails if the deadline passes first.
    pub(super) async fn retry(
        &mut self,
        cause: String,
        operation: impl FnOnce() -> String,
    ) -> Result<(), ClientError> {
        self.cause = cause;
        sleep_until(self.at.min(Instant::now() + self.backoff.next_pause())).await;
        if self.left().is_zero() {
            return Err(self.expired(operation()));
        }
        Ok(())
    }
}

/// The leader of a partition, according to this node's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) name: NodeName,
    pub(super) epoch: LeaderEpoch,
}

/// The cause of a failure when [`Leader::of`] finds no leader.
pub(super) const NO_LEADER: &str = "the partition has no leader";

impl Leader {
    pub(super) fn of(state: &ClusterState, partition: PartitionId) -> Option<Self> {
        let record = state.partition(&partition)?;
        Some(Self {
            name: state.broker(record.leader?)?.info.name.clone(),
            epoch: record.leader_epoch,
        })
    }
}

impl Client {
    /// Looks up a topic that must have the given partition. This node's metadata may lag, so it
    /// reports a missing topic or partition only after catching up with the controller.
    pub(super) async fn topic(
        &self,
        name: &TopicName,
        partition: u32,
        deadline: &Deadline,
    ) -> Result<TopicRecord, ClientError> {
        let (mut deadline, mut is_current) = (deadline.clone(), false);
        loop {
            self.check_running()?;
            let topic = name.clone();
            match self.node.cluster_state().topic(name) {
                Some(found) if partition < found.partitions => return Ok(found.clone()),
                Some(found) if is_current => {
                    return Err(ClientError::UnknownPartition {
                        topic,
                        partition,
                        partitions: found.partitions,
                    });
                }
                None if is_current => return Err(ClientError::UnknownTopic { topic }),
                _ => is_current = self.catch_up(&deadline).await,
            }
            if !is_current {
                let cause = "this node cannot reach the controller".to_owned();
                let operation = || format!("look up topic {name}");
                deadline.retry(cause, operation).await?;
            }
        }
    }

    /// Waits until this node has applied all committed metadata. Returns whether it has.
    pub(super) async fn catch_up(&self, deadline: &Deadline) -> bool {
        let caught_up = timeout_at(deadline.at, self.node.catch_up_metadata());
        caught_up.await.unwrap_or(false)
    }
}

/// Runs `attempt` until it finishes, the partition's leader changes, or the node stops. A leader
/// that has crashed may never respond, so the client must not wait for the attempt to time out.
pub(super) async fn while_leader<T>(
    node: &ClusterCoordinator,
    (partition, leader): (PartitionId, &Leader),
    attempt: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let replaced = async {
        let mut states = node.watch_cluster_state();
        while Leader::of(&node.cluster_state(), partition).as_ref() == Some(leader) {
            if states.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        outcome = attempt => outcome,
        () = replaced => Err(format!("{} is no longer the leader", leader.name)),
        () = node.lifecycle().stopped() => Err(ClientError::Shutdown.to_string()),
    }
}

/// Sends a request over the connection for record traffic (`Lane::Bulk`). The peer may take up to
/// `wait` to respond. Returns the response, or the cause of a failure. Every failure is retriable.
pub(super) async fn call<Q, A>(
    node: &ClusterCoordinator,
    peer: &NodeName,
    method: Method<Q, A>,
    request: Q,
    wait: Duration,
) -> Result<A, String> {
    let rpc = &*node.context().network.rpc;
    let call = method
        .on(Lane::Bulk)
        .call(rpc, peer, &request, wait + NETWORK_SLACK);
    call.await.map_err(|error| describe(peer, &error))
}

/// Describes a failed call. `UnknownKind` (the peer has no handler for the request) is retried like
/// other errors, because a node that is still starting returns it too, and because leaders move
/// during a rolling upgrade.
pub(super) fn describe(peer: &NodeName, error: &RpcError) -> String {
    match error {
        RpcError::UnknownKind { kind } => format!(
            "{peer} does not serve in-process clients ({}): it runs an older version and must be \
             upgraded, or it is still starting",
            kind.name()
        ),
        RpcError::Malformed(_) => format!("{peer} may run an older version: {error}"),
        error => format!("{peer}: {error}"),
    }
}
