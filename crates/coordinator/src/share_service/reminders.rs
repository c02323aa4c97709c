//! Reminds the partitions' leaders of the dead letters that wait, and of the progress that they have yet to
//! compare with their logs. A new leader would otherwise do either only when a member fetches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{NodeName, PartitionId, RpcError, wire};
use rivven_metadata::ClusterState;
use rivven_share_groups::{Progress, ShareError, ShareGroup, ShareLeader, ShareState};
use tokio::time::{sleep, timeout};

use super::ShareService;
use super::ports::is_being_restored;
use super::store::SHARE_GROUPS;

/// The first byte of a reminder. It differs from that of a leader's requests, so an older node refuses it.
const VERSION: u8 = 1;
const MAX_BYTES: usize = 4 << 20;
/// With the longest group ids, this many still fit into [`MAX_BYTES`].
const MAX_PARTITIONS: usize = 100;
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a read waits for the leaders' checks, and how often it looks for their results.
const CHECK_WAIT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Group ids, each with a partition.
type Reminder = Vec<(String, PartitionId)>;

impl ShareService {
    pub(super) async fn run_reminders(&self) {
        loop {
            sleep(INTERVAL).await;
            if !self.store.coordinator.is_leading() {
                continue;
            }
            let cluster = self.store.cluster.current();
            let is_due = |group: &ShareGroup, id, progress: &Progress| {
                progress.awaits_dead_letters() || awaits_check(&cluster, group, id)
            };
            let reminders = by_leader(self.applied_state().groups(), &cluster, is_due);
            self.remind(reminders).await;
        }
    }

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

    /// Returns whether any of the nodes may act on its reminder.
    async fn remind(&self, reminders: BTreeMap<NodeName, Reminder>) -> bool {
        let sent = reminders.iter().map(|(node, one)| self.send(node, one));
        join_all(sent).await.contains(&true)
    }

    /// Returns false if the node runs a release that knows no reminders.
    async fn send(&self, node: &NodeName, reminder: &Reminder) -> bool {
        if *node == self.store.own_name {
            resume(&self.leader, reminder);
            return true;
        }
        for part in reminder.chunks(MAX_PARTITIONS) {
            let Ok(body) = wire::encode(VERSION, &part, MAX_BYTES) else {
                continue;
            };
            let call = SHARE_GROUPS.call(&*self.store.rpc, node, &body, INTERVAL);
            if let Err(error) = call.await {
                // The next round repeats it. Only an older node takes it for a request to the coordinator.
                return error != RpcError::Refused(ShareError::NotCoordinator.to_string());
            }
        }
        true
    }
}

fn awaits_check(cluster: &ClusterState, group: &ShareGroup, id: PartitionId) -> bool {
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

fn by_leader<'a>(
    groups: impl Iterator<Item = (&'a str, &'a ShareGroup)>,
    cluster: &ClusterState,
    is_due: impl Fn(&ShareGroup, PartitionId, &Progress) -> bool,
) -> BTreeMap<NodeName, Reminder> {
    let mut reminders: BTreeMap<NodeName, Reminder> = BTreeMap::new();
    for (name, group) in groups {
        for (id, progress) in group.partitions() {
            if is_due(group, id, progress)
                && let Some(leader) = cluster
                    .partition(&id)
                    .and_then(|it| cluster.broker(it.leader?))
            {
                reminders
                    .entry(leader.info.name.clone())
                    .or_default()
                    .push((name.to_owned(), id));
            }
        }
    }
    reminders
}

/// Returns whether the request was a reminder.
pub(super) fn handle(leader: &ShareLeader, request: &[u8]) -> bool {
    let Ok(reminder) = wire::decode::<Reminder>(VERSION, request, MAX_BYTES) else {
        return false;
    };
    resume(leader, &reminder);
    true
}

fn resume(leader: &ShareLeader, reminder: &Reminder) {
    for (group, partition) in reminder {
        leader.resume(group, *partition);
    }
}
