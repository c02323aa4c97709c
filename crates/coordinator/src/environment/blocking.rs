//! Runs short blocking disk work on an I/O thread instead of an async worker.

use std::io;
use std::time::Duration;

use rivven_core_types::SharedIoExecutor;
use tokio::sync::oneshot;

use crate::error::CoordinatorError;

const SHORTAGE_RETRY: Duration = Duration::from_secs(1);
const MAX_SHORTAGE_RETRIES: u32 = 60;

/// Runs `work` on the executor and waits for it.
pub(crate) async fn run<T: Send + 'static>(
    io: &SharedIoExecutor,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CoordinatorError> {
    let (done, outcome) = oneshot::channel();
    io.spawn(
        name,
        Box::pin(async move {
            // Sending fails only if the caller was cancelled.
            drop(done.send(work()));
        }),
    );
    let lost = |_| io::Error::other(format!("the I/O task {name} did not finish"));
    outcome.await.map_err(|e| CoordinatorError::Task(lost(e)))
}

/// Like [`run`], but repeats `work` while it lacks file descriptors or disk space, for up to a
/// minute. Use it for all work whose failure stops a node that peers and clients can connect to:
/// they may hold all descriptors for a moment.
pub(crate) async fn outlast_shortage<T: Send + 'static>(
    io: &SharedIoExecutor,
    name: &str,
    work: impl FnOnce() -> Result<T, CoordinatorError> + Clone + Send + 'static,
) -> Result<T, CoordinatorError> {
    let mut retries = 0;
    loop {
        match run(io, name, work.clone()).await? {
            Err(error) if error.is_shortage() && retries < MAX_SHORTAGE_RETRIES => {
                tracing::warn!(%error, "waiting for file descriptors or disk space");
            }
            done => return done,
        }
        retries += 1;
        tokio::time::sleep(SHORTAGE_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use rivven_raft_store::InlineExecutor;

    use super::*;

    /// Whether work that fails `failures` times with `errno` succeeds, and after how many attempts.
    async fn outcome(errno: i32, failures: u32) -> (bool, u32) {
        let io: SharedIoExecutor = Arc::new(InlineExecutor);
        let attempts = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&attempts);
        let work = move || {
            if counter.fetch_add(1, Ordering::Relaxed) < failures {
                return Err(CoordinatorError::DataDir(io::Error::from_raw_os_error(
                    errno,
                )));
            }
            Ok(())
        };
        let is_ok = outlast_shortage(&io, "test", work).await.is_ok();
        (is_ok, attempts.load(Ordering::Relaxed))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_shortage_is_retried_and_only_for_a_minute() {
        const EIO: i32 = 5;
        const EMFILE: i32 = 24;
        const ENOSPC: i32 = 28;
        assert_eq!(outcome(EMFILE, 3).await, (true, 4));
        assert_eq!(outcome(ENOSPC, 60).await, (true, 61));
        assert_eq!(outcome(EMFILE, 61).await, (false, 61));
        assert_eq!(outcome(EIO, 1).await, (false, 1));
    }
}
