//! One Raft node, and peers whose responses the test scripts.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::test_util::{MemVfs, SeededEntropy};
use rivven_core_types::{
    BoxFuture, ClusterId, NodeName, PeerRpc, Proposer, RaftGroupId, RpcError, RpcRequest,
    RpcResponse, StateMachine, Vfs,
};
use rivven_metadata::{Command, CommandResult, MetadataStateMachine};
use rivven_raft_store::{
    Identity, InlineExecutor, NodeScope, RaftLimits, RaftNode, RaftNodeConfig, RaftNodeOptions,
    RuntimeHooks,
};

use crate::raft::state_watch::StateWatch;

/// Generous: the clock is paused.
const DEADLINE: Duration = Duration::from_secs(30);

/// The metadata group as one node sees it.
pub(crate) struct LoneNode {
    pub(crate) raft: RaftNode,
    pub(crate) state: StateWatch,
    /// Sets the latency of the node's disk.
    pub(crate) scope: NodeScope,
}

impl LoneNode {
    /// The controller of a cluster without other nodes.
    pub(crate) async fn controller() -> Self {
        let node = Self::start(true).await;
        let cluster_id = ClusterId::from_bytes([1; 16]);
        node.apply(&Command::FormCluster { cluster_id }).await;
        node
    }

    /// Not a member of the group.
    pub(crate) async fn outsider() -> Self {
        Self::start(false).await
    }

    async fn start(standalone: bool) -> Self {
        let state = StateWatch::default();
        let published = state.clone();
        let machine = MetadataStateMachine::new(Arc::new(move |state| published.publish(state)));
        let (raft, scope) = Self::raft(RaftGroupId::METADATA, standalone, Box::new(machine)).await;
        Self { raft, state, scope }
    }

    /// A node of any Raft group. Unless it is standalone, it waits for members for ever.
    pub(crate) async fn raft(
        group: RaftGroupId,
        standalone: bool,
        machine: Box<dyn StateMachine>,
    ) -> (RaftNode, NodeScope) {
        let vfs: Arc<dyn Vfs> = Arc::new(MemVfs::new());
        let entropy = Arc::new(SeededEntropy::new(1));
        let config = RaftNodeConfig {
            node_id: "node-1".to_owned(),
            data_dir: PathBuf::from("/data"),
            standalone,
            ..RaftNodeConfig::default()
        };
        let name = NodeName::new("node-1").unwrap();
        let identity = Identity::load_or_create(&vfs, &config.data_dir, &name, entropy.as_ref());
        let scope = NodeScope::new(1);
        let options = RaftNodeOptions {
            runtime: RuntimeHooks::Simulated(scope.clone()),
            vfs,
            entropy,
            io: Arc::new(InlineExecutor),
            group,
            limits: RaftLimits::default(),
            lease_reads: false,
        };
        let raft = RaftNode::open(
            config,
            identity.unwrap(),
            options,
            machine,
            peers(|_, _| Box::pin(pending())),
        );
        let mut raft = raft.await.unwrap();
        raft.start().await.unwrap();
        (raft, scope)
    }

    pub(crate) async fn apply(&self, command: &Command) {
        let bytes = command.encode().unwrap();
        let raft = self.raft.handle();
        let proposed = raft.propose(RaftGroupId::METADATA, bytes, DEADLINE).await;
        let result = CommandResult::decode(&proposed.unwrap().result).unwrap();
        assert!(!matches!(result, CommandResult::Rejected(_)), "{result:?}");
    }
}

type Response = BoxFuture<'static, Result<RpcResponse, RpcError>>;

/// Peers whose responses come from `respond`.
pub(crate) fn peers(
    respond: impl Fn(&NodeName, RpcRequest) -> Response + Send + Sync + 'static,
) -> Arc<dyn PeerRpc> {
    Arc::new(Peers(respond))
}

struct Peers<F>(F);

impl<F> PeerRpc for Peers<F>
where
    F: Fn(&NodeName, RpcRequest) -> Response + Send + Sync + 'static,
{
    fn call(&self, peer: &NodeName, request: RpcRequest) -> Response {
        self.0(peer, request)
    }
}
