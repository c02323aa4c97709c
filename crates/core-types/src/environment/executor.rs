//! Boxed futures, and the interface for spawning tasks that do disk I/O.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

/// A boxed future, as returned by the traits of this crate.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Runs a node's blocking I/O loops, such as the Raft log writer and the log flusher.
///
/// In production each loop has its own operating system thread, so that a blocking call never
/// stalls an async worker. The simulator runs the loops as tasks of its own tokio runtime, because
/// simulated time would advance without waiting for a separate thread.
pub trait IoExecutor: Send + Sync + 'static {
    /// Runs `task` to completion under the given name. The task may block.
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>);
}

/// A shared handle to an [`IoExecutor`].
pub type SharedIoExecutor = Arc<dyn IoExecutor>;
