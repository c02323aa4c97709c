//! Spares the leader of a large group most of its messages to learners.
//!
//! A learner has no election timer and is in no quorum, so it needs heartbeats only to show that it
//! runs. openraft nevertheless sends it one at each interval, and one for each linearizable read.
//! It cannot leave out a member, so the network repeats the learner's last acknowledgement for up
//! to [`HEARTBEAT_INTERVAL`] without sending anything.
//!
//! Such an acknowledgement matches no entry. Nor can it confirm a deposed leader after a promotion:
//! the joint configuration still needs a majority of the old voters, and ends only when both
//! majorities have acknowledged its entry, which was sent later.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::metrics::RaftServerMetrics;

use crate::runtime::WatchReceiver;
use crate::types::TypeConfig;

/// Up to this many learners are treated like voters.
const FEW: usize = 4;

/// How often each of many learners gets a heartbeat.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

type Metrics = WatchReceiver<RaftServerMetrics<TypeConfig>>;

/// The learners in the current membership. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Learners(Arc<OnceLock<Metrics>>);

impl Learners {
    /// Follows the Raft core, which is built after its network.
    pub(crate) fn follow(&self, metrics: Metrics) {
        self.0.get_or_init(|| metrics);
    }

    /// Whether `id` is a learner in a group with more than [`FEW`] of them.
    pub(crate) fn is_one_of_many(&self, id: u64) -> bool {
        self.0.get().is_some_and(|metrics| {
            let metrics = metrics.borrow();
            let membership = metrics.membership_config.membership();
            let voters = membership.get_joint_config();
            !voters.iter().any(|set| set.contains(&id))
                && membership.non_write_voter_ids().nth(FEW).is_some()
        })
    }
}
