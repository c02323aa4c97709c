//! Members that run on copies of their disks from different times.

use super::*;

/// A disk as it would be after `kill -9`.
fn copy_of(cluster: &Cluster, name: &NodeName) -> MemVfs {
    cluster.nodes[name].vfs.copy().restart_process()
}

async fn wait_for_state(cluster: &Cluster, name: &NodeName, state: RaftState) -> crate::RaftStatus {
    let handle = cluster.nodes[name].handle();
    let reached = handle.wait_status(DEADLINE, "a state", |now| now.state == state);
    reached.await.unwrap()
}

/// Two voters go back in time, and write `new` entries in the term in which the third has `old`
/// others. Then the third returns. Returns its name.
async fn fork(cluster: &mut Cluster, old: u32, new: u32) -> NodeName {
    let names: Vec<NodeName> = cluster.nodes.keys().cloned().collect();
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 20).await;
    let late = cluster.others(&leader).remove(0);
    let early = cluster.others(&late);
    let copies: Vec<MemVfs> = early.iter().map(|name| copy_of(cluster, name)).collect();
    // The restart begins the term that the copies will begin too.
    names.iter().for_each(|name| cluster.kill(name));
    for name in &names {
        cluster.restart_killed(name).await;
    }
    let leader = cluster.leader(None).await;
    cluster.write(&leader, old).await;
    let late_handle = cluster.nodes[&late].handle();
    late_handle.read_barrier(DEADLINE).await.unwrap();
    late_handle.trigger_snapshot().await.unwrap();
    let has_snapshot =
        late_handle.wait_status(DEADLINE, "a snapshot", |now| now.snapshot.is_some());
    has_snapshot.await.unwrap();
    let mut disks = BTreeMap::new();
    for name in &names {
        disks.insert(name.clone(), cluster.power_loss(name, 1).await);
    }
    for (name, copy) in early.iter().zip(copies) {
        cluster.restart(name, copy).await;
    }
    let leader = cluster.leader(None).await;
    cluster.write(&leader, new).await;
    cluster.restart(&late, disks.remove(&late).unwrap()).await;
    late
}

#[tokio::test(start_paused = true)]
async fn a_member_with_another_history_stops_and_its_leader_names_it() {
    for (old, new) in [(5, 30), (30, 5), (10, 10)] {
        let mut cluster = Cluster::form(|_, _| {}).await;
        let late = fork(&mut cluster, old, new).await;
        let failure = wait_for_state(&cluster, &late, RaftState::Failed).await;
        let failure = failure.failure.unwrap();
        assert!(failure.contains("history"), "{old} {new}: {failure}");
        let leader = cluster.leader(Some(&late)).await;
        let named = cluster.nodes[&leader].handle().watch_diverged();
        assert_eq!(*named.borrow(), std::slice::from_ref(&late));
        let before = cluster.acked.len();
        cluster.write(&leader, 1).await;
        assert_eq!(cluster.acked.len(), before + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_lost_its_digest_adopts_the_leaders() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 20).await;
    let name = cluster.others(&leader).remove(0);
    let handle = cluster.nodes[&name].handle();
    handle.read_barrier(DEADLINE).await.unwrap();
    handle.trigger_snapshot().await.unwrap();
    let has_snapshot = handle.wait_status(DEADLINE, "a snapshot", |now| now.snapshot.is_some());
    has_snapshot.await.unwrap();
    let path = handle.context().config.data_dir.join("raft/history-0");
    let vfs = cluster.power_loss(&name, 1).await;
    vfs.remove_file(&path).unwrap();
    cluster.restart(&name, vfs).await;
    cluster.write(&leader, 5).await;
    let digest = |name: &NodeName| {
        let instance = cluster.nodes[name].handle().instance().unwrap();
        instance.store.machine.digest()
    };
    let agree = async {
        while digest(&name) != digest(&leader) {
            tokio::task::yield_now().await;
            tokio::time::advance(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, agree).await.unwrap();
    assert_eq!(cluster.nodes[&name].handle().status().failure, None);
}

#[tokio::test(start_paused = true)]
async fn the_voters_of_a_running_member_can_be_replaced() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 3).await;
    for other in cluster.others(&leader) {
        drop(cluster.power_loss(&other, 1).await);
    }
    let (handle, own) = (
        cluster.nodes[&leader].handle(),
        &cluster.nodes[&leader].voter,
    );
    let mut stranger = own.clone();
    stranger.raft_id = rivven_core_types::RaftNodeId::new(7);
    let refused = handle.force_voters(&[stranger]).await.unwrap_err();
    assert!(refused.to_string().contains("not among"), "{refused}");
    handle
        .force_voters(std::slice::from_ref(own))
        .await
        .unwrap();
    assert_eq!(cluster.leader(None).await, leader);
    cluster.write(&leader, 1).await;
    assert_eq!((cluster.acked.len(), handle.status().restarts), (4, 0));
}
