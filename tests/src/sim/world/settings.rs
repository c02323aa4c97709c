//! The node settings that a seed varies.

use std::time::Duration;

use rivven_coordinator::RaftLimits;
use rivven_core_types::Rng;

/// The configuration that varies between runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) snapshot_threshold: u64,
    pub(crate) raft_limits: RaftLimits,
    pub(crate) lag_max: Duration,
    /// Whether logs checkpoint their producer state after only a few batches.
    pub(crate) checkpoints_often: bool,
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

impl Settings {
    /// How long a follower's fetch waits: the default, or less where the lag time is short.
    pub(crate) fn fetch_wait(&self) -> Duration {
        (self.lag_max / 4).min(Duration::from_millis(500))
    }

    pub(crate) fn draw(rng: &mut Rng, checkpoints_often: bool) -> Self {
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
