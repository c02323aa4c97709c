//! What members must tell each other outside the log: that one was removed, that one listens on
//! another address, which commands each can decode, and the cluster id of a new learner.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rivven_core_types::{Address, PeerIdentity, ProposeError, RaftNodeId, RpcError};
use serde::{Deserialize, Serialize};

use super::bootstrap::{self, PROBE_DEADLINE, PROBE_INTERVAL, Report, Request};
use super::standalone;
use crate::cluster::client::RaftClient;
use crate::network::learners;
use crate::runtime::{guard, sleep};
use crate::schema::record;
use crate::status::Member;

/// Pause between two rounds of requests that are expected to fail for a while.
const PAUSE: Duration = Duration::from_secs(1);

/// The response to [`Request::Hello`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The responder has caught up with a confirmed leader, and its committed
    /// membership lacks the caller.
    is_removed: bool,
    /// The responder has reached the caller at its new address.
    is_reached: bool,
    /// The highest version of an extended command that the responder decodes.
    command_version: u32,
}

async fn hello(
    client: &RaftClient,
    peer: &Member,
    moved_to: Option<Address>,
) -> Result<Standing, RpcError> {
    bootstrap::call(client, &peer.name, &Request::Hello { moved_to }).await
}

fn own_command_version(client: &RaftClient) -> u32 {
    let application = client.link.application.as_ref();
    application.map_or(0, |application| application.command_version)
}

pub(super) async fn serve(
    client: &RaftClient,
    peer: &PeerIdentity,
    moved_to: Option<Address>,
) -> Standing {
    let id = RaftNodeId::derive(&peer.name, &peer.incarnation);
    let mut standing = Standing {
        is_removed: false,
        is_reached: false,
        command_version: own_command_version(client),
    };
    if peer.cluster.is_none() || peer.cluster != client.link.cluster() {
        return standing;
    }
    let handle = &client.handle;
    match (handle.member(id), moved_to) {
        (Some(member), Some(address)) => {
            // The address in use stays while it works, so a stale configuration does no harm.
            standing.is_reached = if responds(client, &member).await {
                client.link.address(&member.name) == Some(address)
            } else {
                try_address(client, &member, &address).await
            };
        }
        (None, _) if handle.read_barrier(PROBE_DEADLINE).await.is_ok() => {
            standing.is_removed = handle
                .membership()
                .is_ok_and(|now| now.committed && now.members().all(|m| m.raft_id != id));
        }
        _ => {}
    }
    standing
}

async fn responds(client: &RaftClient, member: &Member) -> bool {
    let report = bootstrap::probe(client, &member.name).await;
    report.is_ok_and(|report| report.raft_id == member.raft_id)
}

/// Calls `member` at `address` from now on, if it responds there with its data directory.
pub(super) async fn try_address(client: &RaftClient, member: &Member, address: &Address) -> bool {
    /// Goes back to the recorded address, even if the caller is cancelled.
    struct Undo<'a>(&'a RaftClient, Option<&'a Member>);
    impl Drop for Undo<'_> {
        fn drop(&mut self) {
            if let Some(member) = self.1 {
                self.0.link.add_peer(&member.name, &member.address);
            }
        }
    }
    let mut undo = Undo(client, Some(member));
    client.link.add_peer(&member.name, address);
    let is_there = responds(client, member).await;
    undo.1.take_if(|_| is_there);
    is_there
}

/// Runs for as long as the node does.
pub(super) async fn maintain(client: &RaftClient) {
    while !client.handle.is_initialized() {
        sleep(PROBE_INTERVAL).await;
    }
    tokio::join!(
        notice_removal(client),
        announce_address(client),
        learn_command_versions(client),
        invite_learners(client),
    );
}

/// Asks the other members whether this node is still one, whenever no leader is heard.
async fn notice_removal(client: &RaftClient) {
    let handle = &client.handle;
    let silence = Duration::from_millis(handle.context().config.election_timeout_max_ms);
    loop {
        if client.link.has_heard_leader.swap(false, Ordering::Relaxed) {
            handle.set_removed(false);
        } else if !handle.is_removed() && !handle.is_followed(silence) {
            let members = client.other_members();
            let asked = members.iter().map(|member| hello(client, member, None));
            let mut asked: FuturesUnordered<_> = asked.collect();
            while let Some(standing) = asked.next().await {
                if standing.is_ok_and(|standing| standing.is_removed) {
                    let group = handle.group().get();
                    tracing::warn!(group, "this node was removed from its Raft group");
                    handle.set_removed(true);
                    break;
                }
            }
        }
        sleep(silence).await;
        let own = client.raft_id().get();
        if handle
            .instance()
            .is_ok_and(|core| core.learners.is_one_of_many(own))
        {
            sleep(learners::HEARTBEAT_INTERVAL).await;
        }
    }
}

/// Where this node listens, if that is not its address in the membership.
fn new_address(client: &RaftClient) -> Option<Address> {
    let recorded = client.handle.member(client.raft_id())?.address;
    if standalone::is_placeholder(&recorded) {
        return None;
    }
    let listed = &client.handle.context().config.initial_members;
    let address = match listed.iter().find(|member| member.name == client.name) {
        Some(own) => own.address.clone(),
        // A host name is expected to follow its host.
        None if recorded.host().parse::<IpAddr>().is_err() => return None,
        None => Address::from(client.link.endpoint()?.local_addr()),
    };
    (address != recorded && !address.is_unspecified()).then_some(address)
}

/// Tells the other members of a new address, which needs no leader, and records it in the
/// membership once one of them has reached it.
async fn announce_address(client: &RaftClient) {
    loop {
        if let Some(address) = new_address(client).filter(|_| !client.handle.is_removed()) {
            let members = client.other_members();
            let told = members
                .iter()
                .map(|m| hello(client, m, Some(address.clone())));
            let mut standings = join_all(told).await.into_iter().flatten();
            let is_listed = !client.handle.context().config.initial_members.is_empty();
            if (members.is_empty() && is_listed || standings.any(|standing| standing.is_reached))
                && let Err(error) = client.move_member(&client.name, &address).await
            {
                tracing::warn!(%error, %address, "cannot record this node's new address yet");
            }
        }
        sleep(PAUSE).await;
    }
}

/// Asks each member for its command version until it has this node's. Only a voter needs them.
async fn learn_command_versions(client: &RaftClient) {
    let own = own_command_version(client);
    let mut known = BTreeMap::new();
    while client.link.application.is_some() {
        let voters = client.handle.status().voters;
        if voters.iter().any(|voter| voter.name == client.name) {
            let mut members = client.other_members();
            known.retain(|id, _| members.iter().any(|member| member.raft_id == *id));
            members.retain(|member| known.get(&member.raft_id).is_none_or(|has| *has < own));
            let asked = members.iter().map(|member| hello(client, member, None));
            for (member, standing) in members.iter().zip(join_all(asked).await) {
                match standing {
                    Ok(standing) => known.insert(member.raft_id, standing.command_version),
                    // A build that does not know the request.
                    Err(RpcError::Malformed(_)) => known.insert(member.raft_id, 0),
                    Err(_) => None,
                };
            }
            *guard(&client.link.command_versions) = Some(known.clone());
        }
        sleep(PAUSE).await;
    }
}

/// Refuses commands that would stop a member whose build is known to be older.
pub(super) fn check_versions(client: &RaftClient, commands: &[Bytes]) -> Result<(), ProposeError> {
    if client.link.application.is_none() || client.link.endpoint().is_none() {
        return Ok(());
    }
    let versions = commands.iter().filter_map(|c| record::extended_version(c));
    let Some(needed) = versions.max() else {
        return Ok(());
    };
    let known = guard(&client.link.command_versions);
    let Some(known) = &*known else {
        let reason = "the leader is asking the members for their versions".to_owned();
        return Err(ProposeError::Unavailable { reason });
    };
    let mut behind = known.iter().filter(|(_, has)| **has < needed);
    match behind.find_map(|(id, _)| client.handle.member(*id)) {
        Some(Member { name, .. }) => Err(ProposeError::NotUnderstood {
            reason: format!(
                "{name} runs a build that cannot apply this command (COMMAND_VERSION {needed}): \
                 upgrade or remove it"
            ),
        }),
        None => Ok(()),
    }
}

/// Gives the cluster id to learners that were added with
/// [`RaftHandle::add_learner`](crate::RaftHandle::add_learner). They refuse the log without it.
async fn invite_learners(client: &RaftClient) {
    loop {
        if client.handle.is_leader()
            && let Ok(now) = client.handle.membership()
        {
            let is_new = |learner: &&Member| !now.matched.contains_key(&learner.raft_id);
            join_all(
                now.learners
                    .iter()
                    .filter(is_new)
                    .map(|learner| invite(client, learner)),
            )
            .await;
        }
        sleep(PAUSE).await;
    }
}

async fn invite(client: &RaftClient, learner: &Member) -> Option<()> {
    let report = bootstrap::probe(client, &learner.name).await.ok()?;
    if report.raft_id == learner.raft_id && report.cluster.is_none() {
        let invitation = bootstrap::invitation(client)?;
        if let Err(error) = bootstrap::call::<Report>(client, &learner.name, &invitation).await {
            tracing::warn!(learner = %learner.name, %error, "a learner has not joined");
        }
    }
    Some(())
}
