//! What all tasks of a simulated run share: the cluster, the history, the event log and the first
//! violation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, NodeScope};
use rivven_core_types::{Durability, PartitionId, Rng, Unpoisoned};
use tokio::time::Instant;

use super::history::History;
use super::marks::Mark;
use crate::sim::world::cluster::SimCluster;
use crate::sim::world::trace::{Event, Trace};

/// How long a cluster may take to form, and to recover when the faults have ended.
pub(crate) const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// Stands for the invariant in [`RunContext::leave_fault_model`].
pub(crate) const LEFT_FAULT_MODEL: &str = "the run has left the fault model";
/// The maximum number of lines in the story, which is the run's readable event log.
const MAX_STORY_LINES: usize = 100_000;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which invariant.
    pub invariant: &'static str,
    /// What was seen.
    pub detail: String,
    /// When, in simulated milliseconds.
    pub at_millis: u64,
}

/// A running node, as a client sees it.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) number: usize,
    pub(crate) instance: u64,
    pub(crate) scope: NodeScope,
    pub(crate) coordinator: ClusterCoordinator,
}

impl Node {
    /// Waits while the process is paused, because no request reaches it until then.
    pub(crate) async fn reached(&self) {
        self.scope.hold(std::future::ready(())).await;
    }
}

/// The shared state of a run. Locks are never held across an await.
#[derive(Debug)]
pub(crate) struct RunContext {
    started: Instant,
    cluster: Mutex<SimCluster>,
    history: Mutex<History>,
    story: Mutex<Vec<String>>,
    trace: Trace,
    violation: Mutex<Option<Violation>>,
    rng: Mutex<Rng>,
    counters: Mutex<BTreeMap<String, u64>>,
    steps: Mutex<Vec<(u64, String)>>,
    keep_story: bool,
    /// The durability of all topics.
    pub(crate) durability: Durability,
    /// The node that has lost data since all replicas were last in sync.
    node_with_lost_data: Mutex<Option<usize>>,
    /// The process instance of that node whose logs go back to an older copy when it ends.
    rollback: Mutex<Option<u64>>,
    /// Whether the logs of that node are corrupt.
    pub(crate) has_corrupt_logs: AtomicBool,
    /// Set if too little has happened by the end of the fault phase. The run then continues with no
    /// faults except the crashes that it still needs.
    pub(crate) overtime: AtomicBool,
    /// Set when the faults have ended. Nodes that stop are then restarted at once.
    pub(crate) healing: AtomicBool,
    /// Set when producers only finish their pending writes.
    pub(crate) draining: AtomicBool,
    /// Writes that have not been acknowledged yet.
    pub(crate) unacked: AtomicU64,
}

impl RunContext {
    pub(crate) fn new(
        cluster: SimCluster,
        seed: u64,
        keep_story: bool,
        durability: Durability,
    ) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            trace: cluster.network.trace(),
            cluster: Mutex::new(cluster),
            history: Mutex::default(),
            story: Mutex::default(),
            violation: Mutex::default(),
            rng: Mutex::new(Rng::new(seed ^ 0x57a6e)),
            counters: Mutex::default(),
            steps: Mutex::default(),
            keep_story,
            durability,
            node_with_lost_data: Mutex::default(),
            rollback: Mutex::default(),
            has_corrupt_logs: AtomicBool::new(false),
            overtime: AtomicBool::new(false),
            healing: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            unacked: AtomicU64::new(0),
        })
    }

    pub(crate) fn cluster(&self) -> MutexGuard<'_, SimCluster> {
        self.cluster.lock().unpoisoned()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unpoisoned()
    }

    /// An independent generator for one actor.
    pub(crate) fn fork_rng(&self) -> Rng {
        let mut rng = self.rng.lock().unpoisoned();
        Rng::new(rng.next_u64())
    }

    pub(crate) fn millis(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Adds a line to the story. The text feeds the trace, so rewording it changes the trace of
    /// every seed.
    pub(crate) fn log(&self, line: impl AsRef<str>) {
        let millis = self.millis();
        let line = format!(
            "{:>4}.{:03} {}",
            millis / 1000,
            millis % 1000,
            line.as_ref()
        );
        tracing::info!(target: "sim", "{line}");
        let digest = u64::from(crc32c::crc32c(line.as_bytes()));
        self.trace.note(Event::Story, &[digest]);
        let mut story = self.story.lock().unpoisoned();
        if self.keep_story && story.len() < MAX_STORY_LINES {
            story.push(line);
        }
    }

    pub(crate) fn story(&self) -> Vec<String> {
        let story = self.story.lock().unpoisoned();
        story.clone()
    }

    pub(crate) const fn trace(&self) -> &Trace {
        &self.trace
    }

    pub(crate) fn count(&self, what: &str) {
        let mut counters = self.counters.lock().unpoisoned();
        if let Some(count) = counters.get_mut(what) {
            *count += 1;
        } else {
            counters.insert(what.to_owned(), 1);
        }
    }

    /// Records that the run has reached a coverage mark.
    pub(crate) fn mark(&self, mark: Mark) {
        self.count(&mark.counter());
    }

    pub(crate) fn counter(&self, what: &str) -> u64 {
        let counters = self.counters.lock().unpoisoned();
        counters.get(what).copied().unwrap_or_default()
    }

    /// Records an injected fault with the number of its step.
    pub(crate) fn record_fault(&self, step: u64, fault: String) {
        let mut steps = self.steps.lock().unpoisoned();
        steps.push((step, fault));
    }

    pub(crate) fn steps(&self) -> Vec<(u64, String)> {
        let steps = self.steps.lock().unpoisoned();
        steps.clone()
    }

    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        self.counters.lock().unpoisoned().clone()
    }

    /// Records a broken invariant. Only the first one is kept.
    pub(crate) fn violate(&self, invariant: &'static str, detail: impl Into<String>) {
        let detail = detail.into();
        self.log(format!("VIOLATION {invariant}: {detail}"));
        let at_millis = self.millis();
        let mut violation = self.violation.lock().unpoisoned();
        violation.get_or_insert(Violation {
            invariant,
            detail,
            at_millis,
        });
    }

    /// Ends the run like a violation, but does not fail it: its faults have combined into a case that
    /// the fault model excludes, so the other checks no longer apply.
    pub(crate) fn leave_fault_model(&self, detail: String) {
        self.log(format!("{LEFT_FAULT_MODEL}: {detail}"));
        let at_millis = self.millis();
        let mut violation = self.violation.lock().unpoisoned();
        violation.get_or_insert(Violation {
            invariant: LEFT_FAULT_MODEL,
            detail,
            at_millis,
        });
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        self.violation.lock().unpoisoned().clone()
    }

    pub(crate) fn node_with_lost_data(&self) -> Option<usize> {
        *self.node_with_lost_data.lock().unpoisoned()
    }

    pub(crate) fn set_node_with_lost_data(&self, node: Option<usize>) {
        *self.node_with_lost_data.lock().unpoisoned() = node;
    }

    /// Notes that node `n`, which may lose data, will start on older logs next time.
    pub(crate) fn begin_rollback(&self, n: usize) {
        let instance = self.cluster().nodes[n].instance;
        *self.rollback() = Some(instance);
    }

    pub(crate) fn rollback(&self) -> MutexGuard<'_, Option<u64>> {
        self.rollback.lock().unpoisoned()
    }

    /// Whether the fault phase is over.
    pub(crate) fn is_calm(&self) -> bool {
        self.healing.load(Ordering::Relaxed) || self.overtime.load(Ordering::Relaxed)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub(crate) fn running(&self) -> Vec<Node> {
        let cluster = self.cluster();
        let nodes = cluster.nodes.iter().enumerate();
        nodes
            .filter_map(|(number, node)| {
                Some(Node {
                    number,
                    instance: node.instance,
                    scope: node.scope.clone(),
                    coordinator: node.coordinator.clone()?,
                })
            })
            .collect()
    }

    /// Whether this process instance is still running. Responses from a crashed one must be
    /// ignored.
    pub(crate) fn is_alive(&self, node: &Node) -> bool {
        self.cluster().nodes[node.number].instance == node.instance
    }

    /// A short name for a partition in the story.
    pub(crate) fn label(&self, partition: PartitionId) -> String {
        let topic = partition.topic.to_string();
        format!("{}/{}", topic.get(..4).unwrap_or("?"), partition.index)
    }

    /// Waits until `condition` holds, or `limit` is over, or an invariant is broken.
    pub(crate) async fn wait(&self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let until = Instant::now() + limit;
        while !condition(self) {
            if Instant::now() >= until || self.violation().is_some() {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        true
    }
}
