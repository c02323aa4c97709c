//! The threads that sync logs' own files, so that several syncs are in the disk's queue at once.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use rivven_core_types::{BoxFuture, SharedIoExecutor, Unpoisoned};
use tokio::sync::oneshot;

/// Maximum syncs in progress.
const MAX_THREADS: usize = 8;
/// Maximum syncs in progress for which no write waits. They leave threads free for the others.
const MAX_BACKGROUND: usize = 4;

type Job = BoxFuture<'static, ()>;

/// Starts threads as jobs need them. They finish the queued jobs after the pool is dropped.
pub(super) struct SyncPool {
    disk: SharedIoExecutor,
    state: Arc<Mutex<State>>,
}

/// The pool's queues and threads. The queues are bounded, because each log has at most one flush in
/// flight.
#[derive(Default)]
struct State {
    awaited: VecDeque<Job>,
    background: VecDeque<Job>,
    /// The threads that have a job, and how many of those jobs are in the background.
    busy: usize,
    busy_in_background: usize,
    idle: Vec<oneshot::Sender<Turn>>,
    /// Dropped when the last job ends.
    drained: Option<oneshot::Sender<()>>,
    is_closed: bool,
}

struct Turn {
    job: Job,
    is_awaited: bool,
}

impl State {
    fn begin(&mut self) -> Option<Turn> {
        let is_awaited = !self.awaited.is_empty();
        if self.busy >= MAX_THREADS || !is_awaited && self.busy_in_background >= MAX_BACKGROUND {
            return None;
        }
        let job = self
            .awaited
            .pop_front()
            .or_else(|| self.background.pop_front())?;
        self.busy += 1;
        self.busy_in_background += usize::from(!is_awaited);
        Some(Turn { job, is_awaited })
    }

    fn end(&mut self, is_awaited: bool) {
        self.busy -= 1;
        self.busy_in_background -= usize::from(!is_awaited);
        if self.busy + self.awaited.len() + self.background.len() == 0 {
            self.drained = None;
        }
    }
}

impl SyncPool {
    pub(super) fn new(disk: SharedIoExecutor) -> Self {
        let state = Arc::default();
        Self { disk, state }
    }

    /// Runs a job that may block. Those that a write awaits go first.
    pub(super) async fn submit(&self, is_awaited: bool, job: Job) {
        let (turn, idle) = {
            let mut state = self.state.lock().unpoisoned();
            match is_awaited {
                true => state.awaited.push_back(job),
                false => state.background.push_back(job),
            }
            let Some(turn) = state.begin() else {
                return;
            };
            (turn, state.idle.pop())
        };
        let thread = idle.unwrap_or_else(|| {
            let (thread, first) = oneshot::channel();
            self.disk
                .spawn("isr-sync", Box::pin(work(Arc::clone(&self.state), first)));
            thread
        });
        // No thread could be started, so the caller does its work.
        let mut next = thread.send(turn).err();
        while let Some(turn) = next {
            contain(turn.job).await;
            let mut state = self.state.lock().unpoisoned();
            state.end(turn.is_awaited);
            next = state.begin();
        }
    }

    /// Waits until all jobs have ended.
    pub(super) async fn drain(&self) {
        let (waiter, drained) = oneshot::channel();
        {
            let mut state = self.state.lock().unpoisoned();
            state.drained = (state.busy > 0).then_some(waiter);
        }
        let _dropped = drained.await;
    }

    /// Ends the threads that have no job.
    pub(super) fn release_idle(&self) {
        self.state.lock().unpoisoned().idle.clear();
    }
}

impl Drop for SyncPool {
    fn drop(&mut self) {
        self.state.lock().unpoisoned().is_closed = true;
        self.release_idle();
    }
}

/// Runs a job and catches its panic, so that the pool does not lose the thread. After a panic, the
/// log's flush never ends.
async fn contain(mut job: Job) {
    std::future::poll_fn(|context| {
        catch_unwind(AssertUnwindSafe(|| job.as_mut().poll(context))).unwrap_or(Poll::Ready(()))
    })
    .await;
}

async fn work(state: Arc<Mutex<State>>, mut next: oneshot::Receiver<Turn>) {
    while let Ok(turn) = next.await {
        contain(turn.job).await;
        let thread;
        (thread, next) = oneshot::channel();
        let mut state = state.lock().unpoisoned();
        state.end(turn.is_awaited);
        match state.begin() {
            Some(turn) => drop(thread.send(turn)),
            None if state.is_closed => return,
            None => state.idle.push(thread),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;
    use crate::TokioExecutor;

    /// When each of these syncs ends on a disk with a latency of 10 ms.
    async fn ends(are_awaited: &[bool]) -> Vec<u128> {
        let pool = SyncPool::new(Arc::new(TokioExecutor::current()));
        let (start, ends) = (
            Instant::now(),
            Arc::new(Mutex::new(vec![0; are_awaited.len()])),
        );
        for (index, is_awaited) in are_awaited.iter().enumerate() {
            let ends = Arc::clone(&ends);
            let sync = async move {
                // sleep-ok: the disk's latency, on the paused clock.
                tokio::time::sleep(Duration::from_millis(10)).await;
                ends.lock().unwrap()[index] = start.elapsed().as_millis();
            };
            pool.submit(*is_awaited, Box::pin(sync)).await;
        }
        pool.drain().await;
        ends.lock().unwrap().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn syncs_overlap_and_an_awaited_one_waits_for_none_in_the_background() {
        assert_eq!(ends(&[true; 16]).await, [[10; 8], [20; 8]].concat());
        let mixed = ends(&[&[false; 9][..], &[true]].concat()).await;
        assert_eq!(mixed, [10, 10, 10, 10, 20, 20, 20, 20, 30, 10]);
    }

    #[tokio::test]
    async fn without_threads_the_caller_syncs() {
        struct NoThreads;
        impl rivven_core_types::IoExecutor for NoThreads {
            fn spawn(&self, _name: &str, _task: Job) {}
        }
        let pool = SyncPool::new(Arc::new(NoThreads));
        let (done, mut result) = oneshot::channel();
        pool.submit(true, Box::pin(async { done.send(()).unwrap() }))
            .await;
        assert_eq!(result.try_recv(), Ok(()));
        pool.drain().await;
    }
}
