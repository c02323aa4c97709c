//! Hands the shards' replica events to the manager's owner.

use super::ReplicationManager;
use crate::driver::api::events::{ReplicaEventStream, ReplicaEvents};

impl ReplicationManager {
    /// The truncations and failures of local replicas since the last call, for the caller to log.
    pub fn take_events(&self) -> ReplicaEvents {
        let mut all = ReplicaEvents::default();
        for mailbox in &self.inner.mailboxes {
            mailbox.events.drain_into(&mut all);
        }
        all
    }

    /// Subscribes to the events that happen after this call. Every stream gets each of them, and so
    /// does [`ReplicationManager::take_events`].
    pub fn replica_events(&self) -> ReplicaEventStream {
        ReplicaEventStream::new(self.inner.mailboxes.iter().map(|mailbox| &mailbox.events))
    }
}
