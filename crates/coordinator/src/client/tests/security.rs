//! Users, ACLs and endpoints on whole nodes.

use std::time::Duration;

use rivven_metadata::security::{
    Acl, AclFilter, Endpoint, Operation, PatternType, Permission, Principal, ResourceType,
    ScramCredential, ScramMechanism, SecurityCommand, SecurityResult,
};

use super::cluster::{Cluster, DEADLINE, address};
use crate::ClusterCoordinator;

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;

fn denial() -> Acl {
    let (kind, pattern) = (ResourceType::Topic, PatternType::Literal);
    let (who, deny) = (Principal::user("*"), Permission::Deny);
    Acl::new(kind, "*", pattern, who, "*", Operation::All, deny).unwrap()
}

/// Does what a node with a bootstrap user does before it serves clients.
async fn prepare(node: &ClusterCoordinator, listeners: &[&str]) {
    let credential = ScramCredential::new(MECHANISM, b"salt", 4_096, &[1; 32], &[2; 32]).unwrap();
    node.bootstrap_user("admin", vec![credential]).unwrap();
    let endpoint = |name: &&str| Endpoint::new(name, address(9).into()).unwrap();
    let endpoints = listeners.iter().map(endpoint).collect();
    node.advertise_endpoints(endpoints).unwrap();
    let waited = tokio::time::timeout(DEADLINE, node.wait_for_security());
    waited.await.unwrap();
}

/// The indexes of the controller and of another node.
fn controller_and_follower(cluster: &Cluster) -> (usize, usize) {
    let controller = cluster.index_of(cluster.nodes[0].controller().unwrap());
    (controller, (controller + 1) % cluster.nodes.len())
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_waits_for_the_changes_that_it_missed() {
    let mut cluster = Cluster::launch(3).await;
    for node in &cluster.nodes {
        prepare(node, &["outside"]).await;
        let (security, own) = (node.security(), node.session().local.unwrap().id);
        assert!(security.user("admin").is_some() && security.endpoint(own, "outside").is_some());
    }
    let (controller, follower) = controller_and_follower(&cluster);
    let broker = cluster.broker(follower);
    cluster.crash(follower).await;
    let delete_admin = SecurityCommand::AlterUser {
        name: "admin".into(),
        set: Vec::new(),
        delete: vec![MECHANISM],
    };
    for command in [SecurityCommand::CreateAcls(vec![denial()]), delete_admin] {
        let changed = cluster.nodes[controller].change_security(command).await;
        assert_eq!(changed.unwrap(), SecurityResult::Done);
    }
    cluster.restart(follower).await;
    prepare(&cluster.nodes[follower], &[]).await;
    let security = cluster.nodes[follower].security();
    assert!(security.acls().contains(&denial()) && security.user("admin").is_none());
    assert!(security.uses_client_addr(broker, "default"));
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_wait_for_ever_for_the_level() {
    let cluster = Cluster::launch(3).await;
    while !cluster.nodes.iter().all(|n| n.why_not_joined().is_none()) {
        // sleep-ok: the clock is paused.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let late = cluster
        .nodes
        .iter()
        .position(|n| n.session().local.is_none());
    let late = late.unwrap();
    cluster.crash(late).await;
    let node = &cluster.nodes[(late + 1) % 3];
    prepare(node, &["outside"]).await;
    assert_eq!(node.cluster_state().level().get(), 1);
    assert!(node.security().user("admin").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_deletion_whose_response_is_lost_still_lists_its_acls() {
    let cluster = Cluster::start(3).await;
    let (controller, follower) = controller_and_follower(&cluster);
    let (old, node) = (&cluster.nodes[controller], &cluster.nodes[follower]);
    let create = SecurityCommand::CreateAcls(vec![denial()]);
    node.change_security(create).await.unwrap();
    let mut changes = old.watch_security();
    let network = &cluster.network;
    network.set_way(address(controller), address(follower), false);
    let deleted = node.change_security(SecurityCommand::DeleteAcls(vec![AclFilter::default()]));
    let crash = async {
        changes.changed().await.unwrap();
        cluster.crash(controller).await;
        network.restore_links();
    };
    let (deleted, ()) = tokio::join!(deleted, crash);
    assert_eq!(
        deleted.unwrap(),
        SecurityResult::AclsDeleted(vec![vec![denial()]])
    );
    assert!(node.security().acls().is_empty());
}
