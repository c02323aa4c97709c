//! A shard's replicas, and everything that reacts to the outputs of their state machines.
//!
//! [`Replicas::drive`] runs one step of a state machine and passes each output to the part that
//! handles it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use rivven_core_types::{
    BrokerId, LeaderEpoch, MonoTime, NewLog, NodeEpoch, Offset, PartitionId, ReplicaLog, Unpoisoned,
};
use tokio::sync::Notify;

use super::context::ShardContext;
use crate::core::transactions::WriteKind;
use crate::core::{ClusterView, Flushed, Output, PartitionReplica, ProduceIn};
use crate::driver::api::LocalLog;
use crate::driver::api::demotions::Demotions;
use crate::driver::command::{FlushDone, Positions, Wanted};
use crate::driver::fetch::session::{forget_closed, notify};
use crate::driver::fetcher::signal;
use crate::error::ReplicationError;
use acks::PendingAcks;
use consumers::WaitingConsumers;
use deadlines::Deadlines;
use flushes::FlushQueue;
use follower_readers::FollowerReaders;
use inquiries::Inquiries;
use logs::Logs;
use pacing::Pacer;
use positions::FetchPositions;
use replica::Replica;
use tails::Tails;
use trims::Trims;
pub(crate) use write::Write;
use write::count_markers;

mod acks;
mod catch_up;
mod consumers;
mod deadlines;
mod flushes;
mod follower_readers;
mod inquiries;
mod logs;
mod pacing;
mod positions;
pub(super) mod replica;
mod tails;
mod trims;
mod write;

/// A log with fewer bytes than this since its last recovery checkpoint gets no new one at shutdown,
/// since reading them at the next start is faster than writing one.
const CHECKPOINT_AT_STOP_BYTES: u64 = 64 << 10;

/// The replicas of one shard.
pub(crate) struct Replicas {
    context: ShardContext,
    logs: Logs,
    view: Arc<ClusterView>,
    slow: Arc<Demotions>,
    /// A reused buffer for the outputs of the state machines, empty between calls of `drive`.
    outputs: Vec<Output>,
    acks: PendingAcks,
    pacer: Pacer,
    tails: Tails,
    consumers: WaitingConsumers,
    readers: FollowerReaders,
    flushes: FlushQueue,
    trims: Trims,
    deadlines: Deadlines,
    positions: FetchPositions,
    inquiries: Inquiries,
}

impl Replicas {
    pub(crate) fn new(context: ShardContext) -> Self {
        Self {
            logs: Logs::new(&context.config),
            pacer: Pacer::new(context.config.replica_lag_max_time),
            context,
            view: Arc::default(),
            slow: Arc::default(),
            outputs: Vec::new(),
            acks: PendingAcks::default(),
            tails: Tails::default(),
            consumers: WaitingConsumers::default(),
            readers: FollowerReaders::default(),
            flushes: FlushQueue::default(),
            trims: Trims::default(),
            deadlines: Deadlines::default(),
            positions: FetchPositions::default(),
            inquiries: Inquiries::default(),
        }
    }

    pub(crate) const fn context(&self) -> &ShardContext {
        &self.context
    }

    pub(crate) const fn logs(&self) -> &Logs {
        &self.logs
    }

    pub(crate) const fn logs_mut(&mut self) -> &mut Logs {
        &mut self.logs
    }

    pub(crate) const fn acks(&mut self) -> &mut PendingAcks {
        &mut self.acks
    }

    /// The bytes that the disk and the followers let a partition append now; see [`Pacer::credit`].
    pub(crate) fn credit(&self, core: &PartitionReplica, windows: u64) -> u64 {
        if self.flushes.is_paced(&self.context, core.record().id) {
            return 0;
        }
        self.pacer.credit(self.context.now(), core, windows)
    }

    pub(crate) const fn tails(&self) -> &Tails {
        &self.tails
    }

    pub(crate) const fn readers(&self) -> &FollowerReaders {
        &self.readers
    }

    #[cfg(test)]
    pub(crate) const fn positions(&self) -> &FetchPositions {
        &self.positions
    }

    /// Runs `step` on a partition's state machine and performs the resulting outputs.
    pub(crate) fn drive<R>(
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
        let now = self.context.now();
        self.context.mailbox.progress.step();
        self.logs.prepare_growth(&self.context, partition);
        let Some(replica) = self.logs.get_mut(partition) else {
            return Err(self.logs.not_open_error(partition));
        };
        let Replica { core, log, .. } = replica;
        let before = catch_up::Offsets::of(core, &**log);
        core.has_authority = self.context.mailbox.has_authority.load(Ordering::Acquire);
        core.set_slow(|broker| self.slow.is_slow(partition, broker));
        let mut outputs = std::mem::take(&mut self.outputs);
        let result = step(core, &mut **log, &self.view, now, &mut outputs);
        if core.has_copied_producers() {
            for aborted in core.take_over(self.context.clock.wall(), &mut **log, &mut outputs) {
                let (producer_id, first_offset) = (aborted.producer.id, aborted.first_offset);
                tracing::warn!(%partition, %producer_id, %first_offset, "a failover or a restore has aborted a transaction of the source");
            }
        }
        let end = log.log_end();
        catch_up::record(&*self.context.logs, self.context.me, replica, before);
        self.perform(partition, now, &mut outputs);
        self.outputs = outputs;
        if before.commits_beyond(end) {
            let context = &self.context;
            self.logs.publish(&context.statuses);
            context.checkpoints.lower(&*context.logs, partition, end);
        }
        Ok(result)
    }

    fn perform(&mut self, partition: PartitionId, now: MonoTime, outputs: &mut Vec<Output>) {
        let Some(replica) = self.logs.mark_changed(partition) else {
            return;
        };
        let Replica {
            core,
            log,
            watchers,
            ..
        } = replica;
        if let Some(wait) = self.pacer.observe(now, core) {
            self.context.mailbox.meter.waited_for_follower(wait);
        }
        // This precedes the outputs, which may wake the fetcher.
        if let Some(leader) = core.follows()
            && self.positions.mark_changed(leader, partition)
        {
            signal(&self.context.signals, leader, |s| {
                s.mark_unsent(self.context.index)
            });
        }
        for output in outputs.drain(..) {
            match output {
                Output::Ack { id, result } => self.acks.complete(id, result),
                Output::Alter(proposal) => {
                    if self.context.alters.try_send(proposal.clone()).is_err() {
                        let ignored = &mut Vec::new();
                        core.alter_answered(now, &proposal, None, &self.view, &mut **log, ignored);
                    }
                }
                Output::Appended => notify(watchers, |s| s.push(partition)),
                Output::HighWatermark => {
                    self.tails.drop_below(partition, core.high_watermark());
                    self.consumers.wake(partition);
                    notify(watchers, |s| {
                        if self.readers.are_at(partition, s.broker, now) {
                            s.push(partition);
                        } else {
                            s.defer(partition);
                        }
                    });
                }
                Output::Restate => notify(watchers, |s| s.request_position(partition)),
                Output::RoleChanged => {
                    self.tails.drop_below(partition, Offset::MAX);
                    notify(watchers, |s| s.push(partition));
                    self.consumers.wake(partition);
                }
                Output::Progress => {
                    if let Some(leader) = core.follows() {
                        signal(&self.context.signals, leader, |s| {
                            s.report_progress(self.context.index)
                        });
                    }
                }
                Output::Flush => self.flushes.request(partition),
                Output::FlushLater => self.flushes.request_lazily(partition),
            }
        }
        if core.review_transactions(now) {
            self.inquiries.watch(partition, now);
        }
        if let Some(deadline) = core.next_deadline() {
            self.deadlines.set(partition, deadline);
        }

        if let Some(event) = replica.take_offline_event(partition) {
            self.context.mailbox.events.push(event);
        }
        if replica.core.is_corrupt() {
            self.logs.mark_corrupt(partition, self.node_epoch());
        }
    }

    /// This broker's node epoch in the shard's current metadata.
    fn node_epoch(&self) -> Option<NodeEpoch> {
        self.view.node_epochs.get(&self.context.me).copied()
    }

    /// Replaces the view of the cluster and the slow brokers, and returns whether either has changed.
    pub(crate) fn set_view(&mut self, view: &Arc<ClusterView>) -> bool {
        let slow = Arc::clone(&self.context.mailbox.slow.lock().unpoisoned());
        let has_other_slow = std::mem::replace(&mut self.slow, slow) != self.slow;
        std::mem::replace(&mut self.view, Arc::clone(view)) != *view || has_other_slow
    }

    /// Adds a follower that fetches by direct calls to the cluster view. It never registers with a
    /// controller, so its node epoch is constant.
    pub(crate) fn add_local_follower(&mut self, broker: BrokerId) {
        let node_epochs = &mut Arc::make_mut(&mut self.view).node_epochs;
        node_epochs.entry(broker).or_insert(NodeEpoch::new(0));
    }

    /// Opens the partition's log if it is not open yet. Returns `false` if the log is offline.
    pub(crate) fn open(&mut self, partition: PartitionId) -> bool {
        self.logs.open(&self.context, partition).is_some()
    }

    /// Opens every stored log of this shard.
    pub(crate) fn open_stored(&mut self) -> Result<Vec<LocalLog>, ReplicationError> {
        self.logs.open_stored(&self.context)
    }

    /// Takes the replica offline if recovery truncated its log's torn tail and the broker did not
    /// report that loss when it registered with the controller.
    pub(crate) fn check_torn_tail(&mut self, partition: PartitionId) {
        if !self.logs.acknowledge_loss(&self.context, partition) {
            let reason =
                "its torn tail was truncated, and the broker registered without reporting the loss";
            let _open = self.drive(partition, |core, _log, _view, _now, out| {
                core.go_offline(reason.to_owned(), out);
            });
        }
    }

    /// Takes the replicas offline whose files the store could not sync in the background. An idle
    /// log would not report that before its next write.
    pub(crate) fn check_background_syncs(&mut self) {
        for partition in self.context.logs.failed_logs() {
            let replica = self.logs.get(partition);
            if replica.is_some_and(|replica| !replica.core.is_offline()) {
                let _open = self.drive(partition, |core, _log, _view, _now, out| {
                    let reason = "a background sync of the log's files failed";
                    core.go_offline(reason.to_owned(), out);
                });
            }
        }
    }

    /// Removes a replica and its log.
    pub(crate) fn remove(&mut self, partition: PartitionId) {
        self.retire(partition);
        self.logs.remove(&self.context, partition);
    }

    /// Removes a replica's log if it is corrupt and [`Logs::may_rebuild`] allows it. The log then
    /// reopens empty.
    pub(crate) fn discard_if_corrupt(&mut self, partition: PartitionId) {
        if self.logs.may_rebuild(partition, self.node_epoch()) {
            self.retire(partition);
            self.logs.discard_corrupt(&self.context, partition);
        }
    }

    fn retire(&mut self, partition: PartitionId) {
        self.end_trims(partition);
        if self.logs.is_open(partition) {
            let _open = self.drive(partition, |core, _log, _view, _now, out| core.retire(out));
        }
        self.deadlines.remove(partition);
        self.flushes.forget(&self.context, partition);
    }

    /// Lets the store create the logs together that are about to get their first batch. `epoch_of`
    /// returns that batch's leader epoch, or `None` if the replica will not append.
    pub(crate) fn prepare_new_logs<T>(
        &self,
        appends: impl Iterator<Item = (PartitionId, T)>,
        epoch_of: impl Fn(&PartitionReplica, T) -> Option<LeaderEpoch>,
    ) {
        let describe = |(partition, append)| {
            let Replica { core, log, .. } = self.logs.get(partition)?;
            let is_new =
                log.append_may_block() && log.log_end() == Offset::ZERO && !core.is_offline();
            let epoch = is_new.then(|| epoch_of(core, append))??;
            Some(NewLog::new(partition, core.durability(), epoch))
        };
        let mut new: Vec<NewLog> = appends.filter_map(describe).collect();
        new.dedup();
        if new.len() > 1 {
            self.context.logs.prepare(&new);
        }
    }

    /// Appends writes to one partition.
    pub(crate) fn append(&mut self, mut writes: &[Write]) {
        while let Some(at) = writes.iter().position(Write::overtakes) {
            self.append_admitted(&writes[..at]);
            let queue = "ordered writes";
            let error = ReplicationError::Overloaded { queue };
            self.acks.complete(writes[at].id, Err(error));
            writes = &writes[at + 1..];
        }
        self.append_admitted(writes);
    }

    fn append_admitted(&mut self, writes: &[Write]) {
        let Some(partition) = writes.first().map(|write| write.partition) else {
            return;
        };
        let contact = self.context.has_contact();
        self.note_polls(partition);
        let done = self.drive(partition, |core, log, view, now, out| {
            let inputs = writes.iter().map(|write| ProduceIn {
                id: write.id,
                batch: &write.batch,
                acks: write.acks,
                deadline: write.deadline,
                contact,
            });
            let inputs: Vec<_> = inputs.collect();
            let (base, size) = (log.log_end(), log.size_bytes());
            let kinds = writes.iter().map(|write| write.options.kind());
            let are_plain = kinds.clone().all(|kind| matches!(kind, WriteKind::Plain));
            let kinds: Vec<_> = if are_plain {
                Vec::new()
            } else {
                kinds.collect()
            };
            core.produce_kinds(now, (&inputs, &kinds), view, log, out);
            count_markers(core, &kinds, base);
            // If a write was rejected or was a duplicate, only the log knows the offsets of the
            // others.
            let records = writes.iter().map(|write| write.batch.record_count()).sum();
            let is_whole = base.checked_add(records) == Some(log.log_end()) && !core.is_offline();
            if !is_whole {
                writes.iter().for_each(|write| write.report_time(core, log));
            }
            let is_awaited = core.high_watermark() < log.log_end();
            let cache_at = (is_whole && is_awaited).then(|| (base, core.record().leader_epoch));
            (now, cache_at, log.size_bytes().saturating_sub(size))
        });
        let (now, cache_at, bytes) = match done {
            Ok(done) => done,
            Err(error) => {
                for write in writes {
                    self.acks.complete(write.id, Err(error.clone()));
                }
                return;
            }
        };
        if let Some(cache_at) = cache_at {
            let batches = writes.iter().map(|write| &write.batch);
            self.tails.keep(now, partition, cache_at, batches);
        }
        if bytes > 0
            && let Some(replica) = self.logs.get(partition)
        {
            let end = replica.log.log_end();
            self.pacer.appended(now, &replica.core, end, bytes);
            self.context.mailbox.meter.count(partition, bytes, 0);
            self.count_unsynced(partition, bytes);
        }
    }

    /// Records each follower's latest fetch before an append. Its position has not changed since, so a
    /// follower at the log end was caught up until now.
    pub(crate) fn note_polls(&mut self, partition: PartitionId) {
        if let Some(Replica {
            core,
            log,
            watchers,
            ..
        }) = self.logs.get_mut(partition)
        {
            for session in watchers.iter().filter_map(Weak::upgrade) {
                core.polled(
                    session.broker,
                    session.node_epoch,
                    session.polled_at(),
                    &**log,
                );
            }
        }
    }

    /// Counts an append until a flush has covered it.
    pub(crate) fn count_unsynced(&mut self, partition: PartitionId, bytes: u64) {
        self.flushes.appended(&self.context, partition, bytes);
    }

    /// Registers a consumer's long poll, to be woken when the high watermark or the role changes.
    pub(crate) fn wait_for_commit(&mut self, partition: PartitionId, wake: &Arc<Notify>) {
        if self.logs.is_open(partition) {
            let max = self.context.config.max_waiting_fetches;
            self.consumers.add(partition, wake, max);
        }
    }

    /// Records that a consumer was redirected to a follower. That follower gets high-watermark
    /// changes at once from then on, because the consumer waits for them.
    pub(crate) fn redirected(&mut self, partition: PartitionId, follower: BrokerId) {
        if let Some(replica) = self.logs.get_mut(partition) {
            self.readers
                .send_to(partition, follower, self.context.now());
            notify(&mut replica.watchers, |session| {
                if session.broker == follower {
                    session.push(partition);
                }
            });
        }
    }

    /// The fetch positions of the replicas that follow `leader`, except those in backoff.
    pub(crate) fn fetch_positions(
        &mut self,
        leader: BrokerId,
        wanted: &Wanted,
        limit: usize,
    ) -> Positions {
        let now = self.context.now();
        let waits = |p| self.flushes.is_paced(&self.context, p) || self.trims.is_resting(p, now);
        let positions =
            self.positions
                .take(&self.context, &mut self.logs, waits, leader, wanted, limit);
        if self.positions.has_rest(leader, wanted) {
            signal(&self.context.signals, leader, |s| {
                s.mark_unsent(self.context.index)
            });
        }
        positions
    }

    /// Updates and returns the followed leaders; see [`FetchPositions::update_leaders`].
    pub(crate) fn update_leaders(
        &mut self,
        added: Option<&BTreeSet<BrokerId>>,
    ) -> BTreeSet<BrokerId> {
        self.positions.update_leaders(&self.logs, added)
    }

    /// Passes a finished flush to its replica, and requests the next one if the log has grown.
    pub(crate) fn flushed(&mut self, done: FlushDone) {
        let replica = self.logs.get_mut(done.partition);
        if !replica.is_some_and(|replica| replica.end_flush(done.instance)) {
            return;
        }
        self.flushes.ended(&self.context, done.partition);
        let _open = self.drive(done.partition, |core, log, view, now, out| {
            let flushed = Flushed {
                end: done.end,
                generation: done.generation,
                result: done.result,
            };
            core.flushed(now, flushed, view, log, out);
            let behind = log.durable_end() < log.log_end();
            if behind && !core.is_offline() {
                out.push(core.flush_request(log));
            }
        });
    }

    /// Checks every led partition for lagging followers, and removes ended long polls, closed fetch
    /// sessions and expired consumer redirects.
    pub(crate) fn sweep(&mut self, now: MonoTime) {
        self.readers.sweep(now);
        self.consumers.sweep();
        self.acks.shrink();
        self.tails.shrink();
        self.pacer.shrink();
        self.flushes.shrink();
        let max = self.context.config.replica_lag_max_messages;
        let mut lagging = 0usize;
        let mut pending = Vec::new();
        for (partition, replica) in self.logs.iter_mut_after(None) {
            let mut outputs = Vec::new();
            replica
                .core
                .tick(now, &self.view, &*replica.log, &mut outputs);
            if !outputs.is_empty() {
                pending.push((partition, outputs));
            }
            forget_closed(&mut replica.watchers);
            lagging += replica.core.lagging_followers(max, &*replica.log).len();
        }
        for (partition, mut outputs) in pending {
            self.perform(partition, now, &mut outputs);
        }
        let shard = self.context.index.to_string();
        let lagging = u32::try_from(lagging).unwrap_or(u32::MAX);
        crate::metrics::LAGGING_FOLLOWERS
            .with([shard])
            .set(f64::from(lagging));
    }

    /// Ticks the replicas whose deadline has passed, and drops the flow-control state of idle
    /// followers.
    pub(crate) fn run_deadlines(&mut self, now: MonoTime) {
        for partition in self.deadlines.take_due(now) {
            // Driving the partition sets its next deadline.
            let _open = self.drive(partition, |core, log, view, now, out| {
                core.tick(now, view, log, out);
            });
        }
        self.pacer.expire(now);
        self.inquiries.run(&self.context, &mut self.logs, now);
    }

    /// Evicts expired batches from the cache of uncommitted writes, and schedules the background
    /// flushes that are due.
    pub(crate) fn end_tick(&mut self, now: MonoTime) {
        self.tails.expire(now);
        self.expire_trims(now);
        self.flushes
            .schedule_lazy(now, self.context.config.lazy_flush_interval);
    }

    /// The times at which [`Self::run_deadlines`] and [`Self::end_tick`] have work to do.
    pub(crate) fn next_due(&self) -> impl Iterator<Item = MonoTime> + use<> {
        let times = [
            self.deadlines.earliest(),
            self.pacer.next_expiry(),
            self.tails.next_expiry(),
            self.flushes.next_due(),
            self.inquiries.next_due(),
        ];
        times.into_iter().flatten()
    }

    /// Starts the requested trims and flushes, and publishes the changed statuses.
    pub(crate) fn end_round(&mut self) {
        self.start_trims();
        self.flushes.start(&self.context, &mut self.logs);
        self.logs.publish(&self.context.statuses);
    }

    /// Fails all waiting requests and flushes every log.
    pub(crate) fn shut_down(&mut self) {
        for partition in self.logs.partitions() {
            self.end_trims(partition);
            let _open = self.drive(partition, |core, log, view, now, out| {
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
                if log.durable_end() < log.log_end() && !core.is_offline() {
                    // Taking the replica offline keeps the shutdown from being recorded as clean.
                    core.go_offline("its last flush was incomplete".to_owned(), out);
                }
                core.checkpoint(CHECKPOINT_AT_STOP_BYTES, log);
                core.retire(out);
            });
        }
        self.logs.publish(&self.context.statuses);
    }
}
