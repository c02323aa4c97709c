//! Group members that use the classic protocol: in a rebalance all members revoke their partitions
//! and rejoin, and the group leader assigns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_coordinator::consumer_groups::{
    ClassicHeartbeat, ClientInfo, Epoch, GroupError, GroupId, JoinRequest, Joined, LeaveRequest,
    Leaving, MemberId, Request, Response, SyncRequest,
};
use rivven_core_types::{PartitionId, TopicId, TopicName};

use super::group_client::{GroupClient, subscribed};
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;

/// Request timeouts. JoinGroup and SyncGroup take longer, because they wait for the slowest member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
const SESSION_MILLIS: u32 = 6_000;
const REBALANCE_MILLIS: u32 = 8_000;
/// The encoded size of a partition in an assignment: topic id and index.
const PARTITION_BYTES: usize = 20;

/// A member of a classic group.
pub(crate) struct ClassicConsumer {
    client: GroupClient,
    topics: Vec<TopicName>,
    id: Option<MemberId>,
    /// The generation of its current assignment; `None` while it has to join.
    generation: Option<Epoch>,
    owned: BTreeSet<PartitionId>,
    /// The number of partitions that it assigned, if it leads its generation.
    assigned: Option<usize>,
}

impl ClassicConsumer {
    pub(crate) fn new(
        ctx: Arc<RunContext>,
        group: GroupId,
        number: u64,
        topics: Vec<TopicName>,
    ) -> Self {
        Self {
            client: GroupClient::new(ctx, group, number),
            topics,
            id: None,
            generation: None,
            owned: BTreeSet::new(),
            assigned: None,
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        while self.client.ctx.violation().is_none() {
            self.client.pause(100, 700).await;
            if self.client.rng.below(50) == 0 && !self.client.ctx.is_draining() {
                self.leave().await;
            }
            let Some(node) = self.client.coordinator().await else {
                continue;
            };
            match (self.id.clone(), self.generation) {
                (Some(id), Some(_)) if self.has_missed_partitions() => {
                    self.client
                        .ctx
                        .log(format!("{id} has missed partitions, and joins again"));
                    self.revoke_all(&id);
                }
                (Some(id), Some(generation)) => {
                    self.heartbeat_and_commit(&node, id, generation).await
                }
                _ => self.join(&node).await,
            }
        }
    }

    /// Whether it made its assignment from outdated metadata. Only the group leader can notice that,
    /// and Kafka's clients then start a rebalance.
    fn has_missed_partitions(&self) -> bool {
        let known = || subscribed(&self.client.ctx, &self.topics).len();
        self.assigned.is_some_and(|assigned| assigned < known())
    }

    /// Leaves the group, or disappears without notice. A new member then takes its place.
    async fn leave(&mut self) {
        let Some(id) = self.id.take() else { return };
        self.revoke_all(&id);
        self.client.record_gone(&id);
        if self.client.rng.below(2) == 0
            && let Some(node) = self.client.coordinator().await
        {
            let leaving = Leaving {
                member: Some(id),
                instance: None,
            };
            let leave = Request::Leave(LeaveRequest {
                group: self.client.group.clone(),
                members: vec![leaving],
            });
            drop(self.client.ask(&node, leave, REQUEST_TIMEOUT).await);
        }
        self.client.pause(1, 8_000).await;
    }

    /// Revokes all partitions until the member has rejoined.
    fn revoke_all(&mut self, id: &MemberId) {
        if let Some(generation) = self.generation.take() {
            self.owned.clear();
            self.client.record_owned(id, generation, &self.owned);
        }
    }

    async fn heartbeat_and_commit(&mut self, node: &Node, id: MemberId, generation: Epoch) {
        let beat = Request::ClassicHeartbeat(ClassicHeartbeat {
            group: self.client.group.clone(),
            member: id.clone(),
            instance: None,
            generation,
        });
        match self.client.ask(node, beat, REQUEST_TIMEOUT).await {
            Some(Response::Done(Ok(()))) => {}
            Some(Response::Done(Err(error))) => return self.on_error(&error),
            _ => return,
        }
        let owned: Vec<_> = self.owned.iter().copied().collect();
        let count = u64::try_from(owned.len()).unwrap_or(0);
        let at = usize::try_from(self.client.rng.below(count)).unwrap_or(0);
        if let Some(partition) = owned.get(at) {
            if self.client.rng.below(3) == 0 {
                self.client.read(node, *partition).await;
            } else {
                self.client.commit(node, &id, generation, *partition).await;
            }
        }
    }

    fn on_error(&mut self, error: &GroupError) {
        let Some(id) = self.id.clone() else { return };
        match error {
            GroupError::RebalanceInProgress | GroupError::IllegalGeneration => self.revoke_all(&id),
            GroupError::UnknownMember => {
                self.client.ctx.mark(Mark::MemberFenced);
                self.revoke_all(&id);
                self.client.record_gone(&id);
                self.id = None;
            }
            _ => {}
        }
    }

    async fn join(&mut self, node: &Node) {
        let Some(fresh_id) = self.client.fresh_id() else {
            return;
        };
        let join = Request::Join(JoinRequest {
            group: self.client.group.clone(),
            member: self.id.clone(),
            fresh_id,
            instance: None,
            client: ClientInfo::default(),
            session_timeout_ms: SESSION_MILLIS,
            rebalance_timeout_ms: REBALANCE_MILLIS,
            protocol_type: "consumer".to_owned(),
            protocols: vec![("all".to_owned(), Bytes::from_static(b"all"))],
            knows_member_id_required: false,
            knows_skip_assignment: false,
        });
        match self.client.ask(node, join, JOIN_TIMEOUT).await {
            Some(Response::Joined(Ok(joined))) => {
                self.id = Some(joined.member.clone());
                self.sync(node, &joined).await;
            }
            Some(Response::Joined(Err(error))) => self.on_error(&error),
            _ => {}
        }
    }

    async fn sync(&mut self, node: &Node, joined: &Joined) {
        let is_leader = joined.leader == joined.member.as_str();
        let partitions = is_leader.then(|| subscribed(&self.client.ctx, &self.topics));
        self.assigned = partitions.as_ref().map(Vec::len);
        let assignments =
            partitions.map_or_else(Vec::new, |partitions| assign(joined, &partitions));
        let sync = Request::Sync(SyncRequest {
            group: self.client.group.clone(),
            member: joined.member.clone(),
            instance: None,
            generation: joined.generation,
            protocol_type: None,
            protocol: None,
            assignments,
        });
        match self.client.ask(node, sync, JOIN_TIMEOUT).await {
            Some(Response::Synced(Ok(synced))) => {
                self.client.ctx.mark(Mark::ClassicRound);
                self.generation = Some(joined.generation);
                self.owned = decode(&synced.assignment);
                let (generation, owned) = (joined.generation, &self.owned);
                self.client.record_owned(&joined.member, generation, owned);
            }
            Some(Response::Synced(Err(error))) => self.on_error(&error),
            _ => {}
        }
    }
}

/// Assigns the partitions round-robin.
fn assign(joined: &Joined, partitions: &[PartitionId]) -> Vec<(MemberId, Bytes)> {
    let members = joined.members.len();
    let share = |n: usize| {
        let own = partitions.iter().skip(n).step_by(members.max(1));
        own.flat_map(|p| {
            let mut bytes = p.topic.as_bytes().to_vec();
            bytes.extend(p.index.get().to_be_bytes());
            bytes
        })
        .collect::<Bytes>()
    };
    let members = joined.members.iter().enumerate();
    members
        .map(|(n, (id, ..))| (id.clone(), share(n)))
        .collect()
}

fn decode(assignment: &[u8]) -> BTreeSet<PartitionId> {
    let partition = |bytes: &[u8]| {
        let (topic, index) = bytes.split_at_checked(16)?;
        let topic = TopicId::from_bytes(topic.try_into().ok()?);
        let index = u32::from_be_bytes(index.try_into().ok()?);
        Some(PartitionId::new(topic, index))
    };
    let parts = assignment.as_chunks::<PARTITION_BYTES>().0.iter();
    parts.filter_map(|part| partition(part)).collect()
}
