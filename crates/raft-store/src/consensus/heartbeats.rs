//! The heartbeat timer of a leader.
//!
//! openraft's own timer uses one setting as the interval of heartbeats and as their deadline. The
//! deadline must exceed the round trip, and is nearly an election timeout here.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;

use crate::consensus::instance::Context;
use crate::runtime::sleep;
use crate::storage::state_machine::RaftCore;

/// Runs until openraft stops.
pub(crate) async fn run(context: Arc<Context>, raft: RaftCore) -> Option<()> {
    let interval = Duration::from_millis(context.config.heartbeat_interval_ms);
    let mut metrics = raft.server_metrics();
    loop {
        let leads = metrics.borrow_and_update().state == ServerState::Leader;
        if leads {
            raft.trigger().heartbeat().await.ok()?;
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.ok()?,
            () = sleep(interval), if leads => {}
        }
    }
}
