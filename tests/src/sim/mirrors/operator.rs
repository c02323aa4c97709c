//! The operator of the link, and the producer that writes after its end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::mirroring::{
    LinkSettings, LinkState, MirrorError, Mirroring, SourceLocation,
};
use rivven_core_types::{BatchBuilder, BoxFuture, LogIndex, Offset, PartitionId, Rng};
use rivven_isr::{Acks, Produce, ReplicationError};
use rivven_metadata::ClusterState;
use tokio::time::timeout;

use super::upstream::{Log, PRODUCER, Upstream};
use crate::sim::clients::produce_fetch::{pause, pick};
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

const LINK: &str = "link";
/// The operator gives a call up after this time.
const PATIENCE: Duration = Duration::from_secs(4);
const WRITES: i32 = 3;
const ATTEMPTS: u32 = 8;

/// How a link has ended.
pub(super) struct Ending {
    pub(super) is_failover: bool,
    /// Whether the failover went back to the link's cut.
    pub(super) is_at_cut: bool,
    /// The offsets in the acknowledgements of the later writes. Their keys are `local-0` and so on.
    pub(super) acked: BTreeMap<Log, Vec<i64>>,
}

pub(super) struct Operator {
    ctx: Arc<RunContext>,
    upstream: Arc<Upstream>,
    rng: Rng,
}

impl Operator {
    pub(super) fn new((ctx, upstream): (Arc<RunContext>, Arc<Upstream>)) -> Self {
        Self {
            rng: ctx.fork_rng(),
            ctx,
            upstream,
        }
    }

    pub(super) async fn run(mut self, seconds: u64) -> Option<Ending> {
        let is_failover = self.rng.below(2) == 0;
        // A promotion needs a quiet moment, so it begins earlier.
        let thousandths = (200 + self.rng.below(300)) << u8::from(is_failover);
        let ends_at = self.ctx.millis() + seconds * thousandths;
        let settings = || LinkSettings::new(SourceLocation::Addresses("upstream:9092".to_owned()));
        while Log::ALL.iter().any(|log| self.local(*log).is_none()) {
            self.call("add", |links| links.add(LINK, settings())).await;
        }
        if !is_failover && self.rng.below(2) == 0 {
            self.move_and_call_off().await;
        }
        while self.ctx.millis() < ends_at {
            self.look_after().await;
        }
        let mut is_at_cut = false;
        if is_failover {
            is_at_cut = self.fail_over().await;
        } else {
            self.promote().await;
        }
        self.ctx
            .log(format!("the link has ended; failover: {is_failover}"));
        if !self.ctx.is_calm() {
            self.ctx.mark(if is_failover {
                Mark::FailedOver
            } else {
                Mark::Promoted
            });
        }
        let mut acked = BTreeMap::<Log, Vec<i64>>::new();
        for sequence in 0..WRITES {
            for log in Log::ALL {
                acked
                    .entry(log)
                    .or_default()
                    .push(self.write_until_acked(log, sequence).await?);
            }
        }
        Some(Ending {
            is_failover,
            is_at_cut,
            acked,
        })
    }

    fn local(&self, log: Log) -> Option<PartitionId> {
        self.ctx
            .running()
            .iter()
            .find_map(|node| log.local(&node.coordinator.cluster_state()))
    }

    /// Makes a call on a random node, after a short pause.
    async fn call<T>(
        &mut self,
        what: &str,
        request: impl FnOnce(Mirroring<'_>) -> BoxFuture<'_, Result<T, MirrorError>>,
    ) -> Option<T> {
        pause(&mut self.rng, 300).await;
        let node = pick(&mut self.rng, &self.ctx.running())?.clone();
        let response = timeout(
            PATIENCE,
            node.scope.hold(request(Mirroring::of(&node.coordinator))),
        )
        .await;
        let response = response.ok().filter(|_| self.ctx.is_alive(&node))?;
        response
            .inspect_err(|error| self.ctx.log(format!("mirror {what}: {error}")))
            .ok()
    }

    async fn look_after(&mut self) -> Option<()> {
        if self.rng.below(20) == 0 {
            self.call("pause", |links| links.pause(LINK, true)).await;
            pause(&mut self.rng, 5_000).await;
        }
        let log = *pick(&mut self.rng, &Log::ALL)?;
        if let Some(Ok(offset)) = self.write(log, None).await {
            self.ctx.violate(
                "a mirror takes no writes",
                format!("{log:?} has one at {offset}"),
            );
        }
        self.repair().await
    }

    /// Resumes the link, and resyncs what has stopped.
    async fn repair(&mut self) -> Option<()> {
        self.call("resume", |links| links.pause(LINK, false)).await;
        let status = self.call("status", |links| links.status(LINK)).await?;
        for log in Log::ALL {
            if status.state == LinkState::CaughtUp {
                self.allow_truncation(log, false);
            }
            if !status
                .topics
                .iter()
                .any(|topic| topic.name == log.name() && !topic.stopped.is_empty())
            {
                continue;
            }
            let mark = match log {
                Log::Table => Mark::StaleCopyResynced,
                Log::Unclean => Mark::DivergedCopyResynced,
                Log::Input | Log::Output => {
                    self.ctx
                        .violate("a sound copy never stops", format!("{:?}", status.problems));
                    return None;
                }
            };
            self.allow_truncation(log, true);
            let end = self
                .call("resync", |links| links.resync(LINK, &log.name(), 0))
                .await??;
            self.ctx.log(format!("{log:?} is resynced from {end}"));
            self.ctx.mark(mark);
        }
        Some(())
    }

    fn allow_truncation(&self, log: Log, is_allowed: bool) {
        if let Some(partition) = self.local(log) {
            self.ctx.history().seen(partition).may_be_truncated = is_allowed;
        }
    }

    /// Gives the link a few seconds to reach a cut, as after a resync. Returns whether it has one.
    async fn await_cut(&mut self) -> bool {
        for _ in 0..2 * ATTEMPTS {
            let status = self.call("status", |links| links.status(LINK)).await;
            if status.is_some_and(|it| it.cut.is_some_and(|cut| cut.age_seconds.is_some())) {
                return true;
            }
            self.repair().await;
        }
        false
    }

    /// Returns whether the link is known to have gone back to its cut.
    async fn fail_over(&mut self) -> bool {
        if self.rng.below(4) > 0 && self.await_cut().await {
            for log in Log::ALL {
                self.allow_truncation(log, true);
            }
            for _ in 0..ATTEMPTS {
                if self
                    .call("failover at the cut", |links| links.fail_over_at_cut(LINK))
                    .await
                    .is_some()
                {
                    self.ctx.mark(Mark::FailedOverAtCut);
                    return true;
                }
            }
        }
        while self
            .call("failover", |links| links.fail_over(LINK))
            .await
            .is_none()
        {}
        false
    }

    /// Promotes one topic, writes to it, deletes its records, and makes it a mirror again. The link must name the
    /// write, and the final promotion needs the deleted records back.
    async fn move_and_call_off(&mut self) {
        let log = Log::Unclean;
        let patterns = || vec![log.name()];
        self.upstream.ledger().moving = Some(log);
        loop {
            match self
                .call("promote one", |links| {
                    links.promote_topics(LINK, patterns())
                })
                .await
            {
                Some(reasons) if reasons.is_empty() => break,
                reasons => self
                    .ctx
                    .log(format!("{log:?} is not promoted: {reasons:?}")),
            }
            self.repair().await;
        }
        let stray = loop {
            if let Some(Ok(offset)) = self.write(log, None).await {
                break offset;
            }
        };
        // As the manual advises, because a deletion that has failed may take effect later.
        while self.delete_records(log, stray / 2).await.is_none() {
            pause(&mut self.rng, 200).await;
        }
        let plan = loop {
            if let Some(plan) = self
                .call("plan", |links| links.reopen(LINK, patterns(), None, true))
                .await
            {
                break plan;
            }
        };
        if plan
            .topics
            .iter()
            .all(|topic| topic.stray_records < Some(1))
        {
            self.ctx.violate(
                "records are named before they go",
                format!("{plan:?} lacks {stray}"),
            );
        }
        self.allow_truncation(log, true);
        let running = self.ctx.running();
        let promoted_at = running
            .iter()
            .map(|node| node.coordinator.cluster_state().applied())
            .max();
        while !self.is_reopened(log, promoted_at) {
            self.call("reopen", |links| {
                links.reopen(LINK, patterns(), None, false)
            })
            .await;
        }
        self.upstream.ledger().moving = None;
        self.ctx.mark(Mark::PromotionCalledOff);
    }

    /// Whether every running node has seen the topic become read-only after this index of the metadata.
    fn is_reopened(&self, log: Log, promoted_at: Option<LogIndex>) -> bool {
        let running = self.ctx.running();
        let knows = |state: Arc<ClusterState>| {
            let is_mirror = log
                .local(&state)
                .is_some_and(|id| state.mirrors().is_read_only(id.topic));
            is_mirror && Some(state.applied()) > promoted_at
        };
        !running.is_empty()
            && running
                .iter()
                .map(|node| node.coordinator.cluster_state())
                .all(knows)
    }

    async fn delete_records(&mut self, log: Log, start: i64) -> Option<()> {
        let node = pick(&mut self.rng, &self.ctx.running())?.clone();
        let replication = node.coordinator.replication()?;
        let deletion =
            replication.delete_records(self.local(log)?, Offset::new(start).ok(), PATIENCE / 4);
        timeout(PATIENCE / 2, node.scope.hold(deletion))
            .await
            .ok()?
            .ok()
            .map(drop)
    }

    async fn promote(&mut self) {
        self.upstream.ledger().are_clients_stopped = true;
        loop {
            match self.call("promote", |links| links.promote(LINK)).await {
                Some(reasons) if reasons.is_empty() => return,
                reasons => self.ctx.log(format!("not promoted: {reasons:?}")),
            }
            self.repair().await;
        }
    }

    async fn write_until_acked(&mut self, log: Log, sequence: i32) -> Option<i64> {
        loop {
            match self.write(log, Some(sequence)).await {
                // As if the acknowledgement was lost, so that the next attempt is a duplicate.
                Some(Ok(_)) if self.rng.below(4) == 0 => {}
                Some(Ok(offset)) => return Some(offset),
                // A former leader may not have heard of the promotion.
                Some(Err(ReplicationError::ReadOnlyMirror)) | None => {}
                Some(Err(error)) if error.is_retriable() => {}
                Some(Err(error)) => {
                    self.ctx.violate(
                        "a copied producer's id is free again",
                        format!("{log:?}: {error}"),
                    );
                    return None;
                }
            }
        }
    }

    /// Sends one record to a random node.
    async fn write(
        &mut self,
        log: Log,
        sequence: Option<i32>,
    ) -> Option<Result<i64, ReplicationError>> {
        pause(&mut self.rng, 200).await;
        let node = pick(&mut self.rng, &self.ctx.running())?.clone();
        let (now, key) = (
            self.ctx.cluster().wall()?.0,
            format!("local-{}", sequence.unwrap_or(-1)),
        );
        let mut batch = BatchBuilder::new(now).record(now, Some(key.as_bytes()), Some(b""));
        if let Some(sequence) = sequence {
            batch = batch.producer(PRODUCER.id, PRODUCER.epoch, sequence);
        }
        let request = Produce {
            partition: self.local(log)?,
            batch: batch.build().ok()?,
            acks: Acks::All,
            timeout: PATIENCE / 4,
        };
        let replication = node.coordinator.replication()?;
        let response = timeout(
            PATIENCE / 2,
            node.scope
                .hold(async { replication.produce(request).await }),
        )
        .await;
        let response = response.ok().filter(|_| self.ctx.is_alive(&node))?;
        Some(response.map(|produced| produced.base_offset.get()))
    }
}
