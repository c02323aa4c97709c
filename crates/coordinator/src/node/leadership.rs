//! Confirms with the metadata quorum that this node still leads a partition.
//!
//! A session cannot show that. The controller may fence a broker before its session ends, and a
//! broker learns of each election a little after it has happened.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Shared;
use rivven_core_types::{BoxFuture, PartitionId};
use rivven_isr::ReplicationError;
use rivven_raft_store::RaftHandle;

use super::ClusterCoordinator;
use crate::sync::lock;

/// How long a confirmation may take, unless the Raft timeouts demand more. It outlasts the election
/// of a controller.
const DEADLINE: Duration = Duration::from_secs(2);
/// Pause after a read barrier that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A read barrier with retries. Its result is whether it was passed.
type Barrier = Shared<BoxFuture<'static, bool>>;

/// The read barrier that has not started yet. All callers until its start share it, so a request for
/// many partitions needs only one.
#[derive(Default)]
pub(crate) struct NextBarrier(Arc<Mutex<Option<Barrier>>>);

impl NextBarrier {
    fn join(&self, raft: &RaftHandle, deadline: Duration) -> Barrier {
        let create = || {
            let barrier: BoxFuture<'static, bool> =
                Box::pin(pass(Arc::downgrade(&self.0), raft.clone(), deadline));
            barrier.shared()
        };
        lock(&self.0).get_or_insert_with(create).clone()
    }
}

async fn pass(next: Weak<Mutex<Option<Barrier>>>, raft: RaftHandle, deadline: Duration) -> bool {
    // A later caller must not join, because this barrier may miss what was committed before its call.
    if let Some(next) = next.upgrade() {
        *lock(&next) = None;
    }
    let attempts = async {
        while !attempt(&raft, deadline).await {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    tokio::time::timeout(deadline, attempts).await.is_ok()
}

/// Gives up once Raft has another leader, so that a hung controller does not use up the deadline.
async fn attempt(raft: &RaftHandle, deadline: Duration) -> bool {
    let mut status = raft.watch_status();
    let asked = status.borrow().leader.clone();
    tokio::select! {
        biased;
        passed = raft.read_barrier(deadline) => passed.is_ok(),
        _ = status.wait_for(|now| now.leader != asked) => false,
    }
}

impl ClusterCoordinator {
    /// Confirms that this node leads `partition` in metadata that includes every change from before
    /// this call. A latest offset that is looked up afterwards covers every record that was
    /// acknowledged with `acks=all` before this call.
    ///
    /// It takes one round trip to the controller, and one from there to a majority of the voters.
    /// Futures that are created before any of them is polled share those.
    ///
    /// # Errors
    /// [`ReplicationError::NotLeader`], or [`ReplicationError::ControllerContactLost`] if no
    /// majority has responded within about two seconds. Both are retriable.
    pub fn confirm_leader(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<(), ReplicationError>> + Send + use<> {
        let context = self.context();
        let deadline = context.config.raft.deadline(DEADLINE);
        let raft = context.rafts.metadata();
        let barrier = self.inner.next_barrier.join(raft, deadline);
        let state = context.state.clone();
        let session = self.session();
        async move {
            if session.is_lost || !barrier.await {
                return Err(ReplicationError::ControllerContactLost);
            }
            let state = state.current();
            let leader = state.partition(&partition).and_then(|it| it.leader);
            if session.local.is_some_and(|own| Some(own.id) == leader) {
                Ok(())
            } else {
                Err(ReplicationError::NotLeader {
                    leader_hint: leader,
                })
            }
        }
    }
}
