//! Lists the members of a consumer group, on any node.

use rivven_consumer_groups::{ClientInfo, GroupId, InstanceId, MemberId, MemberState, Partitions};
use rivven_core_types::{PartitionId, RpcError, RpcKind};
use serde::{Deserialize, Serialize};

use super::{Client, ClientError, group, routing};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method};

/// Maximum size of the members in a response, in bytes.
const MAX_BYTES: usize = 6 << 20;
/// Maximum length of a client's id, in characters.
const MAX_CLIENT_ID_CHARS: usize = 255;
/// A `CLIENT_GROUP` whose message names a group.
pub(crate) const MEMBERS: Method<GroupId, Members> =
    Method::new(RpcKind::CLIENT_GROUP, Codec::META, RESPONSE);
const RESPONSE: Codec<Members> = Codec {
    encode: |members| {
        let too_large = |_| RpcError::Refused("the group is too large; ask a voter".to_owned());
        (Codec::body::<MAX_BYTES>().encode)(members).map_err(too_large)
    },
    ..Codec::body::<MAX_BYTES>()
};

/// A member of a consumer group, in the result of [`Client::group_members`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberDescription {
    /// The member's id.
    pub id: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client's host, and the first 255 characters of its id.
    pub client: ClientInfo,
    /// The partitions that the member owns. `None` if its assignment is not that of a consumer, as
    /// in a group of Kafka Connect.
    pub partitions: Option<Partitions>,
}

/// `None` if there is no such group.
type Members = Option<Vec<MemberDescription>>;

impl Client {
    /// The members of a group, or `None` if there is no such group. A voter replicates the groups,
    /// and returns what it has applied. Any other node asks the group coordinator once.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if the coordinator does not respond.
    pub async fn group_members(&self, group: &str) -> Result<Members, ClientError> {
        let Ok(group) = GroupId::new(group) else {
            return Ok(None);
        };
        let (node, voters) = (&self.node, self.node.raft_status().voters);
        let ask = async {
            if voters.iter().any(|v| v.name == node.config().node.name) {
                let members = applied(node.clone(), group).await;
                return members.map_err(|error| error.to_string());
            }
            let coordinator = group::find_coordinator(node).await;
            let coordinator = coordinator.ok_or("no group coordinator is elected")?;
            let rpc = node.context().rpc();
            let members = MEMBERS
                .call(&*rpc, &coordinator, &group, self.timeout)
                .await;
            members.map_err(|error| routing::describe(&coordinator, &error))
        };
        let late = |_| Err("the group coordinator did not respond in time".to_owned());
        let members = tokio::time::timeout(self.timeout, ask).await;
        (members.unwrap_or_else(late)).map_err(|reason| ClientError::Unavailable { reason })
    }
}

/// Runs on a thread that may block, because it takes time in proportion to the group's partitions.
pub(super) async fn applied(node: ClusterCoordinator, id: GroupId) -> Result<Members, RpcError> {
    let work = tokio::task::spawn_blocking(move || {
        let (state, catalog) = (node.groups().applied_state(), node.groups().catalog());
        let Some(group) = state.group(&id) else {
            return of_share_group(&node, &id);
        };
        let mut members = Vec::new();
        if let Some(classic) = group.classic() {
            let is_consumer = classic.protocol_type() == "consumer";
            members.extend(classic.members().map(|m| MemberDescription {
                id: m.id.clone(),
                instance: m.instance.clone(),
                client: shortened(&m.client),
                partitions: m.partitions(&catalog).filter(|_| is_consumer),
            }));
        }
        for m in group.consumer().into_iter().flat_map(|g| g.members()) {
            let revoking = (m.revoking.iter()).filter(|_| m.state == MemberState::Unrevoked);
            members.push(MemberDescription {
                id: m.id.clone(),
                instance: m.instance.clone(),
                client: shortened(&m.client),
                partitions: Some(m.assigned.iter().chain(revoking).copied().collect()),
            });
        }
        Some(members)
    });
    work.await.map_err(|_| RpcError::Shutdown)
}

fn of_share_group(node: &ClusterCoordinator, id: &GroupId) -> Members {
    let state = node.share_groups().applied_state();
    let group = state.group(id.as_str())?;
    let members = group.members().filter_map(|m| {
        let topics = group
            .assignment(m, node.share_groups().catalog())
            .into_iter();
        let partitions =
            topics.flat_map(|(topic, all)| all.map(move |i| PartitionId::new(topic, i)));
        Some(MemberDescription {
            id: MemberId::new(&m.id).ok()?,
            instance: None,
            client: shortened(&ClientInfo {
                id: m.client_id.clone(),
                host: m.client_host.clone(),
            }),
            partitions: Some(partitions.collect()),
        })
    });
    Some(members.collect())
}

fn shortened(client: &ClientInfo) -> ClientInfo {
    ClientInfo {
        id: client.id.chars().take(MAX_CLIENT_ID_CHARS).collect(),
        host: client.host.clone(),
    }
}
