//! One run of a seed: a workload with faults, then recovery without faults, then the final checks.

mod features;
mod options;
mod report;
mod workload;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::{Durability, PartitionId};
use tokio::task::JoinSet;

use super::checks::final_logs::{check_logs, check_tiered_logs};
use super::checks::groups::settled;
use super::checks::health::{
    are_logs_equal, await_demoted, becomes_whole, diagnose, is_healthy, replicated,
};
use super::checks::observer::{observe, watch_in_sync_sets};
use super::checks::panics::Collector;
use super::checks::{compaction, convergence, queues, transactions};
use super::clients::administrator::{Administrator, move_replicas};
use super::clients::operator::Operator;

use super::faults::conditions::Conditions;
use super::faults::membership::{MembershipChanger, is_membership_settled};
use super::faults::nemesis::{ENOUGH_CRASHES, Nemesis};
use super::faults::operational::addresses::check_addresses;
use super::faults::operational::timestamps::RetainedTopic;
use super::faults::operational::{OperationalFault, OperationalNemesis};
use super::faults::plan::Plan;
use super::faults::storage::shortages::enlarge_disks;
use super::faults::{absences, lifecycle, outages, restores, storage};
use super::mirrors::Migration;
use super::state::context::{RECOVERY_LIMIT, RunContext, Violation};

use super::buckets::Archive;
use super::world::cleaner::{CleanerMetrics, CompactionPlan, prompt_cleaner};
use super::world::cluster::SimCluster;
use super::world::distance::Distance;
use super::world::network::Weather;
pub use features::{Feature, Features};
pub use options::SwarmOptions;
pub use report::SwarmReport;
use report::{ENOUGH_ACKED, ENOUGH_COMMANDS, report};
use workload::Topics;

/// Nodes of a simulated cluster.
const NODES: u16 = 3;
/// Further nodes of a run with healing or racks.
const LEARNERS: u16 = 2;
const RACKS: [&str; 3] = ["a", "b", "c"];

/// The limit on the extra time for reaching that minimum, as a multiple of the planned time.
const MAX_OVERTIME_FACTOR: u64 = 3;

/// Runs `seed` on a paused clock in this thread.
///
/// # Errors
/// If the runtime cannot be built.
pub fn run_swarm(seed: u64, options: &SwarmOptions) -> std::io::Result<SwarmReport> {
    let options = &options.for_seed(seed);
    let runtime = paused_runtime()?;
    let panics = Collector::start();
    let cleaner = CleanerMetrics::default();
    let run = || runtime.block_on(play(seed, options));
    let mut report = if options.has_usual_clients() {
        run()
    } else {
        metrics::with_local_recorder(&cleaner, run)
    };
    report.counters.extend(compaction::counters(&cleaner));
    add_panics(&mut report, &panics);
    Ok(report)
}

pub(super) fn paused_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build()
}

pub(super) fn add_panics(report: &mut SwarmReport, panics: &Collector) {
    if let Some(place) = panics.first() {
        let at_millis = report.simulated_millis;
        report.violation.get_or_insert(Violation {
            invariant: "no task panics",
            detail: place,
            at_millis,
        });
    }
}

/// What a seed has drawn.
struct Drawn {
    plan: Plan,
    operational: Vec<OperationalFault>,
    conditions: Conditions,
}

/// Draws the seed's faults and conditions, and prepares a stopped cluster for them.
fn prepare(seed: u64, options: &SwarmOptions) -> (Arc<RunContext>, Drawn) {
    let mut plan = Plan::draw(seed, usize::from(NODES + 1));
    let names = options.kinds.as_deref();
    if let Some(names) = names {
        plan.select(names);
    }
    if options.power_lost_after_syncs.is_some() {
        plan.durability = Durability::Fsync;
    }
    plan.members_change &= options.members && options.power_lost_after_syncs.is_none();
    plan.members_change |= options.mixes_in(Feature::Members);
    let mut operational = OperationalFault::draw(seed, plan.durability, names);
    let conditions = match options.power_lost_after_syncs {
        None => Conditions::draw(seed, plan.durability, names),
        Some(_) => Conditions::default(),
    };
    operational.retain(|_| options.has_faults());
    let spare = u16::from(plan.members_change);
    let has_racks = options.mixes_in(Feature::Racks);
    let learners = if has_racks || options.mixes_in(Feature::Healing) {
        LEARNERS
    } else {
        0
    };
    let mut cluster = SimCluster::configured(NODES, learners + spare, seed, plan.settings);
    for (n, node) in cluster.nodes.iter_mut().enumerate() {
        node.in_service = n < usize::from(NODES + learners);
        node.rack = has_racks.then_some(RACKS[n % RACKS.len()]);
    }
    cluster.set_limits(conditions.limits);
    if options.distance {
        let distance = Distance::of(seed);
        if !seed.is_multiple_of(3) {
            cluster.fetch_max_bytes = distance.small_fetch_bytes();
        }
        cluster.network.set_distance(distance);
    } else if seed % 4 == 3 && names.is_none() && !conditions.cleans_up() {
        cluster.fetch_max_bytes = 1 << 10;
    }
    cluster.only_synced_counts = plan.durability == Durability::Fsync;
    for (node, ppm) in cluster.nodes.iter().zip(&plan.drift_ppm) {
        node.scope.set_clock_rate_ppm(*ppm);
    }
    let has_retention = operational.contains(&OperationalFault::WrongTimestamps);
    if !options.has_usual_clients() || has_retention || conditions.cleans_up() {
        cluster.synchronise_wall_clocks();
    }
    let ctx = RunContext::new(cluster, seed, options.story, plan.durability);
    (
        ctx,
        Drawn {
            plan,
            operational,
            conditions,
        },
    )
}

async fn play(seed: u64, options: &SwarmOptions) -> SwarmReport {
    let (ctx, drawn) = prepare(seed, options);
    let compacted = options.compaction.then(|| CompactionPlan::draw(seed));
    let mut actors = JoinSet::new();
    actors.spawn(observe(Arc::clone(&ctx)));
    actors.spawn(watch_in_sync_sets(Arc::clone(&ctx)));
    let boundary = options.power_lost_after_syncs;
    actors.spawn(lifecycle::lose_power_after_syncs(
        Arc::clone(&ctx),
        boundary,
    ));
    actors.spawn(lifecycle::supervise(Arc::clone(&ctx)));
    if let Features::Named(features) = &options.features {
        ctx.log(format!("features: {features:?}"));
        for feature in features {
            ctx.count(&format!("feature: {}", feature.name()));
        }
    }
    let nodes = ctx.cluster().nodes.len();
    for n in 0..nodes {
        lifecycle::start(&ctx, n).await;
    }
    if drawn.conditions.limits.disk_bytes.is_some() {
        ctx.log(format!("{:?}", drawn.conditions));
        actors.spawn(enlarge_disks(Arc::clone(&ctx)));
    }
    let mut recovery_millis = 0;
    if !ctx.wait(RECOVERY_LIMIT, is_healthy).await {
        ctx.violate("a cluster forms", diagnose(&ctx));
    } else if let Some(topics) =
        Topics::create(&ctx, &drawn.plan, options, compacted.as_ref()).await
    {
        if let Some(compacted) = compacted {
            compaction::start(&ctx, compacted, &topics.compacted, &mut actors);
        } else if (drawn.conditions.cleans_up() || options.mirrors) && !options.transactions {
            let cleaner = prompt_cleaner();
            actors.spawn(compaction::configure_cleaners(Arc::clone(&ctx), cleaner));
        }
        recovery_millis = exercise(&ctx, seed, options, drawn, &topics, &mut actors).await;
    }
    finish(&ctx, seed, recovery_millis)
}

/// Ends all nodes, and returns the report.
pub(super) fn finish(ctx: &RunContext, seed: u64, recovery_millis: u64) -> SwarmReport {
    let report = report(ctx, seed, recovery_millis);
    // The nodes and the network form a reference cycle, which would leak without this.
    let mut cluster = ctx.cluster();
    (0..cluster.nodes.len()).for_each(|n| cluster.kill(n));
    cluster.kill_clone();
    drop(cluster);
    report
}

/// Runs the workload and the faults, the recovery, and the final checks. Returns the milliseconds
/// that the recovery took.
async fn exercise(
    ctx: &Arc<RunContext>,
    seed: u64,
    options: &SwarmOptions,
    drawn: Drawn,
    topics: &Topics,
    actors: &mut JoinSet<()>,
) -> u64 {
    let partitions = &topics.all();
    let retained = if drawn
        .operational
        .contains(&OperationalFault::WrongTimestamps)
    {
        RetainedTopic::start(ctx, seed, actors).await
    } else {
        None
    };
    let has_bucket = options.has_tiering() || options.has_backups();
    let archive =
        has_bucket.then(|| Archive::start(ctx, &topics.whole(), options.has_backups(), actors));
    let written = topics.start_clients(ctx, seed, options, actors).await;
    if options.mixes_in(Feature::Healing) {
        outages::hasten_balancer(ctx).await;
    }
    if options.queues {
        actors.spawn(super::clients::queues::run(Arc::clone(ctx)));
    }
    let migration = options
        .mirrors
        .then(|| Migration::start(ctx, options.seconds, actors));
    if drawn.plan.members_change {
        actors.spawn(MembershipChanger::new(Arc::clone(ctx)).run());
    }
    if options.moves {
        actors.spawn(move_replicas(Arc::clone(ctx), written.clone()));
    }
    actors.spawn(Administrator::new(Arc::clone(ctx)).run());
    let may_drain = !drawn.plan.members_change;
    let operator = drawn
        .conditions
        .has_operator
        .then(|| Operator::start(ctx, seed, may_drain, actors));
    let mut nemeses = Nemeses::default();
    if options.has_faults() {
        nemeses.start(ctx, seed, options, drawn, partitions, written);
    }
    wait_out_faults(ctx, partitions, options).await;
    nemeses.aborted.abort_all();
    if ctx.violation().is_some() {
        return 0;
    }
    let ended = ctx.millis();
    recover(ctx, topics, options, nemeses.awaited).await;
    let recovery_millis = ctx.millis() - ended;
    if let Some(retained) = retained {
        retained.wait_until_expired(ctx, RECOVERY_LIMIT).await;
        // The scrubber may have found a flipped bit meanwhile, and begun a repair.
        wait_until_equal(ctx).await;
    }
    if ctx.violation().is_none() {
        check_addresses(ctx);
        check_logs(ctx, &topics.plain);
        check_tiered_logs(ctx, &topics.tiered).await;
        compaction::check_at_end(ctx, &topics.compacted).await;
    }
    if options.transactions {
        transactions::check_at_end(ctx, &topics.plain).await;
    }
    if options.queues {
        queues::check_at_end(ctx, &topics.whole()).await;
    }
    if let Some(migration) = migration {
        migration.check_at_end(ctx).await;
    }
    if let Some(operator) = operator {
        operator.check_at_end().await;
    }
    convergence::converge(ctx).await;
    if let Some(archive) = archive {
        archive.check_at_end(options.buckets, actors).await;
    }
    recovery_millis
}

/// The tasks that inject faults, by how they end.
#[derive(Default)]
struct Nemeses {
    aborted: JoinSet<()>,
    /// They undo their last fault first.
    awaited: JoinSet<()>,
}

impl Nemeses {
    fn start(
        &mut self,
        ctx: &Arc<RunContext>,
        seed: u64,
        options: &SwarmOptions,
        drawn: Drawn,
        partitions: &[PartitionId],
        written: Vec<PartitionId>,
    ) {
        let only = &options.only;
        self.aborted
            .spawn(Nemesis::new(Arc::clone(ctx), drawn.plan, only.as_deref()).run());
        self.aborted.spawn(
            OperationalNemesis::new(ctx, seed, drawn.operational, partitions, only.as_deref())
                .run(),
        );
        let has_absences = options.compaction || options.transactions && seed.is_multiple_of(3);
        if has_absences && options.kinds.is_none() {
            self.aborted
                .spawn(absences::run(Arc::clone(ctx), seed, only.clone()));
        }
        let faults = drawn.conditions.faults;
        if !faults.is_empty() {
            self.awaited.spawn(storage::run(
                Arc::clone(ctx),
                seed,
                faults,
                written,
                only.clone(),
            ));
        }
        if options.mixes_in(Feature::Healing) || options.mixes_in(Feature::Racks) {
            self.awaited
                .spawn(outages::run(Arc::clone(ctx), seed, only.clone()));
        }
        if options.mixes_in(Feature::Restores) {
            self.awaited
                .spawn(restores::run(Arc::clone(ctx), seed, only.clone()));
        }
    }
}

/// Waits for the planned time, and longer if too little has happened by then.
async fn wait_out_faults(ctx: &RunContext, partitions: &[PartitionId], options: &SwarmOptions) {
    let over = |ctx: &RunContext| options.power_lost_after_syncs.is_some() && has_lost_power(ctx);
    ctx.wait(Duration::from_secs(options.seconds), over).await;
    let is_extensible = options.has_faults()
        && options.has_usual_clients()
        && !options.distance
        && options.kinds.is_none();
    let enough = |ctx: &RunContext| !is_extensible || has_enough(ctx);
    if !enough(ctx) {
        ctx.overtime.store(true, Ordering::Relaxed);
        undo_faults(ctx);
        check_writes_resume(ctx, partitions).await;
    }
    let most = Duration::from_secs(options.seconds * MAX_OVERTIME_FACTOR);
    ctx.wait(most, enough).await;
}

/// Checks that every partition accepts writes again, so that the extra time cannot hide one that is
/// stuck.
async fn check_writes_resume(ctx: &RunContext, partitions: &[PartitionId]) {
    let acked = |ctx: &RunContext| -> Vec<usize> {
        let mut history = ctx.history();
        let each = partitions.iter();
        each.map(|partition| history.seen(*partition).acked.len())
            .collect()
    };
    let before = acked(ctx);
    let has_moved = |ctx: &RunContext| acked(ctx).iter().zip(&before).all(|(now, was)| now > was);
    if !ctx.wait(RECOVERY_LIMIT, has_moved).await {
        ctx.violate("everything recovers by itself", diagnose(ctx));
    }
}

fn has_enough(ctx: &RunContext) -> bool {
    let history = ctx.history();
    history.acked() >= ENOUGH_ACKED
        && history.applied >= ENOUGH_COMMANDS
        && ctx.counter("crashes") >= ENOUGH_CRASHES
}

fn has_lost_power(ctx: &RunContext) -> bool {
    let cluster = ctx.cluster();
    cluster.nodes.iter().any(|node| node.lost_power_in_change)
}

fn undo_faults(ctx: &RunContext) {
    let cluster = ctx.cluster();
    cluster.network.restore_links();
    cluster.network.set_weather(Weather::default());
    cluster.network.set_bandwidth(None);
    for (n, node) in cluster.nodes.iter().enumerate() {
        node.slow_disk(0);
        node.disk.heal();
        cluster.resume(n);
    }
}

/// Ends all faults and waits until the cluster has recovered by itself.
async fn recover(
    ctx: &Arc<RunContext>,
    topics: &Topics,
    options: &SwarmOptions,
    nemeses: JoinSet<()>,
) {
    let partitions = topics.all();
    ctx.log("the faults end");
    ctx.healing.store(true, Ordering::Relaxed);
    undo_faults(ctx);
    // Lets faults that are still being undone finish before recovery is checked.
    tokio::time::sleep(Duration::from_millis(20)).await;
    nemeses.join_all().await;
    if !becomes_whole(ctx).await {
        ctx.violate("everything recovers by itself", diagnose(ctx));
        return;
    }
    ctx.log("all partitions are fully replicated");
    if !ctx.wait(RECOVERY_LIMIT, is_membership_settled).await {
        ctx.violate("who has left is removed, and another votes", diagnose(ctx));
        return;
    }
    ctx.draining.store(true, Ordering::Relaxed);
    let drained = |s: &RunContext| s.unacked.load(Ordering::Relaxed) == 0;
    if !ctx.wait(RECOVERY_LIMIT, drained).await {
        ctx.violate("every partition is writable again", diagnose(ctx));
        return;
    }
    ctx.log("all writes are acknowledged");
    let read = |s: &RunContext| {
        let is_read = |partition: &PartitionId| s.history().seen(*partition).is_read_to_the_end();
        partitions.iter().all(is_read)
    };
    if !ctx.wait(RECOVERY_LIMIT, read).await {
        ctx.violate("consumers reach the end", diagnose(ctx));
    }
    if options.has_groups()
        && !ctx
            .wait(RECOVERY_LIMIT, |s| settled(s, &topics.plain))
            .await
    {
        let groups = format!("{:?}", ctx.history().groups);
        ctx.violate("groups come to rest", groups);
    }
    wait_until_equal(ctx).await;
}

async fn wait_until_equal(ctx: &RunContext) {
    let is_equal = |s: &RunContext| is_healthy(s) && replicated(s) && are_logs_equal(s);
    let limit = await_demoted(ctx, is_equal).await;
    if !ctx.wait(limit, is_equal).await {
        ctx.violate("replicas become equal", diagnose(ctx));
    }
}
