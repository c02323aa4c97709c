//! One replica of a partition, and its role changes.

use std::mem::take;
use std::sync::Arc;

use rivven_core_types::{
    BrokerId, Durability, LeaderEpoch, LogError, MonoTime, Offset, PartitionEpoch, PartitionId,
    PartitionState, RecoveryState, ReplicaLog,
};

use super::conflict::{LogConflict, Offer};
use super::isr::PendingIsr;
use super::mirror::MirrorPhase;
use super::producers::ProducerTable;
use super::purgatory::Purgatory;
use super::remote::{Remote, Remotes};
use super::shortage::Delay;
use super::types::{ClusterView, Flushed, Output, Settings};
use crate::error::ReplicationError;

/// A leader's state in one leader epoch.
#[derive(Debug, Clone)]
pub(crate) struct Leader {
    /// The log end offset when the epoch started. The true high watermark is unknown until the
    /// local one reaches this offset (KIP-207).
    pub(crate) epoch_start: Offset,
    /// The number of lag checks for which the leader still waits for the other replicas to confirm
    /// its log ([`PartitionReplica::may_be_rolled_back`]).
    pub(crate) confirmation_checks: u8,
    /// Whether the ISR waits even for a fenced replica to confirm the log
    /// ([`PartitionReplica::awaits_confirmation`]).
    pub(crate) awaits_fenced: bool,
    pub(crate) remotes: Remotes,
    /// The unresolved ISR proposal. Boxed because there rarely is one.
    pub(crate) pending: Option<Box<PendingIsr>>,
    /// The backoff after a rejected ISR expansion: no expansion is proposed before this time.
    pub(crate) expand_not_before: MonoTime,
    pub(crate) next_lag_check: MonoTime,
    /// When to ask followers outside the ISR for their fetch positions again, after a rejected
    /// expansion.
    pub(crate) restate_at: Option<MonoTime>,
    pub(crate) waiting: WaitingWrites,
}

/// The requests that wait for a leader's response.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitingWrites {
    /// Writes that wait for the local durable end (acks=1).
    pub(crate) durable: Purgatory,
    /// Writes that wait for the high watermark (acks=all).
    pub(crate) committed: Purgatory,
    /// Record deletions that wait for the in-sync replicas to apply them.
    pub(crate) trimmed: Purgatory,
}

impl WaitingWrites {
    /// Fails all waiting requests with `error`.
    fn fail(mut self, error: &ReplicationError, out: &mut Vec<Output>) {
        let waiting = self.durable.drain().into_iter();
        let waiting = waiting.chain(self.committed.drain());
        for w in waiting.chain(self.trimmed.drain()) {
            out.push(Output::Ack {
                id: w.id,
                result: Err(error.clone()),
            });
        }
    }
}

/// A follower's state in one leader epoch.
#[derive(Debug, Clone)]
pub(crate) struct Follower {
    pub(crate) leader: BrokerId,
    /// The backoff after a rejected fetch: no fetch is sent before this time.
    pub(crate) retry_at: MonoTime,
    /// The high watermark in the leader's last response; zero before the first.
    pub(crate) leader_high_watermark: Offset,
    pub(crate) offer: Offer,
    /// The refused fetches of this epoch that were retried early.
    pub(crate) refusals: u8,
    /// While the offer is pending, the offset up to which the logs match.
    pub(crate) offered_at: Offset,
    /// Whether the log has this epoch as its matched epoch.
    pub(crate) has_saved_match: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Role {
    Idle,
    Leader(Box<Leader>),
    Follower(Follower),
    Offline(String),
}

/// The sans-IO state machine of one replica of one partition.
///
/// `ReplicationManager` drives it for you. Use it directly only to replicate on
/// your own runtime or network.
///
/// The caller passes in the time and the log, and nothing else may modify that log. The state
/// depends only on these inputs, so a simulator can replay a run from its RNG seed and a model
/// checker can continue from a clone.
///
/// # Driving it
///
/// Create it with [`open`](Self::open), then call one method per event:
///
/// | Event | Call |
/// |:--|:--|
/// | The controller commits a partition state | [`apply`](Self::apply) |
/// | The [`ClusterView`] changes | [`on_isr_committed`](Self::on_isr_committed) |
/// | A client writes or reads | [`produce`](Self::produce), [`consumer_read`](Self::consumer_read) |
/// | It [`follows`](Self::follows) a leader, and [`fetch_not_before`](Self::fetch_not_before) is `None` | send [`fetch_position`](Self::fetch_position) to the leader |
/// | The leader receives that fetch | [`replica_fetch`](Self::replica_fetch) |
/// | The follower receives the result | [`fetched`](Self::fetched) |
/// | It [`is_delayed`](Self::is_delayed), and a pause has passed | [`resume`](Self::resume) |
/// | A flush finishes | [`flushed`](Self::flushed) |
/// | The controller responds, or times out | [`alter_answered`](Self::alter_answered) |
/// | [`next_deadline`](Self::next_deadline) or a quarter of the lag time passes | [`tick`](Self::tick) |
///
/// After each call, perform the [`Output`]s that it added to `out`. Each fetch of a follower needs
/// a higher `session_epoch` than the previous one, and each restart needs a higher node epoch. Pass
/// a failed fetch to `fetched` as `FetchReply::OutOfRange` if the error is `OffsetOutOfRange`, and
/// as `FetchReply::Refused` otherwise.
///
/// This example commits one write on a partition with a single replica:
///
/// ```
/// use rivven_isr::*;
///
/// let (me, now, view) = (BrokerId::new(1), MonoTime::default(), ClusterView::default());
/// let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
/// let settings = Settings::from(&ReplicationConfig::default());
/// let (mut log, mut out) = (MemLog::default(), Vec::new());
/// let mut replica = PartitionReplica::open(me, settings, partition, Offset::ZERO, &log)?;
/// replica.apply_standalone(now, 1, &view, &mut log, &mut out);
///
/// let batch = BatchBuilder::new(0).record(0, None, Some(b"hello")).build()?;
/// let deadline = now + std::time::Duration::from_secs(5);
/// let write = ProduceIn { id: 7, batch: &batch, acks: Acks::All, deadline, contact: true };
/// replica.produce(now, &[write], &view, &mut log, &mut out);
/// assert!(out.contains(&Output::Flush));
///
/// // The flush job blocks, and may run on any thread.
/// let ticket = log.begin_flush().ok_or("nothing to flush")?;
/// let flushed = Flushed { end: ticket.end, generation: ticket.generation, result: ticket.job.run() };
/// replica.flushed(now, flushed, &view, &mut log, &mut out);
/// assert!(matches!(out.last(), Some(Output::Ack { id: 7, result: Ok(_) })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct PartitionReplica {
    pub(crate) me: BrokerId,
    pub(crate) settings: Arc<Settings>,
    pub(crate) state: Arc<PartitionState>,
    pub(crate) role: Role,
    pub(crate) high_watermark: Offset,
    /// The highest high watermark that this log has had since it was last truncated.
    pub(crate) committed: Offset,
    /// Whether this log has caught up with a leader's since it was opened. Until then, it may be an
    /// older copy.
    pub(crate) has_followed: bool,
    /// The conflict with another replica's log in this leader epoch.
    pub(crate) conflict: Option<Box<LogConflict>>,
    pub(crate) producers: ProducerTable,
    /// Whether the log has reported corruption.
    corrupt: bool,
    /// Whether this node created the partition state itself
    /// ([`crate::ReplicationManager::get_or_create`]), without a controller.
    pub(crate) standalone: bool,
    /// Whether the topic is compacted, so that the log may have gaps that another replica made.
    pub(crate) is_compacted: bool,
    /// Whether a transaction coordinator ends this log's transactions. Without a coordinator,
    /// transactional and control batches are written and deleted like any other batch.
    pub(crate) has_authority: bool,
    pub(super) mirror: MirrorPhase,
    /// The first leader epoch in which a mirror takes writes, or 0. An `Option` would enlarge every replica.
    pub(super) promotion_epoch: LeaderEpoch,
    pub(crate) delay: Delay,
    /// Whether the last flush failed for lack of a file descriptor. The next flush then starts only
    /// after a pause.
    is_flush_delayed: bool,
}

impl PartitionReplica {
    /// Creates a replica without a role on an open log. `high_watermark_hint` comes from a
    /// checkpoint. It only sets the initial high watermark, and never causes truncation (KIP-101).
    ///
    /// # Errors
    /// The log cannot be scanned to rebuild the producer table.
    pub fn open(
        me: BrokerId,
        settings: impl Into<Arc<Settings>>,
        partition: PartitionId,
        high_watermark_hint: Offset,
        log: &dyn ReplicaLog,
    ) -> Result<Self, LogError> {
        let settings = settings.into();
        let producers = ProducerTable::rebuild(settings.max_producers, None, log)?;
        Ok(Self::with_producers(
            me,
            settings,
            partition,
            high_watermark_hint,
            producers,
            log,
        ))
    }

    pub(super) fn with_producers(
        me: BrokerId,
        settings: Arc<Settings>,
        partition: PartitionId,
        high_watermark_hint: Offset,
        producers: ProducerTable,
        log: &dyn ReplicaLog,
    ) -> Self {
        let high_watermark = high_watermark_hint.min(log.log_end()).max(log.log_start());
        Self {
            me,
            settings,
            state: Arc::new(empty_record(partition)),
            role: Role::Idle,
            high_watermark,
            // A log that ends below the hint is not the one that the hint was saved for.
            committed: Some(high_watermark_hint)
                .filter(|hint| *hint <= log.log_end())
                .unwrap_or_default(),
            has_followed: false,
            conflict: None,
            producers,
            corrupt: false,
            standalone: false,
            is_compacted: false,
            has_authority: false,
            mirror: MirrorPhase::Never,
            promotion_epoch: LeaderEpoch::new(0),
            delay: Delay::None,
            is_flush_delayed: false,
        }
    }

    /// Whether a partition state has been applied.
    pub fn has_record(&self) -> bool {
        self.state.partition_epoch.get() >= 0
    }

    /// Applies a committed partition state. An older state is ignored. An equal one is accepted,
    /// because the response to an ISR proposal may have delivered it first.
    pub fn apply(
        &mut self,
        now: MonoTime,
        record: &Arc<PartitionState>,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if record.partition_epoch < self.state.partition_epoch
            || record.leader_epoch < self.state.leader_epoch && !self.standalone
        {
            return;
        }
        let was_standalone = std::mem::replace(&mut self.standalone, false);
        let newer = record.partition_epoch > self.state.partition_epoch;
        let same_epoch = record.leader_epoch == self.state.leader_epoch;
        // With consecutive leader epochs no other replica has led in between, so the writes that
        // wait for an acknowledgement are still in the log.
        let continues =
            self.state.leader_epoch.next() == Some(record.leader_epoch) && !was_standalone;
        let lazy = self.state.durability == Durability::Replicated;
        let before = std::mem::replace(&mut self.state, Arc::clone(record));
        self.conflict.take_if(|_| !same_epoch);
        if matches!(self.role, Role::Offline(_)) {
            return;
        }
        let leads = record.leader == Some(self.me) && record.is_replica(self.me);
        if lazy && record.durability == Durability::Fsync && log.durable_end() < log.log_end() {
            out.push(Output::Flush);
        }
        if was_standalone && !(leads && same_epoch) && !self.leave_standalone(leads, log, out) {
            return;
        }
        match (&mut self.role, record.leader) {
            (Role::Leader(leader), _) if leads && same_epoch => {
                let others = record.replicas.iter().filter(|b| **b != self.me);
                let remotes = others.map(|broker| {
                    let known = leader.remotes.get(*broker).copied();
                    let mut remote = known.unwrap_or_else(|| Remote::new(None));
                    // A follower joins the ISR at the high watermark, which may be far below the
                    // log end. Give it a full lag time to close that gap.
                    if record.isr.contains(broker) && !before.isr.contains(broker) {
                        remote.caught_up_at(now);
                    }
                    (*broker, remote)
                });
                leader.remotes = Remotes::new(remotes);
                if newer {
                    leader.pending = None;
                }
                self.on_isr_committed(now, view, log, out);
            }
            (Role::Follower(follower), Some(l)) if !leads && same_epoch && follower.leader == l => {
                if !record.is_replica(self.me) {
                    self.leave_role(out);
                }
            }
            (Role::Leader(leader), _) if leads && continues => {
                let waiting = take(&mut leader.waiting);
                self.become_leader(now, waiting, view, log, out);
            }
            (_, _) if leads => self.become_leader(now, WaitingWrites::default(), view, log, out),
            (_, Some(leader)) if record.is_replica(self.me) => {
                self.leave_role(out);
                self.role = Role::Follower(Follower {
                    leader,
                    retry_at: now,
                    leader_high_watermark: Offset::ZERO,
                    offer: Offer::NotMade,
                    refusals: 0,
                    offered_at: Offset::ZERO,
                    has_saved_match: false,
                });
                if self.needs_sync(log) && log.durable_end() < log.log_end() {
                    out.push(Output::Flush);
                }
            }
            (_, _) => self.leave_role(out),
        }
    }

    /// Becomes the leader. `waiting` holds the unacknowledged writes of the previous leader epoch,
    /// if this replica led in it.
    pub(super) fn become_leader(
        &mut self,
        now: MonoTime,
        waiting: WaitingWrites,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let confirmation_checks = self.confirmation_checks();
        self.leave_role(out);
        if let Err(error) = self.complete_delayed(log, out) {
            let error = self.delay_or_fail(&error, Delay::Log, log, out);
            waiting.fail(&error, out);
            return;
        }
        let epoch = self.state.leader_epoch;
        let last = log.last_epoch();
        // A restart may have lost the log's tail. Leading the same epoch again would then write
        // different records under that epoch, which truncation by epoch cannot detect. Only a sole
        // replica may do so, because no other replica has the lost records.
        let again = last.is_some_and(|last| last >= epoch);
        if self.mirror == MirrorPhase::Rewinding {
            waiting.fail(&self.not_leader(), out);
            return;
        }
        if again && (last > Some(epoch) || self.state.replicas.len() > 1) {
            waiting.fail(&self.not_leader(), out);
            return;
        }
        let epoch_start = log.log_end();
        // An unclean election has chosen an incomplete copy. Its tombstone horizon must not cover
        // the offsets that are about to get other records.
        if !again
            && log.tombstone_horizon() > epoch_start
            && let Err(error) = log.truncate_to(epoch_start)
        {
            let error = self.delay_or_fail(&error, Delay::Log, log, out);
            waiting.fail(&error, out);
            return;
        }
        // KAFKA-7415: assign the epoch even if no record follows.
        if !again && let Err(error) = self.begin_epoch(log) {
            let error = self.delay_or_fail(&error, Delay::Log, log, out);
            waiting.fail(&error, out);
            return;
        }
        self.forget_transaction_numbers();
        let remote = |broker: &BrokerId| {
            let in_sync = self.state.isr.contains(broker);
            (*broker, Remote::new(in_sync.then_some(now)))
        };
        let others = self.state.replicas.iter().filter(|b| **b != self.me);
        self.role = Role::Leader(Box::new(Leader {
            epoch_start,
            confirmation_checks,
            awaits_fenced: false,
            remotes: Remotes::new(others.map(remote)),
            pending: None,
            expand_not_before: now,
            next_lag_check: now + self.lag_check_interval(),
            restate_at: None,
            waiting,
        }));
        if log.durable_end() < epoch_start {
            out.push(Output::Flush);
        }
        self.on_isr_committed(now, view, log, out);
        if self.state.recovery == RecoveryState::Recovering {
            self.propose_recovered(view, out);
        }
    }

    /// Ends the current role. Waiting writes fail with an unknown outcome.
    pub(super) fn leave_role(&mut self, out: &mut Vec<Output>) {
        let error = self.not_leader();
        self.fail_waiting(&error, out);
        self.role = Role::Idle;
        out.push(Output::RoleChanged);
    }

    /// Fails all waiting writes with `error`.
    pub fn fail_waiting(&mut self, error: &ReplicationError, out: &mut Vec<Output>) {
        if let Role::Leader(leader) = &mut self.role {
            take(&mut leader.waiting).fail(error, out);
        }
    }

    /// Takes the replica offline permanently (fail-stop). It refuses all later requests.
    pub fn go_offline(&mut self, reason: String, out: &mut Vec<Output>) {
        let error = ReplicationError::LogUnavailable {
            reason: reason.clone(),
        };
        self.fail_waiting(&error, out);
        self.role = Role::Offline(reason);
        out.push(Output::RoleChanged);
    }

    /// Takes the replica offline because of `error`, whatever its kind.
    pub fn fail(&mut self, error: &LogError, out: &mut Vec<Output>) {
        self.corrupt |= matches!(error, LogError::Corrupt { .. });
        self.go_offline(error.to_string(), out);
    }

    /// Converts a log error for the caller, and takes a failed or corrupt log offline.
    pub(crate) fn on_log_error(
        &mut self,
        error: &LogError,
        out: &mut Vec<Output>,
    ) -> ReplicationError {
        let mapped = ReplicationError::from_log(error);
        self.corrupt |= matches!(error, LogError::Corrupt { .. });
        if let ReplicationError::LogUnavailable { reason } = &mapped {
            self.go_offline(reason.clone(), out);
        }
        mapped
    }

    pub(crate) fn not_leader(&self) -> ReplicationError {
        ReplicationError::NotLeader {
            leader_hint: self.state.leader.filter(|l| *l != self.me),
        }
    }

    /// The ISR size that a commit requires. For a partition without a controller it is not capped
    /// at the number of replicas, because more may still join.
    pub(crate) fn min_isr(&self) -> usize {
        if self.standalone {
            usize::try_from(self.state.min_isr).unwrap_or(usize::MAX)
        } else {
            self.state.effective_min_isr()
        }
    }

    /// Whether the committed ISR is too small for a commit.
    pub(crate) fn is_under_min_isr(&self) -> bool {
        self.state.isr.len() < self.min_isr()
    }

    pub(crate) fn lag_check_interval(&self) -> std::time::Duration {
        self.settings.lag_max_time / 4
    }

    /// The flush request for newly appended records, which depends on the durability mode.
    pub(crate) fn flush_request(&self, log: &dyn ReplicaLog) -> Output {
        if self.needs_sync(log) && !self.is_flush_delayed {
            Output::Flush
        } else {
            Output::FlushLater
        }
    }

    /// The offset up to which this replica's log counts for the high watermark.
    pub(crate) fn counted_end(&self, log: &dyn ReplicaLog) -> Offset {
        match self.state.durability {
            Durability::Fsync => log.durable_end(),
            Durability::Replicated => log.log_end(),
        }
    }

    /// Handles a finished flush.
    pub fn flushed(
        &mut self,
        now: MonoTime,
        flushed: Flushed,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let Flushed {
            end,
            generation,
            result,
        } = flushed;
        let is_reported = self.needs_sync(log);
        let finished = log.finish_flush(end, generation, result);
        self.is_flush_delayed = matches!(finished, Err(LogError::NoDescriptor(_)));
        if let Err(error) = finished {
            if self.is_flush_delayed {
                // The sync has not run, so nothing is lost.
                out.push(Output::FlushLater);
            } else {
                // After any other error, the log goes offline (fail-stop).
                self.fail(&error, out);
            }
            return;
        }
        match self.role {
            Role::Leader(_) => {
                self.complete_durable(log, out);
                self.advance_high_watermark(now, view, log, out);
            }
            Role::Follower(_) if is_reported => out.push(Output::Progress),
            Role::Follower(_) | Role::Idle | Role::Offline(_) => {}
        }
        self.checkpoint(self.settings.checkpoint_bytes, log);
    }

    /// Writes a recovery checkpoint if at least `least_bytes` were appended, or a segment was
    /// started, since the last one. Reopening the log then reads only what follows the checkpoint.
    pub fn checkpoint(&self, least_bytes: u64, log: &mut dyn ReplicaLog) {
        // After a log failure, the producer table may include records that the log lacks.
        let is_online = !self.is_offline() && self.delay < Delay::Producers;
        let is_due =
            log.bytes_since_checkpoint() >= least_bytes || log.has_rolled_since_checkpoint();
        // Only the metadata says whether a promotion divides the log's producers.
        if is_online && is_due && self.has_record() {
            log.checkpoint(self.high_watermark, &self.producers.encode());
        }
    }

    /// Handles timers: expires waiting writes, checks for lagging followers and resends ISR
    /// proposals.
    pub fn tick(
        &mut self,
        now: MonoTime,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let expired = leader.waiting.durable.expire(now).into_iter();
        let expired = expired.chain(leader.waiting.committed.expire(now));
        for w in expired.chain(leader.waiting.trimmed.expire(now)) {
            out.push(Output::Ack {
                id: w.id,
                result: Err(ReplicationError::RequestTimedOut {
                    waited: now.since(w.since),
                }),
            });
        }
        let lag_check = now >= leader.next_lag_check;
        leader.confirmation_checks = leader.confirmation_checks.saturating_sub(lag_check.into());
        let restate = leader.restate_at.take_if(|at| now >= *at).is_some();
        self.repeat_proposal(now, out);
        if lag_check || restate {
            self.ask_joiners(out);
        }
        if lag_check {
            self.check_lag(now, view, log, out);
            // A replica outside the ISR that has fallen behind no longer holds back the high
            // watermark.
            self.advance_high_watermark(now, view, log, out);
        }
    }

    /// The earliest time at which [`PartitionReplica::tick`] has work. `None` if nothing is
    /// waiting; only the periodic check for lagging followers is due then.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let (waiting, lag_check) = (&leader.waiting, leader.next_lag_check);
        let proposal = leader.pending.as_ref();
        let deadlines = [
            proposal.map(|proposal| proposal.repeat_at().unwrap_or(lag_check)),
            leader.restate_at,
            waiting.durable.next_deadline(),
            waiting.committed.next_deadline(),
            waiting.trimmed.next_deadline(),
        ];
        let first = deadlines.into_iter().flatten().min()?;
        Some(first.min(lag_check))
    }

    /// Gives up the current role because the partition is removed or the node is stopping.
    pub fn retire(&mut self, out: &mut Vec<Output>) {
        if !self.is_offline() {
            self.leave_role(out);
        }
    }

    /// The current partition state. Its epochs are -1 until the first one is applied.
    pub fn record(&self) -> &PartitionState {
        &self.state
    }

    /// Whether the log has failed.
    pub const fn is_offline(&self) -> bool {
        matches!(self.role, Role::Offline(_))
    }

    /// Whether the log has reported corruption.
    pub const fn is_corrupt(&self) -> bool {
        self.corrupt
    }

    /// The high watermark.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether acknowledgements wait for this replica's flushes. They never wait for a replica
    /// outside the ISR, however much it has to sync.
    pub fn is_flush_awaited(&self) -> bool {
        self.durability() == Durability::Fsync && self.state.isr.contains(&self.me)
    }

    /// The durability mode: whether a record counts as stored only after an fsync, or once it is
    /// appended.
    pub fn durability(&self) -> Durability {
        self.state.durability
    }
}

pub(super) fn empty_record(id: PartitionId) -> PartitionState {
    PartitionState {
        id,
        replicas: Vec::new(),
        isr: Vec::new(),
        elr: Vec::new(),
        last_known_isr: Vec::new(),
        leader: None,
        leader_epoch: LeaderEpoch::new(-1),
        partition_epoch: PartitionEpoch::new(-1),
        recovery: RecoveryState::Recovered,
        min_isr: 1,
        durability: Durability::Fsync,
    }
}
