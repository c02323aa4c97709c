//! Topics that are created while the controller changes.

use rivven_core_types::RpcKind;
use rivven_core_types::test_util::DiskFault;

use super::*;

/// A proposal whose outcome is unknown is repeated, and refused if the first one has won. The node that asked may not
/// have applied that one yet.
#[tokio::test(start_paused = true)]
async fn the_only_creator_of_a_topic_is_never_told_that_it_exists() {
    for seed in 0..5 {
        let (cluster, _) = with_topic(SimCluster::start(5, seed).await.unwrap()).await;
        cluster.network.set_weather(Weather {
            stalled_kind: Some((RpcKind::RAFT_APPEND, 300)),
            ..Weather::default()
        });
        let controller = cluster.controller().unwrap();
        let create = async |n: usize| {
            let node = cluster.nodes[(controller + n) % 5].coordinator.as_ref();
            let topic = SimCluster::topic(&format!("topic-{n}"), 1).unwrap();
            node.unwrap().create_topic(&topic, LIMIT).await
        };
        // It sends the entries on, and fails before it knows what has become of them.
        cluster.nodes[controller]
            .disk
            .inject("raft", DiskFault::FailSync);
        let created = tokio::try_join!(create(1), create(2), create(3), create(4));
        assert!(created.is_ok(), "seed {seed}: {created:?}");
    }
}
