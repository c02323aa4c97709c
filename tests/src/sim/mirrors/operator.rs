//! The operator of the link, and the producer that writes after its end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::mirroring::{LinkSettings, MirrorError, Mirroring, SourceLocation};
use rivven_core_types::{BatchBuilder, BoxFuture, PartitionId, Rng};
use rivven_isr::{Acks, Produce, ReplicationError};
use tokio::time::timeout;

use super::upstream::{Log, PRODUCER, Upstream};
use crate::sim::clients::produce_fetch::{pause, pick};
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

const LINK: &str = "link";
/// The operator gives a call up after this time.
const PATIENCE: Duration = Duration::from_secs(4);
const WRITES: i32 = 3;

/// How a link has ended.
pub(super) struct Ending {
    pub(super) is_failover: bool,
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
        while self.ctx.millis() < ends_at {
            self.look_after().await;
        }
        if is_failover {
            while self
                .call("failover", |links| links.fail_over(LINK))
                .await
                .is_none()
            {}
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
        Some(Ending { is_failover, acked })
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
            let partition = self.local(log)?;
            self.ctx
                .history()
                .seen(partition)
                .resynced_in
                .get_or_insert_default();
            let end = self
                .call("resync", |links| links.resync(LINK, &log.name(), 0))
                .await??;
            self.ctx.log(format!("{log:?} is resynced from {end}"));
            self.ctx.mark(mark);
        }
        Some(())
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
