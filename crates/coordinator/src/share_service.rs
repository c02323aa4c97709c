//! Runs share groups in a node: their coordinator on the leader of Raft group 1, and their windows on
//! the partitions' leaders.

mod checks;
mod guard;
mod ports;
mod reminders;
mod store;

use std::sync::{Arc, Mutex};

use rivven_consumer_groups::GroupError;
use rivven_core_types::{RaftGroupId, Reply, RpcError, RpcRequest, Term, Unpoisoned as _};
use rivven_raft_store::offline::times_forced;
use rivven_share_groups::{
    ShareCatalog, ShareCoordinator, ShareError, ShareLeader, ShareSession, ShareState,
};

use crate::broker::replicas::Replicas;
use crate::context::NodeContext;
use crate::groups::state_machine::SharedState;
use crate::groups::{GroupService, Role};
pub use guard::DeadLetterWrite;
use guard::Guard;
use ports::{Catalog, Logs};
use store::Store;

/// The share groups (KIP-932) of a node. Clones refer to the same service.
///
/// Members send heartbeats to the [group coordinator](crate::ClusterCoordinator::group_coordinator),
/// and open a session on the leader of each assigned partition.
#[derive(Clone)]
pub struct ShareService {
    store: Arc<Store>,
    leader: ShareLeader,
    catalog: Arc<Catalog>,
    guard: Arc<Mutex<Option<Arc<Guard>>>>,
}

impl std::fmt::Debug for ShareService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShareService").finish_non_exhaustive()
    }
}

/// Creates the coordinator, and lets it lead together with `groups`.
pub(crate) fn coordinator(
    context: &NodeContext,
    groups: &mut GroupService,
    state: &SharedState,
) -> ShareCoordinator {
    let coordinator = ShareCoordinator::new(
        Arc::new(context.rafts.get(RaftGroupId::GROUPS).clone()),
        RaftGroupId::GROUPS,
        state.shares.clone(),
        Arc::new(Catalog::new(context)),
        Arc::clone(&context.ports.clock),
    );
    groups.share_with(
        Arc::new(coordinator.clone()),
        Arc::clone(&state.other_bytes),
    );
    coordinator
}

impl Role for ShareCoordinator {
    fn lead(&self, term: Term) {
        Self::lead(self, times_forced(term));
    }

    fn resign(&self) {
        Self::resign(self);
    }

    fn is_leading(&self) -> bool {
        Self::is_leading(self)
    }
}

impl ShareService {
    pub(crate) fn new(
        context: &NodeContext,
        groups: &GroupService,
        coordinator: ShareCoordinator,
        state: SharedState,
        replicas: Arc<Replicas>,
    ) -> Self {
        let store = Arc::new(Store {
            coordinator,
            groups: groups.clone(),
            state,
            own_name: context.name().clone(),
            rpc: context.rpc(),
            metadata: context.rafts.metadata().clone(),
            cluster: context.state.clone(),
        });
        let catalog = Arc::new(Catalog::new(context));
        let logs = Arc::new(Logs {
            replicas,
            cluster: context.state.clone(),
        });
        let clock = Arc::clone(&context.ports.clock);
        let leader = ShareLeader::new(logs, store.clone(), catalog.clone(), clock);
        Self {
            store,
            leader,
            catalog,
            guard: Arc::default(),
        }
    }

    /// Has `guard` check each write of dead letters on this node, in place of any earlier guard.
    /// While it returns a reason to refuse them, their records stay unfinished. It must not block.
    pub fn guard_dead_letters(
        &self,
        guard: impl Fn(DeadLetterWrite<'_>) -> Result<(), String> + Send + Sync + 'static,
    ) {
        *self.guard.lock().unpoisoned() = Some(Arc::new(guard));
    }

    pub(crate) fn check_dead_letters(&self, write: DeadLetterWrite<'_>) -> Result<(), String> {
        let guard = self.guard.lock().unpoisoned().clone();
        guard.map_or(Ok(()), |guard| guard(write))
    }

    /// Runs until the caller aborts it.
    pub(crate) fn run(
        &self,
        dead_letters: Arc<dyn rivven_share_groups::DeadLetters>,
    ) -> impl Future<Output = ()> + use<> {
        let service = self.clone();
        let leader = self.leader.run_with(dead_letters);
        async move {
            let reminders = service.run_reminders();
            tokio::join!(service.store.coordinator.run(), leader, reminders);
        }
    }

    /// Handles `SHARE_GROUPS`.
    pub(crate) fn handle(&self, request: RpcRequest) -> Reply {
        let store = Arc::clone(&self.store);
        let is_reminder = reminders::handle(&self.leader, &request.body);
        store::SHARE_GROUPS.reply_later(async move {
            if is_reminder {
                return Ok(bytes::Bytes::new());
            }
            let body = store.serve(request.body).await;
            body.map_err(|error| RpcError::Refused(error.to_string()))
        })
    }

    /// Whether every node of the cluster supports share groups.
    pub fn is_enabled(&self) -> bool {
        self.store.is_enabled()
    }

    /// The coordinator, for one request, if this node runs it. Waits briefly during an election.
    pub async fn coordinator(&self) -> Result<&ShareCoordinator, ShareError> {
        self.store.coordinator().await
    }

    /// Opens a member's session for the partitions that this node leads.
    pub fn session(&self, group: &str) -> ShareSession {
        self.leader.session(group)
    }

    pub(crate) fn locked_records(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        self.leader.locked_records().into_iter()
    }

    /// The topics and the groups' configs in this node's metadata.
    pub fn catalog(&self) -> &dyn ShareCatalog {
        &*self.catalog
    }

    /// The latest state that this node has applied. It may be stale, and only voters have any.
    pub fn applied_state(&self) -> Arc<ShareState> {
        self.store.coordinator.state()
    }

    /// On the coordinator, returns the state with everything committed before this call.
    pub async fn read(&self) -> Result<Arc<ShareState>, ShareError> {
        self.store
            .groups
            .read()
            .await
            .map_err(|error| match error {
                GroupError::NotCoordinator => ShareError::NotCoordinator,
                _ => ShareError::Unavailable,
            })?;
        Ok(self.applied_state())
    }
}
