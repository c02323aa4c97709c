//! A shard: one loop with exclusive ownership of its partitions and their logs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

use rivven_core_types::{
    AlterPartitionProposal, BrokerId, Clock, LogStore, MonoTime, NodeEpoch, Offset, PartitionId,
    PartitionMap, ReplicaLog, SharedIoExecutor,
};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};

use super::api::Produced;
use super::api::events::EventQueue;
use super::command::{Command, Responder};
use super::disk::flusher::{FlushJob, FlushWork};
use super::disk::watchdog::{Flushes, Progress};
use super::fetch::session::{Session, notify};
use super::fetch::throttle::Throttles;
use super::fetcher::{SignalTable, signal};
use crate::config::ReplicationConfig;
use crate::core::{
    AckId, ClusterView, CompactStatus, FetchPosition, Flushed, Output, PartitionReplica, Settings,
};
use crate::error::ReplicationError;
use follower_readers::FollowerReaders;
use held::Held;
use pacing::Pacer;
use published::Published;
use put_off::PutOff;
use read_ahead::ReadAhead;
use tails::Tails;
use write::QueuedWrite;

mod apply;
mod follower_readers;
mod heal;
mod held;
mod keep;
mod pacing;
pub(super) mod published;
mod put_off;
mod quota;
mod read_ahead;
mod report;
pub(super) mod rounds;
mod serve;
mod tails;
mod write;

/// A log with fewer new bytes than this gets no checkpoint at shutdown, since reading them is
/// faster than writing one.
const CHECKPOINT_AT_STOP_BYTES: u64 = 64 << 10;

/// The published statuses, by partition.
pub(super) type StatusTable = Arc<RwLock<Published>>;

/// The state that a shard shares with the manager.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    /// Partitions requested through [`super::ReplicationManager::get_or_create`], each with whether
    /// this node leads it.
    pub(super) adopt: Mutex<BTreeMap<PartitionId, bool>>,
    /// Record bytes in the queue.
    pub(super) queued_bytes: AtomicUsize,
    /// Memory used by writes that flow control is holding back.
    pub(super) held_bytes: AtomicUsize,
    /// Advances with each round, and with each partition within a round.
    pub(super) progress: Progress,
    pub(super) events: EventQueue,
}

/// A shard's dependencies.
pub(super) struct ShardParts {
    pub(super) index: usize,
    pub(super) count: usize,
    pub(super) me: BrokerId,
    pub(super) config: ReplicationConfig,
    pub(super) logs: Arc<dyn LogStore>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) flusher: mpsc::Sender<FlushWork>,
    pub(super) flushes: Arc<Flushes>,
    pub(super) alters: mpsc::Sender<AlterPartitionProposal>,
    pub(super) statuses: StatusTable,
    pub(super) signals: SignalTable,
    /// When the controller session expires, in nanoseconds since the clock's origin.
    pub(super) contact_until: Arc<AtomicU64>,
    pub(super) throttles: Arc<Throttles>,
    /// Runs work that blocks on the disk.
    pub(super) disk: SharedIoExecutor,
    /// The shard's own command queue.
    pub(super) queue: mpsc::WeakSender<Command>,
}

struct Entry {
    core: PartitionReplica,
    log: Box<dyn ReplicaLog>,
    /// Distinguishes this opening of the log from earlier ones, whose flushes may finish late.
    instance: u64,
    flushing: bool,
    /// Bytes truncated when the log was opened. Reset once the broker has registered the loss and
    /// the store has been notified.
    cut_bytes: u64,
    /// Whether `cut_bytes` was reported before the broker registered.
    reported: bool,
    is_offline_reported: bool,
    /// The position last sent to the leader, in a fetch or in a progress report.
    told: Option<FetchPosition>,
    /// The position sent in the current session, until the leader responds to it.
    session_told: Option<FetchPosition>,
    /// The follower sessions to notify when this log changes.
    watchers: Vec<Weak<Session>>,
}

/// The partitions whose position may have changed since it was sent to their leader.
#[derive(Debug, Default)]
struct Changed {
    for_session: PartitionMap<()>,
    /// Without syncs there are no progress reports, so all partitions accumulate here.
    for_report: PartitionMap<()>,
    /// Partitions throttled by the follower quota. They join the session's fetches once the quota
    /// allows it.
    held: BTreeSet<PartitionId>,
}

/// Why a log could not be opened.
#[derive(Debug, Clone)]
struct OpenFailure {
    reason: String,
    /// Whether the cause is corruption rather than a disk failure.
    corrupt: bool,
}

pub(super) struct Shard {
    parts: ShardParts,
    settings: Arc<Settings>,
    partitions: PartitionMap<Box<Entry>>,
    /// Logs that could not be opened, and why.
    failed: BTreeMap<PartitionId, OpenFailure>,
    /// Open logs found to be corrupt, each with the broker's node epoch at that time.
    damaged: BTreeMap<PartitionId, Option<NodeEpoch>>,
    /// How many corrupt replicas this shard has rebuilt since the process started.
    healed: u32,
    /// Partitions that need a background flush.
    lazy: BTreeSet<PartitionId>,
    next_lazy_flush: MonoTime,
    /// The partition after which the current retention pass continues, if one is in progress.
    retention: Option<PartitionId>,
    next_retention: MonoTime,
    /// The partition that was last verified, and whether the scrubber continues with it.
    scrubbed: Option<(PartitionId, bool)>,
    view: Arc<ClusterView>,
    acks: BTreeMap<AckId, Responder<Produced>>,
    next_ack: AckId,
    /// Writes that arrived in this round and are not appended yet.
    writes: Vec<QueuedWrite>,
    pacer: Pacer,
    held: Held,
    next_instance: u64,
    outputs: Vec<Output>,
    /// For each leader, the followed partitions whose position may have changed.
    moved: BTreeMap<BrokerId, Changed>,
    /// The leaders followed after the last metadata update. It may include former leaders.
    leaders: BTreeSet<BrokerId>,
    /// Partitions whose published status may be stale.
    touched: BTreeSet<PartitionId>,
    /// Partitions that need a flush now.
    unflushed: BTreeSet<PartitionId>,
    /// Started flushes that did not fit into the flusher's queue.
    held_flushes: VecDeque<FlushJob>,
    /// Partitions with deadlines, each with a lower bound on its next deadline.
    hot: BTreeMap<PartitionId, MonoTime>,
    next_sweep: MonoTime,
    hints: Option<BTreeMap<PartitionId, Offset>>,
    /// Reads for catching-up followers that are waiting for the quota.
    put_off: PutOff,
    read_ahead: ReadAhead,
    tails: Tails,
    /// Consumer fetches that wait for a high watermark to advance.
    consumers: BTreeMap<PartitionId, Vec<Weak<Notify>>>,
    readers: FollowerReaders,
}

impl Shard {
    pub(super) fn new(parts: ShardParts) -> Self {
        let settings = Settings::from(&parts.config);
        Self {
            settings: Arc::new(settings),
            pacer: Pacer::new(settings.lag_max_time),
            held: Held::default(),
            parts,
            partitions: PartitionMap::default(),
            failed: BTreeMap::new(),
            damaged: BTreeMap::new(),
            healed: 0,
            lazy: BTreeSet::new(),
            next_lazy_flush: MonoTime::default(),
            retention: None,
            next_retention: MonoTime::default(),
            scrubbed: None,
            view: Arc::default(),
            acks: BTreeMap::new(),
            next_ack: 0,
            writes: Vec::new(),
            next_instance: 0,
            outputs: Vec::new(),
            moved: BTreeMap::new(),
            leaders: BTreeSet::new(),
            touched: BTreeSet::new(),
            unflushed: BTreeSet::new(),
            held_flushes: VecDeque::new(),
            hot: BTreeMap::new(),
            next_sweep: MonoTime::default(),
            hints: None,
            put_off: PutOff::default(),
            read_ahead: ReadAhead::default(),
            tails: Tails::default(),
            consumers: BTreeMap::new(),
            readers: FollowerReaders::default(),
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Produce {
                partition,
                batch,
                acks,
                deadline,
                reply,
            } => self.queue_write(partition, batch, acks, deadline, reply),
            Command::AwaitAppend { partition, waiter } => self.held.wait(partition, waiter),
            Command::Read(fetch) => self.consumer_fetch(fetch),
            Command::ListOffset {
                partition,
                spec,
                epoch,
                reply,
            } => self.list_offset(partition, spec, epoch, reply),
            Command::EpochEnd {
                partition,
                asked,
                epoch,
                reply,
            } => self.epoch_end(partition, asked, epoch, reply),
            Command::DeleteRecords {
                partition,
                before,
                deadline,
                reply,
            } => self.delete_records(partition, before, deadline, reply),
            Command::NextScrub { reply } => {
                let job = self.next_scrub();
                let _gone = reply.send(job);
            }
            Command::Scrubbed(done) => self.scrubbed(done),
            Command::ReplicaRead(read) => {
                self.replica_read(read);
                self.release_held();
            }
            Command::LocalFetch {
                partition,
                broker,
                offset,
                reply,
            } => self.local_fetch(partition, broker, offset, reply),
            Command::AdmitFollower {
                partition,
                follower,
                last_epoch,
                high_watermark,
                reply,
            } => {
                let record = self.drive(partition, |core, _log, _view, _now, _out| {
                    core.admit_follower(follower, last_epoch, high_watermark)?;
                    Ok(core.record().clone())
                });
                let _gone = reply.send(record.flatten());
            }
            Command::Apply { update, reply } => {
                let updated = self.apply(&update);
                let _gone = reply.send(updated);
            }
            Command::Remove { partitions, reply } => {
                let _gone = reply.send(self.remove_all(&partitions));
            }
            Command::OpenLogs { reply } => {
                let opened = self.open_logs();
                let _gone = reply.send(opened);
            }
            Command::Positions {
                leader,
                wanted,
                limit,
                reply,
            } => {
                let positions = self.positions(leader, &wanted, limit);
                let _gone = reply.send(positions);
            }
            Command::Fetched { leader, replies } => self.fetched(leader, replies),
            Command::AlterResults(responses) => {
                for (proposal, response) in responses {
                    let partition = proposal.partition;
                    let _unknown = self.drive(partition, |core, log, view, now, out| {
                        core.alter_answered(now, &proposal, response, view, log, out);
                    });
                }
            }
            Command::Flushed(all) => all.into_iter().for_each(|done| self.flushed(done)),
            Command::Tick => self.tick(),
            // Handled by the loop, which then ends.
            Command::Shutdown { .. } => {}
        }
    }

    fn now(&self) -> MonoTime {
        self.parts.clock.now()
    }

    /// Whether the controller session is valid.
    fn contact(&self) -> bool {
        let until = Duration::from_nanos(self.parts.contact_until.load(Ordering::Acquire));
        self.now().since_origin() < until
    }

    /// Runs `step` on a partition's core and performs the resulting outputs.
    fn drive<R>(
        &mut self,
        partition: PartitionId,
        step: impl FnOnce(
            &mut PartitionReplica,
            &mut dyn ReplicaLog,
            &ClusterView,
            MonoTime,
            &mut Vec<Output>,
        ) -> R,
    ) -> Result<R, ReplicationError> {
        let now = self.now();
        self.parts.mailbox.progress.step();
        let Some(entry) = self.partitions.get_mut(&partition) else {
            return Err(match self.failed.get(&partition) {
                Some(failure) => ReplicationError::LogUnavailable {
                    reason: failure.reason.clone(),
                },
                None => ReplicationError::UnknownPartition { partition },
            });
        };
        let mut outputs = std::mem::take(&mut self.outputs);
        let result = step(
            &mut entry.core,
            &mut *entry.log,
            &self.view,
            now,
            &mut outputs,
        );
        self.carry_out(partition, now, &mut outputs);
        self.outputs = outputs;
        Ok(result)
    }

    fn carry_out(&mut self, partition: PartitionId, now: MonoTime, outputs: &mut Vec<Output>) {
        let Some(entry) = self.partitions.get_mut(&partition) else {
            return;
        };
        let _new = self.touched.insert(partition);
        self.pacer.observe(now, &mut entry.core);
        for output in outputs.drain(..) {
            match output {
                Output::Ack { id, result } => {
                    if let Some(reply) = self.acks.remove(&id) {
                        let _gone = reply.send(result.map(|acked| Produced {
                            base_offset: acked.base,
                            log_start: acked.log_start,
                        }));
                    }
                }
                Output::Alter(proposal) => {
                    if self.parts.alters.try_send(proposal.clone()).is_err() {
                        let mut nothing_to_do = Vec::new();
                        entry.core.alter_answered(
                            now,
                            &proposal,
                            None,
                            &self.view,
                            &mut *entry.log,
                            &mut nothing_to_do,
                        );
                    }
                }
                Output::Appended => notify(&mut entry.watchers, |s| s.push(partition)),
                Output::HighWatermark => {
                    self.tails
                        .drop_below(partition, entry.core.high_watermark());
                    wake(self.consumers.remove(&partition));
                    notify(&mut entry.watchers, |s| {
                        if self.readers.are_at(partition, s.broker, now) {
                            s.push(partition);
                        } else {
                            s.defer(partition);
                        }
                    });
                }
                Output::Restate => notify(&mut entry.watchers, |s| s.request_position(partition)),
                Output::RoleChanged => {
                    self.tails.drop_below(partition, Offset::MAX);
                    notify(&mut entry.watchers, |s| s.push(partition));
                    wake(self.consumers.remove(&partition));
                }
                Output::Progress => {
                    if let Some(leader) = entry.core.follows() {
                        signal(&self.parts.signals, leader, |s| s.progress.notify_one());
                    }
                }
                Output::Flush => {
                    let _new = self.unflushed.insert(partition);
                }
                Output::FlushLater => {
                    let _new = self.lazy.insert(partition);
                }
            }
        }
        if let Some(deadline) = entry.core.next_deadline() {
            let _before = self.hot.insert(partition, deadline);
        }
        if let Some(leader) = entry.core.follows() {
            let moved = self.moved.entry(leader).or_default();
            moved.for_session.insert(partition, ());
            moved.for_report.insert(partition, ());
        }
        let (is_offline, is_corrupt) = (entry.core.is_offline(), entry.core.is_corrupt());
        if is_offline {
            self.report_offline(partition);
        }
        if is_corrupt {
            self.note_damage(partition);
        }
    }

    fn flushed(&mut self, done: super::command::FlushDone) {
        let partition = done.partition;
        let current = self
            .partitions
            .get_mut(&partition)
            .filter(|entry| entry.instance == done.instance);
        let Some(entry) = current else {
            return;
        };
        entry.flushing = false;
        let _known = self.drive(partition, |core, log, view, now, out| {
            let flushed = Flushed {
                end: done.end,
                generation: done.generation,
                result: done.result,
            };
            core.flushed(now, flushed, view, log, out);
            let behind = log.durable_end() < log.log_end();
            if behind && !core.is_offline() {
                out.push(core.flush_request());
            }
        });
    }

    fn tick(&mut self) {
        let now = self.now();
        if now >= self.next_sweep {
            self.next_sweep = now + self.settings.lag_max_time / 4;
            self.sweep(now);
        }
        let due = self.hot.iter().filter(|(_, deadline)| now >= **deadline);
        let due: Vec<PartitionId> = due.map(|(partition, _)| *partition).collect();
        for partition in due {
            // Driving the partition re-inserts it with its next deadline.
            let _known = self.hot.remove(&partition);
            let _open = self.drive(partition, |core, log, view, now, out| {
                core.tick(now, view, log, out);
            });
        }
        self.put_off.resume(&self.parts.throttles.leader, now);
        self.pacer.expire(now);
        self.release_held();
        self.expire_held(now);
        self.tails.expire(now);
        self.flush_lazily(now);
        self.retain_some(now);
    }

    /// Checks every led partition for lagging followers, and removes abandoned waiters.
    fn sweep(&mut self, now: MonoTime) {
        self.read_ahead.sweep();
        self.readers.sweep(now);
        self.consumers.retain(|_, waiters| {
            waiters.retain(|w| w.strong_count() > 0);
            !waiters.is_empty()
        });
        let max = self.parts.config.replica_lag_max_messages;
        let mut lagging = 0usize;
        let mut stirred = Vec::new();
        for (partition, entry) in self.partitions.iter_mut() {
            let mut outputs = Vec::new();
            entry.core.tick(now, &self.view, &*entry.log, &mut outputs);
            if !outputs.is_empty() {
                stirred.push((partition, outputs));
            }
            entry.watchers.retain(|w| w.strong_count() > 0);
            lagging += entry.core.lagging_followers(max, &*entry.log).len();
        }
        for (partition, mut outputs) in stirred {
            self.carry_out(partition, now, &mut outputs);
        }
        let shard = self.parts.index.to_string();
        let lagging = u32::try_from(lagging).unwrap_or(u32::MAX);
        metrics::gauge!("rivven_isr_lagging_followers", "shard" => shard).set(f64::from(lagging));
    }

    /// Starts a flush for each partition that needs one and has none in flight. It covers
    /// everything appended in this round.
    fn begin_flushes(&mut self) {
        for partition in std::mem::take(&mut self.unflushed) {
            let Some(entry) = self.partitions.get_mut(&partition) else {
                continue;
            };
            if entry.flushing {
                // The partition is checked again when the flush in flight finishes.
                continue;
            }
            if let Some(ticket) = entry.log.begin_flush() {
                entry.flushing = true;
                self.held_flushes.push_back(FlushJob {
                    shard: self.parts.index,
                    partition,
                    instance: entry.instance,
                    ticket,
                    _in_flight: self.parts.flushes.begin(entry.core.is_flush_awaited()),
                });
            }
        }
        while let Some(job) = self.held_flushes.pop_front() {
            match self.parts.flusher.try_send(FlushWork::Flush(job)) {
                Ok(()) => {}
                Err(TrySendError::Full(FlushWork::Flush(job))) => {
                    // At most one flush per partition waits here. The next round retries.
                    self.held_flushes.push_front(job);
                    break;
                }
                Err(TrySendError::Full(_) | TrySendError::Closed(_)) => break,
            }
        }
    }

    fn publish(&mut self) {
        if self.touched.is_empty() {
            return;
        }
        let mut table = self
            .parts
            .statuses
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        for partition in std::mem::take(&mut self.touched) {
            let status = match self.partitions.get(&partition) {
                Some(entry) => Some(entry.core.compact_status(&*entry.log)),
                None => self
                    .failed
                    .get(&partition)
                    .map(|f| CompactStatus::failed(partition, &f.reason, f.corrupt)),
            };
            table.set(partition, status);
        }
    }

    /// Fails all waiting requests and flushes every log.
    fn shut_down(&mut self) {
        self.release_all_held();
        let all: Vec<PartitionId> = self.partitions.keys().collect();
        for partition in all {
            let _known = self.drive(partition, |core, log, view, now, out| {
                core.fail_waiting(&ReplicationError::Shutdown, out);
                if let Some(ticket) = log.begin_flush() {
                    // Blocking is acceptable here, because the loop ends afterwards.
                    let result = ticket.job.run();
                    let flushed = Flushed {
                        end: ticket.end,
                        generation: ticket.generation,
                        result,
                    };
                    core.flushed(now, flushed, view, log, out);
                }
                core.checkpoint(CHECKPOINT_AT_STOP_BYTES, log);
                core.retire(out);
            });
        }
        self.publish();
    }
}

fn wake(waiters: Option<Vec<Weak<Notify>>>) {
    for waiter in waiters.into_iter().flatten() {
        if let Some(waiter) = waiter.upgrade() {
            waiter.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
