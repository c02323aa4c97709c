//! The threads on which the bucket's blocking calls run.
//!
//! A file system or a name server that hangs keeps each thread that calls it. On tokio's own blocking threads, that
//! would in the end stop logins and compression too.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

const THREADS: usize = 32;

/// A runtime of which only the blocking threads are used. It is never dropped, so no exit waits for them.
static POOL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread()
        .max_blocking_threads(THREADS)
        .thread_name("rivven-bucket")
        .build()
});
/// Bounds the calls that wait for a thread. One that was cancelled stays in the queue.
static QUEUE: Semaphore = Semaphore::const_new(THREADS);

/// Polls `work` so that its calls of `spawn_blocking` get these threads. It must use no timer and no socket.
pub(super) async fn isolate<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let pool = POOL.as_ref().map_err(io::Error::other)?;
    // The work begins only once a thread is free, so that no upload's bytes pile up in the queue.
    let place = QUEUE.acquire().await.map_err(io::Error::other)?;
    pool.spawn_blocking(move || drop(place)).await?;
    let mut work = pin!(work);
    let isolated = poll_fn(|context| {
        let _entered = pool.enter();
        work.as_mut().poll(context)
    });
    Ok(isolated.await)
}

/// Makes one blocking call.
pub(super) async fn run<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    Ok(isolate(async { tokio::task::spawn_blocking(call).await }).await??)
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_library_that_blocks_gets_none_of_the_callers_threads() {
        let name = || std::thread::current().name().map(str::to_owned);
        let isolated = super::isolate(async { tokio::task::spawn_blocking(name).await });
        assert_eq!(isolated.await.unwrap().unwrap().unwrap(), "rivven-bucket");
        let own = tokio::task::spawn_blocking(name).await.unwrap();
        assert_ne!(own.unwrap(), "rivven-bucket");
    }
}
