//! The topics of a run, and their producers, consumers and groups.

use std::sync::Arc;

use rivven_coordinator::consumer_groups::GroupId;
use rivven_core_types::{PartitionId, Rng, TopicName};
use rivven_isr::Acks;
use rivven_metadata::{ConfigResource, Configs};
use tokio::task::JoinSet;

use super::features::Feature;
use super::options::SwarmOptions;
use crate::sim::checks::compaction::is_compacted;
use crate::sim::clients::administrator::{create_topic_with, set_configs};
use crate::sim::clients::classic_member::ClassicConsumer;
use crate::sim::clients::consumer_member::Member;
use crate::sim::clients::offset_committer::OffsetCommitter;
use crate::sim::clients::produce_fetch::{Consumer, Producer};
use crate::sim::clients::transactions::{self, INPUT_PARTITIONS, tiered_configs};
use crate::sim::faults::plan::Plan;
use crate::sim::state::context::RunContext;
use crate::sim::state::history::FIRST_NON_IDEMPOTENT_ID;
use crate::sim::world::cleaner::CompactionPlan;
use crate::sim::world::cluster::SimCluster;

/// The maximum number of topics created at the start.
const MAX_TOPICS: u64 = 3;
/// Members of each group.
const MEMBERS: u64 = 3;

/// The partitions that are written outside transactions.
#[derive(Debug, Default)]
pub(super) struct Topics {
    /// They keep all records on their disks. Groups and transactions read them.
    pub(super) plain: Vec<PartitionId>,
    pub(super) compacted: Vec<PartitionId>,
    pub(super) tiered: Vec<PartitionId>,
}

impl Topics {
    pub(super) async fn create(
        ctx: &RunContext,
        plan: &Plan,
        options: &SwarmOptions,
        compaction: Option<&CompactionPlan>,
    ) -> Option<Self> {
        let mut rng = ctx.fork_rng();
        let mut this = Self::default();
        let drawn = MAX_TOPICS - rng.below(2);
        let topics = if options.has_usual_clients() {
            drawn
        } else {
            1
        };
        let compacted = compaction.map(CompactionPlan::topic_configs);
        for n in 0..topics {
            let drawn = 1 + u32::try_from(rng.below(2)).unwrap_or(0);
            let count = if options.transactions {
                INPUT_PARTITIONS
            } else {
                drawn
            };
            let name = format!("topic-{n}");
            if options.compaction && !options.is_mixed() {
                this.compacted = create(ctx, plan, &name, count, compacted.as_ref()).await?;
            } else {
                this.plain
                    .extend(create(ctx, plan, &name, count, None).await?);
            }
        }
        if options.mixes_in(Feature::Compaction) {
            this.compacted = create(ctx, plan, "compacted", 1, compacted.as_ref()).await?;
        }
        if options.mixes_in(Feature::Tiering) {
            this.tiered = create(ctx, plan, "archived", 1, None).await?;
        }
        for partition in &this.tiered {
            ctx.history().seen(*partition).is_tiered = true;
        }
        ctx.log(format!("{} partitions", this.all().len()));
        Some(this)
    }

    pub(super) fn all(&self) -> Vec<PartitionId> {
        [&self.plain[..], &self.compacted, &self.tiered].concat()
    }

    /// The partitions from which a consumer gets every record.
    pub(super) fn whole(&self) -> Vec<PartitionId> {
        [&self.plain[..], &self.tiered].concat()
    }

    /// Returns all partitions that the clients write, apart from those that get deleted.
    pub(super) async fn start_clients(
        &self,
        ctx: &Arc<RunContext>,
        seed: u64,
        options: &SwarmOptions,
        actors: &mut JoinSet<()>,
    ) -> Vec<PartitionId> {
        for partition in &self.tiered {
            // The nodes have had no bucket until now.
            set_configs(
                ctx,
                ConfigResource::Topic(partition.topic),
                tiered_configs(),
            )
            .await;
        }
        let mut written = self.all();
        let mut without_clients = self.all();
        if options.transactions {
            let outputs =
                transactions::start(ctx, seed, &self.plain, options.has_tiering(), actors).await;
            written.extend(outputs.unwrap_or_default());
            without_clients.retain(|partition| !self.plain.contains(partition));
        }
        if !without_clients.is_empty() {
            start_plain_clients(ctx, &without_clients, actors);
        }
        if options.has_groups() {
            start_members(ctx, actors);
        }
        written
    }
}

async fn create(
    ctx: &RunContext,
    plan: &Plan,
    name: &str,
    count: u32,
    configs: Option<&Configs>,
) -> Option<Vec<PartitionId>> {
    let mut topic = SimCluster::topic(name, count).ok()?;
    topic.durability = plan.durability;
    topic.log.segment_ms = plan.segment_ms;
    let id = create_topic_with(ctx, &topic, configs).await?;
    Some(
        (0..count)
            .map(|index| PartitionId::new(id, index))
            .collect(),
    )
}

fn start_plain_clients(
    ctx: &Arc<RunContext>,
    partitions: &[PartitionId],

    actors: &mut JoinSet<()>,
) {
    let mut rng = ctx.fork_rng();
    let think_millis = 150 << rng.below(4);
    let mut id = 1_000_000;
    let mut start = |partition: PartitionId, acks: Acks, rng: &mut Rng| {
        id += 1;
        let producer = Producer {
            id: if acks == Acks::All {
                id
            } else {
                id + FIRST_NON_IDEMPOTENT_ID
            },
            partition,
            acks,
            in_flight: 1 + usize::try_from(rng.below(5)).unwrap_or(0),
            think_millis,
            max_padding: 200,
            writes_once: false,
        };
        // A producer ends by itself.
        drop(tokio::spawn(producer.run(Arc::clone(ctx))));
    };
    for partition in partitions {
        start(*partition, Acks::All, &mut rng);
        start(*partition, Acks::All, &mut rng);
        // The checks of a compacted log need an acknowledgement for each of its offsets.
        if rng.below(2) == 0 && !is_compacted(ctx, *partition) {
            let acks = [Acks::None, Acks::Leader][usize::try_from(rng.below(2)).unwrap_or(0)];
            start(*partition, acks, &mut rng);
        }
        let partition = *partition;
        actors.spawn(Consumer { partition }.run(Arc::clone(ctx)));
    }
    for (n, partition) in partitions.iter().enumerate() {
        // A tiered topic is deleted at the end, and its offsets go with it.
        let is_tiered = ctx.history().seen(*partition).is_tiered;
        if !is_tiered && let Some(reader) = OffsetCommitter::new(Arc::clone(ctx), *partition, n) {
            actors.spawn(reader.run());
        }
    }
}

/// Two groups that read everything, one of each protocol.
fn start_members(ctx: &Arc<RunContext>, actors: &mut JoinSet<()>) {
    let topics: Vec<_> = (0..MAX_TOPICS)
        .filter_map(|n| TopicName::new(format!("topic-{n}")).ok())
        .collect();
    let (Ok(new), Ok(classic)) = (GroupId::new("members"), GroupId::new("classic")) else {
        return;
    };
    for number in 0..MEMBERS {
        let (ctx, topics) = (Arc::clone(ctx), topics.clone());
        let joins = ClassicConsumer::new(Arc::clone(&ctx), classic.clone(), number, topics.clone());
        actors.spawn(joins.run());
        if let Some(member) = Member::new(ctx, new.clone(), number, topics) {
            actors.spawn(member.run());
        }
    }
}
