//! The order of a round's steps for each kind of outage.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::transaction::{Outcome, Protocol};
use rivven_core_types::{BrokerId, Rng};
use tokio::time::sleep;

use super::audit::audit;
use super::backups::{Backups, Rest, back_up, back_up_in_turn, back_up_together};
use super::clients::{Clients, PATIENCE};
use super::ledger::Target;
use super::machines::{Stop, brokers, disk, name, start, stop};
use super::outage::{Outage, gap, interrupt, while_working};
use super::plan::{Kind, Plan, one_in, one_of, shuffled};
use super::requests::{ask, node_that, retry};
use super::run::Run;
use super::watch::{HEALTHY, settle, voters};
use super::writer::{NEVER, SOON, Writer};
use crate::sim::checks::health::diagnose;
use crate::sim::faults::operational::up_to;
use crate::sim::state::context::RECOVERY_LIMIT;
use crate::sim::world::cluster::LOGS;

/// Within this time a node whose high watermarks have moved has saved a checkpoint.
const CHECKPOINT: Duration = Duration::from_secs(6);
/// How long a producer repeats a request in order to outlast an outage.
const OUTLAST: Duration = Duration::from_secs(150);
/// How long clients try to write to a node with older logs before the intact replica starts.
const ALONE: Duration = Duration::from_secs(6);

struct Scenario<'a> {
    run: &'a Run,
    rng: Rng,
    clients: Clients,
}

/// Plays all rounds. Returns the milliseconds from the last outage's last start until the cluster was
/// healthy, or `None` if an invariant is broken.
pub(super) async fn play(run: &Arc<Run>, plan: &Plan) -> Option<u64> {
    let mut scenario = Scenario {
        run,
        rng: run.ctx.fork_rng(),
        clients: Clients::new(run),
    };
    let played = scenario.play(plan).await;
    run.require(played.ok_or_else(|| ("the scenario reaches its end", diagnose(&run.ctx))))
}

impl Scenario<'_> {
    async fn play(&mut self, plan: &Plan) -> Option<u64> {
        let ctx = &self.run.ctx;
        self.form().await?;
        let mut recovery_millis = 0;
        for (round, kind) in (1..).zip(&plan.rounds) {
            ctx.record_fault(round, format!("{kind:?} of {} nodes", plan.nodes));
            ctx.count(&format!("fault: {kind:?}"));
            ctx.log(format!("round {round}: {kind:?}"));
            self.clients.work(10 + self.rng.below(20)).await;
            match kind {
                Kind::OnlyReplica => self.restore_only_replica().await?,
                Kind::OlderLogs => self.roll_back_logs().await?,
                _ => self.restore(*kind).await?,
            }
            settle(self.run).await?;
            recovery_millis = ctx.millis() - self.run.last_start.load(Ordering::Relaxed);
            ctx.log("the cluster is healthy");
            self.carry_on().await?;
            audit(self.run).await?;
        }
        Some(recovery_millis)
    }

    /// Starts the nodes, and creates topics with one, two and three replicas.
    async fn form(&mut self) -> Option<()> {
        self.run.nodes().for_each(|n| start(self.run, n));
        settle(self.run).await?;
        let brokers = shuffled(&mut self.rng, brokers(self.run));
        // Each node gets a partition that no other has, in a topic of its own.
        for broker in &brokers {
            self.clients
                .create("single", vec![vec![*broker]], 1)
                .await?;
        }
        for (prefix, replicas) in [("double", 2), ("triple", 3)] {
            if replicas <= brokers.len() {
                let mut draw = || shuffled(&mut self.rng, brokers.clone())[..replicas].to_vec();
                let assignment = vec![draw(), draw()];
                let min_isr = one_of(&mut self.rng, [1, 2])?;
                self.clients.create(prefix, assignment, min_isr).await?;
            }
        }
        settle(self.run).await
    }

    /// The nodes that are restored, and the one that is missing.
    fn victims(&mut self, kind: Kind) -> (Vec<usize>, Option<usize>) {
        let mut nodes = shuffled(&mut self.rng, self.run.nodes());
        let missing = nodes.pop_if(|_| kind == Kind::AllButOne);
        if kind == Kind::One {
            nodes.truncate(1);
        } else if kind == Kind::Majority {
            let voters = shuffled(&mut self.rng, voters(self.run));
            nodes.retain(|n| !voters.contains(n) && one_in(&mut self.rng, 2));
            nodes.extend(&voters[..=voters.len() / 2]);
        }
        (nodes, missing)
    }

    async fn restore(&mut self, kind: Kind) -> Option<()> {
        let run = self.run;
        settle(run).await?;
        let (nodes, missing) = self.victims(kind);
        // In half of the rounds, every backup has an open transaction of this producer. It does not
        // return after the restore.
        let timeout = if kind == Kind::AllStopped {
            SOON
        } else {
            NEVER
        };
        let protocol = self.clients.protocol();
        let mut gone = self.writer("gone", (protocol, timeout)).await?;
        let target = one_of(&mut self.rng, self.clients.targets())?;
        if one_in(&mut self.rng, 2) {
            gone.write(run, &target, PATIENCE).await;
        }
        let backups = match kind {
            Kind::AllStopped => back_up_together(run, &mut self.rng).await?,
            _ => back_up_in_turn(run, &mut self.rng, &mut self.clients, nodes).await?,
        };
        gone.end(run, Outcome::Abort, RECOVERY_LIMIT).await;
        self.age().await;
        let outage = Outage::begin(run, &mut self.rng, &backups, missing).await?;
        if kind != Kind::One {
            self.clients.restart_producer();
        }
        outage.end(run, &mut self.rng, &mut self.clients).await
    }

    /// A transactional producer with an id that has never been used.
    async fn writer(&self, prefix: &str, settings: (Protocol, Duration)) -> Option<Writer> {
        let name = format!("{prefix}-{}", self.run.ledger().tick());
        Writer::init(self.run, &name, settings, RECOVERY_LIMIT).await
    }

    /// Lets the backups grow old: by a few requests, and in most seeds by some seconds.
    async fn age(&mut self) {
        self.clients.work(4 + self.rng.below(12)).await;
        if !one_in(&mut self.rng, 4) {
            sleep(Duration::from_secs(3)).await;
        }
    }

    async fn restore_only_replica(&mut self) -> Option<()> {
        let run = self.run;
        settle(run).await?;
        let n = one_of(&mut self.rng, run.nodes())?;
        let only = vec![vec![brokers(run)[n]]];
        let target = &self.clients.create("only", only, 1).await?;
        let mut writer = self.writer("same", (Protocol::V1, NEVER)).await?;
        writer.write(run, target, RECOVERY_LIMIT).await?;
        writer.end(run, Outcome::Commit, RECOVERY_LIMIT).await?;
        writer.write(run, target, RECOVERY_LIMIT).await?;
        let backup = back_up(run, &mut self.rng, &mut self.clients, n).await?;
        writer.end(run, Outcome::Abort, RECOVERY_LIMIT).await?;
        self.age().await;
        // The next transaction begins after the outage, or spans it, or ends before it.
        let progress = self.rng.below(4);
        if progress > 0 {
            writer.write(run, target, RECOVERY_LIMIT).await?;
        }
        if progress == 3 {
            writer.end(run, Outcome::Commit, RECOVERY_LIMIT).await?;
        }
        let backups = Backups::from([(n, backup)]);
        let outage = Outage::begin(run, &mut self.rng, &backups, None).await?;
        let go_on = async {
            writer.end(run, Outcome::Commit, OUTLAST).await?;
            let written = writer.write(run, target, OUTLAST).await;
            let outcome = written.map_or(Outcome::Abort, |()| Outcome::Commit);
            writer.end(run, outcome, OUTLAST).await
        };
        tokio::join!(outage.end(run, &mut self.rng, &mut self.clients), go_on).0
    }

    /// Both replicas of `quiet` crash right after a write. The one that is electable starts first,
    /// on logs from before the last checkpoint.
    async fn roll_back_logs(&mut self) -> Option<()> {
        let run = self.run;
        settle(run).await?;
        let (voters, brokers) = (voters(run), brokers(run));
        // A majority of the voters stays.
        let mut pair = shuffled(&mut self.rng, run.nodes().filter(|n| !voters.contains(n)));
        pair.push(voters[0]);
        pair.truncate(2);
        let replicas: Vec<BrokerId> = pair.iter().map(|n| brokers[*n]).collect();
        let with_third = [vec![brokers[voters[1]]], replicas.clone()].concat();
        let quiet = &self.clients.create("quiet", vec![replicas], 1).await?;
        let busy = &self.clients.create("busy", vec![with_third], 1).await?;
        self.clients.end_transactions(busy).await?;
        self.write(quiet, 1).await?;
        self.write(busy, 1).await?;
        let rest = Rest::reach(run).await?;
        let mut copies: Backups = pair.iter().map(|n| (*n, rest.copy(run, *n))).collect();
        self.write(busy, 3).await?;
        sleep(CHECKPOINT + up_to(&mut self.rng, 3_000)).await;
        self.write(quiet, 3).await?;
        let rest = Rest::reach(run).await?;
        for n in &pair {
            let how = one_of(&mut self.rng, [Stop::Kill, Stop::PowerLoss])?;
            stop(run, *n, how).await;
        }
        let electable = self.wait_for_electable(quiet).await?;
        pair.sort_by_key(|n| brokers[*n] != electable);
        copies.retain(|n, _| *n == pair[0]);
        disk(run, pair[0]).restore_directory(LOGS.as_ref(), &copies.get(&pair[0])?.files);
        run.ctx.log(format!("node {} gets older logs", pair[0] + 1));
        rest.go_back(run, &copies, None);
        self.clients.delete(busy).await?;
        self.clients.work(self.rng.below(6)).await;
        start(run, pair[0]);
        if retry(run, ALONE, async || self.clients.write(quiet).await)
            .await
            .is_some()
        {
            self.write(quiet, 4).await?;
        }
        let operate = async {
            interrupt(run, &mut self.rng, &pair[..1]).await;
            sleep(gap(&mut self.rng)).await;
            start(run, pair[1]);
        };
        while_working(run, &mut self.clients, operate).await;
        Some(())
    }

    async fn write(&mut self, target: &Target, records: usize) -> Option<()> {
        for _ in 0..records {
            self.clients.must_write(target).await?;
        }
        Some(())
    }

    /// Waits until a partition has no leader, and returns the replica that may lead it next.
    async fn wait_for_electable(&mut self, target: &Target) -> Option<BrokerId> {
        let run = self.run;
        let found = retry(run, RECOVERY_LIMIT, async || {
            let state = node_that(run, &mut self.rng, |_| true)?
                .coordinator
                .cluster_state();
            let record = state.partition(&target.partition)?;
            record
                .elr
                .first()
                .copied()
                .filter(|_| record.leader.is_none())
        });
        run.require(found.await.ok_or_else(|| (HEALTHY, diagnose(&run.ctx))))
    }

    /// Ordinary use after an outage: new producers write everywhere, and then the controller and
    /// the leaders change.
    async fn carry_on(&mut self) -> Option<()> {
        let run = self.run;
        for target in self.clients.targets() {
            self.write(&target, 2).await?;
        }
        self.clients.work(15).await;
        let successor = name(one_of(&mut self.rng, voters(run))?)?;
        let node = node_that(run, &mut self.rng, |_| true)?;
        ask(run, &node, node.coordinator.transfer_controller(&successor)).await;
        self.clients.work(5).await;
        settle(run).await?;
        let controller = run.ctx.cluster().controller();
        let any = one_of(&mut self.rng, run.nodes())?;
        let n = controller
            .filter(|_| one_in(&mut self.rng, 2))
            .unwrap_or(any);
        let (how, absence) = (Stop::draw(&mut self.rng), up_to(&mut self.rng, 5_000));
        let restart = async {
            stop(run, n, how).await;
            sleep(absence).await;
            start(run, n);
        };
        while_working(run, &mut self.clients, restart).await;
        settle(run).await?;
        self.clients.work(5).await;
        settle(run).await?;
        let target = one_of(&mut self.rng, self.clients.targets())?;
        self.clients.end_transactions(&target).await
    }
}
