//! Protects committed records from a leader whose log was rolled back
//! (`docs/decisions/0021-records-are-destroyed-only-on-evidence.md`).
//!
//! Truncation by epoch trusts the leader to have every committed record. A follower that would have
//! to truncate below the highest high watermark that it has seen knows that the leader lacks some.
//! Unless an unclean election explains the difference, the follower keeps its log and reports the
//! conflict in its fetches. The leader then resigns, unless that would give up records that were
//! committed since.
//!
//! A follower's high watermark lags, above all after a crash, so the follower may not know that its
//! last records are committed. Before it truncates a log that extends the leader's, it therefore
//! offers that log to the leader. The leader accepts if nothing has confirmed its own log since it
//! was opened. While such an offer may still come, the leader gives no response that would make a
//! client move its position.
#![cfg_attr(
    not(feature = "tokio"),
    expect(dead_code, reason = "only the driver knows the unclean elections")
)]

use rivven_core_types::{
    BrokerId, IsrMember, LeaderEpoch, LogError, Offset, PartitionId, ReplicaLog,
};

use super::compaction::COPY_AGAIN;
use super::follower::truncation_target;
use super::partition::{Leader, PartitionReplica, Role};
use super::remote::Remote;
use super::types::{ClusterView, FetchPosition, FetchReply, Output, ReplicaFetch, ReplicaFetched};

/// As a fetch's `last_fetched_epoch`, this says that the follower has committed records that the
/// leader lacks. The fetch's `durable_end` is then the offset at which the logs diverge.
pub(super) const HOLDS_COMMITTED: LeaderEpoch = LeaderEpoch::new(-3);

/// Like [`HOLDS_COMMITTED`], for records that may or may not be committed. The leader declines the
/// offer with `OffsetOutOfRange`.
pub(super) const OFFERS_LONGER: LeaderEpoch = LeaderEpoch::new(-4);

/// How long a leader waits for an offer: one lag time, after which a silent ISR member is removed.
const CONFIRMATION_CHECKS: u8 = 4;

/// A follower's offer of its longer log, in one leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offer {
    NotMade,
    Pending,
    Declined,
}

/// What a controller knows of a partition's unclean elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UncleanElections {
    /// The controller does not record unclean elections, so followers always truncate to match
    /// their leader.
    Unknown,
    /// The partition has had no unclean election, or this broker's replica has been in the ISR
    /// since the last one.
    Never,
    /// The last unclean election began this leader epoch.
    Last(LeaderEpoch),
}

/// A follower has committed records that its leader lacks, and no unclean election explains that.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogConflict {
    /// This replica is the follower. It keeps its log and fetches nothing in this leader epoch.
    #[non_exhaustive]
    Holding {
        /// The partition.
        partition: PartitionId,
        /// The offset at which the logs diverge.
        diverges_at: Offset,
        /// The end of the records that this replica knows to be committed.
        committed: Offset,
    },
    /// This replica was the leader. It serves nothing until the controller begins a new epoch.
    #[non_exhaustive]
    Resigned {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch that it has given up.
        leader_epoch: LeaderEpoch,
        /// The follower that has the records.
        holder: IsrMember,
        /// The followers whose logs match this one, and so lack the records too.
        lacking: Vec<BrokerId>,
        /// Whether the records are known to be committed. If they are not, the resigned leader's
        /// log may well be complete. `holder` must then lead next, because its log extends that
        /// log.
        is_committed: bool,
    },
}

/// What a follower must do before it removes records. See [`PartitionReplica::precaution`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precaution {
    /// An unclean election explains the loss. Keep a copy of the records from this offset on.
    Copy(Offset),
    /// Refuse the response. The logs diverge at or below this offset.
    Hold(Offset),
    /// First offer the leader this log, which extends the leader's at this offset.
    Offer(Offset),
}

impl PartitionReplica {
    pub(crate) fn conflict(&self) -> Option<&LogConflict> {
        self.conflict.as_deref()
    }

    /// The end of the records in this log that are known to be committed. Unlike the high
    /// watermark, it does not fall to that of a new leader.
    pub(super) fn committed_end(&self, log: &dyn ReplicaLog) -> Offset {
        self.committed.max(log.cleaned_to()).min(log.log_end())
    }

    /// What this follower must do before it handles a response that would remove records.
    pub(crate) fn precaution(
        &self,
        (asked, reply): (&FetchPosition, &FetchReply),
        elections: impl FnOnce() -> UncleanElections,
        log: &dyn ReplicaLog,
    ) -> Option<Precaution> {
        if let FetchReply::OutOfRange { log_start, log_end } = reply {
            // The leader's log ends below this log's start. Only committed records are deleted, so
            // the leader would reuse offsets that were committed.
            let offers = *log_end < log.log_start()
                && self.offer() == Some(Offer::NotMade)
                && self.is_current(asked, log)
                && match elections() {
                    UncleanElections::Never => true,
                    UncleanElections::Last(_) => self.is_electable(self.me),
                    UncleanElections::Unknown => false,
                };
            return offers.then_some(Precaution::Offer(*log_start));
        }
        let FetchReply::Fetched(ReplicaFetched::Diverging { epoch, end }) = reply else {
            return None;
        };
        if *epoch == COPY_AGAIN || !self.is_current(asked, log) {
            return None;
        }
        let target = truncation_target(*epoch, *end, log).unwrap_or(*end);
        let first_removed = target.max(log.log_start());
        let is_committed = first_removed < self.committed_end(log);
        match elections() {
            // The high watermark lags, so any of the records may have been acknowledged.
            UncleanElections::Last(epoch)
                if log.last_epoch() < Some(epoch) && !self.is_electable(self.me) =>
            {
                (first_removed < log.log_end()).then_some(Precaution::Copy(first_removed))
            }
            UncleanElections::Unknown => is_committed.then_some(Precaution::Copy(first_removed)),
            UncleanElections::Last(_) | UncleanElections::Never if is_committed => {
                Some(Precaution::Hold(target.min(*end)))
            }
            UncleanElections::Last(_) | UncleanElections::Never => {
                let is_new = self.offer() == Some(Offer::NotMade);
                (is_new && self.extends(*epoch, *end, log)).then_some(Precaution::Offer(*end))
            }
        }
    }

    /// Whether this log continues that of a leader whose epoch `epoch` ends at `end`. Either log
    /// may have deleted the records that would show it by their epochs.
    fn extends(&self, epoch: LeaderEpoch, end: Offset, log: &dyn ReplicaLog) -> bool {
        let matches = match log.epoch_end(epoch) {
            // Only committed records are deleted.
            _ if log.log_start() >= end => true,
            Some(ours) => ours.epoch == epoch && ours.end >= end,
            // The leader has deleted every record below `end`, so there is no epoch to compare. An
            // electable replica has all records that were committed there.
            None => epoch.get() < 0 && self.is_electable(self.me),
        };
        matches && end < log.log_end()
    }

    fn is_electable(&self, broker: BrokerId) -> bool {
        self.state.isr.contains(&broker) || self.state.elr.contains(&broker)
    }

    /// Makes this follower keep its log for the rest of the leader epoch.
    pub(crate) fn hold(&mut self, diverges_at: Offset, log: &dyn ReplicaLog) {
        self.conflict = Some(Box::new(LogConflict::Holding {
            partition: self.state.id,
            diverges_at,
            committed: self.committed_end(log),
        }));
    }

    fn offer(&self) -> Option<Offer> {
        match &self.role {
            Role::Follower(follower) => Some(follower.offer),
            Role::Idle | Role::Leader(_) | Role::Offline(_) => None,
        }
    }

    /// Offers this follower's log, which matches the leader's up to `at`.
    pub(crate) const fn make_offer(&mut self, at: Offset) {
        if let Role::Follower(follower) = &mut self.role {
            (follower.offer, follower.offered_at) = (Offer::Pending, at);
        }
    }

    /// Handles the leader's refusal of an offer. A leader refuses a log that starts below its own.
    /// In that case the follower deletes the records that the leader has deleted, and offers its
    /// log again.
    pub(super) fn on_offer_declined(
        &mut self,
        leader_start: Offset,
        log: &mut dyn ReplicaLog,
    ) -> Result<(), LogError> {
        let Role::Follower(follower) = &mut self.role else {
            return Ok(());
        };
        if log.log_start() < leader_start && leader_start <= follower.offered_at {
            log.trim_start(leader_start)?;
            self.high_watermark = self.high_watermark.max(leader_start);
        } else {
            follower.offer = Offer::Declined;
        }
        Ok(())
    }

    /// The special epoch and the offset with which this follower's fetches report that it holds or
    /// offers records. Returns `None` if its fetches ask for records as usual.
    pub(super) fn claim(&self) -> Option<(LeaderEpoch, Offset)> {
        match (self.conflict(), &self.role) {
            (Some(LogConflict::Holding { diverges_at, .. }), _) => {
                Some((HOLDS_COMMITTED, *diverges_at))
            }
            (_, Role::Follower(f)) if f.offer == Offer::Pending => {
                Some((OFFERS_LONGER, f.offered_at))
            }
            _ => None,
        }
    }

    /// Adds its [`Self::claim`] to a follower's position.
    pub(super) fn with_claim(&self, position: FetchPosition) -> FetchPosition {
        self.claim().map_or(position, |(marker, at)| FetchPosition {
            last_fetched_epoch: Some(marker),
            durable_end: at,
            ..position
        })
    }

    /// Handles a follower's offer of its longer log. Returns `false` to decline it.
    pub(super) fn on_offer(
        &mut self,
        fetch: &ReplicaFetch,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let position = &fetch.position;
        // Find the offset up to which the two logs count as matching. An empty log has no epoch to
        // compare, so the records that an electable follower has deleted count as shared. The same
        // holds for any follower whose log starts beyond what this leader may have committed: only
        // committed records are deleted, so its log start proves that this leader has lost records.
        let shared =
            if self.is_electable(fetch.broker) || position.log_start > self.may_be_committed() {
                position.durable_end.max(position.log_start)
            } else {
                position.durable_end
            };
        // A lower log start would bring deleted records back.
        let accepts = !self.has_followed
            && self.may_be_committed() <= shared
            && position.log_start >= log.log_start();
        // A fenced follower cannot lead yet, and repeats its offer.
        if accepts && view.is_eligible(fetch.broker, fetch.node_epoch) {
            self.resign(fetch, false, out);
        } else if let Role::Leader(leader) = &mut self.role {
            leader.awaits_fenced |= accepts;
        }
        accepts
    }

    /// How many lag checks this replica must wait for confirmation if it now becomes the leader. The
    /// first leader of a partition has every record.
    pub(super) fn confirmation_checks(&self) -> u8 {
        match &self.role {
            _ if self.has_followed || self.state.leader_epoch.get() <= 0 => 0,
            Role::Leader(leader) if leader.confirmation_checks == 0 => 0,
            _ => CONFIRMATION_CHECKS,
        }
    }

    /// Whether this leader's log may be an older copy, so that it would still accept the offer of a
    /// longer log. An electable replica that has not fetched yet may have such a log, and consumers
    /// may then have read beyond this one.
    pub(super) fn may_be_rolled_back(&self, leader: &Leader) -> bool {
        let is_unknown = |(broker, remote): (BrokerId, &Remote)| {
            remote.progress.is_none() && self.is_electable(broker)
        };
        leader.confirmation_checks > 0
            && self.high_watermark <= leader.epoch_start
            && leader.remotes.iter().any(is_unknown)
    }

    /// Whether the ISR must not grow until an electable replica has confirmed this log. A new
    /// member would clear the ELR, and let this leader commit records over those it has lost.
    pub(super) fn awaits_confirmation(&self, leader: &Leader, view: &ClusterView) -> bool {
        let electable = || leader.remotes.iter().filter(|(b, _)| self.is_electable(*b));
        self.may_be_rolled_back(leader)
            && electable().all(|(_, remote)| remote.progress.is_none())
            && electable().any(|(b, _)| leader.awaits_fenced || !view.ineligible.contains(&b))
    }

    /// Whether this leader's high watermark is at least that of every earlier leader (KIP-207).
    pub(super) fn knows_end(&self, leader: &Leader) -> bool {
        self.high_watermark >= leader.epoch_start && !self.may_be_rolled_back(leader)
    }

    /// The end of this leader's records that may be committed. That includes all records of earlier
    /// epochs (KIP-207).
    fn may_be_committed(&self) -> Offset {
        match &self.role {
            Role::Leader(leader) => self.high_watermark.max(leader.epoch_start),
            Role::Idle | Role::Follower(_) | Role::Offline(_) => Offset::MAX,
        }
    }

    /// Handles the fetch of a follower that has committed records which this leader lacks.
    ///
    /// If the follower is electable, it has every committed record. Any other follower may lack
    /// records that this leader has committed after the divergence. In that case both replicas keep
    /// their logs, and an operator must choose between them.
    pub(super) fn on_challenge(&mut self, fetch: &ReplicaFetch, out: &mut Vec<Output>) {
        if self.may_be_committed() <= fetch.position.durable_end || self.is_electable(fetch.broker)
        {
            self.resign(fetch, true, out);
        }
    }

    fn resign(&mut self, fetch: &ReplicaFetch, is_committed: bool, out: &mut Vec<Output>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let followers = leader.remotes.iter();
        let lacking = followers.filter(|(b, r)| r.progress.is_some() && *b != fetch.broker);
        self.conflict = Some(Box::new(LogConflict::Resigned {
            partition: self.state.id,
            leader_epoch: self.state.leader_epoch,
            holder: IsrMember {
                broker: fetch.broker,
                node_epoch: fetch.node_epoch,
            },
            lacking: lacking.map(|(broker, _)| broker).collect(),
            is_committed,
        }));
        // The log already has this leader epoch, so the replica cannot become the leader in it
        // again.
        self.leave_role(out);
    }
}
