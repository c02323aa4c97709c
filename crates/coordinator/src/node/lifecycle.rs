//! A node's background tasks, and whether it has failed, is leaving or has stopped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rivven_core_types::BoxFuture;
use rivven_raft_store::RuntimeHooks;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::environment::CoordinatorPorts;
use crate::error::CoordinatorError;
use crate::sync::lock;

/// Spawns the tasks of a node, and aborts them when the node stops.
pub(crate) struct Lifecycle {
    hooks: RuntimeHooks,
    failure: watch::Sender<Option<Arc<CoordinatorError>>>,
    leaving: Arc<AtomicBool>,
    stopped: watch::Sender<bool>,
    released: AtomicBool,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The aborted tasks whose end has not been awaited yet.
    ending: tokio::sync::Mutex<Vec<JoinHandle<()>>>,
}

impl Lifecycle {
    pub(crate) fn new(ports: &CoordinatorPorts) -> Self {
        Self {
            hooks: ports.runtime.clone(),
            failure: watch::Sender::new(None),
            leaving: Arc::default(),
            stopped: watch::Sender::new(false),
            released: AtomicBool::new(false),
            tasks: Mutex::default(),
            ending: tokio::sync::Mutex::default(),
        }
    }

    /// Takes a box, so that tokio's task code is compiled once for all tasks.
    pub(super) fn spawn_on(&self, runtime: &Handle, task: BoxFuture<'static, ()>) {
        let mut tasks = lock(&self.tasks);
        // Spawn nothing after the stop. A task that is being aborted runs until its next await, and
        // may still call this.
        if !self.is_stopped() {
            tasks.retain(|task| !task.is_finished());
            tasks.push(runtime.spawn(self.hooks.hold(task)));
        }
    }

    /// Publishes a fatal error. The tasks keep running until the application stops the node.
    pub(crate) fn fail(&self, error: CoordinatorError) {
        self.failure.send_replace(Some(Arc::new(error)));
    }

    pub(super) fn failure(&self) -> Option<Arc<CoordinatorError>> {
        self.failure.borrow().clone()
    }

    pub(super) fn watch_failure(&self) -> watch::Receiver<Option<Arc<CoordinatorError>>> {
        self.failure.subscribe()
    }

    /// Marks the node as shutting down, so that its heartbeats request a controlled shutdown.
    pub(super) fn start_leaving(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// The flag behind [`Self::is_leaving`], which the broker reports in its heartbeats.
    pub(crate) fn leaving_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.leaving)
    }

    /// Marks the node as stopped, aborts its tasks, and waits until they have dropped what they
    /// hold. Concurrent callers all wait.
    pub(super) async fn stop(&self) {
        self.stopped.send_replace(true);
        let mut ending = self.ending.lock().await;
        ending.append(&mut lock(&self.tasks));
        ending.iter().for_each(JoinHandle::abort);
        while let Some(task) = ending.last_mut() {
            // The error is the abort, or a panic that has been reported already.
            drop(task.await);
            ending.pop();
        }
    }

    /// Records that a stop has run to its end, so that the node holds no file and no port.
    pub(super) fn mark_released(&self) {
        self.released.store(true, Ordering::Release);
    }

    pub(super) fn is_released(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    pub(crate) fn watch_stopped(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }

    /// Completes when the node has stopped.
    pub(crate) async fn stopped(&self) {
        let mut stopped = self.watch_stopped();
        drop(stopped.wait_for(|is_stopped| *is_stopped).await);
    }
}
