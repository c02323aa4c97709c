//! Compares the members' histories, and stops a member whose history is not that of its group.
//!
//! A follower sends the [`Digest`] of its last applied entry to the leader, at most once a second.
//! If they differ, either may be the odd one, so both ask the voters:
//!
//! - The follower stops unless a majority of the voters has its history.
//! - The leader stops if a majority of the voters has another.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_core_types::{Lane, RpcError, RpcKind, RpcRequest};

use crate::consensus::instance::Instance;
use crate::consensus::supervisor::Shared;
use crate::network::messages::{HistoryMessage, HistoryReply, decode_reply, encode_request};
use crate::runtime::{guard, sleep, timeout};
use crate::status::{Member, member};
use crate::storage::history::Digest;
use crate::storage::state_machine::Machine;

/// The time between two comparisons.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two comparisons while the group rests.
const RESTING_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of one request, unless the election timeout is longer.
const DEADLINE: Duration = Duration::from_secs(1);
/// How often the voters are asked after a difference. They may not have applied the entry yet.
const POLLS: u32 = 5;
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Runs until the Raft core stops, or stops it.
pub(crate) async fn run(shared: Arc<Shared>, instance: Arc<Instance>) -> Option<()> {
    let comparer = Comparer {
        own_id: shared.context.raft_id(),
        shared,
        instance,
    };
    let mut metrics = comparer.instance.roles.clone();
    // The last digest that needs no further comparison, and the leader at that time.
    let mut settled = None;
    loop {
        let leader = {
            let now = metrics.borrow_and_update();
            let known = |id| Some(member(id, now.membership_config.get_node(&id)?));
            now.current_leader.and_then(known)
        };
        if let Some((leader, digest)) = leader.zip(comparer.machine().digest()) {
            let round = Some((leader.raft_id, digest));
            if leader.raft_id.get() == comparer.own_id {
                comparer.check_as_leader(digest).await;
            } else if settled != round && comparer.check_as_follower(leader, digest).await {
                settled = round;
            }
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.ok()?,
            () = sleep(if comparer.instance.rest.is_resting() { RESTING_INTERVAL } else { INTERVAL }) => {}
        }
    }
}

struct Comparer {
    shared: Arc<Shared>,
    instance: Arc<Instance>,
    own_id: u64,
}

impl Comparer {
    fn machine(&self) -> &Machine {
        &self.instance.store.machine
    }

    /// Returns false if the comparison should be repeated with the same digest.
    async fn check_as_follower(&self, leader: Member, digest: Digest) -> bool {
        match self.ask(&leader, digest, false).await {
            // A leader of an earlier release has no digest.
            Ok(HistoryReply::Same) | Err(RpcError::UnknownKind { .. }) => true,
            Ok(HistoryReply::OtherOrigin(theirs)) => {
                self.machine().adopt_digest(theirs).await;
                false
            }
            Ok(HistoryReply::Differs) => {
                if !self.majority_replies(HistoryReply::Same, digest).await {
                    self.stop(&[leader], digest).await;
                }
                false
            }
            Ok(HistoryReply::Unknown) | Err(_) => false,
        }
    }

    async fn check_as_leader(&self, digest: Digest) {
        let is_doubted = &self.shared.findings.is_doubted;
        if is_doubted.swap(false, Ordering::Relaxed)
            && self.majority_replies(HistoryReply::Differs, digest).await
        {
            let mut others = self.shared.status_now().voters;
            others.retain(|voter| voter.raft_id.get() != self.own_id);
            self.stop(&others, digest).await;
        }
    }

    /// Whether a majority of the voters gives the `expected` reply to `digest`.
    async fn majority_replies(&self, expected: HistoryReply, digest: Digest) -> bool {
        let voters = self.shared.status_now().voters;
        let reply_of = async |voter: &Member| match voter.raft_id.get() == self.own_id {
            true => HistoryReply::Same,
            false => (self.ask(voter, digest, false).await).unwrap_or(HistoryReply::Unknown),
        };
        for _ in 0..POLLS {
            let replies = join_all(voters.iter().map(reply_of)).await;
            if replies.iter().filter(|reply| **reply == expected).count() > voters.len() / 2 {
                return true;
            }
            if !replies.contains(&HistoryReply::Unknown) {
                break;
            }
            sleep(POLL_PAUSE).await;
        }
        false
    }

    /// Tells `witnesses`, and fails the node permanently.
    async fn stop(&self, witnesses: &[Member], digest: Digest) {
        let index = digest.last.index;
        self.machine().halt(format!(
            "this member's history up to entry {index} is not that of its Raft group, so it has stopped. \
             The members' data is from different times, as after a restore of volume snapshots. \
             Remove this member, and add it again with an empty data directory"
        ));
        let own = guard(&self.shared.context.identity).node_name.clone();
        self.shared.findings.add_diverged(own);
        join_all(witnesses.iter().map(|to| self.ask(to, digest, true))).await;
        self.shared.request_rebuild(Vec::new());
    }

    async fn ask(
        &self,
        to: &Member,
        digest: Digest,
        is_stopping: bool,
    ) -> Result<HistoryReply, RpcError> {
        let (context, raft) = (&self.shared.context, &self.instance.raft);
        // Read the term after the digest, so that the digest's entry was committed in this term or
        // an earlier one.
        let term = raft.with_raft_state(|state| state.vote_ref().leader_id.term);
        let message = HistoryMessage {
            target: to.raft_id.get(),
            from: self.own_id,
            term: term.await.unwrap_or(u64::MAX),
            digest,
            is_stopping,
        };
        let deadline = DEADLINE.max(Duration::from_millis(
            context.config.election_timeout_max_ms,
        ));
        let request = RpcRequest {
            kind: RpcKind::RAFT_HISTORY,
            lane: Lane::Control,
            meta: encode_request(context.group(), &message)?,
            body: Bytes::new(),
            deadline,
        };
        match timeout(deadline, context.rpc.call(&to.name, request)).await {
            Ok(response) => decode_reply(&response?),
            Err(_) => Ok(HistoryReply::Unknown),
        }
    }
}
