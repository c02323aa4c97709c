//! Findings about stuck transactions.

use super::*;
use crate::model::{TransactionPartition, TransactionState};

fn scene(change: impl FnOnce(&mut Transaction)) -> Scene {
    let partition = |partition| TransactionPartition {
        topic: "orders".to_owned(),
        partition,
        is_waiting: true,
    };
    let mut stuck = Transaction {
        transactional_id: Some("billing-1".to_owned()),
        producer_id: 7,
        producer_epoch: 2,
        state: TransactionState::Ongoing,
        age_ms: 240_000,
        timeout_ms: Some(900_000),
        partitions: (0..64).map(partition).collect(),
        waiting_partitions: 1_000,
        is_stuck: true,
        ..Transaction::default()
    };
    change(&mut stuck);
    Scene {
        transactions: vec![stuck],
        ..Scene::healthy()
    }
}

#[test]
fn a_blocking_transaction_is_named_with_a_command_that_is_safe_to_paste() {
    assert_eq!(scene(|t| t.is_stuck = false).summary(), "healthy: ");
    assert_eq!(
        scene(|_| ()).summary(),
        "degraded: transaction_blocking billing-1"
    );
    let message = scene(|_| ()).findings().remove(0).message;
    let expected = "(producer 7, epoch 2) blocks read_committed consumers of orders-0, orders-1, \
                    orders-2 and 997 more: it has been open for 4 min, with a timeout of 15 min.";
    assert!(
        message.contains("billing-1") && message.ends_with(expected),
        "{message}"
    );
    for (id, arguments) in [
        (Some("billing-1"), "billing-1"),
        (Some("a; b"), "--producer-id 7"),
        (Some("--yes"), "--producer-id 7"),
        (None, "--topic orders --partition 0 --producer-id 7"),
    ] {
        let found = scene(|t| t.transactional_id = id.map(str::to_owned)).findings();
        let command = format!("`rivven-node transaction abort {arguments}`");
        assert!(found[0].action.contains(&command), "{found:?}");
    }
}

#[test]
fn an_outage_explains_only_what_the_cluster_should_have_ended() {
    let with_outage = |mut scene: Scene| {
        scene.node(3).contact = Contact::Closed;
        scene.summary()
    };
    assert_eq!(
        with_outage(scene(|_| ())),
        "degraded: node_down node-3, transaction_blocking billing-1"
    );
    assert_eq!(
        with_outage(scene(|t| t.state = TransactionState::PrepareCommit)),
        "unhealthy: node_down node-3 > transaction_markers_stuck billing-1"
    );
    let mut overdue = scene(|t| t.timeout_ms = Some(60_000));
    overdue.standing = Standing::NoQuorum;
    assert_eq!(
        overdue.summary(),
        "unhealthy: quorum_lost node-1 > transaction_blocking billing-1"
    );
}
