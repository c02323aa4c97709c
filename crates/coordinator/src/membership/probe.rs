//! SWIM's fallback probe: a call over the cluster transport, for members whose datagrams do not
//! arrive.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, Lane, NodeName, PeerRpc, Reply, RpcKind};
use rivven_swim::{Destination, StreamProbe};

use crate::peers::{Codec, Method};

/// The response is the boot id.
const PROBE: Method<(), u64> =
    Method::new(RpcKind::MEMBER_PROBE, Codec::EMPTY, Codec::META).on(Lane::Control);

/// Probes members over the connection for Raft messages and heartbeats (`Lane::Control`).
pub(crate) struct MemberProbe {
    pub(crate) rpc: Arc<dyn PeerRpc>,
    /// The timeout of a probe, which is SWIM's ping timeout.
    pub(crate) deadline: Duration,
}

impl StreamProbe for MemberProbe {
    fn probe(&self, member: NodeName, boot_id: u64, _to: Destination) -> BoxFuture<'static, bool> {
        let response = PROBE.call(&*self.rpc, &member, &(), self.deadline);
        // The boot id changes at each restart. A response with another boot id says nothing about
        // the probed process.
        Box::pin(async move { response.await == Ok(boot_id) })
    }
}

/// Handles `MEMBER_PROBE`: responds with the boot id, which identifies this start of the process.
pub(crate) fn handle(boot_id: u64) -> Reply {
    PROBE.reply(&boot_id)
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{RpcError, RpcRequest, RpcResponse};

    use super::*;

    struct Responses(u64);

    impl PeerRpc for Responses {
        fn call(
            &self,
            _peer: &NodeName,
            request: RpcRequest,
        ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
            assert_eq!(request.kind, RpcKind::MEMBER_PROBE);
            let Reply::Now(reply) = handle(self.0) else {
                panic!("it is known at once");
            };
            Box::pin(std::future::ready(reply))
        }
    }

    #[tokio::test]
    async fn only_a_reply_with_the_probed_boot_id_counts() {
        let probe = MemberProbe {
            rpc: Arc::new(Responses(7)),
            deadline: Duration::from_millis(50),
        };
        let member = NodeName::new("node-2").unwrap();
        let to = Destination::from(std::net::SocketAddr::from(([127, 0, 0, 1], 1)));
        assert!(probe.probe(member.clone(), 7, to.clone()).await);
        assert!(!probe.probe(member, 8, to).await);
    }
}
