//! Serves share groups on the leader of their partitions.
//!
//! A leader claims a group's state in a partition, and from then on changes it in memory. Each write
//! carries the whole state and a number, so writes may be repeated and may overtake each other. Both
//! acknowledgements and deliveries wait for a write, which fails once another leader has claimed.

mod batches;
mod dead_letters;
mod fetch;
mod session;
mod table;
mod writer;

use std::sync::{Arc, Mutex, OnceLock, Weak};

use rivven_core_types::{BoxFuture, Clock, PartitionId, TopicId, Unpoisoned};
use tokio::sync::{Notify, Semaphore};

use crate::ports::{PartitionLogs, ShareCatalog, ShareStore};
pub use dead_letters::DeadLetters;
pub use fetch::{Acquisition, Delivery, Fetched, ShareFetch};
pub use session::ShareSession;
use table::Table;

/// Delivers the records of the partitions that this node leads. Spawn [`Self::run`]. Clones refer
/// to the same leader.
#[derive(Debug, Clone)]
pub struct ShareLeader(Arc<Shared>);

struct Shared {
    logs: Arc<dyn PartitionLogs>,
    store: Arc<dyn ShareStore>,
    catalog: Arc<dyn ShareCatalog>,
    clock: Arc<dyn Clock>,
    table: Mutex<Table>,
    has_requests: Notify,
    /// The running task owns it, because it may refer back to this leader.
    dead_letters: OnceLock<Weak<dyn DeadLetters>>,
    /// Limits how many partitions copy dead letters at the same time.
    copies: Semaphore,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Shared {
    /// Where the group's dead letters of this topic go, if it keeps any.
    fn dead_letters_of(&self, group: &str, topic: TopicId) -> Option<Arc<dyn DeadLetters>> {
        let sink = self.dead_letters.get()?.upgrade()?;
        sink.is_enabled(group, topic).then_some(sink)
    }

    /// Changes the table, and wakes the writer for the first request.
    fn with_table<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table.lock().unpoisoned();
        let had_requests = table.has_requests();
        let result = change(&mut table);
        if table.has_requests() && !had_requests {
            self.has_requests.notify_one();
        }
        result
    }
}

impl ShareLeader {
    /// Creates a leader that reaches the coordinator through `store`.
    pub fn new(
        logs: Arc<dyn PartitionLogs>,
        store: Arc<dyn ShareStore>,
        catalog: Arc<dyn ShareCatalog>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self(Arc::new(Shared {
            logs,
            store,
            catalog,
            clock,
            table: Mutex::default(),
            has_requests: Notify::new(),
            dead_letters: OnceLock::new(),
            copies: Semaphore::new(dead_letters::MAX_COPIES),
        }))
    }

    /// Stores the state, and ends expired locks. Never returns: abort it at shutdown.
    pub fn run(&self) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.run().await })
    }

    /// Like [`Self::run`], and archives a rejected or exhausted record only after `dead_letters` has
    /// stored it. Call it once, before the first fetch, and only if [`ShareCatalog::is_upgraded`] or
    /// no group keeps dead letters.
    pub fn run_with(&self, dead_letters: Arc<dyn DeadLetters>) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.0);
        shared
            .dead_letters
            .get_or_init(|| Arc::downgrade(&dead_letters));
        Box::pin(async move {
            let _kept = dead_letters;
            shared.run().await;
        })
    }

    /// Loads a group's window without a fetch, if this node leads the partition. Call it while the stored progress
    /// [awaits dead letters](crate::Progress::awaits_dead_letters), so that a new leader stores them without any member.
    /// Call it too while the progress [awaits a check](crate::ShareGroup::awaits_check).
    pub fn resume(&self, group: &str, partition: PartitionId) {
        let Ok(epoch) = self.0.logs.leader_epoch(partition) else {
            return;
        };
        let key = (Arc::from(group), partition);
        let topic = self.0.catalog.topic_name(partition.topic);
        let now = self.0.clock.now();
        self.0.with_table(|table| {
            if table.find(&key, epoch, now).is_none()
                && let Some(handle) = table.add(key, &topic, epoch, now)
            {
                table.change(&handle, |slot| slot.is_due = true);
            }
        });
    }

    /// How many records the members of each group hold, in the partitions that this leader serves.
    pub fn locked_records(&self) -> std::collections::BTreeMap<String, u64> {
        self.0.with_table(|table| table.locked())
    }

    /// Opens a session for one member. The group gets records once a member has joined it at the
    /// coordinator.
    pub fn session(&self, group: &str) -> ShareSession {
        ShareSession::new(Arc::clone(&self.0), group)
    }
}
