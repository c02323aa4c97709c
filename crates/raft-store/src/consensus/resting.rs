//! Decides when a group rests, and renews the rest of all groups with one request per peer.
//! `network::rest` explains what a rest is.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::limits::MAX_CONTROL_FRAME_BYTES;
use rivven_core_types::{Lane, NodeName, RpcError, RpcKind, RpcRequest, wire};

use crate::consensus::instance::{Context, Instance};
use crate::consensus::neighbours::{SharedPeer, Sleeper};
use crate::network::messages::{VERSION, decode_reply, encode_request};
use crate::network::rest::{RestReply, Resting};
use crate::network::sender::is_transient;
use crate::runtime::{RaftInstant, guard, random_below, sleep, timeout};

/// How long a group must be without a new entry before it rests.
const IDLE: Duration = Duration::from_secs(1);
/// A group with more members does not rest. Many learners get few heartbeats anyway.
const MAX_MEMBERS: usize = 16;
/// How long no group rests with a peer that has refused the request, as an earlier release does.
const RESTLESS: Duration = Duration::from_secs(30);

/// Since when a leader's log has not grown.
pub(super) struct Idleness {
    last: Option<u64>,
    rests_at: RaftInstant,
}

impl Idleness {
    pub(super) fn new() -> Self {
        let (last, rests_at) = (None, RaftInstant::after(IDLE));
        Self { last, rests_at }
    }

    /// The other members and what to tell them, if the group can rest now: each has the whole log
    /// or does not respond, and a quorum does.
    pub(super) fn members_at_rest(
        &mut self,
        context: &Context,
        instance: &Instance,
    ) -> Option<Vec<(NodeName, Resting)>> {
        if !(instance.rest.is_allowed && context.neighbours.are_many()) {
            return None;
        }
        let metrics = instance.raft.metrics();
        let now = metrics.borrow();
        if std::mem::replace(&mut self.last, now.last_log_index) != now.last_log_index {
            self.rests_at = RaftInstant::after(IDLE);
        }
        let lease = Duration::from_millis(context.config.election_timeout_max_ms);
        let is_within = |at: RaftInstant, age| !(at + age).left().is_zero();
        let members = &now.membership_config;
        let is_alone = members.nodes().count() == 1;
        if !(is_alone
            || now
                .last_quorum_acked
                .is_some_and(|at| is_within(*at, lease)))
        {
            return None;
        }
        instance.rest.lease_renewed();
        let last = now
            .local_committed
            .filter(|id| Some(id.index) == self.last)?;
        if !self.rests_at.left().is_zero() || members.nodes().count() > MAX_MEMBERS {
            return None;
        }
        let others = members.nodes().filter(|(id, _)| **id != now.id);
        let resting = others.map(|(id, node)| {
            let has_log = now.replication.as_ref()?.get(id) == Some(&Some(last));
            let heard = *now.heartbeat.as_ref()?.get(id)?;
            let responds = heard.is_some_and(|at| is_within(*at, IDLE + lease));
            let restless = *guard(&context.neighbours.peer(&node.name).restless_until);
            let resting = Resting {
                group: context.group().get(),
                target: *id,
                term: now.current_term,
                index: last.index,
            };
            let can_rest = restless.is_none_or(|until| until.left().is_zero());
            (can_rest && (has_log || !responds)).then(|| (node.name.clone(), resting))
        });
        resting.collect()
    }
}

/// Takes a group out of a peer's sleepers when it is dropped.
struct Asleep<'a>(&'a SharedPeer, u32);

impl Drop for Asleep<'_> {
    fn drop(&mut self) {
        guard(&self.0.sleepers).remove(&self.1);
    }
}

/// Rests as the leader of `members`, until something wakes the group.
pub(super) async fn lead(
    context: &Context,
    instance: &Instance,
    members: Vec<(NodeName, Resting)>,
) {
    let interval = Duration::from_millis(context.config.heartbeat_interval_ms);
    instance.rest.begin_leading();
    let renewals = members.into_iter().map(async |(name, resting)| {
        let (peer, rest) = (context.neighbours.peer(&name), Arc::clone(&instance.rest));
        let sleeper = Sleeper {
            resting,
            rest,
            interval,
        };
        guard(&peer.sleepers).insert(resting.group, sleeper);
        let _asleep = Asleep(&peer, resting.group);
        let _turn = peer.renewing.lock().await;
        loop {
            let pause = renew(context, &name, &peer).await;
            sleep(pause).await;
        }
    });
    tokio::select! {
        biased;
        () = instance.rest.woken() => {}
        // A group without other members has nothing to renew.
        () = async { join_all(renewals).await; std::future::pending().await } => {}
    }
}

/// Sends one request for all groups that rest with `name`. Returns the time until the next.
async fn renew(context: &Context, name: &NodeName, peer: &SharedPeer) -> Duration {
    let sleepers: Vec<Sleeper> = guard(&peer.sleepers).values().cloned().collect();
    let interval = sleepers.iter().map(|sleeper| sleeper.interval).min();
    let sent = RaftInstant::after(Duration::ZERO);
    let deadline = Duration::from_millis(context.config.election_timeout_min_ms);
    let call = async {
        let groups: Vec<Resting> = sleepers.iter().map(|sleeper| sleeper.resting).collect();
        let body = wire::encode(VERSION, &groups, MAX_CONTROL_FRAME_BYTES);
        let request = RpcRequest {
            kind: RpcKind::RAFT_REST,
            lane: Lane::Control,
            meta: encode_request(context.group(), &())?,
            body: body.map_err(|error| RpcError::Malformed(error.to_string()))?,
            deadline,
        };
        decode_reply::<Vec<RestReply>>(&context.rpc.call(name, request).await?)
    };
    match timeout(deadline, call).await {
        Ok(Ok(replies)) => {
            for (Sleeper { resting, rest, .. }, reply) in sleepers.iter().zip(replies) {
                match reply {
                    RestReply::Rests => rest.acks.promised(resting.target, resting.term, sent),
                    RestReply::NeedsHeartbeats => rest.wake(),
                    RestReply::Absent => {}
                }
            }
        }
        Ok(Err(error)) if !is_transient(&error) => {
            *guard(&peer.restless_until) = Some(RaftInstant::after(RESTLESS));
            sleepers.iter().for_each(|sleeper| sleeper.rest.wake());
        }
        // Keep resting after a transient failure. Heartbeats would not reach the peer either.
        Ok(Err(_)) | Err(_) => {}
    }
    (sent + interval.unwrap_or(IDLE)).left()
}

/// Ends a follower's rest when its leader stays silent, at the time at which openraft would campaign.
pub(super) async fn follow(context: &Context, instance: &Instance) -> Option<()> {
    let (config, rest) = (&context.config, &instance.rest);
    let shortest = Duration::from_millis(config.election_timeout_min_ms);
    let spread = Duration::from_millis(config.election_timeout_max_ms) - shortest;
    loop {
        rest.following().await;
        // The promises of all groups with one leader end together, so they share their wake-ups.
        while !rest.promise_left().is_zero() {
            sleep(rest.promise_left()).await;
        }
        sleep(shortest + random_below(spread)).await;
        rest.end_following(&instance.raft);
    }
}
