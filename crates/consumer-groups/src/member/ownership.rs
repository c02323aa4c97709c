//! The member's side of KIP-848: which partitions it owns, and until when. Does no I/O.
//!
//! The coordinator reassigns a partition in three cases: the member acknowledges its revocation, the
//! member's session expires, or a revocation exceeds the rebalance timeout. The member measures both
//! timeouts from when it *sent* the relevant heartbeat, so it gives up its partitions first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{LogIndex, PartitionId, TopicId, TopicName};
use tokio::time::Instant;

use super::connection::HeartbeatReply;
use super::{MemberError, TopicPartition};
use crate::epoch::Epoch;
use crate::partitions::Partitions;

#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The member epoch; [`Epoch::JOIN`] while the member is not in the group.
    pub(super) epoch: Epoch,
    /// Counts how often the member has lost its membership. Responses to requests sent before the
    /// last loss are ignored. This is a local counter, not the classic protocol's generation.
    pub(super) generation: u64,
    /// The current assignment, sorted.
    pub(super) assigned: Arc<[TopicPartition]>,
    /// The current assignment, plus revoked partitions that the member has not released yet.
    pub(super) owned: BTreeMap<TopicPartition, PartitionId>,
    /// The highest log index in any response.
    pub(super) seen: LogIndex,
    /// Set to send the next heartbeat without waiting for the interval.
    pub(super) heartbeat_now: bool,
    /// Why the last heartbeat failed; `None` after a success.
    pub(super) last_failure: Option<String>,
    /// Why the member stopped permanently.
    pub(super) stopped: Option<MemberError>,
    /// The sorted partitions of each live `MemberAssignment`.
    holds: BTreeMap<u64, Arc<[TopicPartition]>>,
    next_hold: u64,
    rebalance_timeout: Duration,
    session_end: Option<Instant>,
    /// When the oldest heartbeat without a response was sent. The coordinator may have started a
    /// revocation in reply to it.
    unanswered_since: Option<Instant>,
    /// The earliest time at which the unacknowledged revocation can have started.
    revoking_since: Option<Instant>,
}

impl Ownership {
    pub(super) fn new(rebalance_timeout: Duration) -> Self {
        Self {
            rebalance_timeout,
            ..Self::default()
        }
    }

    pub(super) fn hold(&mut self, partitions: Arc<[TopicPartition]>) -> u64 {
        self.next_hold += 1;
        self.holds.insert(self.next_hold, partitions);
        self.next_hold
    }

    pub(super) fn release(&mut self, hold: u64) {
        self.holds.remove(&hold);
    }

    pub(super) fn is_member(&self) -> bool {
        self.epoch > Epoch::JOIN
    }

    /// Returns the time from which the coordinator may have fenced the member.
    pub(super) fn valid_until(&self) -> Option<Instant> {
        let session_end = self.session_end?;
        let starts = [self.unanswered_since, self.revoking_since];
        let ends = starts.into_iter().flatten();
        let ends = ends.map(|start| start + self.rebalance_timeout);
        Some(ends.fold(session_end, Instant::min))
    }

    /// Gives up all partitions and the member epoch.
    pub(super) fn lose(&mut self) {
        self.generation += 1;
        self.epoch = Epoch::JOIN;
        self.assigned = Arc::default();
        self.owned.clear();
        self.seen = LogIndex::default();
        self.session_end = None;
        self.unanswered_since = None;
        self.revoking_since = None;
    }

    pub(super) fn stop(&mut self, reason: MemberError) {
        self.lose();
        self.stopped.get_or_insert(reason);
    }

    /// Returns whether the application still holds partitions that the member has lost.
    ///
    /// The member does not rejoin until the application drops them. Otherwise a stuck application
    /// would be assigned partitions again, and could commit positions from before another member's
    /// progress.
    pub(super) fn holds_lost_partitions(&self) -> bool {
        !self.is_member() && self.holds.values().any(|held| !held.is_empty())
    }

    pub(super) fn is_revoking(&self) -> bool {
        self.owned.len() > self.assigned.len()
    }

    /// Returns whether a revocation is pending and the application holds none of the revoked
    /// partitions.
    pub(super) fn can_acknowledge(&self) -> bool {
        let is_assigned = |p| self.assigned.binary_search(p).is_ok();
        self.is_revoking() && self.holds.values().all(|held| held.iter().all(is_assigned))
    }

    /// Records that a heartbeat is sent at `now`, and returns the partitions to report as owned.
    pub(super) fn start_heartbeat(&mut self, now: Instant) -> Partitions {
        if self.can_acknowledge() {
            let assigned = &self.assigned;
            self.owned.retain(|p, _| assigned.binary_search(p).is_ok());
        }
        self.heartbeat_now = false;
        self.unanswered_since.get_or_insert(now);
        self.owned.values().copied().collect()
    }

    /// Applies the response to the heartbeat that was sent at `sent`.
    pub(super) fn finish_heartbeat(&mut self, sent: Instant, reply: &HeartbeatReply) {
        let was_revoking = self.is_revoking();
        let mut assigned = Vec::new();
        for topic in &reply.topics {
            let Some(name) = topic.name.clone().or_else(|| self.name_of(topic.id)) else {
                continue;
            };
            for index in &topic.partitions {
                let partition = TopicPartition::from((name.clone(), *index));
                let id = PartitionId::new(topic.id, *index);
                // The ids differ if the topic was recreated. The old partition is revoked first.
                if *self.owned.entry(partition.clone()).or_insert(id) == id {
                    assigned.push(partition);
                }
            }
        }
        assigned.sort_unstable();
        assigned.dedup();
        if *self.assigned != *assigned {
            self.assigned = assigned.into();
        }
        let first_sent = self.unanswered_since.take();
        if !self.is_revoking() {
            self.revoking_since = None;
        } else if !was_revoking {
            self.revoking_since = first_sent;
        }
        // End the session a quarter early, as a margin for clock drift, and for a partitioned
        // coordinator that responds until it notices that it has lost its quorum.
        let session = Duration::from_millis(reply.session_timeout_ms.into());
        self.session_end = Some(sent + (session - session / 4));
        self.epoch = reply.epoch;
        self.seen = self.seen.max(reply.applied);
        self.last_failure = None;
    }

    fn name_of(&self, topic: TopicId) -> Option<TopicName> {
        let found = self.owned.iter().find(|(_, id)| id.topic == topic);
        found.map(|(partition, _)| partition.topic.clone())
    }
}
