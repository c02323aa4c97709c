//! Executors for I/O loops: [`ThreadExecutor`] in production, [`InlineExecutor`] in the simulator.

use std::sync::{Arc, LazyLock};
use std::thread;

use rivven_core_types::{BoxFuture, IoExecutor, SharedIoExecutor};

/// The executor of the default options. A further group on a listener recognizes it, and uses the
/// listener's pool in its place.
pub(crate) static DEFAULT_EXECUTOR: LazyLock<SharedIoExecutor> =
    LazyLock::new(|| Arc::new(ThreadExecutor));

/// Runs each I/O task on an operating-system thread of its own, so that blocking calls never stall
/// an async worker. One slow fsync on a worker could cause a missed election.
#[derive(Debug, Clone, Copy, Default)]
pub struct ThreadExecutor;

impl IoExecutor for ThreadExecutor {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) {
        let label = name.to_owned();
        let run = move || match tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
        {
            Ok(runtime) => runtime.block_on(task),
            Err(error) => tracing::error!(%error, "cannot build the runtime of an I/O thread"),
        };
        // If the thread cannot start, the task is dropped and its owner sees a closed queue.
        if let Err(error) = thread::Builder::new().name(label).spawn(run) {
            tracing::error!(name, %error, "cannot start an I/O thread");
        }
    }
}

/// Runs I/O tasks on the current tokio runtime, in the caller's [`NodeScope`](crate::NodeScope).
/// Only for the simulator, whose disk does not block, and whose time would advance without waiting
/// for I/O on a separate thread.
#[derive(Debug, Clone, Copy, Default)]
#[doc(hidden)]
pub struct InlineExecutor;

impl IoExecutor for InlineExecutor {
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) {
        drop(crate::runtime::spawn(task));
    }
}
