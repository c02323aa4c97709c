//! The heartbeat timer of a leader, which also puts an idle group to rest.
//!
//! openraft's own timer uses one setting as the interval of heartbeats and as their deadline. The
//! deadline must exceed the round trip, and is nearly an election timeout here.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;

use crate::consensus::instance::{Context, Instance};
use crate::consensus::resting::{self, Idleness};
use crate::runtime::sleep;

/// Runs until openraft stops.
pub(crate) async fn run(context: Arc<Context>, instance: Arc<Instance>) -> Option<()> {
    let mut metrics = instance.roles.clone();
    loop {
        let leads = metrics.borrow_and_update().state == ServerState::Leader;
        let work = async {
            match leads {
                true => lead(&context, &instance).await,
                false => resting::follow(&context, &instance).await,
            }
        };
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.ok()?,
            ended = work => return ended,
        }
        instance.rest.reset(&instance.raft);
    }
}

async fn lead(context: &Context, instance: &Instance) -> Option<()> {
    let interval = Duration::from_millis(context.config.heartbeat_interval_ms);
    let mut idleness = Idleness::new();
    loop {
        if let Some(members) = idleness.members_at_rest(context, instance) {
            resting::lead(context, instance, members).await;
            idleness = Idleness::new();
        }
        instance.raft.trigger().heartbeat().await.ok()?;
        sleep(interval).await;
    }
}
