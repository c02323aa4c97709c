//! Responds to a member that compares its history with this one's. The member's side is in
//! `consensus::comparison`.

use std::sync::atomic::{AtomicBool, Ordering};

use rivven_core_types::{NodeName, RpcError, RpcRequest, RpcResponse, watch};

use super::messages::{HistoryMessage, HistoryReply, decode_request, encode_reply};
use super::receiver::RequestContext;
use super::states::Mismatch;
use crate::storage::state_machine::Machine;

/// What the comparisons have found. It outlives a Raft core.
pub(crate) struct Findings {
    /// Whether a follower's history has differed from that of this leader.
    pub(crate) is_doubted: AtomicBool,
    /// The members that have stopped for their history or their state, as far as this one was told.
    pub(crate) diverged: watch::Sender<Vec<NodeName>>,
    /// The last difference between the members' states.
    pub(crate) mismatch: watch::Sender<Option<Mismatch>>,
}

impl Default for Findings {
    fn default() -> Self {
        Self {
            is_doubted: AtomicBool::new(false),
            diverged: watch::Sender::new(Vec::new()),
            mismatch: watch::Sender::new(None),
        }
    }
}

impl Findings {
    pub(crate) fn add_diverged(&self, name: NodeName) {
        self.diverged.send_if_modified(|names| {
            let is_new = !names.contains(&name);
            names.extend(is_new.then_some(name));
            is_new
        });
    }
}

/// Handles `RAFT_HISTORY`.
pub(crate) async fn respond(
    call: &RequestContext<'_>,
    machine: &Machine,
    request: &RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let message: HistoryMessage = decode_request(request)?;
    call.check(message.target, message.from)?;
    let (own_id, theirs) = (call.own_id, message.digest);
    let leading_term = call.raft.with_raft_state(move |state| {
        let vote = state.vote_ref();
        (vote.committed && vote.leader_id.voted_for == own_id).then_some(vote.leader_id.term)
    });
    let leading_term = leading_term.await.ok().flatten();
    let reply = match machine.digest_at(theirs.last) {
        // A leader has every entry that was committed in its term or before (Raft paper, 5.4.3).
        _ if leading_term >= Some(message.term) && call.log.lacks(theirs.last) => {
            HistoryReply::Differs
        }
        None => HistoryReply::Unknown,
        Some(own) if own.origin != theirs.origin => HistoryReply::OtherOrigin(own),
        Some(own) if own == theirs => HistoryReply::Same,
        Some(_) => HistoryReply::Differs,
    };
    if message.is_stopping {
        let name = NodeName::new(call.peer).map_err(|e| RpcError::Malformed(e.to_string()))?;
        call.findings.add_diverged(name);
    } else if reply == HistoryReply::Differs && leading_term.is_some() {
        call.findings.is_doubted.store(true, Ordering::Relaxed);
    }
    encode_reply(&reply)
}
