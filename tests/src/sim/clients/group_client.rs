//! What group members do in both protocols: find the coordinator, and commit and fetch offsets.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::{
    Committer, Epoch, GroupId, MemberId, OffsetToCommit, Op, Request, Response,
};
use rivven_core_types::{PartitionId, Rng, TopicName};
use tokio::time::timeout;

use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::group_history::GroupHistory;
use crate::sim::state::marks::Mark;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A member's client for its group.
pub(crate) struct GroupClient {
    pub(crate) ctx: Arc<RunContext>,
    pub(crate) group: GroupId,
    pub(crate) rng: Rng,
    number: u64,
    ids_issued: u64,
}

impl GroupClient {
    pub(crate) fn new(ctx: Arc<RunContext>, group: GroupId, number: u64) -> Self {
        Self {
            rng: ctx.fork_rng(),
            ctx,
            group,
            number,
            ids_issued: 0,
        }
    }

    /// A member id that has never been used.
    pub(crate) fn fresh_id(&mut self) -> Option<MemberId> {
        self.ids_issued += 1;
        MemberId::new(format!(
            "{}-{}.{}",
            self.group.as_str(),
            self.number,
            self.ids_issued
        ))
        .ok()
    }

    pub(crate) fn seen<T>(&self, change: impl FnOnce(&mut GroupHistory) -> T) -> T {
        let mut history = self.ctx.history();
        change(history.groups.entry(self.group.clone()).or_default())
    }

    pub(crate) async fn pause(&mut self, least: u64, spread: u64) {
        let millis = least + self.rng.below(spread);
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }

    /// A random node that considers itself the coordinator. Several nodes may do so.
    pub(crate) async fn coordinator(&mut self) -> Option<Node> {
        let running = self.ctx.running().into_iter();
        let mut candidates: Vec<Node> = running
            .filter(|node| node.coordinator.groups().is_coordinator())
            .collect();
        let count = u64::try_from(candidates.len()).unwrap_or(0);
        if count == 0 {
            return None;
        }
        let at = usize::try_from(self.rng.below(count)).unwrap_or(0);
        let node = candidates.swap_remove(at);
        timeout(REQUEST_TIMEOUT, node.reached()).await.ok()?;
        Some(node)
    }

    /// Sends a request. Returns `None` on a timeout, or if the node has crashed meanwhile.
    pub(crate) async fn ask(
        &self,
        node: &Node,
        request: Request,
        time_limit: Duration,
    ) -> Option<Response> {
        let response = timeout(time_limit, node.coordinator.groups().call(request)).await;
        response.ok().filter(|_| self.ctx.is_alive(node))
    }

    /// Commits the next offset of a partition, as member `id` of epoch or generation `epoch`.
    pub(crate) async fn commit(
        &self,
        node: &Node,
        id: &MemberId,
        epoch: Epoch,
        partition: PartitionId,
    ) {
        let offset = self.seen(|seen| seen.next_offset(partition));
        let commit = Op::Commit {
            group: self.group.clone(),
            by: Committer {
                member: Some(id.clone()),
                instance: None,
                epoch,
            },
            offsets: vec![OffsetToCommit {
                partition,
                offset,
                leader_epoch: -1,
                metadata: "".into(),
            }],
        };
        match self
            .ask(node, Request::Propose(commit), REQUEST_TIMEOUT)
            .await
        {
            Some(Response::Done(Ok(()))) => {
                self.ctx.mark(Mark::MemberCommitted);
                self.seen(|seen| seen.on_commit(partition, offset));
            }
            Some(_) => self.ctx.mark(Mark::CommitFenced),
            None => {}
        }
    }

    /// Fetches the committed offset of a partition and checks it.
    pub(crate) async fn read(&self, node: &Node, partition: PartitionId) {
        let acked = self.seen(|seen| seen.acked(&partition));
        let state = timeout(REQUEST_TIMEOUT, node.coordinator.groups().read()).await;
        let Ok(Ok(state)) = state else { return };
        if !self.ctx.is_alive(node) {
            return;
        }
        let found = state.group(&self.group).and_then(|g| g.offset(&partition));
        let found = found.map_or(-1, |committed| committed.offset);
        if let Err(detail) = self.seen(|seen| seen.on_offset(partition, acked, found)) {
            let detail = format!("{:?} on node {}: {detail}", self.group, node.number + 1);
            self.ctx.violate("a committed offset stays", detail);
        }
    }

    /// Records the partitions that the member now owns.
    pub(crate) fn record_owned(
        &self,
        id: &MemberId,
        epoch: Epoch,
        owned: &std::collections::BTreeSet<PartitionId>,
    ) {
        if let Err(detail) = self.seen(|seen| seen.on_owned(id, epoch, owned)) {
            let detail = format!("{:?}: {detail}", self.group);
            self.ctx
                .violate("one owner per partition and epoch", detail);
        }
    }

    /// Records that the member is gone, even if the coordinator does not know yet.
    pub(crate) fn record_gone(&self, id: &MemberId) {
        self.seen(|seen| seen.members.remove(id));
    }
}

/// The partitions of the topics that all groups read, according to the first running node.
pub(crate) fn subscribed(ctx: &RunContext, topics: &[TopicName]) -> Vec<PartitionId> {
    let running = ctx.running();
    let Some(node) = running.first() else {
        return Vec::new();
    };
    let state = node.coordinator.cluster_state();
    let ids = topics.iter().filter_map(|name| Some(state.topic(name)?.id));
    ids.flat_map(|id| state.partitions_of_topic(id).map(|p| p.id))
        .collect()
}
