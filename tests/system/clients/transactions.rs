//! Transactions of librdkafka: commit, abort, offsets, fencing, and a coordinator that is killed.

use std::process::Command;

use super::groups::has_confluent;
use super::{Client, Fixture, LIMIT, python};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/system/clients/transactions.py"
);

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_transactions_are_read_and_an_open_one_outlives_its_coordinator() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    fixture.topic("out", 3).await;
    let client = Client::start(Command::new(python()).args([SCRIPT, &fixture.brokers]));
    let lines = std::iter::from_fn(|| client.lines.recv_timeout(LIMIT).ok());
    let before: Vec<String> = tokio::task::block_in_place(|| lines.take(3).collect());

    let found = fixture.client.group_coordinator(LIMIT).await;
    let (coordinator, _) = fixture.pass(found);
    let node = fixture.cluster.node_of_broker(coordinator).await.unwrap();
    fixture.cluster.kill(node).unwrap();

    let after = client.finish("the transactional client").await;
    assert_eq!(before, ["fenced", "offset 1", "open"]);
    let (committed, all) = ("committed survived", "committed aborted fenced survived");
    assert_eq!(after, ["offset 4", committed, all]);
    fixture.cluster.check_no_panic().unwrap();
}
