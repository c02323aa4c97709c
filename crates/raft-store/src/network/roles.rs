//! A watch of a Raft core's vote, role and members.
//!
//! openraft's own also changes with each request from the leader, which would restart every wait.

use openraft::metrics::RaftServerMetrics;
use openraft::rt::AsyncRuntime as _;

use crate::runtime::{NodeRuntime, WatchReceiver, WatchSender};
use crate::storage::state_machine::RaftCore;
use crate::types::TypeConfig;

/// It closes when the Raft core stops.
pub(crate) type Roles = WatchReceiver<RaftServerMetrics<TypeConfig>>;

pub(crate) fn watch(raft: &RaftCore) -> Roles {
    let mut source = raft.server_metrics();
    let without_contact = |source: &mut Roles| {
        let mut now = source.borrow_and_update().clone();
        now.last_leader_contact = None;
        now
    };
    let sender = WatchSender::new(without_contact(&mut source));
    let roles = sender.subscribe();
    drop(NodeRuntime::spawn(async move {
        while source.changed().await.is_ok() {
            let now = without_contact(&mut source);
            sender.send_if_modified(|before| std::mem::replace(before, now) != *before);
        }
    }));
    roles
}
