//! A client that commits offsets outside a group generation, and checks that acknowledged commits
//! persist.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::{
    Committer, Epoch, GroupId, OffsetToCommit, Op, Request, Response,
};
use rivven_core_types::{PartitionId, Rng};
use tokio::time::timeout;

use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Commits growing offsets of one partition for a group of its own, one at a time, and reads them back.
pub(crate) struct OffsetCommitter {
    ctx: Arc<RunContext>,
    partition: PartitionId,
    group: GroupId,
    rng: Rng,
    /// The greatest offset whose commit was acknowledged, and the greatest that was ever sent.
    acked: i64,
    sent: i64,
}

impl OffsetCommitter {
    pub(crate) fn new(ctx: Arc<RunContext>, partition: PartitionId, n: usize) -> Option<Self> {
        Some(Self {
            rng: ctx.fork_rng(),
            ctx,
            partition,
            group: GroupId::new(format!("readers-{n}")).ok()?,
            acked: -1,
            sent: -1,
        })
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        while self.ctx.violation().is_none() {
            let pause = 50 + self.rng.below(400);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let coordinator = self.ctx.running().into_iter();
            let coordinator = coordinator
                .filter(|node| node.coordinator.groups().is_coordinator())
                .nth(0);
            let Some(node) = coordinator else {
                continue;
            };
            // A paused node responds only after it resumes.
            node.reached().await;
            if self.rng.below(3) == 0 {
                self.read(&node).await;
            } else {
                self.commit(&node).await;
            }
        }
    }

    async fn commit(&mut self, node: &Node) {
        self.sent += 1;
        let offset = OffsetToCommit {
            partition: self.partition,
            offset: self.sent,
            leader_epoch: -1,
            metadata: "".into(),
        };
        let commit = Op::Commit {
            group: self.group.clone(),
            by: Committer {
                member: None,
                instance: None,
                epoch: Epoch::new(-1),
            },
            offsets: vec![offset],
        };
        let response = node.coordinator.groups().call(Request::Propose(commit));
        let response = timeout(REQUEST_TIMEOUT, response).await;
        if let Ok(Response::Done(Ok(()))) = response
            && self.ctx.is_alive(node)
        {
            self.ctx.mark(Mark::OffsetCommitted);
            self.acked = self.sent;
        } else {
            self.ctx.count("offset commits refused");
        }
    }

    async fn read(&self, node: &Node) {
        let read = timeout(REQUEST_TIMEOUT, node.coordinator.groups().read()).await;
        let Ok(Ok(state)) = read else {
            return;
        };
        if !self.ctx.is_alive(node) {
            return;
        }
        let group = state.group(&self.group);
        let found = group.and_then(|group| group.offset(&self.partition));
        let found = found.map_or(-1, |committed| committed.offset);
        if found < self.acked || found > self.sent {
            let detail = format!(
                "{:?}: {} was acknowledged and {} sent, node {} says {found}",
                self.group,
                self.acked,
                self.sent,
                node.number + 1
            );
            self.ctx.violate("a committed offset stays", detail);
        }
    }
}
