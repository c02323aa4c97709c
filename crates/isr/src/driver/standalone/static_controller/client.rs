//! A manager's connection to its [`StaticController`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rivven_core_types::{
    Address, AlterPartitionOutcome, AlterPartitionProposal, BoxFuture, BrokerId, Entropy,
    Gather as _, NodeName, Offset, OsEntropy, RpcKind,
};
use tokio::time::Instant;

use super::state::{LogEnd, State};
use super::{Action, NAME, Request, Response, StaticController, TIMEOUT};
use crate::core::ReplicaRole;
use crate::driver::api::setup_error::SetupError;
use crate::driver::api::{
    ControllerError, LocalBroker, LocalLog, MetadataUpdate, PartitionController,
};
use crate::driver::fetcher::is_warning_due;
use crate::driver::manager::ReplicationManager;
use crate::driver::manager::inner::Inner;
use crate::driver::manager::network::{self, Network};

/// How long the controller session lasts after a successful request was sent.
const SESSION: Duration = Duration::from_secs(10);
/// Pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A broker's id, node name and advertised address.
type Identity = (BrokerId, NodeName, Address);

#[derive(Clone)]
pub(crate) struct ControllerClient {
    broker: BrokerId,
    name: NodeName,
    address: Address,
    boot_id: u64,
    route: Route,
}

#[derive(Clone)]
enum Route {
    Local(StaticController),
    Remote(Arc<Network>, NodeName),
}

impl ControllerClient {
    fn new((broker, name, address): Identity, route: Route) -> Self {
        Self {
            broker,
            name,
            address,
            boot_id: OsEntropy.next_u64(),
            route,
        }
    }

    pub(crate) fn local(identity: Identity, controller: StaticController) -> Self {
        Self::new(identity, Route::Local(controller))
    }

    pub(crate) fn remote(
        identity: Identity,
        network: &Arc<Network>,
        address: &str,
    ) -> Result<Self, SetupError> {
        let (name, address) = (network::parse_name(NAME)?, network::parse_address(address)?);
        if let Some(endpoint) = network.endpoint() {
            endpoint.add_peer(name.clone(), address);
        }
        let route = Route::Remote(Arc::clone(network), name);
        Ok(Self::new(identity, route))
    }

    async fn call(&self, action: Action) -> Result<Response, String> {
        let request = Request {
            broker: self.broker,
            boot_id: self.boot_id,
            action,
        };
        match &self.route {
            Route::Local(controller) => {
                let response = controller.respond(self.name.clone(), request).await;
                response.map_err(|error| error.to_string())
            }
            Route::Remote(network, name) => {
                let response = network::call(network, name, RpcKind::REPLICA_CONTROL, &request);
                response.await.map_err(|error| error.to_string())
            }
        }
    }

    /// Registers the broker, applies the controller's state, and starts polling for changes.
    pub(crate) async fn join(
        self,
        manager: &ReplicationManager,
        logs: &[LocalLog],
    ) -> Result<(), SetupError> {
        // An empty log may be a wiped one, so it does not count as intact.
        let is_intact = |log: &&LocalLog| {
            log.failed.is_none() && log.cut_bytes == 0 && log.log_end > Offset::ZERO
        };
        let intact: BTreeSet<_> = logs.iter().filter(is_intact).map(|l| l.partition).gather();
        let deadline = Instant::now() + TIMEOUT;
        let mut state = State::default();
        loop {
            let register = Action::Register {
                address: self.address.clone(),
                intact: intact.clone(),
            };
            let sent = manager.inner.ports.clock.now();
            let response = self.call(register).await;
            let Err(reason) = self.apply(manager, response, &mut state).await else {
                manager.controller_contact(sent + SESSION);
                break;
            };
            if matches!(self.route, Route::Local(_)) {
                return Err(SetupError::Invalid(reason));
            }
            if Instant::now() >= deadline {
                let what = format!(
                    "the controller to register broker {}: {reason}",
                    self.broker
                );
                let waited = TIMEOUT;
                return Err(SetupError::TimedOut { what, waited });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let poll = self.poll(Arc::downgrade(&manager.inner), state);
        manager.inner.tasks.spawn(Box::pin(poll));
        Ok(())
    }

    /// Applies the controller's changes until the manager shuts down or is dropped.
    async fn poll(self, inner: Weak<Inner>, mut state: State) {
        let running = || {
            let inner = inner.upgrade()?;
            (!inner.closed.load(Ordering::Acquire)).then_some(ReplicationManager { inner })
        };
        let mut failures = 0;
        while let Some(manager) = running() {
            let poll = Action::Poll {
                applied: state.version,
                leaderless: leaderless_logs(&manager, &state).await,
            };
            let sent = manager.inner.ports.clock.now();
            drop(manager);
            let response = self.call(poll).await;
            let Some(manager) = running() else {
                return;
            };
            let Err(reason) = self.apply(&manager, response, &mut state).await else {
                manager.controller_contact(sent + SESSION);
                failures = 0;
                continue;
            };
            failures += 1;
            if is_warning_due(failures) {
                tracing::warn!(failures, %reason, "requests to the controller keep failing");
            }
            drop(manager);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Applies the difference between `applied` and the state in the response, if it has one.
    async fn apply(
        &self,
        manager: &ReplicationManager,
        response: Result<Response, String>,
        applied: &mut State,
    ) -> Result<(), String> {
        let Response::State(state) = response? else {
            return Ok(());
        };
        // If a newer process has registered with this broker id, this one must never use its node
        // epoch.
        let me = state.brokers.get(&self.broker);
        let Some(me) = me.filter(|me| me.boot_id == self.boot_id) else {
            return Err(format!(
                "another process registered as broker {}",
                self.broker
            ));
        };
        let mut brokers = BTreeMap::new();
        for (id, broker) in &state.brokers {
            brokers.insert(*id, (broker.name.clone(), broker.node_epoch));
            let is_new = *id != self.broker && applied.brokers.get(id) != Some(broker);
            if let Some(endpoint) = manager.inner.network.endpoint().filter(|_| is_new) {
                endpoint.add_peer(broker.name.clone(), broker.address.clone());
            }
        }
        let records = state.partitions.values();
        let changed = records.filter(|record| applied.partitions.get(&record.id) != Some(record));
        let update = MetadataUpdate {
            local: LocalBroker {
                id: self.broker,
                node_epoch: me.node_epoch,
            },
            brokers,
            ineligible: BTreeSet::new(),
            changed: changed.cloned().map(Arc::new).collect(),
            log_configs: BTreeMap::new(),
            removed: Vec::new(),
        };
        manager.apply(update).await.map_err(|e| e.to_string())?;
        *applied = state;
        Ok(())
    }
}

/// The log ends of the partitions without a leader. An offline log is omitted: it may hold the only
/// copy of committed records, so the controller must not choose a leader without it.
async fn leaderless_logs(manager: &ReplicationManager, state: &State) -> Vec<LogEnd> {
    let mut logs = Vec::new();
    for record in state.partitions.values().filter(|r| r.leader.is_none()) {
        let status = manager.current_status(record.id).await;
        let idle = status.filter(|status| status.role == ReplicaRole::Idle);
        logs.extend(idle.map(|status| LogEnd {
            partition: record.id,
            partition_epoch: status.partition_epoch,
            last_epoch: status.last_epoch,
            end: status.log_end,
        }));
    }
    logs
}

impl PartitionController for ControllerClient {
    fn alter_partitions(
        &self,
        proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>> {
        let client = self.clone();
        Box::pin(async move {
            match client.call(Action::Alter(proposals)).await {
                Ok(Response::Altered(outcomes)) => Ok(outcomes),
                // Proposals without an outcome are sent again.
                Ok(Response::State(_) | Response::Unchanged) => Ok(Vec::new()),
                Err(reason) => Err(ControllerError { reason }),
            }
        })
    }
}
