//! The result of a run.

use std::collections::BTreeMap;

use rivven_core_types::RpcKind;

use crate::sim::faults::nemesis::ENOUGH_CRASHES;
use crate::sim::state::context::{LEFT_FAULT_MODEL, RunContext, Violation};
use crate::sim::state::marks::Mark;

/// The minimum activity for a run to be meaningful.
pub(super) const ENOUGH_ACKED: usize = 500;
pub(super) const ENOUGH_COMMANDS: u64 = 100;

/// The result of a run.
#[derive(Debug, Clone)]
pub struct SwarmReport {
    /// The seed.
    pub seed: u64,
    /// The first broken invariant.
    pub violation: Option<Violation>,
    /// Whether the run ended early, because its faults combined into a case that the fault model excludes.
    pub has_left_fault_model: bool,
    /// Simulated time in all, in milliseconds.
    pub simulated_millis: u64,
    /// Acknowledged records.
    pub acked: usize,
    /// Records that consumers have read.
    pub read: usize,
    /// Metadata commands applied.
    pub metadata_commands: u64,
    /// Changes of partition leaders.
    pub leader_changes: u64,
    /// Changes of ISRs.
    pub isr_changes: u64,
    /// Partition states with at most one replica in the ISR.
    pub shrunk_to_one: u64,
    /// Partition states without a leader.
    pub leaderless: u64,
    /// Crashes of nodes.
    pub crashes: u64,
    /// The step number and kind of each injected fault.
    pub steps: Vec<(u64, String)>,
    /// The number of calls and datagrams.
    pub messages: u64,
    /// Messages that were lost, stalled or duplicated.
    pub disturbed: u64,
    /// Milliseconds from the end of the faults until the cluster had recovered.
    pub recovery_millis: u64,
    /// Hash of every message, disk operation, state and line of the story: equal in equal runs.
    pub trace: u64,
    /// How many events the trace has.
    pub events: u64,
    /// The trace's hash after every 20 milliseconds.
    pub marks: Vec<u64>,
    /// Counts of faults, client errors and coverage marks, by name.
    pub counters: BTreeMap<String, u64>,
    /// The event log, if the options asked for it.
    pub story: Vec<String>,
}

impl SwarmReport {
    /// How many faults were injected, not counting disturbed messages.
    pub fn faults(&self) -> u64 {
        let faults = self
            .counters
            .iter()
            .filter(|(k, _)| k.starts_with("fault: "));
        faults.map(|(_, n)| n).sum()
    }

    /// Whether enough has happened for the run to prove something.
    pub fn is_dense(&self) -> bool {
        self.acked >= ENOUGH_ACKED
            && self.metadata_commands >= ENOUGH_COMMANDS
            && self.crashes >= ENOUGH_CRASHES
    }
}

pub(super) fn report(ctx: &RunContext, seed: u64, recovery_millis: u64) -> SwarmReport {
    let (trace, events, marks) = ctx.trace().read();
    let traffic = ctx.cluster().network.traffic();
    let delivered = [
        (RpcKind::RAFT_SNAPSHOT, Mark::SnapshotSent),
        (RpcKind::LOG_CLAIMS, Mark::LogsClaimed),
    ];
    for (kind, mark) in delivered {
        if ctx.cluster().network.delivered(kind) > 0 {
            ctx.mark(mark);
        }
    }
    let violation = ctx.violation();
    let has_left_fault_model = violation
        .as_ref()
        .is_some_and(|violation| violation.invariant == LEFT_FAULT_MODEL);
    let history = ctx.history();
    SwarmReport {
        seed,
        violation: violation.filter(|_| !has_left_fault_model),
        has_left_fault_model,
        simulated_millis: ctx.millis(),
        acked: history.acked(),
        read: history.read(),
        metadata_commands: history.applied,
        leader_changes: history.leader_changes,
        isr_changes: history.isr_changes,
        shrunk_to_one: history.shrunk_to_one,
        leaderless: history.leaderless,
        crashes: ctx.counter("crashes"),
        steps: ctx.steps(),
        messages: traffic.calls + traffic.datagrams,
        disturbed: traffic.disturbed,
        recovery_millis,
        trace,
        events,
        marks,
        counters: ctx.counters(),
        story: ctx.story(),
    }
}
