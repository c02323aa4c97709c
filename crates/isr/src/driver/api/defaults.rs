//! Default implementations of the interfaces in [`super::ReplicationPorts`].

use rivven_core_types::{
    AlterPartitionOutcome, AlterPartitionProposal, BoxFuture, IoExecutor, NodeName, PeerRpc,
    RpcError, RpcRequest, RpcResponse,
};

use super::{ControllerError, PartitionController};

/// Runs tasks on the tokio runtime in which it was created. It suits shards, and logs that never
/// block (in-memory or simulated). Tasks that wait for a real disk need their own threads.
#[derive(Debug, Clone)]
pub struct TokioExecutor {
    handle: tokio::runtime::Handle,
}

impl TokioExecutor {
    /// An executor on the current runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime context.
    pub fn current() -> Self {
        Self {
            handle: tokio::runtime::Handle::current(),
        }
    }
}

impl IoExecutor for TokioExecutor {
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) {
        // The task is detached, and ends when its queue closes.
        drop(self.handle.spawn(task));
    }
}

/// Runs each task on an operating-system thread of its own, where it may block.
pub(crate) struct ThreadExecutor;

impl IoExecutor for ThreadExecutor {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) {
        let run = move || match tokio::runtime::Builder::new_current_thread().build() {
            Ok(runtime) => runtime.block_on(task),
            Err(error) => tracing::error!(%error, "cannot build the runtime of an I/O thread"),
        };
        // A task that cannot run is dropped, which its owner sees as a closed queue.
        if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(run) {
            tracing::error!(name, %error, "cannot start an I/O thread");
        }
    }
}

/// A network without peers: every call fails.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoPeers;

impl PeerRpc for NoPeers {
    fn call(
        &self,
        peer: &NodeName,
        _request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let peer = peer.clone();
        Box::pin(async move { Err(RpcError::UnknownPeer { peer }) })
    }
}

/// Stands in for a missing controller: every proposal fails and stays pending.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoController;

impl PartitionController for NoController {
    fn alter_partitions(
        &self,
        _proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>> {
        Box::pin(async {
            Err(ControllerError {
                reason: "this manager runs without a cluster".to_owned(),
            })
        })
    }
}
