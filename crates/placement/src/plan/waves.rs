//! Throttles a plan by splitting its moves into waves: batches of moves that run concurrently.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::BrokerId;

use super::Plan;
use super::types::{Move, Phase};

/// Limits on concurrent moves. A partition never has two moves in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of moves in which a node is the source or the target. Default: 5.
    pub max_moves_per_node: usize,
    /// Maximum number of moves in the cluster. Default: 50.
    pub max_concurrent: usize,
    /// Maximum bytes in flight in the cluster. One move is always allowed. 0 means no limit.
    /// Default: 0.
    pub max_bytes_in_flight: u64,
    /// Maximum bytes in flight to one node. One move is always allowed. 0 means no limit. Default:
    /// 0.
    pub max_bytes_in_per_node: u64,
    /// Maximum bytes in flight from one node. One move is always allowed. 0 means no limit.
    /// Default: 0.
    ///
    /// The limit applies to the node that loses the replica, although the data may be read from a
    /// leader on another node.
    pub max_bytes_out_per_node: u64,
    /// Maximum percentage of all replicas in flight. One move is always allowed. Default: 5.
    pub max_misplaced_percent: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_moves_per_node: 5,
            max_concurrent: 50,
            max_bytes_in_flight: 0,
            max_bytes_in_per_node: 0,
            max_bytes_out_per_node: 0,
            max_misplaced_percent: 5,
        }
    }
}

/// The moves in flight at one node.
#[derive(Debug, Clone, Copy, Default)]
struct Busy {
    moves: usize,
    bytes_in: u64,
    bytes_out: u64,
}

/// Returns whether `more` bytes fit in addition to `in_flight`, given the limit `most`.
const fn fits(in_flight: u64, more: u64, most: u64) -> bool {
    most == 0 || in_flight == 0 || in_flight.saturating_add(more) <= most
}

/// The moves in flight in the cluster.
pub(crate) struct Under<'a> {
    limits: &'a Limits,
    partitions: BTreeSet<rivven_core_types::PartitionId>,
    per_node: BTreeMap<BrokerId, Busy>,
    count: usize,
    bytes: u64,
    most: usize,
}

impl<'a> Under<'a> {
    pub(crate) fn new(limits: &'a Limits, total_replicas: u64) -> Self {
        let misplaced =
            total_replicas.saturating_mul(u64::from(limits.max_misplaced_percent)) / 100;
        let misplaced = usize::try_from(misplaced).unwrap_or(usize::MAX).max(1);
        Self {
            limits,
            partitions: BTreeSet::new(),
            per_node: BTreeMap::new(),
            count: 0,
            bytes: 0,
            most: limits.max_concurrent.max(1).min(misplaced),
        }
    }

    /// Returns the source node whose limits the move counts against. A repair has none, because a
    /// lost replica is not copied from its node.
    fn source(step: &Move) -> Option<BrokerId> {
        step.from.filter(|_| step.phase != Phase::Repair)
    }

    fn busy(&self, node: BrokerId) -> Busy {
        self.per_node.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn admits(&self, step: &Move) -> bool {
        let limits = self.limits;
        let has_place = |busy: Busy| busy.moves < limits.max_moves_per_node.max(1);
        let taker = self.busy(step.to);
        let takes =
            has_place(taker) && fits(taker.bytes_in, step.bytes, limits.max_bytes_in_per_node);
        let gives = Self::source(step).is_none_or(|source| {
            let source = self.busy(source);
            let most = limits.max_bytes_out_per_node;
            has_place(source) && fits(source.bytes_out, step.bytes, most)
        });
        self.count < self.most
            && !self.partitions.contains(&step.partition)
            && takes
            && gives
            && (self.count == 0 || fits(self.bytes, step.bytes, limits.max_bytes_in_flight))
    }

    pub(crate) fn add(&mut self, step: &Move) {
        self.partitions.insert(step.partition);
        if let Some(source) = Self::source(step) {
            let source = self.per_node.entry(source).or_default();
            source.moves += 1;
            source.bytes_out = source.bytes_out.saturating_add(step.bytes);
        }
        let taker = self.per_node.entry(step.to).or_default();
        taker.moves += 1;
        taker.bytes_in = taker.bytes_in.saturating_add(step.bytes);
        self.count += 1;
        self.bytes = self.bytes.saturating_add(step.bytes);
    }
}

/// What the state of its partition means for a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Risk {
    /// The partition has its minimum of copies, or the move gives it one more.
    Safe,
    /// The partition lacks its minimum of copies, and the move would only replace one that it has.
    UnderMinIsr,
    /// The partition has no complete copy, so the move cannot go on.
    NoSource,
}

impl Risk {
    /// Judges the move of the replica on `from`.
    pub fn of(from: Option<BrokerId>, in_sync: &[BrokerId], min_in_sync: usize) -> Self {
        if in_sync.is_empty() {
            Self::NoSource
        } else if in_sync.len() < min_in_sync && from.is_some_and(|from| in_sync.contains(&from)) {
            Self::UnderMinIsr
        } else {
            Self::Safe
        }
    }
}

impl Plan {
    /// Like [`Self::next_wave`], but a partition in trouble holds back only its own moves.
    ///
    /// A repair starts even without a source, so that the partition has a replica to elect. It may
    /// never end, so such moves count against the limits only among themselves.
    pub fn next_safe_wave(
        &self,
        in_flight: &[Move],
        limits: &Limits,
        risk: impl Fn(&Move) -> Risk,
    ) -> Vec<Move> {
        let mut copying = Under::new(limits, self.total_replicas);
        let mut idle = Under::new(limits, self.total_replicas);
        for step in in_flight {
            if risk(step) == Risk::NoSource {
                idle.add(step);
            } else {
                copying.add(step);
            }
        }
        let mut wave = Vec::new();
        for step in &self.moves {
            let under = match risk(step) {
                Risk::Safe => &mut copying,
                Risk::NoSource if step.phase == Phase::Repair => &mut idle,
                Risk::NoSource | Risk::UnderMinIsr => continue,
            };
            if under.admits(step) {
                under.add(step);
                wave.push(*step);
            }
        }
        wave
    }

    /// Returns the moves that may start while `in_flight` are running.
    ///
    /// Set `under_min_isr` while any partition is below its minimum ISR. Only repairs start then,
    /// because other moves would take bandwidth from the partitions at risk.
    pub fn next_wave(&self, in_flight: &[Move], limits: &Limits, under_min_isr: bool) -> Vec<Move> {
        let mut under = Under::new(limits, self.total_replicas);
        in_flight.iter().for_each(|step| under.add(step));
        let mut wave = Vec::new();
        for step in &self.moves {
            if under_min_isr && step.phase != Phase::Repair {
                continue;
            }
            if under.count >= under.most {
                break;
            }
            if under.admits(step) {
                under.add(step);
                wave.push(*step);
            }
        }
        wave
    }

    /// Splits all moves into waves: batches that stay within `limits`. Start each wave after the
    /// previous one has finished.
    pub fn waves(&self, limits: &Limits) -> Vec<Vec<Move>> {
        let mut left = self.moves.clone();
        let mut waves = Vec::new();
        while !left.is_empty() {
            let mut under = Under::new(limits, self.total_replicas);
            let mut wave = Vec::new();
            // The first move is always admitted, so no wave is empty.
            left.retain(|step| {
                let admitted = under.admits(step);
                if admitted {
                    under.add(step);
                    wave.push(*step);
                }
                !admitted
            });
            waves.push(wave);
        }
        waves
    }
}
