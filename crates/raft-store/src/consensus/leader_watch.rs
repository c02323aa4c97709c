//! Detects the exit of the leader's process immediately, without waiting for the election timeout.
//!
//! Every following voter keeps one request to its leader open. When a process exits for any reason,
//! its kernel closes its connections and the request fails. The voter then requests pre-votes
//! (Ongaro's thesis, section 9.6) until there is a new leader.
//!
//! The groups on one listener that follow the same peer take turns to keep one such request open.
//!
//! Safety does not depend on this signal. A pre-vote changes no vote and no term, and no node,
//! including this one, grants one before the lease of its last leader has expired. A live leader is
//! therefore unaffected when one of its connections breaks. If no signal arrives, as after a power
//! loss, the normal election timeout applies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::metrics::RaftServerMetrics;
use rivven_core_types::{Lane, NodeName, RpcError, RpcKind, RpcRequest};

use crate::consensus::instance::{Context, Instance};
use crate::network::messages::{
    LeaderWatchMessage, LeaderWatchReply, decode_reply, encode_request,
};
use crate::network::roles::Roles;
use crate::runtime::{RaftInstant, sleep, timeout};
use crate::types::{TypeConfig, Vote};

/// How long the leader holds a follower's watch request open. The follower then sends a new one.
const HOLD: Duration = Duration::from_secs(5);
/// How much longer than `HOLD` a request may take.
const SLACK: Duration = Duration::from_secs(1);
/// Pause after a watch request whose outcome does not show whether the leader's process is alive.
const PAUSE: Duration = Duration::from_secs(1);
/// Pre-vote attempts per heartbeat interval. Pre-votes are refused until the lost leader's lease
/// expires, so frequent attempts start the election soon after that.
const ATTEMPTS: u32 = 5;

/// The leader that this voter follows.
struct WatchedLeader {
    id: u64,
    name: NodeName,
    /// This node's position among the voters other than the leader, ordered by Raft id. Those with
    /// a higher rank campaign later, because two simultaneous candidates split the vote.
    rank: u32,
    others: u32,
}

fn watched_leader(metrics: &RaftServerMetrics<TypeConfig>) -> Option<WatchedLeader> {
    let id = metrics.current_leader.filter(|id| *id != metrics.id)?;
    let membership = &metrics.membership_config;
    let mut voters: Vec<u64> = membership
        .voter_ids()
        .filter(|voter| *voter != id)
        .collect();
    voters.sort_unstable();
    let rank = voters.iter().position(|voter| *voter == metrics.id)?;
    Some(WatchedLeader {
        id,
        name: membership.get_node(&id)?.name.clone(),
        rank: u32::try_from(rank).ok()?,
        others: u32::try_from(voters.len()).ok()?,
    })
}

/// Watches each leader in turn, and requests pre-votes when the connection to it is lost. Runs
/// until openraft stops.
pub(crate) async fn run(context: Arc<Context>, instance: Arc<Instance>) -> Option<()> {
    let mut metrics = instance.roles.clone();
    loop {
        let leader = watched_leader(&metrics.borrow_and_update());
        let Some(leader) = leader else {
            metrics.changed().await.ok()?;
            continue;
        };
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.ok()?,
            () = connection_lost(&context, &leader) => {
                campaign(&context, &instance, &mut metrics, &leader).await.ok()?;
            }
        }
    }
}

/// Returns when the watch of any group has lost its connection to `leader`.
async fn connection_lost(context: &Context, leader: &WatchedLeader) {
    let peer = context.neighbours.peer(&leader.name);
    let mut losses = peer.losses.subscribe();
    let watch = async {
        loop {
            let turn = peer.watching.lock().await;
            match timeout(HOLD + SLACK, hold(context, leader)).await {
                Ok(Err(RpcError::ConnectionLost { .. })) => return peer.losses.send_replace(()),
                Ok(Ok(true)) => {}
                // The watched node is no longer the leader, or is unreachable. The metrics will
                // report the next leader.
                _ => {
                    drop(turn);
                    sleep(PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        _ = losses.changed() => {}
        () = watch => {}
    }
}

/// Sends the watch request, and returns whether the peer is still the leader. The peer responds
/// after `HOLD`, or when it loses leadership.
async fn hold(context: &Context, leader: &WatchedLeader) -> Result<bool, RpcError> {
    let message = LeaderWatchMessage {
        target: leader.id,
        from: context.raft_id(),
        hold_ms: u64::try_from(HOLD.as_millis()).unwrap_or(u64::MAX),
    };
    let request = RpcRequest {
        kind: RpcKind::RAFT_WATCH_LEADER,
        lane: Lane::Control,
        meta: encode_request(context.group(), &message)?,
        body: Bytes::new(),
        deadline: HOLD + SLACK,
    };
    let reply = context.rpc.call(&leader.name, request).await?;
    Ok(decode_reply::<LeaderWatchReply>(&reply)?.leads)
}

/// This node's current vote and leader.
fn vote_and_leader(metrics: &mut Roles) -> (Vote, Option<u64>) {
    let now = metrics.borrow_and_update();
    (now.vote, now.current_leader)
}

/// Requests pre-votes until there is a candidate or a leader, or until two normal election timeouts
/// have passed.
async fn campaign(
    context: &Context,
    instance: &Instance,
    metrics: &mut Roles,
    leader: &WatchedLeader,
) -> Result<(), ()> {
    let config = &context.config;
    let lease = Duration::from_millis(config.election_timeout_max_ms);
    let heartbeat = Duration::from_millis(config.heartbeat_interval_ms);
    let step = heartbeat / ATTEMPTS;
    // The head start of each rank. It must exceed the one-way delay, which the election timeout
    // reflects and the heartbeat interval does not.
    let head_start = heartbeat.max(Duration::from_millis(config.election_timeout_min_ms) / 3);
    tracing::info!(leader = %leader.name, "the leader's connection was lost; asking for pre-votes");
    let until = RaftInstant::after(lease * 2 + head_start * leader.others);
    let mut pause = match leader.rank {
        0 => step,
        rank => lease + head_start * rank,
    };
    let at_start = vote_and_leader(metrics);
    while until.left() > Duration::ZERO {
        tokio::select! {
            biased;
            changed = metrics.changed() => {
                changed.map_err(drop)?;
                if vote_and_leader(metrics) != at_start {
                    // There is a candidate or a leader.
                    return Ok(());
                }
                // Something else changed, such as the membership.
                continue;
            }
            () = sleep(pause) => {}
        }
        // Wait until this node's promise to a resting leader has expired, because openraft does not
        // know of that promise.
        pause = instance.rest.promise_left();
        if pause.is_zero() {
            instance.raft.trigger().elect(true).await.map_err(drop)?;
            pause = step;
        }
    }
    Ok(())
}
