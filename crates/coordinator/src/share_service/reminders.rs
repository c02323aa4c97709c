//! Reminds the partitions' leaders of the dead letters that wait. A new leader would otherwise learn of them only
//! when a member fetches.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{NodeName, PartitionId, wire};
use rivven_share_groups::ShareLeader;

use super::store::{SHARE_GROUPS, Store};

/// The first byte of a reminder. It differs from that of a leader's requests, so an older node refuses it.
const VERSION: u8 = 1;
const MAX_BYTES: usize = 4 << 20;
/// With the longest group ids, this many still fit into [`MAX_BYTES`].
const MAX_PARTITIONS: usize = 100;
const INTERVAL: Duration = Duration::from_secs(5);

/// Group ids, each with a partition.
type Reminder = Vec<(String, PartitionId)>;

pub(super) async fn run(store: &Store, leader: &ShareLeader) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !store.coordinator.is_leading() {
            continue;
        }
        let send = |(node, reminder): (NodeName, Reminder)| async move {
            if node == store.own_name {
                resume(leader, &reminder);
                return;
            }
            for part in reminder.chunks(MAX_PARTITIONS) {
                let Ok(body) = wire::encode(VERSION, &part, MAX_BYTES) else {
                    continue;
                };
                if SHARE_GROUPS
                    .call(&*store.rpc, &node, &body, INTERVAL)
                    .await
                    .is_err()
                {
                    // The next round repeats it.
                    return;
                }
            }
        };
        join_all(by_leader(store).into_iter().map(send)).await;
    }
}

fn by_leader(store: &Store) -> BTreeMap<NodeName, Reminder> {
    let cluster = store.cluster.current();
    let mut reminders: BTreeMap<NodeName, Reminder> = BTreeMap::new();
    for (name, group) in store.coordinator.state().groups() {
        for (id, progress) in group.partitions() {
            if progress.awaits_dead_letters()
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
