//! Starts the jobs of a node on its runtimes.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use rivven_core_types::BoxFuture;
use tokio::runtime::Handle;

use super::{ClusterCoordinator, custody};
use crate::error::CoordinatorError;
use crate::jobs::{Job, Jobs};

impl Jobs {
    /// The jobs of `node`.
    pub fn of(node: &ClusterCoordinator) -> Self {
        node.context().jobs.clone()
    }

    /// Runs a job that cannot start again. Its panic stops `node` with
    /// [`CoordinatorError::JobPanicked`]. Dropping the future ends the job.
    pub fn run_vital(
        node: &ClusterCoordinator,
        name: &'static str,
        job: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let node = custody::unowned(Arc::clone(&node.inner));
        Box::pin(async move {
            if AssertUnwindSafe(job).catch_unwind().await.is_err() {
                stop_with(node, CoordinatorError::JobPanicked { job: name });
            }
        })
    }
}

/// Publishes a fatal error, and stops the node without waiting for the application.
pub(crate) fn stop_with(node: ClusterCoordinator, error: CoordinatorError) {
    tracing::error!(%error, "the node stops");
    node.lifecycle().fail(error);
    // Stopping aborts the caller's task, so it needs one of its own.
    let ports = node.ports().clone();
    drop(
        ports
            .control
            .spawn(ports.runtime.hold(async move { node.abandon().await })),
    );
}

/// Starts jobs that run until the node stops.
pub(crate) struct Runner<'a>(&'a ClusterCoordinator, &'a Handle);

impl<'a> Runner<'a> {
    /// On the runtime of Raft, SWIM and the broker sessions.
    pub(crate) fn control(node: &'a ClusterCoordinator) -> Self {
        Self(node, &node.ports().control)
    }

    /// On the runtime of record I/O.
    pub(crate) fn data(node: &'a ClusterCoordinator) -> Self {
        Self(node, &node.ports().data)
    }

    pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        job: Job,
        mut start: impl FnMut(ClusterCoordinator) -> F + Send + 'static,
    ) {
        let node = custody::unowned(Arc::clone(&self.0.inner));
        let start = Box::new(move || start(node.clone()).boxed());
        self.spawn(Jobs::of(self.0).supervise(job, start));
    }

    pub(crate) fn start_vital(
        &self,
        name: &'static str,
        job: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(Jobs::run_vital(self.0, name, Box::pin(job)));
    }

    /// Spawns a task that serves one request, and so is no job.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.lifecycle().spawn_on(self.1, task);
    }
}
