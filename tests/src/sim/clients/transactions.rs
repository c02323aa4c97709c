//! The consume-transform-produce workload: its topics, its clients, and an operator who disturbs
//! them.

mod processor;
mod producer;
mod reader;

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{PartitionId, Rng};
use rivven_isr::Acks;
use rivven_metadata::Configs;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::administrator::create_topic_with;
use super::produce_fetch::{Producer, Route, pause, pick};
use crate::sim::checks::compaction::configure_cleaners;
use crate::sim::checks::transactions::compare_states;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::Output;
use crate::sim::world::cleaner::CompactionPlan;
use crate::sim::world::cluster::SimCluster;
use processor::Processor;
use reader::Reader;

/// The partitions of the input topic. Each has one processor.
pub(crate) const INPUT_PARTITIONS: u32 = 3;
/// The timeout of an operator's request.
const DEADLINE: Duration = Duration::from_secs(2);

/// Creates the output topics and starts all clients. Returns the output partitions that are never
/// deleted.
pub(crate) async fn start(
    ctx: &Arc<RunContext>,
    seed: u64,
    inputs: &[PartitionId],
    has_bucket: bool,
    actors: &mut JoinSet<()>,
) -> Option<Vec<PartitionId>> {
    let compaction = CompactionPlan::draw(seed);
    ctx.log(format!("{:?}, {compaction:?}", ctx.durability));
    actors.spawn(configure_cleaners(Arc::clone(ctx), compaction.cleaner()));
    actors.spawn(compare_states(Arc::clone(ctx)));
    let short_segments = configs(&[("segment.ms", "2000")]);
    let tiered = tiered_configs();
    let mut outputs = Vec::new();
    for (name, output, configs) in [
        ("plain", Output::Plain, &short_segments),
        ("table", Output::Compacted, &compaction.topic_configs()),
        (
            "trimmed",
            Output::Trimmed,
            if has_bucket && seed % 2 == 1 {
                &tiered
            } else {
                &short_segments
            },
        ),
    ]
    .into_iter()
    .chain(has_bucket.then_some(("tiered", Output::Tiered, &tiered)))
    {
        let mut topic = SimCluster::topic(name, 1).ok()?;
        topic.durability = ctx.durability;
        let partition = PartitionId::new(create_topic_with(ctx, &topic, Some(configs)).await?, 0);
        add_output(ctx, partition, output);
        outputs.push(partition);
        if output == Output::Trimmed {
            actors.spawn(delete_records(Arc::clone(ctx), partition));
        }
    }
    actors.spawn(recreate_topic(Arc::clone(ctx)));
    // A dropped tombstone makes an absent replica start over, which would hide a dropped marker.
    let writes_tombstones = ctx.fork_rng().below(3) == 0;
    for (id, &partition) in (1_000_000..).zip(inputs) {
        let source = Producer {
            id,
            partition,
            acks: Acks::All,
            in_flight: 2,
            think_millis: 1_000,
            max_padding: 20,
            writes_once: false,
        };
        actors.spawn(source.run(Arc::clone(ctx)));
        actors.spawn(Processor::new(ctx, partition, writes_tombstones).run());
    }
    Some(outputs)
}

/// The configs of a topic whose records soon leave the disks.
pub(crate) fn tiered_configs() -> Configs {
    configs(&[
        ("segment.ms", "1000"),
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "500"),
    ])
}

fn configs(pairs: &[(&str, &str)]) -> Configs {
    let pairs = pairs.iter();
    pairs
        .map(|&(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Lets the processors write to a partition, and starts its reader.
fn add_output(ctx: &Arc<RunContext>, partition: PartitionId, output: Output) {
    ctx.log(format!("{} is the output {output:?}", ctx.label(partition)));
    ctx.history().transactions.outputs.insert(partition, output);
    drop(tokio::spawn(Reader::new(ctx, partition, output).run()));
}

/// Until the faults end, deletes records up to the high watermark, also those of open transactions.
async fn delete_records(ctx: Arc<RunContext>, partition: PartitionId) {
    let (mut rng, mut route) = (ctx.fork_rng(), Route::new(partition));
    while !ctx.is_calm() {
        route.refresh(&ctx, &mut rng);
        if let Some((leader, replication)) = route.target()
            && let Some(status) = replication.status(partition)
        {
            let count = status.high_watermark.since(status.log_start);
            let before = status
                .log_start
                .checked_add(count.saturating_sub(rng.below(6)));
            let is_open = replication.last_stable_offset(partition) < before;
            let sent = ctx.cluster().wall().zip(before);
            ctx.history().transactions.deletions.extend(sent);
            let deleted = leader
                .scope
                .hold(replication.delete_records(partition, before, DEADLINE));
            if let Ok(Ok(start)) = timeout(DEADLINE, deleted).await {
                ctx.log(format!("{} starts at {start}", ctx.label(partition)));
                if is_open {
                    ctx.mark(Mark::OpenRecordsDeleted);
                }
            }
        }
        pause(&mut rng, 5_000).await;
    }
}

/// Until the faults end, creates a topic with a short retention, and deletes it some seconds later.
async fn recreate_topic(ctx: Arc<RunContext>) {
    let mut rng = ctx.fork_rng();
    let mut used = Vec::new();
    while !ctx.is_calm() {
        let _is_done = recreation_step(&ctx, &mut rng, &mut used).await;
        pause(&mut rng, 300).await;
    }
}

/// Creates the topic, or lets it be used, or deletes it, whichever one node's metadata calls for.
async fn recreation_step(
    ctx: &Arc<RunContext>,
    rng: &mut Rng,
    used: &mut Vec<PartitionId>,
) -> Option<()> {
    let node = pick(rng, &ctx.running())?.clone();
    timeout(DEADLINE, node.reached()).await.ok()?;
    let (node, mut topic) = (node.coordinator, SimCluster::topic("recreated", 1).ok()?);
    let Some(id) = node
        .cluster_state()
        .topic(&topic.name)
        .map(|found| found.id)
    else {
        topic.durability = ctx.durability;
        let configs = configs(&[("segment.ms", "1000"), ("retention.ms", "500")]);
        let created = node.create_topic_with_configs(&topic, configs, DEADLINE);
        return created.await.ok().map(drop);
    };
    let partition = PartitionId::new(id, 0);
    if !used.contains(&partition) {
        used.push(partition);
        add_output(ctx, partition, Output::Expiring);
        pause(rng, 15_000).await;
        return Some(());
    }
    ctx.history().transactions.outputs.remove(&partition);
    node.delete_topic(&topic.name, id, DEADLINE).await.ok()?;
    ctx.log(format!("{} is deleted", ctx.label(partition)));
    let state = node.transactions().applied_state();
    let open = state.active().filter_map(|record| record.open.as_ref());
    if open
        .flat_map(|open| open.partitions())
        .any(|enlisted| enlisted == partition)
    {
        ctx.mark(Mark::EnlistedTopicDeleted);
    }
    Some(())
}
