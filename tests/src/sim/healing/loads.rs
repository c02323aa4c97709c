//! Scenarios in which bytes or traffic are uneven.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{PartitionId, Rng};
use tokio::task::JoinSet;

use super::ending::come_to_rest;
use super::run::{FILL_DELAY, HOT_DELAY, MOVING, NODES, Run, SPARE, shuffled};
use super::watch::nothing_has_moved;

fn log_bytes(run: &Run, n: usize) -> u64 {
    let node = run.ctx.cluster().nodes[n].coordinator.clone();
    let replication = node.and_then(|node| node.replication());
    replication.map_or(0, |replication| replication.log_bytes())
}

pub(super) async fn new_node(run: &Run) -> Option<()> {
    run.pass(FILL_DELAY).await?;
    nothing_has_moved(run, "a healthy cluster moves nothing")?;
    run.start(SPARE).await;
    come_to_rest(run).await?;
    let (broker, state) = (run.broker(SPARE)?, run.state()?);
    let bytes: Vec<u64> = (0..=SPARE).map(|n| log_bytes(run, n)).collect();
    let share = bytes.iter().sum::<u64>() / (NODES as u64 + 1);
    // One replica is a fifth of a share.
    let has_share = bytes[SPARE].abs_diff(share) <= share / 4;
    let leads = state.partitions().any(|p| p.leader == Some(broker));
    let detail = || format!("{bytes:?}, leads: {leads}");
    run.require("a new node gets its share", has_share && leads, detail)?;
    let copies = run.seen().copies.clone();
    let is_direct =
        copies.iter().all(|copy| copy.to == broker) && copies.len() == state.replica_count(broker);
    run.require("only the new node gets copies", is_direct, || {
        format!("{copies:?}")
    })
}

/// The only node of the second rack has a replica of every partition, and a small disk.
pub(super) async fn full_rack(run: &Run, rng: &mut Rng) -> Option<()> {
    let full = NODES - 1;
    run.resize_disk(full, 82 + rng.below(7));
    run.expect_status(
        "status says that the racks hold relief back",
        MOVING,
        |status| status.waits.iter().any(|wait| wait.code == "racks"),
    )
    .await?;
    nothing_has_moved(run, "relief keeps the racks while the disk has space")?;
    run.resize_disk(full, 91 + rng.below(2));
    come_to_rest(run).await?;
    let (room, broker) = (run.room(full)?, run.broker(full)?);
    let is_relieved = room.free * 100 >= room.total * 10;
    run.require("a full disk is relieved", is_relieved, || {
        format!("{room:?}")
    })?;
    // Relief ends. A replica would now fit below the hard limit, but not below the 65 % of a move for racks.
    run.resize_disk(full, 64);
    run.seen().rested = None;
    come_to_rest(run).await?;
    let copies = run.seen().copies.clone();
    let is_final = copies.iter().all(|copy| copy.to != broker);
    run.require("no replica moves back", is_final, || format!("{copies:?}"))
}

/// Creates `count` partitions that all have the same leader.
pub(super) async fn led_by_one(run: &Run, rng: &mut Rng, count: usize) -> Option<Vec<PartitionId>> {
    let [hot, others @ ..] = shuffled(rng);
    let replicas = |n: usize| vec![hot, others[n % 4], others[(n + 1) % 4]];
    run.create("busy", Some((0..count).map(replicas).collect()))
        .await
}

/// Writes about 4 KiB/s times `factor` to `partition`, until `time` has passed or the run ends.
async fn keep_busy(run: Arc<Run>, partition: PartitionId, factor: u64, time: Duration) {
    let until = tokio::time::Instant::now() + time;
    while tokio::time::Instant::now() < until && !run.ctx.is_draining() {
        let mut producer = run.producer(partition, 1, factor << 10);
        (producer.in_flight, producer.writes_once) = (4, true);
        let second = tokio::time::sleep(Duration::from_secs(1));
        tokio::join!(producer.run(Arc::clone(&run.ctx)), second);
    }
}

pub(super) fn load(
    run: &Arc<Run>,
    partitions: &[PartitionId],
    factor: u64,
    time: Duration,
) -> JoinSet<()> {
    let busy = |partition: &PartitionId| keep_busy(Arc::clone(run), *partition, factor, time);
    partitions.iter().map(busy).collect()
}

/// One node leads all busy partitions, first in a burst and then for good.
pub(super) async fn hot_node(run: &Arc<Run>, rng: &mut Rng) -> Option<()> {
    let partitions = led_by_one(run, rng, 5).await?;
    load(run, &partitions, 2, HOT_DELAY / 10).join_all().await;
    run.pass(HOT_DELAY + FILL_DELAY).await?;
    nothing_has_moved(run, "a burst moves nothing")?;
    load(run, &partitions, 1, Duration::from_secs(3_600)).detach_all();
    let is_spread = |run: &Run| {
        run.state().is_some_and(|state| {
            let leader = |id: &PartitionId| state.partition(id)?.leader;
            let leaders: Vec<_> = partitions.iter().map(leader).collect();
            (leaders.iter()).all(|one| leaders.iter().filter(|other| one == *other).count() <= 2)
        })
    };
    run.expect("leaders leave a hot node", MOVING, is_spread)
        .await?;
    come_to_rest(run).await?;
    let copies = run.seen().copies.clone();
    let detail = || format!("{copies:?}");
    run.require(
        "no data moves where leaders suffice",
        copies.is_empty(),
        detail,
    )
}

/// One partition has nearly all the traffic, so that no move helps.
pub(super) async fn hot_partition(run: &Arc<Run>, rng: &mut Rng) -> Option<()> {
    let partitions = led_by_one(run, rng, 1).await?;
    load(run, &partitions, 3, Duration::from_secs(3_600)).detach_all();
    run.pass(HOT_DELAY).await?;
    come_to_rest(run).await?;
    run.expect_status("status reports a hot partition", MOVING, |status| {
        status.waits.iter().any(|wait| wait.code == "hot_partition")
    })
    .await
}
