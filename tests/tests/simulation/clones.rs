//! Copies of a data directory that start while the original runs.

use rivven_coordinator::CoordinatorError;
use rivven_core_types::test_util::MemVfs;

use super::backups::Scene;
use super::*;

async fn start_clone(scene: &mut Scene, n: usize, disk: MemVfs) -> ClusterCoordinator {
    let boot = scene.cluster.begin_clone(n, disk).unwrap();
    let clone = boot.run().await.unwrap();
    scene.cluster.end_clone_boot(clone.clone());
    clone
}

/// The clone exits as a clone, and node `n` keeps its registration.
async fn assert_refused(scene: &mut Scene, n: usize, clone: &ClusterCoordinator) {
    let original = scene.cluster.nodes[n].coordinator.clone().unwrap();
    let registration = original.session().local;
    let failure = |node: &ClusterCoordinator| node.watch_failure().borrow().clone();
    let has_ended = |_: &SimCluster| failure(clone).or_else(|| failure(&original)).is_some();
    scene.cluster.wait(LIMIT, has_ended).await;
    assert!(failure(&original).is_none(), "{:?}", failure(&original));
    let refusal = failure(clone);
    let is_refused = matches!(refusal.as_deref(), Some(CoordinatorError::Cloned { .. }));
    assert!(is_refused, "{refusal:?}");
    assert_eq!(clone.session().local, None);
    assert!(
        clone.membership().is_none(),
        "SWIM would take the clone for the original's restart"
    );
    scene.cluster.kill_clone();
    scene.assert_nothing_lost().await;
    assert_eq!(original.session().local, registration);
}

#[tokio::test(start_paused = true)]
async fn a_clone_of_a_running_or_stopped_node_is_refused() {
    for (n, is_stopped) in [(0, false), (1, true)] {
        let mut scene = Scene::new(3, 3, 2).await;
        if is_stopped {
            scene.stop(n).await;
        }
        let copy = scene.back_up(n);
        if is_stopped {
            scene.cluster.boot(n).await.unwrap();
            scene.wait_healthy().await;
        }
        scene.pass(3).await;
        let clone = start_clone(&mut scene, n, copy).await;
        scene.write(3).await;
        assert_refused(&mut scene, n, &clone).await;
    }
}

/// Such a copy has the original's newest generation, so no peer remembers a later one.
#[tokio::test(start_paused = true)]
async fn a_clone_that_starts_right_after_it_was_copied_is_refused() {
    let mut scene = Scene::new(3, 3, 2).await;
    for n in 0..3 {
        scene.pass(2).await;
        let copy = scene.back_up(n);
        let clone = start_clone(&mut scene, n, copy).await;
        assert_refused(&mut scene, n, &clone).await;
    }
}

/// A peer that does not respond is no evidence that the original has stopped.
#[tokio::test(start_paused = true)]
async fn a_clone_that_loses_contact_with_its_peers_for_a_while_is_refused() {
    let mut scene = Scene::new(3, 3, 2).await;
    let copy = scene.back_up(0);
    scene.pass(3).await;
    let clone = start_clone(&mut scene, 0, copy).await;
    scene.pass(1).await;
    let cluster = &scene.cluster;
    for peer in &cluster.nodes {
        let here = cluster.clone.as_ref().unwrap().address;
        cluster.network.set_link(here, peer.address, false);
    }
    scene.pass(4).await;
    cluster.network.restore_links();
    assert_refused(&mut scene, 0, &clone).await;
}
