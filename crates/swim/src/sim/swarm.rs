//! Randomized runs. Each picks a cluster size, network faults and a sequence of crashes, partitions
//! and restarts. A fault-free phase follows, in which the cluster must converge.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::Rng;

use super::faults::{Faults, Measured};
use super::network::Simulation;
use super::scenarios::is_death_of;
use crate::Input;

/// Time allowed for the views to converge after the faults stop. A node contacts only one dead
/// member every 5 s.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(45);
/// Time allowed for all nodes to detect a crash in the fault-free phase.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Played {
    /// The violated invariant and its time, if any.
    pub broken: Option<String>,
    /// The counters.
    pub measured: Measured,
    /// A hash that is equal for equal seeds.
    pub trace_hash: u64,
}

/// Runs the scenario that `seed` determines.
pub fn swarm(seed: u64) -> Played {
    let mut scenario = Scenario::new(seed);
    let broken = match seed % 4 {
        0 => scenario.mild(),
        1 => scenario.partition(),
        _ => scenario.wild(),
    };
    let broken = broken.and_then(|()| scenario.converge());
    let rule = scenario.network.broken().map(str::to_owned);
    Played {
        broken: rule.or_else(|| broken.err()),
        measured: scenario.network.measured(),
        trace_hash: scenario.network.trace_hash(),
    }
}

struct Scenario {
    network: Simulation,
    rng: Rng,
    count: u32,
    /// Each node's latest boot id, and whether it is running.
    processes: BTreeMap<u32, (u64, bool)>,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5714_0000);
        let count = [3, 5, 8, 13, 32]
            .get(usize::try_from(rng.below(5)).unwrap_or(0))
            .copied()
            .unwrap_or(3);
        let mut network = Simulation::new(seed);
        network.tolerate();
        network.start(0, 1);
        for node in 1..count {
            network.join(node, 1, 0);
        }
        Self {
            network,
            rng,
            count,
            processes: (0..count).map(|node| (node, (1, true))).collect(),
        }
    }

    fn run(&mut self, span: Duration) -> Result<(), String> {
        self.network.run(span);
        self.network.trace.clear();
        match self.network.broken() {
            Some(rule) => Err(rule.to_owned()),
            None => Ok(()),
        }
    }

    fn pause(&mut self, at_most_millis: u64) -> Result<(), String> {
        let millis = 1 + self.rng.below(at_most_millis);
        self.run(Duration::from_millis(millis))
    }

    /// Injects network faults that are too mild to justify any death.
    fn mild(&mut self) -> Result<(), String> {
        self.run(Duration::from_secs(2))?;
        self.network.faults = Faults {
            loss_per_mille: self.rng.below(51),
            duplicates_per_mille: self.rng.below(50),
            reordered_per_mille: self.rng.below(100),
            replayed_per_mille: self.rng.below(50),
            damaged_per_mille: self.rng.below(10),
            ..Faults::default()
        };
        for node in 0..self.count {
            let ppm = i64::try_from(self.rng.below(401)).unwrap_or(0) - 200;
            self.network.drift(node, ppm);
        }
        for _ in 0..10 {
            self.chatter();
            self.pause(4_000)?;
        }
        match self.network.measured().false_deaths {
            0 => Ok(()),
            deaths => Err(format!("{deaths} false deaths on a mildly bad network")),
        }
    }

    /// Partitions the cluster in half for longer than any suspicion timeout, then heals it.
    fn partition(&mut self) -> Result<(), String> {
        self.run(Duration::from_secs(2))?;
        let half = self.count / 2;
        let side = move |node: u32| node < half;
        self.network.cut(move |from, to| side(from) != side(to));
        let cut = Duration::from_secs(8 + self.rng.below(8));
        // Keep the trace, which records the deaths during the partition.
        self.network.run(cut);
        self.network.heal();
        self.network.run(Duration::from_secs(15));
        for (time, observer, event) in std::mem::take(&mut self.network.trace) {
            let own_side = |node: &u32| side(*node) == side(observer);
            if (0..self.count)
                .filter(own_side)
                .any(|n| is_death_of(&event, n))
            {
                return Err(format!(
                    "{observer} declared a member on its own side dead: {event:?} at {time:?}"
                ));
            }
        }
        Ok(())
    }

    fn wild(&mut self) -> Result<(), String> {
        self.network.faults = Faults {
            loss_per_mille: self.rng.below(300),
            bursts_per_minute: self.rng.below(10),
            burst_ms: self.rng.below(1_000),
            duplicates_per_mille: self.rng.below(50),
            reordered_per_mille: self.rng.below(100),
            replayed_per_mille: self.rng.below(50),
            damaged_per_mille: self.rng.below(20),
        };
        for _ in 0..30 {
            let node = u32::try_from(self.rng.below(u64::from(self.count))).unwrap_or(0);
            match self.rng.below(10) {
                0 | 1 => self.crash(node),
                2 | 3 => self.restart(node),
                4 => self.cut(node),
                5 => self.network.heal(),
                6 => {
                    let pause = Duration::from_millis(self.rng.below(3_000));
                    self.network.pause(node, pause);
                }
                7 => self.leave(node)?,
                8 => self.chatter(),
                _ => {
                    let length = usize::try_from(self.rng.below(1_300)).unwrap_or(0);
                    let forged = self.network.forgery(length);
                    self.network.inject(node, &forged);
                }
            }
            self.pause(1_500)?;
        }
        Ok(())
    }

    fn crash(&mut self, node: u32) {
        if let Some((_, running)) = self.processes.get_mut(&node) {
            *running = false;
            self.network.kill(node);
        }
    }

    fn restart(&mut self, node: u32) {
        let seed = (node + 1) % self.count;
        if let Some((boot_id, running)) = self.processes.get_mut(&node) {
            *boot_id += 1;
            *running = true;
            self.network.kill(node);
            self.network.join(node, *boot_id, seed);
        }
    }

    /// Blocks a node's outgoing traffic, isolates the node, or partitions the cluster in half.
    fn cut(&mut self, node: u32) {
        let half = self.count / 2;
        match self.rng.below(3) {
            0 => self.network.cut(move |from, _| from == node),
            1 => self.network.cut(move |from, to| from == node || to == node),
            _ => self
                .network
                .cut(move |from, to| (from < half) != (to < half)),
        }
    }

    fn leave(&mut self, node: u32) -> Result<(), String> {
        self.network.input(node, Input::Leave);
        self.run(Duration::from_secs(1))?;
        self.crash(node);
        Ok(())
    }

    /// Makes a random member change its metadata or broadcast an event.
    fn chatter(&mut self) {
        let node = u32::try_from(self.rng.below(u64::from(self.count))).unwrap_or(0);
        let length = usize::try_from(self.rng.below(513)).unwrap_or(0);
        let bytes = Bytes::from(vec![0x2a; length]);
        let input = if self.rng.below(2) == 0 {
            Input::SetMetadata(bytes)
        } else {
            Input::Broadcast(bytes)
        };
        self.network.input(node, input);
    }

    /// Stops all faults and restarts the stopped nodes. Then checks that the views converge, that
    /// no member is suspected, and that a crash is detected.
    fn converge(&mut self) -> Result<(), String> {
        self.network.heal();
        self.network.faults = Faults::default();
        let down: Vec<u32> = self
            .processes
            .iter()
            .filter(|(_, l)| !l.1)
            .map(|(n, _)| *n)
            .collect();
        for node in down {
            self.restart(node);
        }
        let others = usize::try_from(self.count).unwrap_or(0) - 1;
        let whole = move |network: &Simulation| network.all_know(others) && network.is_agreed();
        if self
            .network
            .until(CONVERGENCE_TIMEOUT, POLL_INTERVAL, whole)
            .is_none()
        {
            return Err(format!(
                "the views do not agree after {CONVERGENCE_TIMEOUT:?} without faults"
            ));
        }
        self.run(Duration::from_secs(3))?;
        self.network.reset();
        self.run(Duration::from_secs(5))?;
        if self.network.measured().suspicions > 0 {
            return Err("a member is suspected without faults".to_owned());
        }
        let victim = self.count - 1;
        self.crash(victim);
        let noticed = self
            .network
            .until(DETECTION_TIMEOUT, POLL_INTERVAL, move |network| {
                network.all_know(others - 1)
            });
        match noticed {
            Some(_) => self.run(Duration::from_secs(1)),
            None => Err(format!("a crash is not detected in {DETECTION_TIMEOUT:?}")),
        }
    }
}
