//! One partition on one node: its role, and the changes of it.

use std::mem::take;
use std::sync::Arc;

use rivven_core_types::{
    BrokerId, Durability, LeaderEpoch, LogError, MonoTime, Offset, PartitionEpoch, PartitionId,
    PartitionState, RecoveryState, ReplicaLog, planted,
};

use super::isr::PendingIsr;
use super::producers::ProducerTable;
use super::purgatory::Purgatory;
use super::remote::{Remote, Remotes};
use super::types::{ClusterView, Flushed, Output, Settings};
use crate::error::ReplicationError;

/// What a leader knows, in one leader epoch.
#[derive(Debug, Clone)]
pub(crate) struct Leader {
    /// The log end when the epoch began. Until the high watermark reaches it, the true high
    /// watermark is not known (KIP-207).
    pub(crate) epoch_start: Offset,
    pub(crate) remotes: Remotes,
    /// In a box, since it is rare.
    pub(crate) pending: Option<Box<PendingIsr>>,
    /// No expansion is proposed before this, after one was refused.
    pub(crate) expand_not_before: MonoTime,
    pub(crate) next_lag_check: MonoTime,
    /// When the followers outside the in-sync set are asked again where they stand, after an
    /// expansion was refused.
    pub(crate) restate_at: Option<MonoTime>,
    pub(crate) waiting: WaitingWrites,
}

/// Whoever waits for an answer of a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitingWrites {
    /// Writes that wait for the local durable end (acks=1).
    pub(crate) durable: Purgatory,
    /// Writes that wait for the high watermark (acks=all).
    pub(crate) committed: Purgatory,
    /// Deletions that wait for the in-sync replicas to follow.
    pub(crate) trimmed: Purgatory,
}

impl WaitingWrites {
    /// Answers all of them with `error`.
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

/// What a follower knows, in one leader epoch.
#[derive(Debug, Clone)]
pub(crate) struct Follower {
    pub(crate) leader: BrokerId,
    /// No fetch before this, after one was refused.
    pub(crate) retry_at: MonoTime,
    /// The leader's high watermark in its last answer.
    pub(crate) leader_high_watermark: Option<Offset>,
}

#[derive(Debug, Clone)]
pub(crate) enum Role {
    Idle,
    Leader(Box<Leader>),
    Follower(Follower),
    Offline(String),
}

/// One partition on one node.
///
/// The log is passed in with every call; this is its only user, and everything here is a function of
/// the inputs, so that a simulator replays a run from its seed and a model checker goes on from a copy.
#[derive(Debug, Clone)]
pub struct PartitionReplica {
    pub(crate) me: BrokerId,
    pub(crate) settings: Arc<Settings>,
    pub(crate) state: Arc<PartitionState>,
    pub(crate) role: Role,
    pub(crate) high_watermark: Offset,
    pub(crate) producers: ProducerTable,
    /// Stored bytes were found to be wrong.
    corrupt: bool,
    /// The record was made here ([`crate::ReplicationManager::get_or_create`]), not by a controller.
    pub(crate) standalone: bool,
}

impl PartitionReplica {
    /// A replica over an opened log, without a role. `high_watermark_hint` comes from a checkpoint: it
    /// is only where the high watermark starts and never a reason to cut the log (KIP-101).
    ///
    /// # Errors
    /// If the log cannot be scanned for its producers.
    pub fn open(
        me: BrokerId,
        settings: impl Into<Arc<Settings>>,
        partition: PartitionId,
        high_watermark_hint: Offset,
        log: &dyn ReplicaLog,
    ) -> Result<Self, LogError> {
        let settings = settings.into();
        let producers = ProducerTable::rebuild(settings.max_producers, log)?;
        let high_watermark = high_watermark_hint.min(log.log_end()).max(log.log_start());
        Ok(Self {
            me,
            settings,
            state: Arc::new(blank_record(partition)),
            role: Role::Idle,
            high_watermark,
            producers,
            corrupt: false,
            standalone: false,
        })
    }

    /// Whether a controller has spoken about this partition.
    pub fn has_record(&self) -> bool {
        self.state.partition_epoch.get() >= 0
    }

    /// Applies a committed record. An older one changes nothing; an equal one is allowed, since the
    /// answer to a proposal may have brought it first.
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
        // Nobody else can have led in between, so that what waits here still stands in the log.
        let goes_on =
            self.state.leader_epoch.next() == Some(record.leader_epoch) && !was_standalone;
        let lazy = self.state.durability == Durability::Replicated;
        let before = std::mem::replace(&mut self.state, Arc::clone(record));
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
                    // A follower joins at the high watermark, which may be a full backlog below the log end.
                    if record.isr.contains(broker) && !before.isr.contains(broker) {
                        remote.caught_up_at(now);
                    }
                    (*broker, remote)
                });
                leader.remotes = Remotes::new(remotes);
                if newer || planted("isr.equal-epoch-settles-a-proposal") {
                    leader.pending = None;
                }
                self.on_isr_committed(now, view, log, out);
            }
            (Role::Follower(follower), Some(l)) if !leads && same_epoch && follower.leader == l => {
                if !record.is_replica(self.me) {
                    self.leave_role(out);
                }
            }
            (Role::Leader(leader), _) if leads && goes_on => {
                let waiting = take(&mut leader.waiting);
                self.become_leader(now, waiting, view, log, out);
            }
            (_, _) if leads => self.become_leader(now, WaitingWrites::default(), view, log, out),
            (_, Some(leader)) if record.is_replica(self.me) => {
                self.leave_role(out);
                self.role = Role::Follower(Follower {
                    leader,
                    retry_at: now,
                    leader_high_watermark: None,
                });
                if self.state.durability == Durability::Fsync && log.durable_end() < log.log_end() {
                    out.push(Output::Flush);
                }
            }
            (_, _) => self.leave_role(out),
        }
    }

    /// Leads, with the writes that wait since the epoch before, if it led that one.
    fn become_leader(
        &mut self,
        now: MonoTime,
        waiting: WaitingWrites,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        self.leave_role(out);
        let epoch = self.state.leader_epoch;
        let last = log.last_epoch();
        // Leading an epoch that the log already holds, after a restart that may have lost a tail,
        // would write a second history under the same epoch, which no truncation by epoch can tell
        // from the first. Only a replica without others may: nobody has the first history.
        let again = last.is_some_and(|last| last >= epoch) && !planted("isr.leads-an-epoch-twice");
        if again && (last > Some(epoch) || self.state.replicas.len() > 1) {
            waiting.fail(&self.not_leader(), out);
            return;
        }
        let epoch_start = log.log_end();
        // KAFKA-7415: the epoch is assigned even when no record follows.
        if !again && let Err(error) = log.assign_epoch_lazily(epoch, epoch_start) {
            let error = self.on_log_error(&error, out);
            waiting.fail(&error, out);
            return;
        }
        if planted("isr.new-leader-takes-all-for-in-sync") {
            Arc::make_mut(&mut self.state).isr = self.state.replicas.clone();
        }
        let remote = |broker: &BrokerId| {
            let in_sync = self.state.isr.contains(broker);
            (*broker, Remote::new(in_sync.then_some(now)))
        };
        let others = self.state.replicas.iter().filter(|b| **b != self.me);
        self.role = Role::Leader(Box::new(Leader {
            epoch_start,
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

    /// Ends the current role: writes that wait have an unknown outcome now.
    fn leave_role(&mut self, out: &mut Vec<Output>) {
        let error = self.not_leader();
        self.fail_waiting(&error, out);
        self.role = Role::Idle;
        out.push(Output::RoleChanged);
    }

    /// Answers all waiting writes with `error`.
    pub fn fail_waiting(&mut self, error: &ReplicationError, out: &mut Vec<Output>) {
        if let Role::Leader(leader) = &mut self.role {
            take(&mut leader.waiting).fail(error, out);
        }
    }

    /// Fail-stop: refuses everything from now on.
    pub fn go_offline(&mut self, reason: String, out: &mut Vec<Output>) {
        let error = ReplicationError::LogUnavailable {
            reason: reason.clone(),
        };
        self.fail_waiting(&error, out);
        self.role = Role::Offline(reason);
        out.push(Output::RoleChanged);
    }

    /// Goes offline because of `error`, whatever its kind.
    pub fn fail(&mut self, error: &LogError, out: &mut Vec<Output>) {
        self.corrupt |= matches!(error, LogError::Corrupt { .. });
        self.go_offline(error.to_string(), out);
    }

    /// Turns a log error into the caller's error; a failed or corrupt log goes offline.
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

    /// How many must be in sync for anything to commit. A standalone partition does not know its replicas yet, so that
    /// their number is no limit.
    pub(crate) fn min_isr(&self) -> usize {
        if self.standalone {
            usize::try_from(self.state.min_isr).unwrap_or(usize::MAX)
        } else {
            self.state.effective_min_isr()
        }
    }

    /// Whether the committed in-sync set is too small for that.
    pub(crate) fn is_under_min_isr(&self) -> bool {
        self.state.isr.len() < self.min_isr()
    }

    pub(crate) fn lag_check_interval(&self) -> std::time::Duration {
        self.settings.lag_max_time / 4
    }

    /// How soon what was appended should become durable.
    pub(crate) fn flush_wish(&self) -> Output {
        match self.state.durability {
            Durability::Fsync => Output::Flush,
            Durability::Replicated => Output::FlushLater,
        }
    }

    /// The end of this replica's own log that counts for the high watermark.
    pub(crate) fn counted_end(&self, log: &dyn ReplicaLog) -> Offset {
        match self.state.durability {
            Durability::Fsync if planted("isr.counts-what-is-not-synced") => log.log_end(),
            Durability::Fsync => log.durable_end(),
            Durability::Replicated => log.log_end(),
        }
    }

    /// Takes note of a finished flush.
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
        if let Err(error) = log.finish_flush(end, generation, result) {
            // Whatever it was, a log that cannot become durable is of no use (fail-stop).
            self.fail(&error, out);
            return;
        }
        match self.role {
            Role::Leader(_) => {
                self.complete_durable(log, out);
                self.advance_high_watermark(now, view, log, out);
            }
            Role::Follower(_) if self.state.durability == Durability::Fsync => {
                out.push(Output::Progress);
            }
            Role::Follower(_) | Role::Idle | Role::Offline(_) => {}
        }
        self.checkpoint(self.settings.checkpoint_bytes, log);
    }

    /// Lets the log note where it stands, if at least so many bytes were appended since the last time or a segment has
    /// begun: the next opening reads no more than what comes after.
    pub fn checkpoint(&self, least_bytes: u64, log: &mut dyn ReplicaLog) {
        // The producers of a log that has failed may be those of records that it has not.
        let is_sound = !self.is_offline();
        let is_due =
            log.bytes_since_checkpoint() >= least_bytes || log.has_rolled_since_checkpoint();
        if is_sound && is_due {
            log.checkpoint(self.high_watermark, &self.producers.encode());
        }
    }

    /// What follows from time alone: expired writes, lagging followers, proposals to repeat.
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
        let restate = leader.restate_at.take_if(|at| now >= *at).is_some();
        self.repeat_proposal(now, out);
        if lag_check || restate {
            self.ask_joiners(out);
        }
        if lag_check {
            self.check_lag(now, view, log, out);
            // A replica outside the set that has fallen behind holds the high watermark no longer.
            self.advance_high_watermark(now, view, log, out);
        }
    }

    /// Before when [`PartitionReplica::tick`] has nothing to do; `None` if nothing waits, so that only the
    /// check for lagging followers is ever due.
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

    /// Gives the role up for good: the partition is removed, or the node stops.
    pub fn retire(&mut self, out: &mut Vec<Output>) {
        if !self.is_offline() {
            self.leave_role(out);
        }
    }

    /// The committed record in force; its epochs are -1 before the first.
    pub fn record(&self) -> &PartitionState {
        &self.state
    }

    /// Whether its log has failed.
    pub const fn is_offline(&self) -> bool {
        matches!(self.role, Role::Offline(_))
    }

    /// Whether stored bytes were found to be wrong.
    pub const fn is_corrupt(&self) -> bool {
        self.corrupt
    }

    /// The high watermark.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether writes wait for this replica's flushes. Nobody waits for one that catches up, however much it has to sync.
    pub fn is_flush_awaited(&self) -> bool {
        self.durability() == Durability::Fsync && self.state.isr.contains(&self.me)
    }

    /// When a record counts as stored.
    pub fn durability(&self) -> Durability {
        self.state.durability
    }
}

pub(super) fn blank_record(id: PartitionId) -> PartitionState {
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
