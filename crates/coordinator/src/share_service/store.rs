//! Routes a partition leader's requests to the coordinator of share groups, on this node or
//! another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BoxFuture, Lane, NodeName, PeerRpc, RpcKind};
use rivven_metadata::MetadataLevel;
use rivven_raft_store::RaftHandle;
use rivven_share_groups::{ShareCoordinator, ShareError, ShareStore};

use crate::groups::GroupService;
use crate::groups::state_machine::SharedState;
use crate::peers::{Codec, Method, replaced};
use crate::raft::state_watch::StateWatch;

/// The metadata level from which every node can apply and store share groups.
const LEVEL: MetadataLevel = MetadataLevel::NINTH;
const RPC_DEADLINE: Duration = Duration::from_secs(6);
/// Its lane runs on the data runtime, like both ends of the call.
pub(super) const SHARE_GROUPS: Method<Bytes, Bytes> =
    Method::new(RpcKind::SHARE_GROUPS, Codec::RAW, Codec::RAW).on(Lane::Bulk);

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
            let call = SHARE_GROUPS.call(&*self.rpc, &peer, &body, RPC_DEADLINE);
            tokio::select! {
                biased;
                response = call => response.map_err(|error| {
                    tracing::debug!(%peer, %error, "a request for share groups has failed");
                    ShareError::Unavailable
                }),
                () = replaced(&peer, || self.locate()) => Err(ShareError::Unavailable),
            }
        })
    }
}
