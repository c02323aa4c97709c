//! Holds back an ISR change that would drop all followers, while `balancer::feeding` finds out whose fault that is.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::{AlterPartitionProposal, BrokerId, LeaderEpoch, PartitionId};
use rivven_metadata::{ClusterState, MetadataLevel};
use tokio::sync::{Notify, oneshot};

use crate::sync::lock;

/// The longest delay of an ISR change.
const MAX_HOLD: Duration = Duration::from_secs(4);

/// The followers that lag, each with one such partition.
pub(crate) type Followers = BTreeMap<BrokerId, (PartitionId, LeaderEpoch)>;

#[derive(Debug)]
pub(crate) struct Suspicion {
    pub(crate) followers: Followers,
    /// Dropping it lets the ISR change go on.
    pub(crate) hold: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Starvation {
    latest: Mutex<Option<Suspicion>>,
    raised: Notify,
}

/// The active followers of the partitions whose leader would be the only ISR member.
pub(crate) fn starved(state: &ClusterState, proposals: &[AlterPartitionProposal]) -> Followers {
    let mut followers = Followers::new();
    if state.level() < MetadataLevel::SIXTEENTH {
        return followers;
    }
    for proposal in proposals {
        if let [leader] = &proposal.new_isr[..]
            && let Some(old) = state.partition(&proposal.partition)
            && old.leader_epoch == proposal.leader_epoch
            && old.isr.len() > 1
        {
            // A copy for a move may be throttled, and a demoted broker is kept out on purpose.
            let replicas = state
                .reassignment(&old.id)
                .map_or(&old.replicas, |it| &it.original);
            let counts = |id: &&BrokerId| {
                **id != leader.broker && state.is_active(**id) && !state.is_slow(**id)
            };
            followers.extend(
                replicas
                    .iter()
                    .filter(counts)
                    .map(|id| (*id, (old.id, old.leader_epoch))),
            );
        }
    }
    followers
}

impl Starvation {
    /// Returns when this node has given way or is not to blame, and at the latest after [`MAX_HOLD`].
    pub(crate) async fn hold(&self, followers: Followers) {
        if !followers.is_empty() {
            let (hold, released) = oneshot::channel();
            *lock(&self.latest) = Some(Suspicion { followers, hold });
            self.raised.notify_one();
            let _released_or_late = tokio::time::timeout(MAX_HOLD, released).await;
        }
    }

    pub(crate) async fn next(&self) -> Suspicion {
        loop {
            if let Some(suspicion) = lock(&self.latest).take() {
                return suspicion;
            }
            self.raised.notified().await;
        }
    }
}
