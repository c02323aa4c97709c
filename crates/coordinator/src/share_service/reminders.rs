//! Reminds the partitions' leaders of the dead letters that wait, and of the progress that they have yet to
//! compare with their logs. A new leader would otherwise do either only when a member fetches.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{NodeName, PartitionId, RpcError, wire};
use rivven_metadata::ClusterState;
use rivven_share_groups::{Progress, ShareError, ShareGroup, ShareLeader};
use tokio::time::sleep;

use super::ShareService;
use super::checks::awaits_check;
use super::store::SHARE_GROUPS;

/// The first byte of a reminder. It differs from that of a leader's requests, so an older node refuses it.
const VERSION: u8 = 1;
const MAX_BYTES: usize = 4 << 20;
/// With the longest group ids, this many still fit into [`MAX_BYTES`].
const MAX_PARTITIONS: usize = 100;
const INTERVAL: Duration = Duration::from_secs(5);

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

    /// Returns whether any of the nodes may act on its reminder.
    pub(super) async fn remind(&self, reminders: BTreeMap<NodeName, Reminder>) -> bool {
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

pub(super) fn by_leader<'a>(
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
