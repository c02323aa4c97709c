//! A standalone node: a group of one without an address, which can later get one and grow.

use std::time::Duration;

use rivven_core_types::Address;

use super::bootstrap;
use crate::cluster::client::RaftClient;
use crate::error::RaftStoreError;
use crate::status::{RaftState, RaftStatus, Voter};

/// Maximum wait for the only voter to become the leader, and to commit its address.
const DEADLINE: Duration = Duration::from_secs(30);

fn refuse(client: &RaftClient, reason: &'static str) -> Result<(), RaftStoreError> {
    let group = client.handle.group();
    Err(RaftStoreError::NotStartable { group, reason })
}

/// Whether `address` is what a standalone node records in place of one.
pub(super) const fn is_placeholder(address: &Address) -> bool {
    address.port() == 0
}

/// Forms the group on the first start, and waits until this node leads it, unless its elections are held.
pub(crate) async fn start(client: &RaftClient) -> Result<(), RaftStoreError> {
    let handle = &client.handle;
    let voters = handle.status().voters;
    if voters.is_empty() {
        let voter = Voter {
            raft_id: client.raft_id(),
            name: client.name.clone(),
            address: Address::new("localhost", 0)?,
        };
        handle.initialize(vec![voter]).await?;
    } else if voters.len() > 1 {
        return refuse(
            client,
            "standalone is true, but the store names several voters",
        );
    }
    if handle.holds_elections() {
        return Ok(());
    }
    let leads = |status: &RaftStatus| status.state == RaftState::Leader;
    let led = handle.wait_status(DEADLINE, "the standalone node to lead", leads);
    led.await.map(drop)
}

/// Gives a node that was standalone until now a cluster id and an address. Does nothing on any
/// other member. Each step can be repeated after a crash.
pub(crate) async fn grow(client: &RaftClient) -> Result<(), RaftStoreError> {
    // Use the newest membership. A node that is being added to a group may still hold an old
    // membership that names only another node.
    let voters = client.handle.status().voters;
    let is_alone = matches!(&voters[..], [own] if own.raft_id == client.raft_id());
    let has_address = !voters.iter().any(|voter| is_placeholder(&voter.address));
    let has_cluster = client.link.cluster().is_some();
    if voters.is_empty() || has_cluster && (has_address || !is_alone) {
        return Ok(());
    }
    // `initial_members` must name only this node. Otherwise several standalone nodes with the same
    // list would each become a separate group.
    let listed = &client.handle.context().config.initial_members;
    let own = match &listed[..] {
        [own] if is_alone && own.name == client.name => own,
        _ => {
            return refuse(
                client,
                "the data directory holds a group that was formed without `listen`: to grow a \
                 standalone node, list only this node in initial_members and then call \
                 `add_member`; a new member needs an empty data directory",
            );
        }
    };
    if !has_cluster {
        bootstrap::join(client, bootstrap::own_cluster(client)).await?;
    }
    let client = client.with_deadline(DEADLINE);
    client.move_member(&own.name, &own.address).await
}
