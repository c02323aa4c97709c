//! A `read_committed` consumer of one output partition, on its leader and its followers.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{Offset, PartitionId, Rng};
use rivven_isr::{
    FetchPartition, OffsetRequest, OffsetTarget, ReadRequest, ReadResult, ReplicationError,
};
use tokio::time::timeout;

use crate::sim::checks::isolation::CommittedRead;
use crate::sim::checks::transactions::on_read;
use crate::sim::clients::produce_fetch::{Route, pause, pick};
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::Output;

const MAX_WAIT: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Reader {
    ctx: Arc<RunContext>,
    rng: Rng,
    partition: PartitionId,
    output: Output,
    route: Route,
    position: Offset,
    /// The last stable offset that a leader has last listed.
    listed: Offset,
}

impl Reader {
    pub(super) fn new(ctx: &Arc<RunContext>, partition: PartitionId, output: Output) -> Self {
        Self {
            ctx: Arc::clone(ctx),
            rng: ctx.fork_rng(),
            partition,
            output,
            route: Route::new(partition),
            position: Offset::ZERO,
            listed: Offset::ZERO,
        }
    }

    /// Runs until the partition is deleted.
    pub(super) async fn run(mut self) {
        while self.ctx.violation().is_none()
            && self
                .ctx
                .history()
                .transactions
                .outputs
                .contains_key(&self.partition)
        {
            pause(&mut self.rng, 100).await;
            self.route.refresh(&self.ctx, &mut self.rng);
            if self.rng.below(25) == 0 {
                // The new position may lie inside a transaction or a batch.
                let earlier = self.rng.below(self.position.since(Offset::ZERO));
                self.position = Offset::ZERO.checked_add(earlier).unwrap_or_default();
            }
            // An unacknowledged DeleteRecords may lift the last stable offset of one leader only.
            let _is_answered = if self.rng.below(5) == 0 && self.output != Output::Trimmed {
                self.list_offset().await
            } else {
                self.fetch().await
            };
        }
    }

    async fn list_offset(&mut self) -> Option<()> {
        let (node, replication) = self.route.target()?;
        let request = OffsetRequest::new(OffsetTarget::Latest)
            .with_isolation(IsolationLevel::ReadCommitted)
            .with_leader_epoch(Some(self.route.epoch()));
        let asked = node
            .scope
            .hold(replication.find_offset(self.partition, request));
        let latest = timeout(TIMEOUT, asked).await.ok()?.ok()??.offset;
        self.ctx.is_alive(&node).then_some(())?;
        if latest < self.listed {
            let detail = format!("{latest} follows {}", self.listed);
            self.violate(&node, "the last stable offset never goes back", &detail);
        }
        self.listed = latest;
        Some(())
    }

    /// Fetches from a random node, as a consumer in that node's rack.
    async fn fetch(&mut self) -> Option<()> {
        let node = pick(&mut self.rng, &self.ctx.running())?.clone();
        let replication = node.coordinator.replication()?;
        let wanted = FetchPartition {
            partition: self.partition,
            offset: self.position,
            current_leader_epoch: Some(self.route.epoch()),
            max_bytes: 256 << (4 * self.rng.below(4)),
        };
        let request = ReadRequest::new(vec![wanted], wanted.max_bytes)
            .with_wait(1, MAX_WAIT)
            .with_isolation(IsolationLevel::ReadCommitted)
            .with_rack_brokers([node.coordinator.session().local?.id]);
        let fetched = node.scope.hold(replication.read_batches(&request, None));
        let fetched = timeout(TIMEOUT, fetched).await.ok()?.pop()?;
        self.ctx.is_alive(&node).then_some(())?;
        match fetched {
            Ok(fetched) => self.take(&node, &fetched),
            Err(ReplicationError::OffsetOutOfRange { log_start, .. })
                if log_start > self.position && !self.output.starts_at_zero() =>
            {
                self.position = log_start;
            }
            Err(error @ ReplicationError::OffsetOutOfRange { .. }) => {
                self.violate(&node, "what was read stays", &error.to_string());
            }
            Err(_) => return None,
        }
        Some(())
    }

    fn take(&mut self, node: &Node, fetched: &ReadResult) {
        let mut read = CommittedRead::at(self.position);
        if let Err(detail) = read.extend(fetched) {
            return self.violate(node, "a fetch returns whole batches", &detail);
        }
        on_read(&self.ctx, node, self.partition, self.output, &read);
        let local = node
            .coordinator
            .replication()
            .and_then(|logs| logs.status(self.partition));
        if self.output == Output::Tiered
            && !read.records.is_empty()
            && local.is_some_and(|log| self.position < log.log_start)
        {
            self.ctx.mark(Mark::ReadFromBucket);
        }
        self.position = read.next;
        let (stable, end) = (fetched.last_stable_offset, fetched.high_watermark);
        if stable > end || read.records.range(stable.get()..).next().is_some() {
            let detail = format!(
                "read to {}, stable to {stable}, committed to {end}",
                read.next
            );
            self.violate(node, "nobody reads above the last stable offset", &detail);
        }
        if self.output == Output::Expiring && fetched.log_start > Offset::ZERO {
            self.ctx.mark(Mark::TransactionExpired);
            self.ctx
                .history()
                .transactions
                .on_expiry(self.partition, fetched.log_start);
        }
        if !fetched.aborted_transactions.is_empty() {
            self.ctx.mark(Mark::AbortedRecordsSkipped);
        }
        let is_follower = self
            .route
            .target()
            .is_some_and(|(leader, _)| leader.number != node.number);
        if is_follower && !read.records.is_empty() {
            self.ctx.mark(Mark::FollowerRead);
        }
    }

    fn violate(&self, node: &Node, invariant: &'static str, detail: &str) {
        let (label, node) = (self.ctx.label(self.partition), node.number + 1);
        self.ctx
            .violate(invariant, format!("{label} on node {node}: {detail}"));
    }
}
