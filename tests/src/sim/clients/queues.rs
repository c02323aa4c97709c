//! The members of a share group that reads the topics of the transactional workload. They accept,
//! release, reject and renew at random, outlast their locks, and vanish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::share_groups::Acknowledgement::{Accept, Gap, Reject, Release, Renew};
use rivven_coordinator::share_groups::{
    Delivery, Demand, Heartbeat, ShareError, ShareFetch, ShareSession,
};
use rivven_core_types::{PartitionId, RecordBatch, Rng};
use rivven_metadata::{ConfigChange, ConfigOperation, ConfigResource};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::produce_fetch::{pause, pick};
use crate::compacted::Broken;
use crate::queue_history::QueueHistory;
use crate::sim::checks::queues::{DELIVERY_LIMIT, GROUP};
use crate::sim::state::context::{Node, RunContext};

const MEMBERS: u64 = 5;
const TOPICS: [&str; 7] = [
    "topic-0",
    "plain",
    "table",
    "trimmed",
    "recreated",
    "tiered",
    "archived",
];
const LOCK_MILLIS: u64 = 1_000;
const MAX_WAIT: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Configures the group, and runs its members until the task is aborted.
pub(crate) async fn run(ctx: Arc<RunContext>) {
    let mut rng = ctx.fork_rng();
    while configure(&ctx, &mut rng).await.is_none() {
        pause(&mut rng, 200).await;
    }
    let members = (0..MEMBERS).map(|number| Member {
        ctx: Arc::clone(&ctx),
        rng: ctx.fork_rng(),
        id: format!("worker-{number}"),
        epoch: Heartbeat::JOIN,
        assigned: Vec::new(),
    });
    members
        .map(Member::run)
        .collect::<JoinSet<()>>()
        .join_all()
        .await;
}

async fn configure(ctx: &RunContext, rng: &mut Rng) -> Option<()> {
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.delivery.count.limit", &DELIVERY_LIMIT.to_string()),
        ("share.record.lock.duration.ms", &LOCK_MILLIS.to_string()),
        ("share.partition.max.record.locks", "100"),
        ("share.session.timeout.ms", "4000"),
    ];
    let change = configs
        .iter()
        .fold(ConfigChange::default(), |change, (key, value)| {
            change.with(*key, ConfigOperation::Set((*value).to_owned()))
        });
    let node = pick(rng, &ctx.running())?.clone();
    let altered =
        node.coordinator
            .alter_configs(ConfigResource::Group(GROUP.to_owned()), change, TIMEOUT);
    timeout(TIMEOUT, node.scope.hold(altered)).await.ok()?.ok()
}

struct Member {
    ctx: Arc<RunContext>,
    rng: Rng,
    id: String,
    epoch: i32,
    assigned: Vec<PartitionId>,
}

/// An offset, its delivery count, and whether it has a record.
type Held = (i64, i16, bool);

impl Member {
    async fn run(mut self) {
        while self.ctx.violation().is_none() {
            pause(&mut self.rng, 50).await;
            let _is_answered = self.heartbeat().await;
            let _has_ended_well = self.visit().await;
        }
    }

    async fn heartbeat(&mut self) -> Option<()> {
        let mut nodes = self.ctx.running();
        nodes.retain(|node| node.coordinator.groups().is_coordinator());
        let node = pick(&mut self.rng, &nodes)?;
        let beat = Heartbeat::new(GROUP, &self.id, self.epoch).subscribe(TOPICS);
        let call = async {
            node.coordinator
                .share_groups()
                .coordinator()
                .await?
                .heartbeat(beat)
                .await
        };
        let result = timeout(TIMEOUT, node.scope.hold(call)).await.ok()?;
        self.epoch = result
            .as_ref()
            .map_or(Heartbeat::JOIN, |response| response.epoch);
        let topics = result.ok()?.assignment.into_iter();
        self.assigned = topics
            .flat_map(|(topic, all)| all.map(move |index| PartitionId::new(topic, index)))
            .collect();
        Some(())
    }

    /// One session with a random node, for the partitions that the node believes it leads.
    async fn visit(&mut self) -> Option<()> {
        let node = pick(&mut self.rng, &self.ctx.running())?.clone();
        let (service, own) = (
            node.coordinator.share_groups(),
            node.coordinator.session().local?.id,
        );
        // Configs take effect on a node once it has applied them.
        (service.catalog().settings(GROUP).delivery_limit == DELIVERY_LIMIT).then_some(())?;
        let (session, state) = (service.session(GROUP), node.coordinator.cluster_state());
        let mut led = self.assigned.clone();
        led.retain(|id| state.partition(id).is_some_and(|p| p.leader == Some(own)));
        led.first()?;
        for _ in 0..=self.rng.below(8) {
            let demand = *pick(
                &mut self.rng,
                &[
                    Demand::at_most(2),
                    Demand::at_most(50),
                    Demand::whole_batches(10),
                ],
            )?;
            let began = self.ctx.history().queue.now();
            let fetch = session.fetch(ShareFetch::new(led.clone(), demand, MAX_WAIT));
            let fetched = timeout(TIMEOUT, node.scope.hold(fetch)).await.ok()?;
            let held: Vec<_> = fetched
                .deliveries
                .iter()
                .map(|d| (d.partition, self.receive(began, d)))
                .collect();
            held.first()?;
            match self.rng.below(12) {
                _ if self.ctx.is_draining() => {}
                0 => return None,
                1 => pause(&mut self.rng, 3 * LOCK_MILLIS).await,
                _ => pause(&mut self.rng, 300).await,
            }
            for (partition, held) in held {
                self.ctx.is_alive(&node).then_some(())?;
                self.acknowledge(&node, &session, partition, &held).await;
            }
        }
        Some(())
    }

    fn receive(&self, began: u64, delivery: &Delivery) -> Vec<Held> {
        let (mut values, mut held) = (BTreeMap::new(), Vec::new());
        for batch in delivery
            .batches
            .iter()
            .flat_map(|bytes| RecordBatch::split_stored(&mut bytes.clone()))
        {
            let records = batch.records().flatten();
            values.extend(records.map(|r| {
                (
                    r.offset,
                    r.value.map(|v| String::from_utf8_lossy(v).into_owned()),
                )
            }));
        }
        self.ctx.log(format!(
            "{} gets {} {:?}",
            self.id,
            self.ctx.label(delivery.partition),
            delivery.acquired
        ));
        for range in &delivery.acquired {
            let count = range.delivery_count;
            self.ctx.count(&format!("queue: delivery {count}"));
            for offset in range.offsets.clone() {
                let value = values.remove(&offset);
                held.push((offset, count, value.is_some()));
                self.note(|history| {
                    history.delivered(began, (delivery.partition, offset), count, value.flatten())
                });
            }
        }
        held
    }

    async fn acknowledge(
        &mut self,
        node: &Node,
        session: &ShareSession,
        partition: PartitionId,
        held: &[Held],
    ) {
        let decide = |(offset, _, has_record): &Held| {
            let kind = match self.rng.below(30) {
                _ if !has_record => Gap,
                _ if self.ctx.is_draining() => Accept,
                0..6 => Release,
                6 => Reject,
                7 => Renew,
                _ => Accept,
            };
            (*offset..offset + 1, kind)
        };
        let decided: Vec<_> = held.iter().map(decide).collect();
        let began = self.ctx.history().queue.now();
        let call = node
            .scope
            .hold(async { session.acknowledge(partition, &decided).await });
        let result = timeout(TIMEOUT, call)
            .await
            .unwrap_or(Err(ShareError::Unavailable));
        self.ctx.log(format!(
            "{} says {} {decided:?}: {result:?}",
            self.id,
            self.ctx.label(partition)
        ));
        self.ctx.count(&format!(
            "queue: acknowledged with code {}",
            result.as_ref().map_or_else(ShareError::code, |()| 0)
        ));
        if matches!(result, Err(ShareError::NotAcquired(_))) {
            return;
        }
        for ((offset, count, _), (_, kind)) in held.iter().zip(decided) {
            if !matches!(kind, Gap | Renew) {
                self.note(|history| {
                    history.acknowledged(
                        began,
                        (partition, *offset),
                        *count,
                        kind != Release,
                        result.is_ok(),
                    )
                });
            }
        }
    }

    fn note(&self, add: impl FnOnce(&mut QueueHistory) -> Result<(), Broken>) {
        let added = add(&mut self.ctx.history().queue);
        if let Err((invariant, detail)) = added {
            self.ctx.violate(invariant, detail);
        }
    }
}
