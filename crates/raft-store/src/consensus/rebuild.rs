//! Rebuilds the Raft core on request: to let it campaign, or to replace its voters without consensus.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use crate::consensus::supervisor::Shared;
use crate::error::RaftStoreError;
use crate::offline;
use crate::runtime::guard;
use crate::runtime::worker::Worker;
use crate::status::Member;

/// A request to the supervisor.
pub(crate) struct Rebuild {
    /// The new voters. If there are none, the membership stays.
    voters: Vec<Member>,
    pub(super) done: oneshot::Sender<Result<(), RaftStoreError>>,
}

impl Shared {
    /// Asks the supervisor for a new core. The result arrives once that runs.
    pub(crate) fn request_rebuild(
        &self,
        voters: Vec<Member>,
    ) -> oneshot::Receiver<Result<(), RaftStoreError>> {
        let (done, result) = oneshot::channel();
        *guard(&self.rebuild) = Some(Rebuild { voters, done });
        self.rebuild_requested.notify_one();
        result
    }

    /// Carries out a request while the store is closed.
    pub(super) async fn prepare_rebuild(&self, request: &Rebuild) -> Result<(), RaftStoreError> {
        if !request.voters.is_empty() {
            let (context, voters) = (Arc::clone(&self.context), request.voters.clone());
            let files = Worker::spawn(&self.context.options.io, "raft-files", ());
            let force = move |(): &()| {
                let (vfs, dir) = (&context.options.vfs, &context.config.data_dir);
                offline::force_voters(vfs, dir, context.group(), &voters)
            };
            let forced = files.run(force).await;
            files.close().await;
            forced.map_err(|error| RaftStoreError::Unavailable(error.to_string()))??;
        }
        self.holds_elections.store(false, Ordering::Relaxed);
        Ok(())
    }
}
