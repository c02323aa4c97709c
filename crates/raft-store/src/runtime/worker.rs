//! A loop on the I/O executor that runs closures on a state that it owns. Log reads and snapshot
//! file operations run on such loops, so that they never block an async worker.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rivven_core_types::IoExecutor;
use tokio::sync::{mpsc, oneshot};

use crate::runtime::carry;
use crate::runtime::pool::take_turns;

/// Maximum number of queued jobs. When the queue is full, senders wait.
const MAX_QUEUED_JOBS: usize = 256;

type Run<S> = Box<dyn FnOnce(&S) + Send>;

enum Job<S> {
    Run(Run<S>),
    Close(oneshot::Sender<()>),
}

/// A cloneable handle to an I/O loop that runs jobs, one at a time, on its state `S`.
pub(crate) struct Worker<S>(mpsc::Sender<Job<S>>);

impl<S> Clone for Worker<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the Raft store is closed")
}

/// Refuses further messages and drops the queued ones. Dropping the receiver is not enough: a message that is being
/// sent at that moment would stay in the channel, and its sender would wait for the reply for ever.
pub(crate) async fn close_and_drain<T>(mut queue: mpsc::Receiver<T>) {
    queue.close();
    while queue.recv().await.is_some() {}
}

impl<S: Send + Sync + 'static> Worker<S> {
    pub(crate) fn spawn(io: &Arc<dyn IoExecutor>, name: &str, state: S) -> Self {
        let (tx, mut rx) = mpsc::channel::<Job<S>>(MAX_QUEUED_JOBS);
        let task = async move {
            while let Some(job) = rx.recv().await {
                match job {
                    Job::Run(run) => {
                        // A panic closes the job's reply channel, which the sender sees as an
                        // error.
                        if catch_unwind(AssertUnwindSafe(|| run(&state))).is_err() {
                            tracing::error!("a job on an I/O thread panicked");
                        }
                        take_turns().await;
                    }
                    Job::Close(done) => {
                        drop(state);
                        close_and_drain(rx).await;
                        done.send(()).unwrap_or_default();
                        return;
                    }
                }
            }
        };
        io.spawn(name, Box::pin(carry(task)));
        Self(tx)
    }

    /// Queues `job` on the loop. The receiver yields an error if the job panics.
    pub(crate) async fn start<T: Send + 'static>(
        &self,
        job: impl FnOnce(&S) -> T + Send + 'static,
    ) -> io::Result<oneshot::Receiver<T>> {
        let (tx, rx) = oneshot::channel();
        let run: Run<S> = Box::new(move |state| drop(tx.send(job(state))));
        self.0.send(Job::Run(run)).await.map_err(|_| closed())?;
        Ok(rx)
    }

    /// Runs `job` on the loop and waits for its result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&S) -> T + Send + 'static,
    ) -> io::Result<T> {
        self.start(job).await?.await.map_err(|_| closed())
    }

    /// Runs the queued jobs, stops the loop and drops its state.
    pub(crate) async fn close(&self) {
        let (tx, rx) = oneshot::channel();
        if self.0.send(Job::Close(tx)).await.is_ok() {
            rx.await.unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::InlineExecutor;

    #[tokio::test(start_paused = true)]
    async fn a_job_sent_while_the_loop_ends_is_refused() {
        let io: Arc<dyn IoExecutor> = Arc::new(InlineExecutor);
        let worker = Worker::spawn(&io, "worker", ());
        // A send reserves its slot first and fills it afterwards.
        let slot = worker.0.reserve().await.unwrap();
        let late = async {
            worker.0.closed().await;
            let (done, reply) = oneshot::channel();
            slot.send(Job::Close(done));
            tokio::time::timeout(Duration::from_secs(60), reply).await
        };
        let ((), reply) = tokio::join!(worker.close(), late);
        assert!(matches!(reply, Ok(Err(_))), "{reply:?}");
    }
}
