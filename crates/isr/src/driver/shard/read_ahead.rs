//! Loads uncached records on another thread, while the shard serves other requests. Afterwards a
//! consumer's fetch is queued again, and a follower's partition becomes ready again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use rivven_core_types::{BrokerId, Offset, PartitionId, ReadAheadJob};
use tokio::sync::Semaphore;

use super::Shard;
use crate::driver::command::{Command, ConsumerFetch};
use crate::driver::fetch::session::Session;

/// Maximum read-ahead threads per shard. Further reads block on the disk themselves.
const MAX_THREADS: usize = 16;

/// A shard's read-ahead state.
#[derive(Debug)]
pub(super) struct ReadAhead {
    threads: Arc<Semaphore>,
    followers: BTreeMap<(PartitionId, BrokerId), FollowerRead>,
}

/// A read-ahead for a follower.
#[derive(Debug)]
struct FollowerRead {
    offset: Offset,
    session_id: u64,
    /// Alive until the bytes are in memory.
    job: Weak<Ready>,
}

/// Marks a partition as ready when it is dropped, however the job ends.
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
    pub(super) fn sweep(&mut self) {
        self.followers.retain(|_, read| read.job.strong_count() > 0);
    }
}

impl Shard {
    /// Returns a consumer's fetch if it can be served now. Otherwise starts a read-ahead, which
    /// queues the fetch again.
    pub(super) fn unless_cold(&mut self, mut fetch: ConsumerFetch) -> Option<ConsumerFetch> {
        if fetch.is_read_ahead {
            return Some(fetch);
        }
        let mut left = fetch.max_bytes;
        let mut jobs = Vec::new();
        for (_, wanted) in &fetch.partitions {
            let max_bytes = wanted.max_bytes.min(left);
            if let Some(entry) = self.partitions.get(&wanted.partition)
                && let Some(job) = entry.log.read_ahead(wanted.offset, max_bytes)
            {
                jobs.push(job);
                left -= max_bytes;
            }
        }
        let queue = self.parts.queue.clone();
        if jobs.is_empty() || self.parts.queue.upgrade().is_none() {
            return Some(fetch);
        }
        fetch.is_read_ahead = true;
        let mut fetch = Some(fetch);
        self.read_with(jobs, || {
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

    /// Whether a follower's read must wait for a read-ahead. The partition becomes ready when that
    /// finishes.
    pub(super) fn is_cold_for(
        &mut self,
        session: &Arc<Session>,
        partition: PartitionId,
        offset: Offset,
        max_bytes: usize,
    ) -> bool {
        let key = (partition, session.broker);
        if let Some(read) = self.read_ahead.followers.get(&key)
            && (read.offset, read.session_id) == (offset, session.id)
        {
            let is_under_way = read.job.strong_count() > 0;
            if !is_under_way {
                // Read now, even if the bytes were evicted again. Otherwise this could repeat
                // forever.
                let _read = self.read_ahead.followers.remove(&key);
            }
            return is_under_way;
        }
        let entry = self.partitions.get(&partition);
        let Some(job) = entry.and_then(|entry| entry.log.read_ahead(offset, max_bytes)) else {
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
        let begun = self.read_with(vec![job], || async move { drop(ready) });
        if begun {
            let _before = self.read_ahead.followers.insert(key, read);
        }
        begun
    }

    /// Runs the jobs on a thread, followed by the future from `then`. Returns `false` at the thread
    /// limit.
    fn read_with<F>(&self, jobs: Vec<ReadAheadJob>, then: impl FnOnce() -> F) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let threads = Arc::clone(&self.read_ahead.threads);
        let Ok(thread) = threads.try_acquire_owned() else {
            return false;
        };
        metrics::counter!("rivven_isr_reads_ahead_total").increment(1);
        let then = then();
        let work = async move {
            for job in jobs {
                job();
            }
            drop(thread);
            then.await;
        };
        self.parts.disk.spawn("isr-read", Box::pin(work));
        true
    }
}
