//! Has the partitions' leaders compare the groups' progress with their logs, which may have lost their tails.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::PartitionId;
use rivven_metadata::ClusterState;
use rivven_share_groups::{Progress, ShareError, ShareGroup, ShareState};
use tokio::time::{sleep, timeout};

use super::ShareService;
use super::ports::is_being_restored;
use super::reminders::by_leader;

/// How long a read waits for the leaders' checks, and how often it looks for their results.
const CHECK_WAIT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl ShareService {
    /// Like [`Self::read`], but first has the partitions' leaders take back those of the wanted groups that have
    /// passed a lost tail of a log. It waits for them for at most 2 s. Use it for progress that leaves the
    /// cluster, because a copy cannot notice the loss.
    pub async fn read_checked(
        &self,
        is_wanted: impl Fn(&str) -> bool + Sync,
    ) -> Result<Arc<ShareState>, ShareError> {
        let mut state = self.read().await?;
        let checks = async {
            loop {
                let cluster = self.store.cluster.current();
                if !self.request_checks(&state, &cluster, &is_wanted).await {
                    return;
                }
                sleep(CHECK_INTERVAL).await;
                state = self.applied_state();
            }
        };
        // A leader that is down must not keep an operator from seeing the other partitions.
        drop(timeout(CHECK_WAIT, checks).await);
        Ok(state)
    }

    /// Asks for the checks that the wanted groups await, and returns whether any is to be expected.
    pub(crate) async fn request_checks(
        &self,
        shares: &ShareState,
        cluster: &ClusterState,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> bool {
        let groups = shares.groups().filter(|(name, _)| is_wanted(name));
        let is_due = |group: &ShareGroup, id, _: &Progress| awaits_check(cluster, group, id);
        let reminders = by_leader(groups, cluster, is_due);
        self.remind(reminders).await
    }
}

pub(super) fn awaits_check(cluster: &ClusterState, group: &ShareGroup, id: PartitionId) -> bool {
    if cluster.mirrors().is_read_only(id.topic) {
        // The link sets the offsets of a group that has had no member here, and copies a lost tail again.
        // An offset without an epoch waits for a resync to bring its records back.
        let has_run_here = group.epoch() > 0;
        let last_read = group.partition(id).and_then(|(it, _)| it.last_epoch());
        if !has_run_here || last_read.is_none() {
            return false;
        }
    }
    let epoch = cluster.partition(&id).map(|it| it.leader_epoch);
    !is_being_restored(cluster, id) && epoch.is_some_and(|epoch| group.awaits_check(id, epoch))
}
