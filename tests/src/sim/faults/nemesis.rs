//! The nemesis: injects faults drawn from the seed, and undoes each after a while.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{PartitionId, Rng, RpcKind};

use super::backups::back_up_and_restore;
use super::kinds::Fault;
use super::lifecycle::{
    about_to_join, corrupt_log, crash, pause, restart_after, start, tear_tail, wipe,
};
use super::plan::Plan;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::SimCluster;
use crate::sim::world::network::Weather;
use crate::sim::world::trace::mix;

/// The minimum number of crashes for a run to be meaningful.
pub(crate) const ENOUGH_CRASHES: u64 = 3;

/// Injects the faults of one seed. Every step has its own random generator, so that a step can be
/// left out without changing the others.
pub(crate) struct Nemesis {
    ctx: Arc<RunContext>,
    seed: u64,
    rng: Rng,
    plan: Plan,
    only: Option<BTreeSet<u64>>,
}

impl Nemesis {
    pub(crate) fn new(ctx: Arc<RunContext>, plan: Plan, only: Option<&[u64]>) -> Self {
        let rng = ctx.fork_rng();
        ctx.log(format!("plan: {plan:?}"));
        Self {
            seed: rng.clone().next_u64(),
            ctx,
            rng,
            plan,
            only: only.map(|steps| steps.iter().copied().collect()),
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        let mut lull_at = self.ctx.millis() + self.plan.busy_millis;
        for step in 0..u64::MAX {
            self.rng = Rng::new(mix(self.seed, step));
            let pause = self.rng.below(self.plan.mean_pause_millis * 2);
            tokio::time::sleep(Duration::from_millis(1 + pause)).await;
            if self.ctx.millis() >= lull_at {
                // If faults are so frequent that nothing commits, the run finds no bugs.
                tokio::time::sleep(Duration::from_millis(self.plan.lull_millis)).await;
                lull_at = self.ctx.millis() + self.plan.busy_millis;
            }
            let kinds = u64::try_from(self.plan.kinds.len()).unwrap_or(0);
            let n = usize::try_from(self.rng.below(kinds));
            let mut fault = n.ok().and_then(|n| self.plan.kinds.get(n).copied());
            if self.ctx.overtime.load(Ordering::Relaxed) {
                fault = (self.ctx.counter("crashes") < ENOUGH_CRASHES).then_some(Fault::Kill);
            }
            if let Some(fault) =
                fault.filter(|_| self.only.as_ref().is_none_or(|only| only.contains(&step)))
            {
                self.ctx.count(&format!("fault: {fault:?}"));
                self.ctx.record_fault(step, format!("{fault:?}"));
                self.inject(fault);
            }
        }
    }

    /// Undoes a fault after a delay, unless all faults have been undone by then.
    fn later(&self, after: Duration, undo: impl FnOnce(&SimCluster) + Send + 'static) {
        let ctx = Arc::clone(&self.ctx);
        drop(tokio::spawn(async move {
            tokio::time::sleep(after).await;
            if !ctx.healing.load(Ordering::Relaxed) {
                undo(&ctx.cluster());
            }
        }));
    }

    fn length(&mut self) -> Duration {
        Duration::from_millis(1 + self.rng.below(self.plan.mean_length_millis * 2))
    }

    fn nodes(&self) -> usize {
        self.ctx.cluster().nodes.len()
    }

    fn node(&mut self) -> usize {
        let nodes = u64::try_from(self.nodes()).unwrap_or(1);
        usize::try_from(self.rng.below(nodes)).unwrap_or(0)
    }

    fn inject(&mut self, fault: Fault) {
        let node = self.node();
        match fault {
            Fault::Kill => self.crash(node, false),
            Fault::PowerLoss => self.crash(node, true),
            Fault::PowerLossInCommit => self.lose_power_in_commit(node),
            Fault::PowerLossOnSnapshot => self.lose_power_on_snapshot(node),
            Fault::KillAll => self.kill_all(),
            Fault::PowerLossOfAll => self.lose_all_power(),
            Fault::Storm => self.storm(node),
            Fault::KillController => {
                let power = self.rng.below(2) == 0;
                let controller = self.ctx.cluster().controller();
                self.crash(controller.unwrap_or(node), power);
            }
            Fault::KillLeader => {
                let power = self.rng.below(2) == 0;
                let leader = self.leader().unwrap_or(node);
                self.crash(leader, power);
            }
            Fault::KillOnJoin => self.kill_on_join(),
            Fault::Isolate => self.isolate(node),
            Fault::IsolateController => {
                let controller = self.ctx.cluster().controller();
                self.isolate(controller.unwrap_or(node));
            }
            Fault::IsolateLeader => {
                let leader = self.leader().unwrap_or(node);
                self.isolate(leader);
            }
            Fault::CutPair => self.cut(node, true),
            Fault::CutOneWay => self.cut(node, false),
            Fault::Flap => self.flap(node),
            Fault::Weather => self.weather(),
            Fault::SlowDisk => self.slow_disk(node),
            Fault::BrokenDisk => self.break_disk(node),
            Fault::WipedLogs => self.wipe_logs(node),
            Fault::WipedOnCatchUp => self.wipe_on_catch_up(),
            Fault::Clock => self.clock(node),
            Fault::Stop => self.stop(node),
            Fault::Pause => self.pause(node),
            Fault::BitFlip => self.flip_bit(node),
            Fault::RestoredBackup => {
                let (age, down) = (self.length(), self.length());
                back_up_and_restore(&self.ctx, node, age, down);
            }
        }
    }

    fn leader(&mut self) -> Option<usize> {
        let running = self.ctx.running();
        let state = running.first()?.coordinator.cluster_state();
        let leaders: Vec<_> = state.partitions().filter_map(|p| p.leader).collect();
        let count = u64::try_from(leaders.len()).unwrap_or(0);
        let n = usize::try_from(self.rng.below(count)).ok()?;
        self.ctx.cluster().node_of(*leaders.get(n)?)
    }

    fn crash(&mut self, n: usize, power: bool) {
        let down = self.length();
        crash(&self.ctx, n, power);
        restart_after(&self.ctx, n, down);
    }

    /// Kills all nodes. Half of the time each is left with a torn append to the same partition, so
    /// that no replica can claim to have lost nothing. Tails are not torn while a node's wiped logs
    /// are being restored from the others. If they are torn while a log is corrupt, recovery needs
    /// an operator.
    fn kill_all(&mut self) {
        let is_corrupt = self.ctx.has_corrupt_logs.load(Ordering::Relaxed);
        let may_tear = self.ctx.node_with_lost_data().is_none() || is_corrupt;
        let torn = (self.rng.below(2) == 0 && may_tear).then(|| self.partition());
        for n in 0..self.nodes() {
            self.crash(n, false);
            if let Some(partition) = torn.flatten() {
                tear_tail(&self.ctx, n, partition);
            }
        }
    }

    fn partition(&mut self) -> Option<PartitionId> {
        let running = self.ctx.running();
        let state = running.first()?.coordinator.cluster_state();
        let partitions: Vec<_> = state.partitions().map(|partition| partition.id).collect();
        let count = u64::try_from(partitions.len()).unwrap_or(0);
        let n = usize::try_from(self.rng.below(count)).ok()?;
        partitions.get(n).copied()
    }

    /// Kills the next leaders whose ISR grows, just when the controller has committed the change
    /// and the leader may not know yet.
    fn kill_on_join(&mut self) {
        let (length, down) = (self.length(), self.length());
        let ctx = Arc::clone(&self.ctx);
        ctx.log(format!("for {length:?} leaders die when a replica joins"));
        drop(tokio::spawn(async move {
            let Some(watched) = ctx.running().into_iter().next() else {
                return;
            };
            let mut states = watched.coordinator.watch_cluster_state();
            let mut before = watched.coordinator.cluster_state();
            let watch = async {
                while states.changed().await.is_ok() {
                    let now = Arc::clone(&states.borrow_and_update());
                    let grown = now.changed_since(&before).into_iter().find_map(|id| {
                        let (old, new) = (before.partition(&id)?, now.partition(&id)?);
                        (new.isr.len() > old.isr.len()).then_some(new.leader?)
                    });
                    before = now;
                    let leader = grown.and_then(|broker| ctx.cluster().node_of(broker));
                    if let Some(leader) = leader.filter(|_| !ctx.healing.load(Ordering::Relaxed)) {
                        crash(&ctx, leader, false);
                        restart_after(&ctx, leader, down);
                    }
                }
            };
            // The fault ends after `length`, or when the watched node stops.
            drop(tokio::time::timeout(length, watch).await);
        }));
    }

    /// Cuts the power of all nodes. Half of the time the disks are slow beforehand, so that many
    /// writes are unsynced on every node.
    fn lose_all_power(&mut self) {
        let nodes = self.nodes();
        if self.rng.below(2) == 0 {
            (0..nodes).for_each(|n| self.crash(n, true));
            return;
        }
        let (length, down) = (
            Duration::from_millis(50 + self.rng.below(500)),
            self.length(),
        );
        let slow = 20 + self.rng.below(200);
        let ctx = Arc::clone(&self.ctx);
        ctx.log(format!(
            "all disks take up to {slow} ms, then the power goes"
        ));
        drop(tokio::spawn(async move {
            let pace = |millis| {
                let cluster = ctx.cluster();
                cluster.nodes.iter().for_each(|node| node.slow_disk(millis));
            };
            pace(slow);
            tokio::time::sleep(length).await;
            if ctx.healing.load(Ordering::Relaxed) {
                return;
            }
            (0..nodes).for_each(|n| crash(&ctx, n, true));
            pace(0);
            (0..nodes).for_each(|n| restart_after(&ctx, n, down));
        }));
    }

    fn storm(&mut self, n: usize) {
        let mut rng = Rng::new(self.rng.next_u64());
        let ctx = Arc::clone(&self.ctx);
        drop(tokio::spawn(async move {
            for _ in 0..3 + rng.below(6) {
                if ctx.healing.load(Ordering::Relaxed) {
                    return;
                }
                crash(&ctx, n, rng.below(3) == 0);
                start(&ctx, n).await;
                tokio::time::sleep(Duration::from_millis(rng.below(800))).await;
            }
        }));
    }

    fn address(&self, n: usize) -> std::net::SocketAddr {
        self.ctx.cluster().nodes[n].address
    }

    fn isolate(&mut self, n: usize) {
        let (length, one_way) = (self.length(), self.rng.below(3));
        self.ctx.log(format!(
            "node {} isolated for {length:?} ({})",
            n + 1,
            ["both ways", "deaf", "mute"][usize::try_from(one_way).unwrap_or(0)]
        ));
        let others: Vec<_> = (0..self.nodes()).filter(|other| *other != n).collect();
        for other in others {
            let (here, there) = (self.address(n), self.address(other));
            if one_way != 2 {
                self.cut_for(there, here, length);
            }
            if one_way != 1 {
                self.cut_for(here, there, length);
            }
        }
    }

    fn cut(&mut self, n: usize, both: bool) {
        let other = (n + 1) % self.nodes();
        let length = self.length();
        let way = if both { "<->" } else { "->" };
        self.ctx
            .log(format!("cut {} {way} {} for {length:?}", n + 1, other + 1));
        let (here, there) = (self.address(n), self.address(other));
        self.cut_for(here, there, length);
        if both {
            self.cut_for(there, here, length);
        }
    }

    fn cut_for(&self, from: std::net::SocketAddr, to: std::net::SocketAddr, length: Duration) {
        let network = self.ctx.cluster().network.clone();
        network.set_way(from, to, false);
        self.later(length, move |cluster| {
            cluster.network.set_way(from, to, true)
        });
    }

    fn flap(&mut self, n: usize) {
        let other = (n + 1) % self.nodes();
        let (here, there) = (self.address(n), self.address(other));
        let network = self.ctx.cluster().network.clone();
        let mut rng = Rng::new(self.rng.next_u64());
        let ctx = Arc::clone(&self.ctx);
        self.ctx
            .log(format!("the link {} <-> {} flaps", n + 1, other + 1));
        drop(tokio::spawn(async move {
            for round in 0..20 {
                if ctx.healing.load(Ordering::Relaxed) {
                    return;
                }
                network.set_link(here, there, round % 2 == 1);
                tokio::time::sleep(Duration::from_millis(20 + rng.below(400))).await;
            }
        }));
    }

    fn weather(&mut self) {
        let weather = Weather {
            latency_spread_micros: 900 << self.rng.below(8),
            stalled_requests: self.rng.below(2) * self.rng.below(100),
            stalled_kind: Some((RpcKind::PROPOSE, self.rng.below(2) * self.rng.below(600))),
            lost_requests: self.rng.below(2) * self.rng.below(200),
            lost_answers: self.rng.below(2) * self.rng.below(200),
            lost_datagrams: self.rng.below(2) * self.rng.below(500),
            doubled_datagrams: self.rng.below(300),
        };
        let length = self.length();
        self.ctx.log(format!("{weather:?} for {length:?}"));
        let network = self.ctx.cluster().network.clone();
        network.set_weather(weather);
        self.later(length, |cluster| {
            cluster.network.set_weather(Weather::default())
        });
    }

    fn slow_disk(&mut self, n: usize) {
        let (length, millis) = (self.length(), 4 << self.rng.below(8));
        self.ctx.log(format!(
            "the disk of node {} takes up to {millis} ms for {length:?}",
            n + 1
        ));
        self.ctx.cluster().nodes[n].slow_disk(millis);
        self.later(length, move |cluster| cluster.nodes[n].slow_disk(0));
    }

    fn break_disk(&mut self, n: usize) {
        const FAULTS: [DiskFault; 4] = [
            DiskFault::FailSync,
            DiskFault::FailWrite,
            DiskFault::Full,
            DiskFault::FailRead,
        ];
        const PLACES: [&str; 3] = ["/data", "/data/logs", "/data/raft"];
        let fault = FAULTS[usize::try_from(self.rng.below(4)).unwrap_or(0)];
        let pattern = PLACES[usize::try_from(self.rng.below(3)).unwrap_or(0)];
        let (length, power) = (self.length(), self.rng.below(2) == 0);
        self.ctx.log(format!(
            "{fault:?} under {pattern} of node {} for {length:?}",
            n + 1
        ));
        self.ctx.cluster().nodes[n].disk.inject(pattern, fault);
        let ctx = Arc::clone(&self.ctx);
        drop(tokio::spawn(async move {
            tokio::time::sleep(length).await;
            if ctx.healing.load(Ordering::Relaxed) {
                return;
            }
            // A node must get over a full disk without a restart.
            if fault != DiskFault::Full {
                crash(&ctx, n, power);
            }
            ctx.cluster().nodes[n].disk.heal();
            start(&ctx, n).await;
        }));
    }

    /// Cuts the power of a node, and sometimes of a second one, during its next writes. Half of the
    /// time the node is the controller. Half of the time its disk is slow, so that many writes are
    /// in flight.
    fn lose_power_in_commit(&mut self, n: usize) {
        let controller = self.ctx.cluster().controller();
        let n = controller.filter(|_| self.rng.below(2) == 0).unwrap_or(n);
        let slow = self.rng.below(2) * (10 + self.rng.below(200));
        self.ctx.cluster().nodes[n].slow_disk(slow);
        let length = Duration::from_secs(3);
        self.later(length, move |cluster| cluster.nodes[n].slow_disk(0));
        let also = (self.rng.below(3) == 0).then(|| (n + 1) % self.nodes());
        for n in std::iter::once(n).chain(also) {
            let (operations, down) = (1 + self.rng.below(24), self.length());
            let ctx = Arc::clone(&self.ctx);
            let disk = ctx.cluster().nodes[n].disk.clone();
            ctx.log(format!(
                "node {} loses power after {operations} writes",
                n + 1
            ));
            disk.blow_after(operations);
            drop(tokio::spawn(async move {
                // A node that writes nothing for this long is already down.
                for _ in 0..2_000 {
                    if disk.is_blown() {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if disk.is_blown() && !ctx.healing.load(Ordering::Relaxed) {
                    ctx.mark(Mark::PowerLostInCommit);
                    crash(&ctx, n, true);
                    restart_after(&ctx, n, down);
                } else {
                    disk.heal();
                }
            }));
        }
    }

    /// Cuts the power of a node that has just received a snapshot, while its disk is slow.
    fn lose_power_on_snapshot(&mut self, n: usize) {
        let (down, address) = (self.length(), self.address(n));
        let slow = 50 + self.rng.below(400);
        let pause = Duration::from_millis(self.rng.below(slow));
        let ctx = Arc::clone(&self.ctx);
        ctx.log(format!("node {} is slow until it gets a snapshot", n + 1));
        ctx.cluster().nodes[n].slow_disk(slow);
        let network = ctx.cluster().network.clone();
        let before = network.delivered_to(RpcKind::RAFT_SNAPSHOT, address);
        drop(tokio::spawn(async move {
            for _ in 0..1_500 {
                let now = network.delivered_to(RpcKind::RAFT_SNAPSHOT, address);
                if ctx.healing.load(Ordering::Relaxed) {
                    return;
                }
                if now > before {
                    tokio::time::sleep(pause).await;
                    ctx.mark(Mark::PowerLostOnSnapshot);
                    crash(&ctx, n, true);
                    restart_after(&ctx, n, down);
                    break;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            ctx.cluster().nodes[n].slow_disk(0);
        }));
    }

    /// Removes the logs of a node while other nodes hold all committed records. Surviving the loss
    /// of two copies at once is not guaranteed.
    fn wipe_logs(&mut self, n: usize) {
        // The node often restarts before its failure is detected.
        let down = self.length() * u32::try_from(self.rng.below(2)).unwrap_or(0);
        wipe(&self.ctx, n, down);
    }

    /// Removes the logs of the next replica that has caught up and is about to join the ISR, while
    /// proposals are delayed.
    fn wipe_on_catch_up(&mut self) {
        let length = self.length();
        let ctx = Arc::clone(&self.ctx);
        ctx.log(format!("for {length:?} who catches up is wiped"));
        let weather = Weather {
            // Delays ISR change proposals.
            stalled_kind: Some((RpcKind::PROPOSE, 700)),
            ..Weather::default()
        };
        ctx.cluster().network.set_weather(weather);
        self.later(length, |cluster| {
            cluster.network.set_weather(Weather::default());
        });
        let until = ctx.millis() + u64::try_from(length.as_millis()).unwrap_or(0);
        drop(tokio::spawn(async move {
            while ctx.millis() < until && !ctx.healing.load(Ordering::Relaxed) {
                if let Some(n) = about_to_join(&ctx) {
                    wipe(&ctx, n, Duration::ZERO);
                    return;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }));
    }

    /// Flips a bit in a node's log while the node is down.
    fn flip_bit(&mut self, n: usize) {
        let (down, mut rng) = (self.length(), Rng::new(self.rng.next_u64()));
        corrupt_log(&self.ctx, n, &mut rng, down);
    }

    fn clock(&mut self, n: usize) {
        let by = Duration::from_millis(1 + self.rng.below(5_000));
        let jumps = self.rng.below(2) == 0;
        let what = if jumps { "jumps by" } else { "stalls for" };
        self.ctx.mark(Mark::ClockMoved);
        self.ctx
            .log(format!("the clock of node {} {what} {by:?}", n + 1));
        let scope = self.ctx.cluster().nodes[n].scope.clone();
        if jumps {
            scope.jump_clock(by);
        } else {
            scope.stall_clock(by);
        }
    }

    /// Pauses a node: the controller half of the time, sometimes a partition leader. The pause
    /// ranges from a moment to longer than any lease.
    fn pause(&mut self, n: usize) {
        let n = match self.rng.below(4) {
            0 | 1 => self.ctx.cluster().controller(),
            2 => self.leader(),
            _ => None,
        }
        .unwrap_or(n);
        let most = 200 << self.rng.below(9);
        let length = Duration::from_millis(most / 2 + self.rng.below(most / 2));
        pause(&self.ctx, n, length);
    }

    fn stop(&mut self, n: usize) {
        let down = self.length();
        let ctx = Arc::clone(&self.ctx);
        let Some(node) = ctx.running().into_iter().find(|node| node.number == n) else {
            return;
        };
        ctx.log(format!("node {} is stopped in order", n + 1));
        drop(tokio::spawn(async move {
            node.reached().await;
            node.coordinator.shutdown().await;
            if ctx.is_alive(&node) {
                crash(&ctx, n, false);
                tokio::time::sleep(down).await;
                start(&ctx, n).await;
            }
        }));
    }
}
