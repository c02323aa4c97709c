//! Looks after the nodes of this process to which the application has no handle.
//!
//! Such a node is a *stray*. A stray whose start was cancelled or given up stops in the background.
//! Any other stray keeps running until a new start takes its place. A start waits for the strays
//! that are in its way, because a `Drop` cannot wait for them.

use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rivven_core_types::{Address, BoxFuture, NodeName};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{ClusterCoordinator, Inner};
use crate::config::CoordinatorConfig;
use crate::error::CoordinatorError;
use crate::sync::lock;

/// How long a start waits for strays to stop. After that it reports what they still hold.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The strays that run on.
static RUNNING: Mutex<Vec<(Place, Weak<Inner>)>> = Mutex::new(Vec::new());
/// The strays that are stopping. Each channel closes when its node has released everything.
static STOPPING: Mutex<Vec<(Place, watch::Receiver<()>)>> = Mutex::new(Vec::new());

type Start = BoxFuture<'static, Result<ClusterCoordinator, CoordinatorError>>;

/// What a node occupies.
#[derive(Clone)]
pub(crate) struct Place {
    name: NodeName,
    address: Address,
    data_dir: PathBuf,
}

impl Place {
    pub(crate) fn of(config: &CoordinatorConfig) -> Self {
        let dir = &config.data_dir;
        Self {
            name: config.node.name.clone(),
            address: config.node.cluster_addr.clone(),
            data_dir: std::path::absolute(dir).unwrap_or_else(|_| dir.clone()),
        }
    }

    fn is_same_node(&self, other: &Self) -> bool {
        self.name == other.name && self.data_dir == other.data_dir
    }

    fn overlaps(&self, other: &Self) -> bool {
        let port = self.address.port();
        self.data_dir == other.data_dir || port != 0 && port == other.address.port()
    }
}

/// A handle for the node's own use. It does not count as one of the application.
pub(crate) const fn unowned(inner: Arc<Inner>) -> ClusterCoordinator {
    ClusterCoordinator { inner, owner: None }
}

/// Clears the place, runs `start`, and returns the application's first handle.
pub(crate) async fn start(
    place: Place,
    control: Handle,
    start: Start,
) -> Result<ClusterCoordinator, CoordinatorError> {
    clear(&place).await;
    let mut unfinished = Unfinished {
        place,
        control,
        start: Some(start),
    };
    let started = poll_fn(|cx| {
        // Take the future out while it is polled, so that a start that has panicked is not resumed.
        let Some(mut start) = unfinished.start.take() else {
            return std::task::Poll::Pending;
        };
        let outcome = start.as_mut().poll(cx);
        unfinished.start = outcome.is_pending().then_some(start);
        outcome
    });
    let mut node = started.await?;
    node.owner = Some(Arc::new(Owner {
        place: unfinished.place.clone(),
        inner: Arc::clone(&node.inner),
        is_awaited: AtomicBool::new(false),
        was_ready: AtomicBool::new(false),
    }));
    Ok(node)
}

/// Stops an earlier instance of this node that runs without a handle, and waits for the strays that
/// hold the directory or the port.
async fn clear(place: &Place) {
    let is_same = |(other, _): &mut (Place, _)| other.is_same_node(place);
    let earlier: Vec<_> = lock(&RUNNING).extract_if(.., is_same).collect();
    for (place, inner) in earlier {
        if let Some(inner) = inner.upgrade() {
            tracing::info!(node = %place.name, "stopping an earlier instance that has no handle");
            stop(place, inner);
        }
    }
    let mut stopping = lock(&STOPPING).clone();
    stopping.retain(|(other, _)| other.overlaps(place));
    if stopping.is_empty() {
        return;
    }
    let stopped = async {
        for (_, mut stopped) in stopping {
            let _closed = stopped.changed().await;
        }
    };
    if tokio::time::timeout(MAX_WAIT, stopped).await.is_err() {
        tracing::warn!(node = %place.name, "starting although an earlier instance has not stopped");
    }
}

fn stop(place: Place, inner: Arc<Inner>) {
    let node = unowned(inner);
    if !node.lifecycle().is_released() {
        let control = node.ports().control.clone();
        let stop = async move { node.abandon().await };
        in_background(place, &control, Box::pin(stop));
    }
}

fn in_background(place: Place, control: &Handle, stop: BoxFuture<'static, ()>) {
    let (running, stopped) = watch::channel(());
    let mut stopping = lock(&STOPPING);
    stopping.retain(|(_, stopped)| stopped.has_changed().is_ok());
    stopping.push((place, stopped));
    // Release the lock before spawning. A runtime that has shut down drops the task at once, and
    // that may drop another node.
    drop(stopping);
    control.spawn(async move {
        stop.await;
        drop(running);
    });
}

/// A start in progress. If it is dropped, the start runs to its end and the node then stops, because
/// only a whole node can wait until its parts have released their files and ports.
struct Unfinished {
    place: Place,
    control: Handle,
    start: Option<Start>,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(start) = self.start.take() {
            let stop = async move {
                if let Ok(node) = start.await {
                    node.abandon().await;
                }
            };
            in_background(self.place.clone(), &self.control, Box::pin(stop));
        }
    }
}

/// What the application's handles to one node share. The last of them drops it.
pub(super) struct Owner {
    place: Place,
    inner: Arc<Inner>,
    is_awaited: AtomicBool,
    was_ready: AtomicBool,
}

impl Owner {
    /// Notes that the application's start is not complete until the node is ready.
    pub(super) fn awaits_readiness(&self) {
        self.is_awaited.store(true, Ordering::Relaxed);
    }

    pub(super) fn saw_readiness(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let (place, lifecycle) = (self.place.clone(), &self.inner.lifecycle);
        let is_given_up = *self.is_awaited.get_mut() && !*self.was_ready.get_mut();
        // A shutdown that was cancelled is completed here too.
        if is_given_up || lifecycle.is_leaving() || lifecycle.is_stopped() {
            return stop(place, Arc::clone(&self.inner));
        }
        let mut running = lock(&RUNNING);
        running.retain(|(_, inner)| inner.strong_count() > 0);
        running.push((place, Arc::downgrade(&self.inner)));
    }
}
