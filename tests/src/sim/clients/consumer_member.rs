//! Group members that use the consumer protocol (KIP-848). They behave like librdkafka but call the
//! coordinator directly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::{
    ClientInfo, Epoch, GroupError, GroupId, Heartbeat, HeartbeatAnswer, MemberId, Partitions,
    Request, Response,
};
use rivven_core_types::{PartitionId, TopicName};

use super::group_client::GroupClient;
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;

/// The timeout of a heartbeat.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A member.
pub(crate) struct Member {
    client: GroupClient,
    topics: Vec<TopicName>,
    id: MemberId,
    epoch: Epoch,
    owned: BTreeSet<PartitionId>,
    /// Whether the next heartbeat must carry all fields.
    full: bool,
    /// Whether its partitions have changed since it last reported them.
    changed: bool,
}

impl Member {
    pub(crate) fn new(
        ctx: Arc<RunContext>,
        group: GroupId,
        number: u64,
        topics: Vec<TopicName>,
    ) -> Option<Self> {
        let mut client = GroupClient::new(ctx, group, number);
        Some(Self {
            id: client.fresh_id()?,
            client,
            topics,
            epoch: Epoch::JOIN,
            owned: BTreeSet::new(),
            full: true,
            changed: false,
        })
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        while self.client.ctx.violation().is_none() {
            self.client.pause(100, 600).await;
            if self.client.rng.below(40) == 0 && !self.client.ctx.is_draining() {
                self.leave().await;
            }
            let Some(node) = self.client.coordinator().await else {
                continue;
            };
            self.beat(&node).await;
            let owned: Vec<_> = self.owned.iter().copied().collect();
            let count = u64::try_from(owned.len()).unwrap_or(0);
            let at = usize::try_from(self.client.rng.below(count)).unwrap_or(0);
            if let Some(partition) = owned.get(at) {
                if self.client.rng.below(3) == 0 {
                    self.client.read(&node, *partition).await;
                } else {
                    let (id, epoch) = (&self.id, self.epoch);
                    self.client.commit(&node, id, epoch, *partition).await;
                }
            }
        }
    }

    /// Leaves the group, or disappears without notice. A new member then takes its place.
    async fn leave(&mut self) {
        self.owned.clear();
        self.client.record_gone(&self.id);
        if self.client.rng.below(2) == 0
            && let Some(node) = self.client.coordinator().await
        {
            let beat = Request::Heartbeat(Box::new(self.heartbeat(Epoch::LEAVE)));
            drop(self.client.ask(&node, beat, REQUEST_TIMEOUT).await);
        }
        self.client.pause(1, 8_000).await;
        if let Some(id) = self.client.fresh_id() {
            self.id = id;
        }
        self.rejoin();
    }

    fn rejoin(&mut self) {
        self.epoch = Epoch::JOIN;
        self.owned.clear();
        self.full = true;
    }

    fn heartbeat(&self, epoch: Epoch) -> Heartbeat {
        let full = self.full || epoch == Epoch::JOIN;
        Heartbeat {
            group: self.client.group.clone(),
            member: self.id.clone(),
            instance: None,
            epoch,
            rack: None,
            client: ClientInfo::default(),
            rebalance_timeout_ms: full.then_some(5_000),
            topics: full.then(|| self.topics.clone()),
            pattern: full.then(String::new),
            assignor: None,
            owned: (full || self.changed).then(|| self.owned.iter().copied().collect()),
        }
    }

    async fn beat(&mut self, node: &Node) {
        let beat = Request::Heartbeat(Box::new(self.heartbeat(self.epoch)));
        self.changed = false;
        match self.client.ask(node, beat, REQUEST_TIMEOUT).await {
            Some(Response::Heartbeat(Ok(response))) => self.on_response(response),
            Some(Response::Heartbeat(Err(
                GroupError::FencedMemberEpoch(_) | GroupError::UnknownMember,
            ))) => {
                self.client.ctx.mark(Mark::MemberFenced);
                self.rejoin();
                self.client.record_owned(&self.id, self.epoch, &self.owned);
            }
            _ => self.full = true,
        }
    }

    fn on_response(&mut self, response: HeartbeatAnswer) {
        self.epoch = response.epoch;
        self.full = false;
        if let Some(assignment) = response.assignment {
            let received = assigned(&assignment);
            if received != self.owned {
                self.client.ctx.mark(Mark::GroupRebalanced);
                self.changed = true;
                self.owned = received;
            }
        }
        self.client.record_owned(&self.id, self.epoch, &self.owned);
    }
}

fn assigned(partitions: &Partitions) -> BTreeSet<PartitionId> {
    partitions.iter().copied().collect()
}
