//! Runs openraft's tick only while an election can be due.
//!
//! The tick checks the election and heartbeat timers five times per heartbeat interval, which is
//! most of the work of an idle node. A leader needs only its heartbeats, so this task sends them.
//! A follower cannot campaign within the minimum election timeout after it has heard from its leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;

use crate::consensus::instance::Context;
use crate::runtime::sleep;
use crate::storage::state_machine::RaftCore;

/// Runs until openraft stops.
pub(crate) async fn run(context: Arc<Context>, raft: RaftCore) -> Option<()> {
    let heartbeat = Duration::from_millis(context.config.heartbeat_interval_ms);
    let election = Duration::from_millis(context.config.election_timeout_min_ms);
    let mut metrics = raft.server_metrics();
    loop {
        let (leads, follows) = {
            let now = metrics.borrow_and_update();
            let follows = now.current_leader.is_some_and(|leader| leader != now.id);
            (now.state == ServerState::Leader, follows)
        };
        // How long the tick is not needed.
        let mut quiet = Duration::ZERO;
        if leads {
            raft.trigger().heartbeat().await.ok()?;
            quiet = heartbeat;
        } else if follows {
            let heard = raft.with_raft_state(|state| state.vote_last_modified());
            quiet = heard.await.ok()?.map_or(quiet, |at| (at + election).left());
        }
        raft.runtime_config().tick(quiet.is_zero());
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.ok()?,
            () = sleep(if quiet.is_zero() { election } else { quiet }) => {}
        }
    }
}
