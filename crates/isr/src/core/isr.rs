//! ISR expansion and shrinking, and the pending proposal to the controller (KIP-497).

use std::borrow::Cow;
use std::sync::Arc;

use rivven_core_types::{
    AlterPartitionError, AlterPartitionProposal, BrokerId, IsrMember, MonoTime, Offset,
    PartitionState, RecoveryState, ReplicaLog,
};

use super::partition::{PartitionReplica, Role};
use super::remote::Remote;
use super::types::{ClusterView, Output};
use crate::error::ReplicationError;

/// The state of an ISR change that the leader has proposed to the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Sent, with no response yet.
    InFlight,
    /// There was no response, or it did not come from the controller. The same proposal is resent
    /// at this time.
    RepeatAt(MonoTime),
    /// Rejected because this node's metadata is stale. The proposal stays pending, because only
    /// newer metadata shows whether it was applied.
    AwaitMetadata,
}

/// A partition's unresolved ISR proposal. There is at most one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingIsr {
    proposal: AlterPartitionProposal,
    /// The broker that the proposal adds. A shrink adds none, and the removed members still count
    /// until it is committed.
    adds: Option<BrokerId>,
    phase: Phase,
}

impl PendingIsr {
    /// When the proposal is to be resent, if at all.
    pub(crate) const fn repeat_at(&self) -> Option<MonoTime> {
        match self.phase {
            Phase::RepeatAt(at) => Some(at),
            Phase::InFlight | Phase::AwaitMetadata => None,
        }
    }
}

/// The controller's response to an ISR proposal.
pub type AlterResult = Result<PartitionState, AlterPartitionError>;

impl PartitionReplica {
    /// The committed ISR plus the replica proposed to join it. The controller may already consider
    /// any of them electable.
    pub(crate) fn maximal_isr(&self) -> Cow<'_, [BrokerId]> {
        let mut members = Cow::from(&self.state.isr);
        if let Role::Leader(leader) = &self.role
            && let Some(adds) = leader.pending.as_ref().and_then(|p| p.adds)
            && !members.contains(&adds)
        {
            members.to_mut().push(adds);
        }
        members
    }

    /// The followers in the committed ISR, if this replica leads under a controller. Each comes
    /// with the end offset that counts for the high watermark, or `None` if it has not fetched in
    /// this leader epoch.
    pub fn in_sync_followers(&self) -> impl Iterator<Item = (BrokerId, Option<Offset>)> {
        let remotes = match &self.role {
            Role::Leader(leader) if !self.standalone => Some(leader.remotes.iter()),
            Role::Leader(_) | Role::Idle | Role::Follower(_) | Role::Offline(_) => None,
        };
        let remotes = remotes.into_iter().flatten();
        remotes
            .filter(|(broker, _)| self.state.isr.contains(broker))
            .map(|(broker, remote)| (broker, remote.counted_end(self.state.durability)))
    }

    /// Marks a follower as caught up at `at`. This is for a caller that knows more about the
    /// follower's lag than single fetches show, such as the leader's flow control.
    pub fn follower_kept_up(&mut self, broker: BrokerId, at: MonoTime) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(remote) = leader.remotes.get_mut(broker)
        {
            remote.caught_up_at(at);
        }
    }

    pub(crate) fn is_caught_up(
        &self,
        remote: &Remote,
        now: MonoTime,
        log: &dyn ReplicaLog,
    ) -> bool {
        remote.is_caught_up(
            now,
            log.log_end(),
            self.settings.lag_max_time,
            self.state.durability,
        )
    }

    /// Whether `broker` is so far behind that no write waits for it, so that it may be throttled
    /// (KIP-73). This is never true of a committed or proposed ISR member, or of a follower that
    /// the high watermark waits for.
    pub fn is_catching_up(&self, broker: BrokerId, now: MonoTime, log: &dyn ReplicaLog) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let remote = leader.remotes.get(broker);
        remote.is_some_and(|remote| !self.is_caught_up(remote, now, log))
            && !self.maximal_isr().contains(&broker)
    }

    /// Whether `broker` is kept out of the ISR, because it is slow and the min ISR holds without it.
    pub(crate) fn avoids(&self, broker: BrokerId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.remotes.is_slow(broker))
            && !self.is_under_min_isr()
    }

    /// Tells a leader which brokers are slow. A new leader epoch forgets them.
    #[cfg(feature = "tokio")]
    pub(crate) fn set_slow(&mut self, is_slow: impl Fn(BrokerId) -> bool) {
        if let Role::Leader(leader) = &mut self.role {
            leader.remotes.set_slow(is_slow);
        }
    }

    /// Proposes `broker` for the ISR if it has every committed record. All conditions are evaluated
    /// on one snapshot of one fetch (KAFKA-15221).
    pub(crate) fn try_expand(
        &mut self,
        now: MonoTime,
        broker: BrokerId,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if leader.pending.is_some()
            || now < leader.expand_not_before
            || self.state.isr.contains(&broker)
            || self.avoids(broker)
            || self.awaits_confirmation(leader, view)
        {
            return;
        }
        let Some(remote) = leader.remotes.get(broker) else {
            return;
        };
        let (Some(progress), Some(end)) =
            (remote.progress, remote.counted_end(self.state.durability))
        else {
            return;
        };
        let holds_committed = end >= self.high_watermark && end >= leader.epoch_start;
        // Below min ISR the high watermark does not move, so reaching it proves little. Without
        // this check a slow replica would flap in and out of the ISR (KAFKA-19996).
        let keeps_up = !self.is_under_min_isr() || self.is_caught_up(remote, now, log);
        if holds_committed && keeps_up && view.is_eligible(broker, progress.node_epoch) {
            let mut isr = self.state.isr.clone();
            isr.push(broker);
            self.propose(&isr, Some(broker), view, out);
        }
    }

    /// Asks followers outside the ISR to report their fetch position again. An earlier report may
    /// be stale: a corrupt log is rebuilt without a new node epoch.
    pub(crate) fn ask_joiners(&self, out: &mut Vec<Output>) {
        if let Role::Leader(leader) = &self.role {
            let mut joiners = leader.remotes.iter();
            let known = joiners.any(|(broker, remote)| {
                remote.progress.is_some() && !self.state.isr.contains(&broker)
            });
            if known {
                out.push(Output::Restate);
            }
        }
    }

    /// Handles a follower that has paused fetching because its disk is almost full. If it lacks any
    /// records, its removal from the ISR is proposed at once. Otherwise all writes would wait for
    /// it until the lag time expires.
    pub fn follower_is_paused(
        &mut self,
        now: MonoTime,
        broker: BrokerId,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let durability = self.state.durability;
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(remote) = leader.remotes.get_mut(broker) else {
            return;
        };
        if remote
            .counted_end(durability)
            .is_some_and(|end| end < log.log_end())
        {
            remote.give_up();
            if self.state.isr.contains(&broker) {
                self.check_lag(now, view, log, out);
            }
        }
    }

    /// Proposes to remove the ISR members that have been behind for longer than the lag time.
    pub(crate) fn check_lag(
        &mut self,
        now: MonoTime,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let next = now + self.lag_check_interval();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        leader.next_lag_check = next;
        if leader.pending.is_some() {
            return;
        }
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let in_sync = |broker: &BrokerId| {
            *broker == self.me
                || leader
                    .remotes
                    .get(*broker)
                    .is_some_and(|remote| self.is_caught_up(remote, now, log))
        };
        let keep: Vec<BrokerId> = self.state.isr.iter().copied().filter(in_sync).collect();
        if keep.len() < self.state.isr.len() {
            self.propose(&keep, None, view, out);
            if self.standalone {
                self.on_isr_committed(now, view, log, out);
            }
        }
    }

    /// Reports to the controller that an uncleanly elected leader has recovered.
    pub(crate) fn propose_recovered(&mut self, view: &ClusterView, out: &mut Vec<Output>) {
        let isr = self.state.isr.clone();
        self.propose(&isr, None, view, out);
    }

    /// Withdraws an ISR expansion that the controller rejected, by proposing the committed ISR.
    ///
    /// Copies of the rejected proposal may still be in flight, because requests are retried after a
    /// timeout. The controller accepts such a copy if the joining replica becomes eligible first.
    /// Only a new partition epoch invalidates all copies, so the high watermark waits for that
    /// replica until then.
    fn withdraw(&mut self, view: &ClusterView, out: &mut Vec<Output>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let Some(pending) = &leader.pending else {
            return;
        };
        let joiner = pending
            .adds
            .filter(|adds| pending.proposal.new_isr.iter().any(|m| m.broker == *adds));
        if joiner.is_some() {
            let committed = self.state.isr.clone();
            self.propose(&committed, joiner, view, out);
        }
    }

    fn propose(
        &mut self,
        isr: &[BrokerId],
        adds: Option<BrokerId>,
        view: &ClusterView,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if self.standalone {
            // No controller elects leaders from this ISR, so the leader can change it directly.
            Arc::make_mut(&mut self.state).isr = isr.to_vec();
            return;
        }
        // Use the node epoch of the member's last fetch. For this node, and for a member that has
        // not fetched yet, use the one in the metadata.
        let member = |broker: &BrokerId| {
            let fetched = leader.remotes.get(*broker).and_then(|r| r.progress);
            let node_epoch = fetched
                .map(|p| p.node_epoch)
                .or_else(|| view.node_epochs.get(broker).copied())?;
            Some(IsrMember {
                broker: *broker,
                node_epoch,
            })
        };
        // A member with an unknown node epoch cannot be proposed until the metadata has it.
        let Some(new_isr) = isr.iter().map(member).collect::<Option<Vec<_>>>() else {
            return;
        };
        let proposal = AlterPartitionProposal {
            partition: self.state.id,
            leader_epoch: self.state.leader_epoch,
            partition_epoch: self.state.partition_epoch,
            new_isr,
            recovery: RecoveryState::Recovered,
        };
        leader.pending = Some(Box::new(PendingIsr {
            proposal: proposal.clone(),
            adds,
            phase: Phase::InFlight,
        }));
        out.push(Output::Alter(proposal));
    }

    /// Resends an unanswered proposal when its backoff has expired.
    pub(crate) fn repeat_proposal(&mut self, now: MonoTime, out: &mut Vec<Output>) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(pending) = &mut leader.pending
            && pending.repeat_at().is_some_and(|at| now >= at)
        {
            pending.phase = Phase::InFlight;
            out.push(Output::Alter(pending.proposal.clone()));
        }
    }

    /// Handles the controller's response to `proposal`. Pass `None` if the outcome is unknown.
    pub fn alter_answered(
        &mut self,
        now: MonoTime,
        proposal: &AlterPartitionProposal,
        response: Option<AlterResult>,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if let Some(Ok(record)) = response {
            self.apply(now, &Arc::new(record), view, log, out);
            return;
        }
        let retry_at = now + self.settings.alter_retry;
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(pending) = leader.pending.as_mut().filter(|p| p.proposal == *proposal) else {
            return;
        };
        match response {
            Some(Ok(_)) => {}
            Some(Err(AlterPartitionError::IneligibleReplica)) => {
                pending.phase = Phase::RepeatAt(retry_at);
                leader.expand_not_before = retry_at;
                leader.restate_at = Some(retry_at);
                self.withdraw(view, out);
            }
            None | Some(Err(AlterPartitionError::NotController)) => {
                pending.phase = Phase::RepeatAt(retry_at);
            }
            // Fenced, not the leader, or a stale partition epoch: newer metadata will arrive and
            // replace the pending state. Unknown errors are treated the same, because keeping the
            // maximal ISR is always safe.
            Some(Err(_)) => pending.phase = Phase::AwaitMetadata,
        }
    }

    /// Handles a change of the committed ISR, or of the brokers' node epochs or eligibility for an
    /// ISR.
    pub fn on_isr_committed(
        &mut self,
        now: MonoTime,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let under = self.is_under_min_isr();
        let error = ReplicationError::NotEnoughReplicasAfterAppend {
            in_sync: self.state.isr.len(),
            required: self.min_isr(),
        };
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        for (broker, remote) in leader.remotes.iter_mut() {
            let current = view.node_epochs.get(&broker);
            let stale = remote
                .progress
                .is_some_and(|p| current.is_some_and(|c| *c != p.node_epoch));
            if stale {
                // The broker has registered again, so its log may be empty now (KIP-903).
                remote.forget_progress();
            }
        }
        if under {
            for w in leader.waiting.committed.drain() {
                out.push(Output::Ack {
                    id: w.id,
                    result: Err(error.clone()),
                });
            }
        }
        self.advance_high_watermark(now, view, log, out);
        self.complete_trimmed(log, out);
        self.ask_joiners(out);
    }
}
