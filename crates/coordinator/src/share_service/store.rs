//! Routes a partition leader's requests to the coordinator of share groups, on this node or
//! another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BoxFuture, Lane, NodeName, PeerRpc, RpcKind, RpcRequest};
use rivven_metadata::MetadataLevel;
use rivven_raft_store::RaftHandle;
use rivven_share_groups::{ShareCoordinator, ShareError, ShareStore};
use tokio::time::sleep;

use crate::groups::GroupService;
use crate::groups::state_machine::SharedState;
use crate::raft::state_watch::StateWatch;

/// The metadata level from which every node can apply and store share groups.
const LEVEL: MetadataLevel = MetadataLevel::NINTH;
const RPC_DEADLINE: Duration = Duration::from_secs(6);
/// How often a request in flight checks whether its receiver was replaced. A crashed host never responds.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Store {
    pub(super) coordinator: ShareCoordinator,
    pub(super) groups: GroupService,
    pub(super) state: SharedState,
    pub(super) own_name: NodeName,
    pub(super) rpc: Arc<dyn PeerRpc>,
    pub(super) metadata: RaftHandle,
    pub(super) cluster: StateWatch,
}

impl Store {
    pub(super) fn is_enabled(&self) -> bool {
        let cluster = self.cluster.current();
        cluster.level() >= LEVEL || cluster.next_level() >= Some(LEVEL)
    }

    pub(super) async fn coordinator(&self) -> Result<&ShareCoordinator, ShareError> {
        self.groups
            .leading_term()
            .await
            .ok_or(ShareError::NotCoordinator)?;
        if self.cluster.current().level() < LEVEL {
            return Err(if self.is_enabled() {
                ShareError::Unavailable
            } else {
                ShareError::NotEnabled
            });
        }
        self.coordinator
            .set_state_limit(self.state.room_of_shares(), 0);
        Ok(&self.coordinator)
    }

    pub(super) async fn serve(&self, request: Bytes) -> Result<Bytes, ShareError> {
        self.coordinator().await?.call(request).await
    }

    async fn locate(&self) -> Option<NodeName> {
        self.groups
            .find_coordinator(&self.metadata.status(), &self.rpc)
            .await
    }
}

impl ShareStore for Store {
    fn call(&self, body: Bytes) -> BoxFuture<'_, Result<Bytes, ShareError>> {
        Box::pin(async move {
            let peer = self.locate().await.ok_or(ShareError::Unavailable)?;
            if peer == self.own_name {
                return self.serve(body).await;
            }
            let request = RpcRequest {
                kind: RpcKind::SHARE_GROUPS,
                // This lane runs on the data runtime, like both ends of the call.
                lane: Lane::Bulk,
                meta: Bytes::new(),
                body,
                deadline: RPC_DEADLINE,
            };
            let replaced = async {
                sleep(RECHECK_INTERVAL).await;
                while self.locate().await.as_ref() == Some(&peer) {
                    sleep(RECHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                response = self.rpc.call(&peer, request) => response.map(|r| r.body).map_err(|error| {
                    tracing::debug!(%peer, %error, "a request for share groups has failed");
                    ShareError::Unavailable
                }),
                () = replaced => Err(ShareError::Unavailable),
            }
        })
    }
}
