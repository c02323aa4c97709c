//! Runs membership changes one at a time, and admits all waiting nodes in a single change.
//!
//! Raft refuses a change while another is uncommitted. A change of the voters has two steps, and
//! fails if another change comes between them. Each change also sends the whole member list to
//! every member, so fewer changes are cheaper.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rivven_core_types::NodeName;
use rivven_raft_store::{Member, RaftHandle, RaftStoreError};
use tokio::sync::MutexGuard;

use crate::sync::lock;

/// Timeout of one membership change, and of the wait for its turn.
pub(super) const CHANGE_DEADLINE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Turns {
    turn: tokio::sync::Mutex<()>,
    /// The nodes whose requests to join wait for a turn. An entry expires with its request.
    waiting: Mutex<BTreeMap<NodeName, Weak<Member>>>,
}

impl Turns {
    /// Waits until the earlier changes are done, including one whose caller has given up.
    pub(super) async fn take(
        &self,
        raft: &RaftHandle,
    ) -> Result<MutexGuard<'_, ()>, RaftStoreError> {
        let take = async {
            let turn = self.turn.lock().await;
            let mut status = raft.watch_status();
            while raft.is_leader() && !raft.membership()?.committed {
                status.changed().await?;
            }
            Ok(turn)
        };
        let text = "another change of the members is in progress";
        let taken = tokio::time::timeout(CHANGE_DEADLINE, take).await;
        taken.map_err(|_| RaftStoreError::MembershipRefused(text.to_owned()))?
    }

    /// Adds a learner, and with it all others that wait. Returns false if it was a member already.
    pub(super) async fn add(
        &self,
        raft: &RaftHandle,
        learner: Member,
    ) -> Result<bool, RaftStoreError> {
        if raft
            .membership()?
            .members()
            .any(|m| m.raft_id == learner.raft_id)
        {
            return Ok(false);
        }
        let learner = Arc::new(learner);
        {
            let mut waiting = lock(&self.waiting);
            waiting.retain(|_, other| other.strong_count() > 0);
            waiting.insert(learner.name.clone(), Arc::downgrade(&learner));
        }
        let _turn = self.take(raft).await?;
        let members = raft.membership()?;
        if members.members().any(|m| m.raft_id == learner.raft_id) {
            return Ok(true);
        }
        // Leave out a waiting node whose name is taken. Its own request is refused when its turn
        // comes.
        let is_free = |other: &Arc<Member>| {
            other.name != learner.name && members.members().all(|m| m.name != other.name)
        };
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        let others = waiting.values().filter_map(Weak::upgrade).filter(is_free);
        let mut all = vec![Member::clone(&learner)];
        all.extend(others.map(Arc::unwrap_or_clone));
        raft.add_learners(&all, CHANGE_DEADLINE).await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use rivven_core_types::RaftNodeId;

    use super::*;
    use crate::tests::lone_node::LoneNode;

    fn learner(name: u64, id: u64) -> Member {
        Member {
            raft_id: RaftNodeId::new(id),
            name: NodeName::new(format!("node-{name}")).unwrap(),
            address: "127.0.0.1:1".parse().unwrap(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_ask_at_once_are_all_admitted_at_the_first_attempt() {
        let node = LoneNode::controller().await;
        let (raft, turns) = (node.raft.handle(), Turns::default());
        let entries = || raft.last_log_id().unwrap().1.get();
        let before = entries();
        let nodes = (2..=20).map(|n| learner(n, n)).chain([learner(2, 99)]);
        let mut added = join_all(nodes.map(|node| turns.add(&raft, node))).await;
        assert!(added.pop().unwrap().is_err(), "its name is taken");
        assert!(added.iter().all(|a| matches!(a, Ok(true))), "{added:?}");
        assert_eq!(raft.membership().unwrap().learners.len(), 19);
        assert_eq!(entries() - before, 2, "the first node, and then the others");
        assert!(!turns.add(&raft, learner(2, 2)).await.unwrap());
    }
}
