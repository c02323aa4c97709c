//! Publishes the cluster metadata: the latest immutable state, and a notification of each change.

use std::sync::Arc;

use rivven_core_types::watch;
use rivven_metadata::security::SecurityState;
use rivven_metadata::{ClusterState, MetadataStateMachine, keeping_records};

/// Publishes each new state of the metadata state machine. Readers do not wait for commands to be
/// applied.
#[derive(Debug, Clone)]
pub struct StateWatch {
    sender: Arc<watch::Sender<Arc<ClusterState>>>,
    /// The security metadata of the latest state. It changes far less often.
    security: Arc<watch::Sender<Arc<SecurityState>>>,
}

impl Default for StateWatch {
    fn default() -> Self {
        let state = ClusterState::default();
        Self {
            security: Arc::new(watch::Sender::new(Arc::clone(state.security()))),
            sender: Arc::new(watch::Sender::new(Arc::new(state))),
        }
    }
}

impl StateWatch {
    /// The latest state that this node has applied.
    pub fn current(&self) -> Arc<ClusterState> {
        Arc::clone(&self.sender.borrow())
    }

    /// Subscribes to changes. A slow reader sees the latest state and may skip earlier ones.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.sender.subscribe()
    }

    pub(crate) fn security(&self) -> Arc<SecurityState> {
        Arc::clone(&self.security.borrow())
    }

    pub(crate) fn subscribe_to_security(&self) -> watch::Receiver<Arc<SecurityState>> {
        self.security.subscribe()
    }

    /// A metadata state machine that publishes its states here.
    pub(crate) fn state_machine(&self) -> Box<MetadataStateMachine> {
        let this = self.clone();
        let publisher = keeping_records(Arc::new(move |state| this.publish(state)));
        Box::new(MetadataStateMachine::new(publisher))
    }

    /// Publishes a state unless a newer one is already published. A restarted Raft core replays the
    /// log from its last snapshot. Topics created since that snapshot must not appear deleted
    /// during the replay, because the replicas and committed offsets of deleted topics are removed.
    pub(crate) fn publish(&self, mut state: Arc<ClusterState>) {
        self.sender.send_if_modified(|newest| {
            let is_newest = state.applied() >= newest.applied();
            if is_newest {
                // Publish the security state first, so that a reader that sees a new topic also
                // sees the ACLs that were created before it.
                if !Arc::ptr_eq(newest.security(), state.security()) {
                    self.security.send_replace(Arc::clone(state.security()));
                }
                std::mem::swap(newest, &mut state);
            }
            is_newest
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::builds::Builds;

    #[test]
    fn a_core_that_applies_its_log_once_more_takes_nothing_back() {
        let (watch, mut builds) = (StateWatch::default(), Builds::new());
        let publish = |state: &ClusterState| watch.publish(Arc::new(state.clone()));
        builds.register(1, 1, 1);
        let snapshot = builds.state().clone();
        builds.register(2, 1, 1);
        publish(builds.state());
        for older in [&ClusterState::default(), &snapshot] {
            publish(older);
            assert_eq!(watch.current().brokers().count(), 2);
        }
        builds.register(3, 1, 1);
        publish(builds.state());
        assert_eq!(watch.current().brokers().count(), 3);
    }
}
