//! Simulates a process that is paused while time passes, as after SIGSTOP or during a VM migration.

use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use pin_project_lite::pin_project;

use super::scope::NodeScope;
use crate::runtime::guard;

/// Whether a node is paused, and the tasks to wake when it resumes.
#[derive(Debug, Default)]
pub(super) struct Pause {
    is_on: AtomicBool,
    held: Mutex<HeldTasks>,
}

#[derive(Debug, Default)]
struct HeldTasks {
    /// Counts the pauses. A task registers its waker once per pause.
    turn: u64,
    wakers: Vec<Waker>,
}

impl Pause {
    pub(super) fn begin(&self) {
        if !self.is_on.swap(true, Ordering::Relaxed) {
            guard(&self.held).turn += 1;
        }
    }

    /// Resumes, and wakes the tasks in the order in which they registered.
    pub(super) fn end(&self) {
        self.is_on.store(false, Ordering::Relaxed);
        let wakers = std::mem::take(&mut guard(&self.held).wakers);
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether the node is paused, so that the task must not run now. If so, `waker` is woken on
    /// resume. `seen` is the last pause in which the task registered its waker.
    fn holds(&self, seen: &mut u64, waker: &Waker) -> bool {
        if !self.is_on() {
            return false;
        }
        let mut held = guard(&self.held);
        if *seen != held.turn {
            *seen = held.turn;
            held.wakers.push(waker.clone());
        }
        true
    }
}

pin_project! {
    /// A task that pauses with its node ([`NodeScope::pause`]). In production it runs normally. It
    /// must always be polled by the same task.
    #[derive(Debug)]
    #[doc(hidden)]
    pub struct Held<F> {
        #[pin]
        task: F,
        scope: Option<NodeScope>,
        // The last pause in which this task registered its waker.
        seen: u64,
    }
}

impl<F> Held<F> {
    pub(super) const fn new(scope: Option<NodeScope>, task: F) -> Self {
        Self {
            task,
            scope,
            seen: 0,
        }
    }
}

impl<F: Future> Future for Held<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if let Some(scope) = this.scope
            && scope.host_pause().holds(this.seen, context.waker())
        {
            return Poll::Pending;
        }
        this.task.poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paused_node_takes_no_step_and_then_finds_all_that_was_due() {
        const SECOND: Duration = Duration::from_secs(1);
        let (stops, runs) = (NodeScope::new(1), NodeScope::new(2));
        let started = Instant::now();
        let ticks = |scope: &NodeScope| {
            scope.spawn(async move {
                let mut ticks = Vec::new();
                for n in 1..=3 {
                    // sleep-ok: a timer of the node, on a paused clock.
                    tokio::time::sleep_until(started + SECOND * n).await;
                    ticks.push(started.elapsed().as_secs());
                }
                ticks
            })
        };
        let (stopped, running) = (ticks(&stops), ticks(&runs));
        for _ in 0..2 {
            // sleep-ok: when the process is stopped, on a paused clock.
            tokio::time::sleep_until(started + SECOND / 2).await;
            stops.pause();
        }
        assert!(stops.is_paused() && !runs.is_paused());
        assert_eq!(running.await.unwrap(), [1, 2, 3]);
        // sleep-ok: when it goes on, on a paused clock.
        tokio::time::sleep_until(started + SECOND * 10).await;
        assert!(!stopped.is_finished());
        stops.resume();
        assert_eq!(stopped.await.unwrap(), [10, 10, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_does_not_carry_over_to_the_next_process() {
        let scope = NodeScope::new(1);
        scope.pause();
        let task = scope.spawn(async { 1 });
        tokio::task::yield_now().await;
        scope.crash();
        assert!(task.await.unwrap_err().is_cancelled());
        let next = scope.next_life();
        assert!(!next.is_paused());
        assert_eq!(next.spawn(async { 2 }).await.unwrap(), 2);
    }
}
