//! The heartbeat timer of a leader and the election timer of a follower.
//!
//! openraft derives its tick from the deadline of a heartbeat, which is nearly an election timeout
//! here. That is too coarse for these two timers, and the tick would be most of the work of an idle
//! node. It runs only while there is no leader, to repeat elections.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::AsyncRuntime as _;
use rand_core::Rng as _;

use crate::consensus::instance::Context;
use crate::runtime::sleep;
use crate::storage::state_machine::RaftCore;
use crate::types::TypeConfig;

/// Runs until openraft stops.
pub(crate) async fn run(context: Arc<Context>, raft: RaftCore) -> Option<()> {
    let config = &context.config;
    let heartbeat = Duration::from_millis(config.heartbeat_interval_ms);
    let election = Duration::from_millis(config.election_timeout_min_ms);
    let lease = Duration::from_millis(config.election_timeout_max_ms);
    let spread = (config.election_timeout_max_ms - config.election_timeout_min_ms) * 1000;
    let random_timeout = || {
        let draw = <TypeConfig as openraft::RaftTypeConfig>::AsyncRuntime::thread_rng().next_u64();
        election + Duration::from_micros(draw % spread)
    };
    let last_heard = || raft.with_raft_state(|state| state.vote_last_modified());
    // A vote that was loaded from disk has no lease, so the tick handles it.
    let loaded = last_heard().await.ok()?;
    let mut timeout = random_timeout();
    // The contact with the leader whose timeout has started an election.
    let mut expired = None;
    let mut metrics = raft.server_metrics();
    loop {
        let (state, follows, votes) = {
            let now = metrics.borrow_and_update();
            let follows = now.current_leader.is_some_and(|leader| leader != now.id);
            let votes = now.membership_config.voter_ids().any(|id| id == now.id);
            (now.state, follows, votes)
        };
        if state == ServerState::Learner && !votes {
            raft.runtime_config().tick(false);
            metrics.changed().await.ok()?;
            continue;
        }
        // How long the tick is not needed.
        let mut quiet = Duration::ZERO;
        if state == ServerState::Leader {
            raft.trigger().heartbeat().await.ok()?;
            quiet = heartbeat;
        } else if follows && let Some(heard) = last_heard().await.ok()? {
            if Some(heard) == loaded {
                quiet = (heard + election).left();
            } else if Some(heard) != expired {
                quiet = (heard + lease + timeout).left();
                if quiet.is_zero() && state == ServerState::Follower {
                    raft.trigger().elect(true).await.ok()?;
                    (expired, timeout) = (Some(heard), random_timeout());
                }
            }
        }
        raft.runtime_config().tick(quiet.is_zero());
        tokio::select! {
            biased;
            changed = metrics.changed() => {
                changed.ok()?;
                timeout = random_timeout();
            }
            () = sleep(if quiet.is_zero() { election } else { quiet }) => {}
        }
    }
}
