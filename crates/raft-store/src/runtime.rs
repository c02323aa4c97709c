//! The runtime that openraft runs on: tokio, adapted by the [`NodeScope`] of the calling task. A
//! scope is the simulator's task-local context for one node.
//!
//! In production there is no scope, and the runtime is plain tokio. In a scope, the node has its
//! own clock, its randomness comes from its seed, and its tasks can be killed together. Watch
//! channels wake their receivers in a fixed order in both cases.
//!
//! In a scope, a node's timers, randomness, wake-ups and I/O therefore depend only on the seed and
//! on its inputs, and a current-thread runtime with tokio's paused clock replays a run exactly.

mod clock;
pub(crate) mod executor;
mod pause;
pub(crate) mod pool;
mod rng;
mod scope;
mod tasks;
mod time;
mod watch;
pub(crate) mod worker;

use std::future::Future;
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{Either, ready};
use openraft::rt::{
    AsyncRuntime, Instant as _, Mpsc, MpscReceiver as _, OptionalSend, TryRecvError,
};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use rand_core::Rng as _;
use rivven_core_types::Unpoisoned;

pub use pause::Held;
pub use scope::{NodeScope, RuntimeHooks};
pub(crate) use scope::{carry, spawn, sync_delay};
pub(crate) use tasks::Tasks;
pub(crate) use time::{RaftInstant, sleep, timeout, timeout_at};
pub(crate) use watch::{FifoWatch, WatchReceiver, WatchSender};

/// The pause before work that has lacked a file descriptor or disk space is tried again.
pub(crate) const SHORTAGE_RETRY: Duration = Duration::from_millis(500);

/// Maximum time for which a batch of proposals stays open for further ones.
const GATHER: Duration = Duration::from_micros(200);

/// Locks a mutex and ignores poisoning, because a node outlives the panic of its Raft core.
pub(crate) fn guard<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}

/// A random duration from the node's generator, in whole microseconds.
pub(crate) fn random_below(bound: Duration) -> Duration {
    let bound = u64::try_from(bound.as_micros()).unwrap_or(u64::MAX);
    let draw = rng::NodeRng::current().next_u64();
    Duration::from_micros(draw.checked_rem(bound).unwrap_or(0))
}

/// openraft's runtime. Only openraft's test suite creates a value of this type. A node runs on the
/// tokio runtime in which it was opened.
#[derive(Debug)]
pub(crate) struct NodeRuntime {
    tokio: tokio::runtime::Runtime,
    scope: Option<NodeScope>,
}

impl AsyncRuntime for NodeRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = time::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = time::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = time::Timeout<T>;
    type ThreadLocalRng = rng::NodeRng;
    type Mpsc = TokioMpsc;
    type Watch = FifoWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tasks::spawn_tracked(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        time::Sleep::after(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        time::Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        rng::NodeRng::current()
    }

    fn new(threads: usize) -> Self {
        let tokio = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .enable_all()
            .build()
            .expect("only openraft's test suite builds runtimes, where a failure is a failed test");
        Self { tokio, scope: None }
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.tokio
            .block_on(scope::enter(self.scope.clone(), future))
    }

    /// openraft builds a batch of proposals by calling this until it reports an empty queue.
    ///
    /// Other proposing tasks that were woken together with the first one have not run yet, so this
    /// yields once before it reports an empty queue. Otherwise each proposal would cost its own log
    /// write and its own message to each follower.
    async fn mpsc_recv_deadline<T: OptionalSend>(
        receiver: &mut <Self::Mpsc as Mpsc>::Receiver<T>,
        deadline: Self::Instant,
    ) -> Result<T, TryRecvError> {
        match receiver.try_recv() {
            Err(TryRecvError::Empty) => {}
            taken => return taken,
        }
        // openraft's `api_batch_linger_ms` is 0, so `deadline` is the time at which the batch
        // began. Under a constant stream of proposals, openraft must return to its other work after
        // `GATHER`.
        if RaftInstant::now().saturating_duration_since(deadline) > GATHER {
            return Err(TryRecvError::Empty);
        }
        tokio::task::yield_now().await;
        match receiver.try_recv() {
            Err(TryRecvError::Empty) if deadline > RaftInstant::now() => {}
            taken => return taken,
        }
        match timeout_at(deadline, receiver.recv()).await {
            Ok(taken) => taken.ok_or(TryRecvError::Disconnected),
            Err(_) => Err(TryRecvError::Empty),
        }
    }

    /// In the simulator, runs `f` inline, because simulated time would advance without waiting for
    /// a separate thread.
    fn spawn_blocking<F, T>(f: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        if scope::is_simulated() {
            Either::Left(ready(Ok(f())))
        } else {
            Either::Right(TokioRuntime::spawn_blocking(f))
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::rt::testing::Suite;

    use super::*;

    #[test]
    fn the_runtime_passes_openrafts_suite_as_in_production() {
        Suite::<NodeRuntime>::test_all();
    }

    /// Runs on a paused clock, in a scope whose clock drifts.
    #[test]
    fn the_runtime_passes_openrafts_suite_under_a_scope() {
        for ppm in [-10_000, 0, 10_000] {
            let tokio = paused();
            let scope = tokio.block_on(async { NodeScope::new(1) });
            tokio.block_on(async { scope.set_clock_rate_ppm(ppm) });
            let mut runtime = NodeRuntime {
                tokio,
                scope: Some(scope),
            };
            Suite::<NodeRuntime>::test_all_on(&mut runtime);
        }
    }

    fn paused() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    }
}
