//! The key that encrypts the users in backups. Any node may come to direct a backup, so all need the same.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::ClusterCoordinator;
use crate::bucket::BackupKey;
use crate::bucket::calls;
use crate::bucket::messages::Request;
use crate::bucket::shared::{DEADLINE, Result, is_upgraded, memory, refused};
use crate::environment::blocking;

fn own_key(node: &ClusterCoordinator) -> Option<Arc<dyn BackupKey>> {
    memory(node).options()?.key.clone()
}

/// The key for so many users, or `None` if there are none.
pub(in crate::bucket) fn key(
    node: &ClusterCoordinator,
    users: usize,
) -> Result<Option<Arc<dyn BackupKey>>> {
    match own_key(node) {
        _ if users == 0 => Ok(None),
        Some(key) => Ok(Some(key)),
        None => Err(refused(
            "a backup holds the users' credentials only encrypted; set bucket.backup_key_file on every node",
        )),
    }
}

/// Whether this node has the key that has sealed `probe`. A node without a key sends none.
pub(in crate::bucket) async fn opens(
    node: &ClusterCoordinator,
    probe: Option<Vec<u8>>,
) -> Result<bool> {
    match (own_key(node), probe) {
        (Some(key), Some(probe)) => {
            let open = move || key.open(probe).is_some();
            Ok(blocking::run(&node.ports().io, "rivven-backup", open).await?)
        }
        (key, probe) => Ok(key.is_none() && probe.is_none()),
    }
}

/// Refuses if an active node has another key than this one. Returns whether all have answered.
pub(in crate::bucket) async fn compare(node: &ClusterCoordinator) -> Result<bool> {
    let state = node.cluster_state();
    if !is_upgraded(&state) {
        return Ok(false);
    }
    let mut others = Vec::from_iter(state.brokers());
    others.retain(|broker| broker.is_active() && broker.info.name != *node.context().name());
    let mut probe = None;
    if let Some(key) = own_key(node).filter(|_| !others.is_empty()) {
        probe = blocking::run(&node.ports().io, "rivven-backup", move || key.seal(vec![0])).await?;
    }
    let deadline = node.config().raft.deadline(DEADLINE / 5);
    let mut asked = Vec::new();
    for broker in &others {
        asked.push(calls::send(
            node,
            broker.id,
            |to| Request::Key(probe.clone(), to),
            deadline,
        ));
    }
    let answers = join_all(asked).await;
    let differing = others
        .iter()
        .zip(&answers)
        .filter(|(_, answer)| matches!(answer, Ok(Ok(false))));
    let names = Vec::from_iter(differing.map(|(broker, _)| broker.info.name.to_string()));
    if names.is_empty() {
        return Ok(answers.iter().all(std::result::Result::is_ok));
    }
    Err(refused(format!(
        "bucket.backup_key_file differs between {} and {}; give every node the same key",
        node.context().name(),
        names.join(", ")
    )))
}
