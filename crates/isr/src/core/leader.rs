//! The leader role: offset lookups, follower fetches and the high watermark.

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{
    BrokerId, EpochEnd, LeaderEpoch, MonoTime, NodeEpoch, Offset, ReplicaLog, TimestampedOffset,
};

use super::compaction::misses_tombstones;
use super::conflict::{HOLDS_COMMITTED, OFFERS_LONGER};
use super::partition::{Leader, PartitionReplica, Role};
use super::purgatory::{AckId, Waiting};
use super::read::{OffsetRequest, OffsetTarget};
use super::remote::Progress;
use super::types::{Acked, ClusterView, Output, ReplicaFetch, ReplicaFetched};
use crate::error::ReplicationError;

impl PartitionReplica {
    /// Checks that this node is the leader, in the caller's leader epoch if one is given (KIP-320).
    pub(crate) fn check_leader(
        &self,
        epoch: Option<LeaderEpoch>,
    ) -> Result<&Leader, ReplicationError> {
        let leader = match &self.role {
            Role::Leader(leader) => leader,
            Role::Offline(reason) => {
                return Err(ReplicationError::LogUnavailable {
                    reason: reason.clone(),
                });
            }
            Role::Idle | Role::Follower(_) => {
                let current = self.state.leader_epoch;
                return Err(match epoch {
                    Some(requested) if requested > current => {
                        ReplicationError::UnknownLeaderEpoch { current, requested }
                    }
                    Some(_) | None => self.not_leader(),
                });
            }
        };
        self.check_epoch(epoch)?;
        Ok(leader)
    }

    /// Checks that the caller's leader epoch, if given, equals this node's (KIP-320).
    pub(crate) fn check_epoch(&self, epoch: Option<LeaderEpoch>) -> Result<(), ReplicationError> {
        let current = self.state.leader_epoch;
        match epoch {
            Some(requested) if requested < current => {
                Err(ReplicationError::FencedLeaderEpoch { current, requested })
            }
            Some(requested) if requested > current => {
                Err(ReplicationError::UnknownLeaderEpoch { current, requested })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Records an incremental fetch at time `at` that omitted this partition, which means the
    /// follower's position is unchanged. Without this, the first write after an idle period would
    /// make the follower appear to lag.
    pub fn polled(
        &mut self,
        broker: BrokerId,
        node_epoch: NodeEpoch,
        at: MonoTime,
        log: &dyn ReplicaLog,
    ) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(remote) = leader.remotes.get_mut(broker)
            && remote.progress.is_some_and(|p| p.node_epoch == node_epoch)
        {
            remote.polled(at, log.log_end(), self.state.durability);
        }
    }

    /// Handles a follower's fetch: checks for divergence, records the follower's progress and reads
    /// records.
    ///
    /// A fetch whose `session_epoch` is not above the highest one seen from this follower is
    /// served, but its progress is ignored. A later fetch has superseded it, so its position may be
    /// stale.
    ///
    /// Do not compact logs that are replicated through this method. It lacks the follower's
    /// tombstone horizon, which `ReplicationManager` sends along.
    pub fn replica_fetch(
        &mut self,
        now: MonoTime,
        fetch: &ReplicaFetch,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<ReplicaFetched, ReplicationError> {
        self.serve_follower(now, (fetch, Offset::ZERO), view, log, out)
    }

    /// [`PartitionReplica::replica_fetch`] for a follower that sent this tombstone horizon.
    pub(crate) fn serve_follower(
        &mut self,
        now: MonoTime,
        (fetch, horizon): (&ReplicaFetch, Offset),
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<ReplicaFetched, ReplicationError> {
        let position = &fetch.position;
        let _leads = self.check_leader(Some(position.leader_epoch))?;
        self.check_replica(fetch, view)?;
        if position.last_fetched_epoch == Some(HOLDS_COMMITTED) {
            self.on_challenge(fetch, out);
            return Err(ReplicationError::OffsetNotAvailable);
        }
        if position.durable_end > position.fetch_offset {
            return Err(ReplicationError::InvalidRequest(
                "the durable end is beyond the log end",
            ));
        }
        let leader_end = log.log_end();
        let out_of_range = ReplicationError::OffsetOutOfRange {
            requested: position.fetch_offset,
            log_start: log.log_start(),
            log_end: leader_end,
        };
        if position.last_fetched_epoch == Some(OFFERS_LONGER) {
            return Err(match self.on_offer(fetch, view, log, out) {
                true => ReplicationError::OffsetNotAvailable,
                false => out_of_range,
            });
        }
        if position.fetch_offset < log.log_start() {
            return Err(out_of_range);
        }
        let diverging = divergence(fetch, log)
            .or_else(|| self.begins_too_late(fetch, log))
            .or_else(|| self.ends_unverified(fetch, log));
        if let Some(EpochEnd { epoch, end }) = diverging {
            return Ok(ReplicaFetched::Diverging { epoch, end });
        }
        // A follower epoch above this log's last epoch is not part of this log's history.
        if position.fetch_offset > leader_end || position.last_fetched_epoch > log.last_epoch() {
            return Err(out_of_range);
        }
        if let Some(EpochEnd { epoch, end }) =
            misses_tombstones(position.fetch_offset, horizon, log)
        {
            return Ok(ReplicaFetched::Diverging { epoch, end });
        }
        let bytes = if fetch.max_bytes == 0 {
            bytes::Bytes::new()
        } else {
            log.read(position.fetch_offset, leader_end, fetch.max_bytes)
                .map_err(|error| self.on_log_error(&error, out))?
                .bytes
        };
        if !position.is_probe() {
            self.take_progress(now, fetch, leader_end, view, log, out);
        }
        Ok(ReplicaFetched::Data {
            high_watermark: self.high_watermark,
            log_start: log.log_start(),
            bytes,
        })
    }

    /// Returns the offset to which a follower must reset if its log is empty and starts above the
    /// leader's log start. An empty log has no epoch that could reveal an unclean election, after
    /// which the follower would lack records that the new leader still has. A follower in the
    /// maximal ISR or the ELR is exempt: it has followed the current history, and its log end must
    /// not decrease because it may be elected.
    fn begins_too_late(&self, fetch: &ReplicaFetch, log: &dyn ReplicaLog) -> Option<EpochEnd> {
        let (position, broker) = (&fetch.position, &fetch.broker);
        let is_above =
            position.last_fetched_epoch.is_none() && position.log_start > log.log_start();
        let may_be_elected =
            || self.maximal_isr().contains(broker) || self.state.elr.contains(broker);
        (is_above && !may_be_elected()).then(|| EpochEnd {
            epoch: LeaderEpoch::new(-1),
            end: log.log_start(),
        })
    }

    /// Returns the offset to which a follower must reset if its records end exactly at the leader's
    /// log start, and their epoch has been deleted here. They may differ from the committed ones, so
    /// a mere deletion could leave it with open transactions and sequence numbers that no other
    /// replica has. A follower that has fetched in this epoch was compared while that was possible.
    fn ends_unverified(&self, fetch: &ReplicaFetch, log: &dyn ReplicaLog) -> Option<EpochEnd> {
        let position = &fetch.position;
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let is_unverified = position.fetch_offset == log.log_start()
            && position.log_start < position.fetch_offset
            && leader.remotes.get(fetch.broker)?.progress.is_none()
            && position.last_fetched_epoch < log.last_epoch()
            && log.epoch_end(position.last_fetched_epoch?).is_none();
        is_unverified.then(|| EpochEnd {
            epoch: LeaderEpoch::new(-1),
            end: log.log_start(),
        })
    }

    fn check_replica(
        &self,
        fetch: &ReplicaFetch,
        view: &ClusterView,
    ) -> Result<(), ReplicationError> {
        if fetch.broker == self.me || !self.state.is_replica(fetch.broker) {
            return Err(ReplicationError::UnknownReplica {
                broker: fetch.broker,
            });
        }
        let expected = view.node_epochs.get(&fetch.broker).copied();
        if expected != Some(fetch.node_epoch) {
            return Err(ReplicationError::StaleNodeEpoch {
                broker: fetch.broker,
                expected,
                found: fetch.node_epoch,
            });
        }
        Ok(())
    }

    fn take_progress(
        &mut self,
        now: MonoTime,
        fetch: &ReplicaFetch,
        leader_end: Offset,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(remote) = leader.remotes.get_mut(fetch.broker) else {
            return;
        };
        // A follower below the high watermark was out of sync, so it cannot offer a longer log even
        // if this leader has lost records. Confirmation must then come from another replica, even a
        // fenced one.
        leader.awaits_fenced |=
            leader.confirmation_checks > 0 && fetch.position.fetch_offset < self.high_watermark;
        let progress = Progress {
            node_epoch: fetch.node_epoch,
            session_epoch: fetch.session_epoch,
            log_end: fetch.position.fetch_offset,
            durable_end: fetch.position.durable_end,
            log_start: fetch.position.log_start,
        };
        if remote.update(now, progress, leader_end, self.state.durability) {
            // Try to expand the ISR first, because a joining follower counts for the high watermark
            // as soon as it is proposed.
            self.try_expand(now, fetch.broker, view, log, out);
            self.advance_high_watermark(now, view, log, out);
            self.complete_trimmed(log, out);
        }
    }

    /// Advances the high watermark to the lowest end offset (the durable end, with
    /// `Durability::Fsync`) in two groups: the maximal ISR (committed and proposed, KIP-497), and
    /// eligible caught-up followers that are about to join. It never decreases, and does not move
    /// while the committed ISR is below min ISR (KIP-966).
    pub(crate) fn advance_high_watermark(
        &mut self,
        now: MonoTime,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let candidate = self.high_watermark_candidate(now, view, log);
        if let Some(candidate) = candidate.filter(|end| *end > self.high_watermark) {
            self.high_watermark = candidate;
            self.committed = self.committed.max(candidate);
            out.push(Output::HighWatermark);
            if let Role::Leader(leader) = &mut self.role {
                while let Some(w) = leader.waiting.committed.pop_reached(candidate) {
                    out.push(ack(&w, log));
                }
            }
        }
        self.complete_synced(log, out);
    }

    fn high_watermark_candidate(
        &self,
        now: MonoTime,
        view: &ClusterView,
        log: &dyn ReplicaLog,
    ) -> Option<Offset> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        if self.is_under_min_isr() {
            return None;
        }
        let mut candidate = self.counted_end(log);
        let members = self.maximal_isr();
        for broker in members.iter().filter(|b| **b != self.me) {
            // The log of an ISR member that has not fetched in this epoch is unknown, so nothing
            // can commit.
            let end = leader
                .remotes
                .get(*broker)?
                .counted_end(self.state.durability)?;
            candidate = candidate.min(end);
        }
        for (broker, remote) in leader.remotes.iter().filter(|(b, _)| !members.contains(b)) {
            let eligible = remote
                .progress
                .is_some_and(|p| view.is_eligible(broker, p.node_epoch));
            if let Some(end) = remote.counted_end(self.state.durability)
                && eligible
                && !self.avoids(broker)
                && self.is_caught_up(remote, now, log)
            {
                candidate = candidate.min(end);
            }
        }
        Some(candidate)
    }

    /// Looks up an offset for a client. `contact` is whether this broker's session with the
    /// controller is valid. Without a session, another leader may have advanced the log end.
    pub fn find_offset(
        &mut self,
        request: OffsetRequest,
        contact: bool,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        let end_known = self.knows_end(self.check_leader(request.current_leader_epoch)?);
        self.check_restored()?;
        let plain = |offset| TimestampedOffset {
            offset,
            timestamp: -1,
            epoch: self.state.leader_epoch,
        };
        let limit = self.readable_end(request.isolation, log);
        let found = match request.target {
            OffsetTarget::LatestTiered | OffsetTarget::EarliestPendingUpload => return Ok(None),
            OffsetTarget::Earliest | OffsetTarget::EarliestLocal => {
                return Ok(Some(plain(log.log_start())));
            }
            OffsetTarget::Latest | OffsetTarget::MaxTimestamp if !contact => {
                return Err(ReplicationError::ControllerContactLost);
            }
            OffsetTarget::Latest | OffsetTarget::MaxTimestamp if !end_known => {
                return Err(ReplicationError::OffsetNotAvailable);
            }
            OffsetTarget::Latest
                if request.isolation == IsolationLevel::ReadCommitted
                    && self.may_lose_stable_offset(log) =>
            {
                return Err(ReplicationError::OffsetNotAvailable);
            }
            OffsetTarget::Latest => return Ok(Some(plain(limit))),
            OffsetTarget::MaxTimestamp => log.max_timestamp(limit).and_then(|max| match max {
                Some(max) => log.offset_for_timestamp(max, limit),
                None => Ok(None),
            }),
            OffsetTarget::Timestamp(at) => log.offset_for_timestamp(at, limit),
        };
        match found {
            Ok(None) if !end_known => Err(ReplicationError::OffsetNotAvailable),
            Ok(found) => Ok(found),
            Err(error) => Err(self.on_log_error(&error, out)),
        }
    }

    /// Returns the greatest epoch not above `asked`, with its exclusive end offset. A client uses
    /// it to detect that records it has read were truncated (KIP-320). If `asked` is below all
    /// known epochs, its records have been deleted and the end is the log start (KIP-279). Returns
    /// `None` if it is above all known epochs.
    pub fn epoch_end(
        &self,
        asked: LeaderEpoch,
        epoch: Option<LeaderEpoch>,
        log: &dyn ReplicaLog,
    ) -> Result<Option<EpochEnd>, ReplicationError> {
        let leader = self.check_leader(epoch)?;
        self.check_restored()?;
        let below_all = || {
            let known = log.last_epoch().is_some_and(|last| asked <= last);
            known.then(|| EpochEnd {
                epoch: asked,
                end: log.log_start(),
            })
        };
        let found = log.epoch_end(asked).or_else(below_all);
        let is_last = found.is_none_or(|found| found.end >= leader.epoch_start);
        if is_last && asked < self.state.leader_epoch && self.may_be_rolled_back(leader) {
            return Err(ReplicationError::OffsetNotAvailable);
        }
        Ok(found)
    }

    /// The node epoch of an assigned replica, for a fetch that is a direct call instead of an RPC.
    #[doc(hidden)]
    pub fn node_epoch_of(
        &self,
        broker: BrokerId,
        view: &ClusterView,
    ) -> Result<NodeEpoch, ReplicationError> {
        let assigned = broker != self.me && self.state.is_replica(broker);
        let known = view.node_epochs.get(&broker).copied();
        known
            .filter(|_| assigned)
            .ok_or(ReplicationError::UnknownReplica { broker })
    }

    /// The `session_epoch` for a follower's next fetch, if that is a direct call instead of an RPC.
    #[doc(hidden)]
    pub fn next_session_epoch(&self, broker: BrokerId) -> u64 {
        match &self.role {
            Role::Leader(leader) => leader
                .remotes
                .get(broker)
                .and_then(|r| r.progress)
                .map_or(1, |p| p.session_epoch.saturating_add(1)),
            Role::Idle | Role::Follower(_) | Role::Offline(_) => 1,
        }
    }

    /// The followers that are more than `max` records behind. Used only for metrics.
    pub fn lagging_followers(&self, max: u64, log: &dyn ReplicaLog) -> Vec<BrokerId> {
        match &self.role {
            Role::Leader(leader) => leader
                .remotes
                .iter()
                .filter(|(_, r)| {
                    let end = r.progress.map_or_else(|| log.log_start(), |p| p.log_end);
                    log.log_end().since(end) > max
                })
                .map(|(broker, _)| broker)
                .collect(),
            Role::Idle | Role::Follower(_) | Role::Offline(_) => Vec::new(),
        }
    }

    /// The number of writes that wait for an acknowledgement.
    #[cfg(test)]
    pub(crate) fn waiting_acks(&self) -> usize {
        match &self.role {
            Role::Leader(l) => l.waiting.durable.len() + l.waiting.committed.len(),
            Role::Idle | Role::Follower(_) | Role::Offline(_) => 0,
        }
    }
}

/// Detects divergence (KIP-320, KIP-595). It takes the leader's greatest epoch not above the
/// follower's last epoch. The logs diverge if that is a different epoch, or if it ends before the
/// follower's log does.
fn divergence(fetch: &ReplicaFetch, log: &dyn ReplicaLog) -> Option<EpochEnd> {
    let position = &fetch.position;
    let Some(last) = position.last_fetched_epoch else {
        // Without an epoch, only an empty log is known to match the leader's.
        return (position.fetch_offset > position.log_start).then(|| EpochEnd {
            epoch: LeaderEpoch::new(-1),
            end: position.log_start,
        });
    };
    match log.epoch_end(last) {
        Some(ours) if ours.epoch < last || ours.end < position.fetch_offset => Some(ours),
        Some(_) => None,
        // The leader's epoch table starts above the follower's last epoch, so that epoch's records
        // were committed and have been deleted here. A follower whose log extends beyond the
        // leader's log start has therefore diverged.
        None => log
            .last_epoch()
            .filter(|ours| *ours > last && position.fetch_offset > log.log_start())
            .map(|_| EpochEnd {
                epoch: LeaderEpoch::new(-1),
                end: log.log_start(),
            }),
    }
}

pub(crate) fn ack(waiting: &Waiting, log: &dyn ReplicaLog) -> Output {
    let id: AckId = waiting.id;
    Output::Ack {
        id,
        result: Ok(Acked {
            base: waiting.base,
            log_start: log.log_start(),
        }),
    }
}
