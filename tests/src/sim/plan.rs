//! What a seed draws before the run starts: the cluster's settings, its clock rates and its kinds
//! of faults.
//!
//! Each run uses a subset of the faults, which finds more bugs than using all of them every time
//! (swarm testing: Groce et al., ISSTA 2012).

use std::time::Duration;

use rivven_coordinator::RaftLimits;
use rivven_core_types::{Durability, Rng};

use super::nemesis::Fault;

/// The maximum drift of a clock, in parts per million.
const MAX_DRIFT_PPM: u64 = 10_000;

/// The parameters of one seed's run.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    /// The kinds of faults that occur.
    pub(super) kinds: Vec<Fault>,
    pub(super) mean_pause_millis: u64,
    pub(super) mean_length_millis: u64,
    /// The length of a period with faults, and of the quiet period after it.
    pub(super) busy_millis: u64,
    pub(super) lull_millis: u64,
    /// The durability of all topics. Without fsync, a node loses power only while others hold all
    /// its records.
    pub(super) durability: Durability,
    /// The clock drift of each node, in parts per million.
    pub(super) drift_ppm: Vec<i32>,
    pub(super) settings: Settings,
    /// Nodes join and leave.
    pub(super) members_change: bool,
    /// `segment.ms` of the topics: from many segments in a run to one.
    pub(super) segment_ms: u64,
}

/// The configuration that varies between runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) snapshot_threshold: u64,
    pub(super) raft_limits: RaftLimits,
    pub(super) lag_max: Duration,
    /// Whether logs checkpoint their producer state after only a few batches.
    pub(super) checkpoints_often: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            snapshot_threshold: 10_000,
            raft_limits: RaftLimits::default(),
            lag_max: Duration::from_secs(10),
            checkpoints_often: false,
        }
    }
}

impl Plan {
    pub(super) fn draw(seed: u64, nodes: usize) -> Self {
        let mut rng = Rng::new(seed ^ 0x0091_a27e);
        let durability = if rng.below(4) == 0 {
            Durability::Replicated
        } else {
            Durability::Fsync
        };
        let mut kinds: Vec<Fault> = Fault::ALL
            .into_iter()
            .filter(|kind| durability == Durability::Fsync || !kind.needs_fsync())
            .collect();
        rng.shuffle(&mut kinds);
        let most = u64::try_from(kinds.len()).unwrap_or(0);
        let count = 2 + rng.below(most.saturating_sub(2));
        kinds.truncate(usize::try_from(count).unwrap_or(0));
        if !kinds.iter().any(|kind| kind.kills()) {
            // A run without a crash proves little.
            kinds.push(Fault::KillLeader);
        }
        // Drawn from a separate generator, so that regression seeds keep their other faults and
        // settings.
        if Rng::new(seed ^ 0xbac0).below(3) == 0 {
            kinds.push(Fault::RestoredBackup);
        }
        let bound = MAX_DRIFT_PPM * 2 + 1;
        let mut drift = || i32::try_from(rng.below(bound)).unwrap_or(0) - 10_000;
        let drift_ppm = (0..nodes).map(|_| drift()).collect();
        // A start reads nothing below a checkpoint, so corruption there could stay undetected until
        // the run ends.
        let checkpoints_often = !kinds.contains(&Fault::BitFlip);
        Self {
            kinds,
            mean_pause_millis: 200 << rng.below(5),
            mean_length_millis: 200 << rng.below(6),
            busy_millis: 5_000 + rng.below(20_000),
            lull_millis: 2_000 + rng.below(6_000),
            durability,
            drift_ppm,
            settings: Settings::draw(&mut rng, checkpoints_often),
            members_change: rng.below(3) == 0,
            segment_ms: 4_000 << rng.below(7),
        }
    }
}

impl Settings {
    /// How long a follower's fetch waits: the default, or less where the lag time is short.
    pub(super) fn fetch_wait(&self) -> Duration {
        (self.lag_max / 4).min(Duration::from_millis(500))
    }

    fn draw(rng: &mut Rng, checkpoints_often: bool) -> Self {
        const THRESHOLDS: [u64; 3] = [10, 60, 10_000];
        const KEPT: [u64; 4] = [0, 3, 20, 100_000];
        const LAG_MILLIS: [u64; 3] = [500, 2_000, 10_000];
        fn one_of(rng: &mut Rng, of: &[u64]) -> u64 {
            let n = rng.below(u64::try_from(of.len()).unwrap_or(1));
            let n = usize::try_from(n).unwrap_or(0);
            of.get(n).copied().unwrap_or_default()
        }
        Self {
            snapshot_threshold: one_of(rng, &THRESHOLDS),
            raft_limits: RaftLimits {
                snapshot_min_log_bytes: 0,
                logs_kept_behind_snapshot: one_of(rng, &KEPT),
                purge_batch_entries: 1,
                // Several chunks per snapshot.
                snapshot_chunk_bytes: 512,
                tail_cache_bytes: 16 * 1024,
                // A real connection detects a dead peer within seconds. This network stays silent
                // until the deadline, and until then the peer would be sent nothing else.
                install_snapshot_timeout: Duration::from_secs(15),
                ..RaftLimits::default()
            },
            lag_max: Duration::from_millis(one_of(rng, &LAG_MILLIS)),
            checkpoints_often,
        }
    }
}
