//! Loads records into the page cache on another thread, while the shard serves other requests.
//! Afterwards a consumer's fetch returns to the shard's queue, and a follower's partition returns
//! to the ready queue of its fetch session.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BrokerId, Offset, PartitionId, ReadAheadJob};
use tokio::sync::Semaphore;

use crate::driver::command::{Command, ConsumerFetch};
use crate::driver::fetch::session::Session;
use crate::driver::shard::replicas::Replicas;

/// Maximum read-ahead threads per shard. Further reads block on the disk themselves.
const MAX_THREADS: usize = 16;

/// A shard's read-ahead state.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    threads: Arc<Semaphore>,
    followers: BTreeMap<(PartitionId, BrokerId), FollowerRead>,
}

/// A read-ahead for a follower.
#[derive(Debug)]
struct FollowerRead {
    offset: Offset,
    session_id: u64,
    /// Can be upgraded while the read-ahead is still running.
    job: Weak<Ready>,
}

/// Puts a partition on its fetch session's ready queue when dropped, however the read-ahead ends.
#[derive(Debug)]
struct Ready {
    session: Arc<Session>,
    partition: PartitionId,
}

impl Drop for Ready {
    fn drop(&mut self) {
        self.session.push(self.partition);
    }
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
            followers: BTreeMap::new(),
        }
    }
}

impl ReadAhead {
    /// Removes finished reads whose follower has not fetched again.
    pub(crate) fn sweep(&mut self) {
        self.followers.retain(|_, read| read.job.strong_count() > 0);
    }

    /// Returns a consumer's fetch if it can be served now. Otherwise starts a read-ahead, which
    /// queues the fetch again.
    pub(crate) fn for_consumer(
        &self,
        replicas: &Replicas,
        mut fetch: ConsumerFetch,
    ) -> Option<ConsumerFetch> {
        if fetch.is_read_ahead {
            return Some(fetch);
        }
        let mut left = fetch.max_bytes;
        let mut jobs = Vec::new();
        for (_, wanted) in &fetch.partitions {
            let max_bytes = wanted.max_bytes.min(left);
            if let Some(replica) = replicas.logs().get(wanted.partition)
                && (fetch.options.isolation == IsolationLevel::ReadUncommitted
                    || wanted.offset < replica.core.last_stable_offset(&*replica.log))
                && let Some(job) = replica.log.read_ahead(wanted.offset, max_bytes)
            {
                jobs.push(job);
                left -= max_bytes;
            }
        }
        let queue = replicas.context().queue.clone();
        if jobs.is_empty() || queue.upgrade().is_none() {
            return Some(fetch);
        }
        fetch.is_read_ahead = true;
        let mut fetch = Some(fetch);
        self.start(replicas, jobs, || {
            let fetch = fetch.take();
            async move {
                if let Some(fetch) = fetch
                    && let Some(queue) = queue.upgrade()
                {
                    // If the shard has stopped, dropping the fetch notifies its caller.
                    let _gone = queue.send(Command::Read(fetch)).await;
                }
            }
        });
        fetch
    }

    /// Starts a read-ahead for a follower if one is needed, and returns whether the follower's read
    /// must wait for it. When it finishes, the partition enters the session's ready queue.
    pub(crate) fn for_follower(
        &mut self,
        replicas: &Replicas,
        session: &Arc<Session>,
        partition: PartitionId,
        offset: Offset,
        max_bytes: usize,
    ) -> bool {
        let key = (partition, session.broker);
        if let Some(read) = self.followers.get(&key)
            && (read.offset, read.session_id) == (offset, session.id)
        {
            let is_running = read.job.strong_count() > 0;
            if !is_running {
                // Read now, even if the bytes were evicted again. Otherwise this could repeat
                // forever.
                let _read = self.followers.remove(&key);
            }
            return is_running;
        }
        let replica = replicas.logs().get(partition);
        let Some(job) = replica.and_then(|replica| replica.log.read_ahead(offset, max_bytes))
        else {
            return false;
        };
        let ready = Arc::new(Ready {
            session: Arc::clone(session),
            partition,
        });
        let read = FollowerRead {
            offset,
            session_id: session.id,
            job: Arc::downgrade(&ready),
        };
        let is_started = self.start(replicas, vec![job], || async move { drop(ready) });
        if is_started {
            let _before = self.followers.insert(key, read);
        }
        is_started
    }

    /// Runs the jobs on a thread, followed by the future from `then`. Returns `false` at the thread
    /// limit.
    fn start<F>(
        &self,
        replicas: &Replicas,
        jobs: Vec<ReadAheadJob>,
        then: impl FnOnce() -> F,
    ) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let threads = Arc::clone(&self.threads);
        let Ok(thread) = threads.try_acquire_owned() else {
            return false;
        };
        crate::metrics::READS_AHEAD.get().increment(1);
        let then = then();
        let work = async move {
            for job in jobs {
                job();
            }
            drop(thread);
            then.await;
        };
        replicas.context().disk.spawn("isr-read", Box::pin(work));
        true
    }
}
