//! Keeps an I/O thread for the next task of the same name. Starting a thread costs more than most
//! periodic tasks do.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rivven_core_types::{BoxFuture, IoExecutor};
use rivven_raft_store::ThreadExecutor;
use tokio::sync::oneshot;

use crate::sync::lock;

/// How long a thread waits for another task.
const KEEP: Duration = Duration::from_secs(3);

type Task = BoxFuture<'static, ()>;
type Spares = Mutex<BTreeMap<String, oneshot::Sender<Task>>>;

/// Gives each task a thread to itself, and keeps at most one idle thread for each name.
#[derive(Default)]
pub(crate) struct SpareThreads(Arc<Spares>);

impl IoExecutor for SpareThreads {
    fn spawn(&self, name: &str, task: Task) {
        let spare = lock(&self.0).remove(name);
        let unsent = match spare {
            Some(thread) => thread.send(task).err(),
            None => Some(task),
        };
        if let Some(task) = unsent {
            ThreadExecutor.spawn(
                name,
                Box::pin(work(Arc::downgrade(&self.0), name.to_owned(), task)),
            );
        }
    }
}

async fn work(spares: Weak<Spares>, name: String, first: Task) {
    let mut next = Some(first);
    while let Some(task) = next {
        task.await;
        let (thread, mut offered) = oneshot::channel();
        drop(
            spares
                .upgrade()
                .map(|spares| lock(&spares).insert(name.clone(), thread)),
        );
        next = match tokio::time::timeout(KEEP, &mut offered).await {
            Ok(task) => task.ok(),
            Err(_) => {
                // A task may be arriving at this moment.
                offered.close();
                offered.try_recv().ok()
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn an_idle_thread_is_reused_and_a_busy_one_holds_up_nothing() {
        let (threads, (started, on)) = (SpareThreads::default(), mpsc::channel());
        let start = || {
            let (started, (running, ends)) = (started.clone(), mpsc::channel::<()>());
            threads.spawn(
                "job",
                Box::pin(async move {
                    started.send(thread::current().id()).unwrap();
                    ends.recv().unwrap_err();
                }),
            );
            (on.recv().unwrap(), running)
        };
        let ((first, running), (second, _running)) = (start(), start());
        assert_ne!(first, second);
        drop(running);
        while lock(&threads.0).is_empty() {
            thread::yield_now();
        }
        assert_eq!(start().0, first);
    }
}
