//! Runs the I/O loops of many groups on a fixed number of threads.
//!
//! Loops of one name share up to [`THREADS`] threads, so a slow `apply` or a long snapshot never
//! holds up a log write. A thread lives only while there are enough loops for it.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::{io, thread};

use rivven_core_types::{BoxFuture, IoExecutor, Unpoisoned as _};
use tokio::runtime::{Builder, Runtime};

use crate::runtime::guard;

/// Maximum number of threads for the loops of one name.
const THREADS: usize = 4;

thread_local! {
    static IS_POOLED: Cell<bool> = const { Cell::new(false) };
}

/// Lets the other loops of a pool run. A loop that always has work would keep its thread otherwise.
pub(crate) async fn take_turns() {
    let mut must_wait = IS_POOLED.get();
    std::future::poll_fn(|cx| {
        if !std::mem::take(&mut must_wait) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The executor. It has no thread until it has a loop.
#[derive(Default)]
pub(crate) struct Pool {
    queues: Mutex<BTreeMap<String, Arc<Queue>>>,
    /// Drives the timers of all loops. The pool's threads keep it alive.
    timers: Mutex<Weak<Timers>>,
}

struct Timers(Option<Runtime>);

impl Drop for Timers {
    fn drop(&mut self) {
        // The last owner may be on an async worker, where a runtime must not be waited for.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    runnable: VecDeque<Arc<Task>>,
    tasks: usize,
    threads: usize,
}

enum Stage {
    Waiting(BoxFuture<'static, ()>),
    Queued(BoxFuture<'static, ()>),
    Running { is_woken: bool },
    Done,
}

struct Task {
    stage: Mutex<Stage>,
    queue: Arc<Queue>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let mut stage = guard(&self.stage);
        match std::mem::replace(&mut *stage, Stage::Done) {
            Stage::Waiting(future) => {
                *stage = Stage::Queued(future);
                drop(stage);
                guard(&self.queue.state)
                    .runnable
                    .push_back(Arc::clone(&self));
                self.queue.changed.notify_one();
            }
            Stage::Running { .. } => *stage = Stage::Running { is_woken: true },
            unchanged => *stage = unchanged,
        }
    }
}

impl Task {
    fn run(self: Arc<Self>) {
        let running = Stage::Running { is_woken: false };
        let Stage::Queued(mut future) = std::mem::replace(&mut *guard(&self.stage), running) else {
            return;
        };
        let waker = Waker::from(Arc::clone(&self));
        let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll)) {
            let mut stage = guard(&self.stage);
            if let Stage::Running { is_woken: true } = *stage {
                *stage = Stage::Queued(future);
                drop(stage);
                guard(&self.queue.state)
                    .runnable
                    .push_back(Arc::clone(&self));
            } else {
                *stage = Stage::Waiting(future);
            }
            return;
        }
        *guard(&self.stage) = Stage::Done;
        drop(future);
        guard(&self.queue.state).tasks -= 1;
        self.queue.changed.notify_all();
    }
}

impl Queue {
    /// The next task for the calling thread, or `None` if that thread is no longer needed.
    fn next(&self) -> Option<Arc<Task>> {
        let mut state = guard(&self.state);
        loop {
            if let Some(task) = state.runnable.pop_front() {
                return Some(task);
            }
            if state.threads > state.tasks {
                state.threads -= 1;
                return None;
            }
            state = self.changed.wait(state).unpoisoned();
        }
    }
}

impl Pool {
    fn timers(&self) -> io::Result<Arc<Timers>> {
        let mut shared = guard(&self.timers);
        if let Some(timers) = shared.upgrade() {
            return Ok(timers);
        }
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("raft-timers");
        let timers = Arc::new(Timers(Some(builder.enable_time().build()?)));
        *shared = Arc::downgrade(&timers);
        Ok(timers)
    }

    fn start_thread(&self, name: &str, queue: Arc<Queue>) -> io::Result<()> {
        let timers = self.timers()?;
        let run = move || {
            let _timers = timers.0.as_ref().map(Runtime::enter);
            IS_POOLED.set(true);
            while let Some(task) = queue.next() {
                task.run();
            }
        };
        thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(())
    }
}

impl IoExecutor for Pool {
    fn spawn(&self, name: &str, future: BoxFuture<'static, ()>) {
        let queue = Arc::clone(guard(&self.queues).entry(name.to_owned()).or_default());
        let mut state = guard(&queue.state);
        if state.threads < THREADS.min(state.tasks + 1) {
            match self.start_thread(name, Arc::clone(&queue)) {
                Ok(()) => state.threads += 1,
                Err(error) => tracing::error!(name, %error, "cannot start an I/O thread"),
            }
        }
        // Without a thread, the task is dropped and its owner sees a closed queue.
        if state.threads > 0 {
            state.tasks += 1;
            state.runnable.push_back(Arc::new(Task {
                stage: Mutex::new(Stage::Queued(future)),
                queue: Arc::clone(&queue),
            }));
            queue.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    #[test]
    fn loops_that_always_have_work_share_few_threads_and_all_advance() {
        const LOOPS: usize = 50;
        let (pool, started) = (Pool::default(), Arc::new(AtomicUsize::new(0)));
        let (done, threads) = mpsc::channel();
        for _ in 0..LOOPS {
            let (started, done) = (Arc::clone(&started), done.clone());
            let task = async move {
                started.fetch_add(1, Ordering::SeqCst);
                while started.load(Ordering::SeqCst) < LOOPS {
                    take_turns().await;
                }
                // A timer works on these threads.
                let never = std::future::pending::<()>();
                crate::runtime::timeout(Duration::from_millis(1), never)
                    .await
                    .unwrap_err();
                done.send(thread::current().id()).unwrap();
            };
            pool.spawn("busy", Box::pin(task));
        }
        let ids = (0..LOOPS).map(|_| threads.recv_timeout(DEADLINE).unwrap());
        assert!(ids.collect::<HashSet<_>>().len() <= THREADS);
    }

    #[test]
    fn blocked_loops_hold_up_only_their_own_kind_and_a_panic_only_its_loop() {
        let pool = Pool::default();
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        for _ in 0..=THREADS {
            let released = Arc::clone(&released);
            let task = async move { guard(&released).recv().unwrap_or_default() };
            pool.spawn("slow", Box::pin(task));
        }
        let (done, finished) = mpsc::channel();
        pool.spawn(
            "other",
            Box::pin(async { std::panic::resume_unwind(Box::new(())) }),
        );
        pool.spawn("other", Box::pin(async move { done.send(()).unwrap() }));
        finished.recv_timeout(DEADLINE).unwrap();
        drop(release);
    }
}
