//! Stops a manager, and releases what it holds.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use rivven_core_types::Unpoisoned;
use tokio::sync::oneshot;

use super::{ReplicationManager, send};
use crate::driver::command::Command;
use crate::driver::disk::flusher::FlushWork;

impl ReplicationManager {
    /// Stops the manager. It fails waiting calls with
    /// [`ReplicationError::Shutdown`](crate::ReplicationError::Shutdown), flushes every log, closes
    /// its own endpoint, saves the high-watermark checkpoint, and records a clean shutdown unless a
    /// log has failed. Later calls fail.
    ///
    /// When this returns, the manager's tasks have ended and it has dropped its logs and its log
    /// store, even if clones of the manager exist. The directory can be reopened at once.
    ///
    /// It waits for running disk operations however long they take. If the call is cancelled, the
    /// next one completes the shutdown.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        let _one_at_a_time = inner.applying.lock().await;
        inner.closed.store(true, Ordering::Release);
        inner.stop_fetchers(&BTreeSet::new());
        for shard in &inner.shards {
            let (reply, response) = oneshot::channel();
            if send(shard, Command::Shutdown { reply }).await.is_ok() {
                // An error means that the shard has already stopped.
                let _ended = response.await;
            }
        }
        inner.tasks.abort();
        // The authority may hold a clone of this manager.
        let _authority = inner.authority.write().unpoisoned().take();
        // The flusher still has the store, so it is not dropped on the caller's thread.
        inner.release_logs();
        inner.network.shutdown().await;
        let stop = FlushWork::Stop {
            has_opened_logs: inner.has_opened_logs(),
            is_clean: self.failed_logs().is_empty(),
        };
        // An error means that the flusher has already stopped.
        let _ended = inner.flusher.send(stop).await;
        inner.tasks.ended().await;
        for mailbox in &inner.mailboxes {
            mailbox.events.close();
        }
    }
}
