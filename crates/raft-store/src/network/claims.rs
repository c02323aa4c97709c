//! Decides whether a follower may take the leadership over. The follower's side is in
//! `consensus::claims`.
//!
//! A member with a higher election priority outranks one with a lower. Among equals, each group
//! prefers another member, which spreads the leaders of groups that share their nodes.

use std::cmp::Reverse;
use std::sync::Mutex;

use openraft::ServerState;
use rivven_core_types::{RaftGroupId, RpcError, RpcRequest, RpcResponse};
use serde::{Deserialize, Serialize};

use super::messages::{decode_request, encode_reply, raft_group_of};
use super::receiver::RequestContext;
use crate::runtime::{WatchSender, guard};
use crate::storage::history::mix;
use crate::types::LastMembership;

/// How many entries a member may lag behind and still take over. Writes pause while it catches up.
pub(crate) const MAX_LAG: u64 = 64;

/// Asks the leader to transfer its leadership to the sender.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClaimMessage {
    pub(crate) target: u64,
    pub(crate) from: u64,
    pub(crate) term: u64,
    pub(crate) priority: u8,
    /// Whether the sender's node has other groups, so that the group's preference counts.
    pub(crate) spreads: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClaimReply {
    Granted,
    /// The sender lags, or the leadership or the members are changing.
    Later,
    Denied,
}

/// The terms in which this node has claimed, granted or pinned the leadership.
#[derive(Default)]
struct Terms {
    /// This node has asked for the leadership.
    claimed: Option<u64>,
    /// This node has given the leadership to a member that asked for it.
    granted: Option<u64>,
    /// The term in which this node was made the leader by an explicit transfer. It grants no claim
    /// in that term.
    pinned: Option<u64>,
}

/// A member's election priority and its part in claims. It outlives a Raft core.
pub(crate) struct Claims {
    pub(crate) priority: WatchSender<u8>,
    terms: Mutex<Terms>,
}

impl Default for Claims {
    fn default() -> Self {
        Self {
            priority: WatchSender::new(0),
            terms: Mutex::default(),
        }
    }
}

impl Claims {
    pub(crate) fn set_claimed(&self, term: Option<u64>) {
        guard(&self.terms).claimed = term;
    }

    pub(crate) fn pin(&self, term: u64) {
        guard(&self.terms).pinned = Some(term);
    }

    /// Notes that the leader of `term` transfers its leadership to this node.
    pub(crate) fn on_transfer(&self, term: u64) {
        let mut terms = guard(&self.terms);
        if terms.claimed != Some(term) {
            terms.pinned = term.checked_add(1);
        }
    }
}

/// The place of the voter `id` in the order in which `group` prefers its `count` voters, which are
/// numbered from 0.
///
/// Each block of `count` consecutive groups prefers every voter once. The first choice differs from
/// block to block, so that group ids with a regular stride are spread too. The later choices also
/// differ, so that the groups of a lost node spread over the remaining voters.
fn place(group: u64, number: u64, count: u64) -> u64 {
    let block = group / count;
    let first = (group % count + mix(0, block) % count) % count;
    match (number + count - first) % count {
        0 => 0,
        distance => 1 + (distance + block) % (count - 1),
    }
}

/// The voter's place in the group's preference, where 0 is the best. `None` if it does not vote.
pub(crate) fn preference(group: RaftGroupId, members: &LastMembership, id: u64) -> Option<u64> {
    let name_of = |id: u64| members.get_node(&id).map(|node| &node.name);
    members.voter_ids().find(|voter| *voter == id)?;
    let number = members.voter_ids().filter(|v| name_of(*v) < name_of(id));
    let (number, count) = (number.count() as u64, members.voter_ids().count() as u64);
    Some(place(group.get().into(), number, count))
}

fn decide(call: &RequestContext<'_>, group: RaftGroupId, claim: &ClaimMessage) -> ClaimReply {
    let metrics = call.raft.metrics();
    let now = metrics.borrow();
    let members = &now.membership_config;
    let mut terms = guard(&call.claims.terms);
    if now.state != ServerState::Leader
        || now.current_term != claim.term
        || members.log_id() != now.committed_membership_config.log_id()
        || members.get_joint_config().len() > 1
        || terms.granted == Some(claim.term)
    {
        return ClaimReply::Later;
    }
    let rank = |priority: u8, id: u64| {
        let place = preference(group, members, id)?;
        Some((priority, Reverse(if claim.spreads { place } else { 0 })))
    };
    let own = rank(*call.claims.priority.borrow(), call.own_id);
    if terms.pinned == Some(claim.term) || rank(claim.priority, claim.from) <= own {
        return ClaimReply::Denied;
    }
    let matched = now
        .replication
        .as_ref()
        .and_then(|all| *all.get(&claim.from)?);
    if matched.map(|id| id.index + MAX_LAG) < now.local_committed.map(|id| id.index) {
        return ClaimReply::Later;
    }
    terms.granted = Some(claim.term);
    ClaimReply::Granted
}

/// Handles `RAFT_CLAIM`.
pub(crate) async fn respond(
    call: &RequestContext<'_>,
    request: &RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let claim: ClaimMessage = decode_request(request)?;
    call.check(claim.target, claim.from)?;
    let reply = decide(call, raft_group_of(request)?, &claim);
    if reply == ClaimReply::Granted {
        tracing::info!(
            to = call.peer,
            "a member outranks this leader; transferring leadership"
        );
        call.rest.wake();
        let transfer = call.raft.trigger().transfer_leader(claim.from).await;
        transfer.map_err(|error| RpcError::Refused(error.to_string()))?;
    }
    encode_reply(&reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the groups each voter leads while the voter `down` is missing.
    fn leaders(groups: impl Iterator<Item = u64>, count: u64, down: Option<u64>) -> Vec<u32> {
        let mut led = vec![0; usize::try_from(count).unwrap()];
        for group in groups {
            let mut places: Vec<_> = (0..count).map(|n| place(group, n, count)).collect();
            let running = (0..count).filter(|n| Some(*n) != down);
            let best = running.min_by_key(|n| place(group, *n, count)).unwrap();
            led[usize::try_from(best).unwrap()] += 1;
            places.sort_unstable();
            assert!(places.into_iter().eq(0..count), "no two voters tie");
        }
        led
    }

    #[test]
    fn groups_prefer_every_voter_equally_also_with_a_stride_or_a_lost_node() {
        assert_eq!(leaders(0..3, 3, None), [1, 1, 1]);
        assert_eq!(leaders(0..255, 3, None), [85, 85, 85]);
        assert_eq!(leaders(0..255, 5, None), [51; 5]);
        assert_eq!(leaders(0..9, 1, None), [9]);
        let strided = leaders((0..255).map(|n| n * 30), 3, None);
        assert!(
            strided.iter().all(|led| (65..=105).contains(led)),
            "{strided:?}"
        );
        let lost = leaders(0..255, 3, Some(1));
        assert!(lost[0].abs_diff(lost[2]) <= 3, "{lost:?}");
    }
}
