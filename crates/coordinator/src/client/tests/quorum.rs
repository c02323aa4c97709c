use std::time::Duration;

use rivven_core_types::NodeName;
use rivven_raft_store::RaftStoreError;

use super::cluster::{Cluster, DEADLINE};
use crate::{CoordinatorError, NewTopic};

#[tokio::test(start_paused = true)]
async fn every_node_describes_the_quorum_with_the_progress_that_the_controller_sees() {
    let cluster = Cluster::start(4).await;
    let controller = cluster.index_of(cluster.nodes[0].controller().unwrap());
    let down = (controller + 1) % 4;
    let raft_id = |n: usize| cluster.nodes[n].context().own.raft_id;
    cluster.crash(down).await;
    // sleep-ok: the clock is paused; the crashed node's silence must grow.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let topic = NewTopic::new(super::orders());
    let created = cluster.nodes[controller].create_topic_with_configs(&topic, [].into(), DEADLINE);
    created.await.unwrap();
    let applied = Some(cluster.nodes[controller].cluster_state().applied());
    for n in (0..4).filter(|n| *n != down) {
        let status = cluster.nodes[n].quorum_status(DEADLINE).await.unwrap();
        assert_eq!(status.leader, raft_id(controller));
        assert_eq!(status.term, cluster.nodes[controller].raft_status().term);
        let voters = status.members.iter().filter(|m| m.is_voter).count();
        assert_eq!((voters, status.members.len()), (3, 4));
        for member in &status.members {
            let is_down = member.raft_id == raft_id(down);
            let is_silent = member.silent_for.is_none_or(|time| time.as_secs() >= 4);
            assert_eq!(is_silent, is_down, "{member:?}");
            assert!(!is_down || member.matched < applied, "{member:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn any_node_forwards_a_transfer_to_the_controller() {
    let cluster = Cluster::start(3).await;
    let controller = cluster.index_of(cluster.nodes[0].controller().unwrap());
    let (asked, next) = (&cluster.nodes[(controller + 1) % 3], (controller + 2) % 3);
    let stranger = NodeName::new("stranger").unwrap();
    let refused = asked.transfer_controller(&stranger).await;
    assert!(
        matches!(
            refused,
            Err(CoordinatorError::RaftStore(RaftStoreError::UnknownMember(
                _
            )))
        ),
        "{refused:?}"
    );
    let name = cluster.nodes[next].context().name();
    asked.transfer_controller(name).await.unwrap();
    let mut status = asked.context().rafts.metadata().watch_status();
    let elected = async {
        while asked.controller() != Some(cluster.broker(next)) {
            status.changed().await.unwrap();
        }
    };
    tokio::time::timeout(DEADLINE, elected).await.unwrap();
}
