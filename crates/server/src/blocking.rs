//! Runs a job's blocking work off the async workers.

/// A panic of `work` becomes one of the caller, so that the job's runner sees it.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime stops, and is about to drop the caller.
        Err(_) => std::future::pending().await,
    }
}
