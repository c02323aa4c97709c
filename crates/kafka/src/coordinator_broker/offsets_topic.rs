//! Serves `__consumer_offsets` from the state of the consumer groups, on their coordinator.
//!
//! Only the requests of readers cause work. docs/decisions has the record that explains the design.

mod log;
mod records;

use std::sync::{Arc, Weak};
use std::time::Duration;

use rivven_coordinator::consumer_groups::GroupError;
use rivven_coordinator::replication::OffsetTarget;
use rivven_coordinator::{ClusterCoordinator, offsets_topic};
use rivven_core_types::{Offset, PartitionId, Term};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::log::Log;
use self::records::Source;
use super::snapshots::{GroupsLocation, Snapshots};
use crate::broker::error::BrokerError;
use crate::broker::reader::{ListedOffset, ReadOutcome};
use crate::metrics;

/// How long a Metadata request waits for the coordinator's name. It then gets the last known one.
const LOCATE_WAIT: Duration = Duration::from_millis(50);
/// How often a long poll looks for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After an update, the next one waits this many times as long as the update took.
const REST_FACTOR: u32 = 9;
const MAX_REST: Duration = Duration::from_secs(2);
/// The log is freed after this time without a reader.
const IDLE_TIME: Duration = Duration::from_secs(300);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Each Raft term has 2^40 offsets of its own, above those of all earlier terms.
const OFFSETS_PER_TERM: i64 = 1 << 40;
const NOT_LEADER: BrokerError = BrokerError::NotLeader { leader: None };

/// Whether `partition` belongs to the topic.
pub(super) fn has(partition: PartitionId) -> bool {
    partition.topic == offsets_topic::ID
}

#[derive(Debug)]
pub(super) struct OffsetsTopic {
    node: ClusterCoordinator,
    snapshots: Arc<Snapshots>,
    /// Held during a search for the coordinator, with the time at which the last one ended.
    search: Arc<Mutex<Instant>>,
    slot: Arc<Mutex<Slot>>,
}

#[derive(Debug)]
struct Slot {
    log: Log,
    /// The term in which the log was built; `None` while it is not.
    term: Option<Term>,
    used_at: Instant,
    rests_until: Instant,
}

type Locked = OwnedMutexGuard<Slot>;

impl OffsetsTopic {
    pub(super) fn new(node: ClusterCoordinator, snapshots: Arc<Snapshots>) -> Arc<Self> {
        let now = Instant::now();
        let slot = Slot {
            log: Log::default(),
            term: None,
            used_at: now,
            rests_until: now,
        };
        Arc::new(Self {
            node,
            snapshots,
            search: Arc::new(Mutex::new(now)),
            slot: Arc::new(Mutex::new(slot)),
        })
    }

    /// Tells the snapshots where the topic is. A search that takes long goes on in the background.
    pub(super) async fn locate(self: Arc<Self>) {
        let asked = Instant::now();
        let located = async {
            let mut ended = Arc::clone(&self.search).lock_owned().await;
            if *ended <= asked {
                let search = tokio::spawn(async move {
                    self.snapshots.set_groups(self.location().await);
                    *ended = Instant::now();
                });
                drop(search.await);
            }
        };
        let _done_or_late = timeout(LOCATE_WAIT, located).await;
    }

    async fn location(&self) -> GroupsLocation {
        let coordinator = self.node.group_coordinator().await;
        let (state, voters) = (self.node.cluster_state(), self.node.raft_status().voters);
        let groups = self.node.groups().applied_state();
        // Only the voters know whether there are groups.
        let is_voter = voters
            .iter()
            .any(|v| v.name == self.node.config().node.name);
        let brokers = voters.iter().filter_map(|v| state.broker_by_name(&v.name));
        GroupsLocation {
            coordinator,
            voters: brokers.map(|broker| broker.id).collect(),
            is_used: !is_voter || groups.group_count() > 0 || groups.removals().next().is_some(),
        }
    }

    /// Waits up to `limit` until a read at `from` has a record or an error.
    pub(super) async fn wait_for(self: &Arc<Self>, from: Offset, limit: Duration) {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline
            && self
                .current(false)
                .await
                .is_ok_and(|slot| slot.log.is_at_end(from))
        {
            sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    /// Reads at most `max_bytes`, but with `is_first` at least one record (KIP-74).
    pub(super) async fn read(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
        is_first: bool,
    ) -> ReadOutcome {
        let mut slot = self.current(false).await?;
        if slot.log.is_beyond(from) {
            // The offset may come from a newer coordinator that this node does not know of yet, so
            // read again with an exact log.
            drop(slot);
            slot = self.current(true).await?;
        }
        on_thread(move || slot.log.read(from, max_bytes, is_first)).await?
    }

    pub(super) async fn find_offset(
        self: Arc<Self>,
        target: OffsetTarget,
    ) -> Result<Option<ListedOffset>, BrokerError> {
        let listed = |offset, timestamp| ListedOffset {
            offset,
            timestamp,
            leader_epoch: None,
        };
        if target == OffsetTarget::Earliest {
            return self.term().map(|_| Some(listed(Offset::ZERO, None)));
        }
        let slot = self.current(true).await?;
        let since = match target {
            OffsetTarget::Timestamp(since) => Some(since),
            OffsetTarget::MaxTimestamp => None,
            _ => return Ok(Some(listed(slot.log.end(), None))),
        };
        let found = on_thread(move || slot.log.find(since)).await?;
        Ok(found.map(|(offset, timestamp)| listed(offset, Some(timestamp))))
    }

    /// The term in which this node coordinates the groups.
    fn term(&self) -> Result<Term, BrokerError> {
        let (groups, own) = (self.node.groups(), &self.node.config().node.name);
        let status = groups.raft_status();
        let leads = groups.is_coordinator() && status.leader.as_ref() == Some(own);
        leads.then_some(status.term).ok_or(NOT_LEADER)
    }

    /// Returns the log, which it builds or updates as needed. If `is_exact`, the log has every
    /// change that was committed before the call. Otherwise it may lag during the pause after an
    /// update.
    async fn current(self: &Arc<Self>, is_exact: bool) -> Result<Locked, BrokerError> {
        let term = self.term()?;
        if is_exact || self.slot.lock().await.term != Some(term) {
            self.node
                .groups()
                .read()
                .await
                .map_err(|error| match error {
                    GroupError::NotCoordinator => NOT_LEADER,
                    _ => BrokerError::LeaderNotAvailable,
                })?;
        }
        let (needed, cluster) = (
            self.node.groups().applied_state().applied(),
            self.snapshots.recent(),
        );
        let mut slot = Arc::clone(&self.slot).lock_owned().await;
        slot.used_at = Instant::now();
        if slot.term == Some(term) {
            if slot.log.covers(needed, &cluster) || !is_exact && slot.used_at < slot.rests_until {
                return Ok(slot);
            }
            sleep_until(slot.rests_until).await;
        }
        let this = Arc::clone(self);
        on_thread(move || this.update(&mut slot, term).map(|()| slot)).await?
    }

    fn update(self: &Arc<Self>, slot: &mut Slot, term: Term) -> Result<(), BrokerError> {
        let began = Instant::now();
        // Read the groups before the metadata, so that the metadata knows the topic of every
        // offset.
        let groups = self.node.groups().applied_state();
        let source = Source {
            groups,
            cluster: self.snapshots.latest(),
        };
        if self.term()? != term {
            return Err(NOT_LEADER);
        }
        if slot.term == Some(term) {
            slot.log.update(source);
        } else {
            let base = i64::try_from(term.get())
                .ok()
                .and_then(|term| term.checked_mul(OFFSETS_PER_TERM));
            slot.log.rebuild(
                base.ok_or(BrokerError::Internal)?,
                source,
                &self.snapshots.deleted_topics(),
            );
            metrics::OFFSETS_TOPIC_BUILDS.get().increment(1);
            if slot.term.replace(term).is_none() {
                tokio::spawn(free_when_idle(Arc::downgrade(self)));
            }
        }
        metrics::OFFSETS_TOPIC_RECORDS
            .get()
            .set(slot.log.len() as f64);
        slot.rests_until = Instant::now() + (began.elapsed() * REST_FACTOR).min(MAX_REST);
        Ok(())
    }
}

async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BrokerError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| BrokerError::Unavailable)
}

/// Frees the log once it has no reader, or another node coordinates the groups.
async fn free_when_idle(topic: Weak<OffsetsTopic>) {
    loop {
        sleep(IDLE_CHECK_INTERVAL).await;
        let Some(topic) = topic.upgrade() else {
            return;
        };
        let mut slot = Arc::clone(&topic.slot).lock_owned().await;
        if slot.used_at.elapsed() >= IDLE_TIME || topic.term().is_err() {
            slot.term = None;
            metrics::OFFSETS_TOPIC_RECORDS.get().set(0.0);
            return on_thread(move || slot.log.clear())
                .await
                .unwrap_or_default();
        }
    }
}
