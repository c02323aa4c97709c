//! Calls that race with the shutdown.

use rivven_core_types::Durability;
use tokio::sync::oneshot;

use super::support::*;
use crate::driver::command::Command;

#[tokio::test(start_paused = true)]
async fn a_command_sent_while_a_shard_stops_is_refused() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let node = cluster.node(1);
    // A send reserves its slot first and fills it afterwards.
    let slot = node.inner.shards[0].reserve().await.unwrap();
    node.shutdown().await;
    let (reply, response) = oneshot::channel();
    slot.send(Command::OpenLogs { reply });
    let response = tokio::time::timeout(WAIT, response).await;
    assert!(matches!(response, Ok(Err(_))), "{response:?}");
}
