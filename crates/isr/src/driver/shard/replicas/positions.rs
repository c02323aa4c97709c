//! The follower's side of fetch sessions (KIP-227): which fetch positions each leader has yet to
//! receive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{
    BrokerId, Durability, Gather as _, MonoTime, Offset, PartitionId, PartitionMap, Unpoisoned,
};

use super::logs::Logs;
use super::replica::Replica;
use crate::core::FetchPosition;
use crate::core::compaction::copy_horizon;
use crate::driver::command::{Positions, Wanted, earlier};
use crate::driver::fetch::protocol::FetchEntry;
use crate::driver::fetch::throttle::PerQuota;
use crate::driver::shard::context::ShardContext;

/// How soon a replica that waits for the disk is looked at again.
pub(super) const PACED_RETRY: Duration = Duration::from_millis(5);

/// The positions that one replica has sent to its leader.
#[derive(Debug, Default)]
pub(crate) struct SentPositions {
    /// The position last sent, in the fetch session or in a progress report (a fetch that requests
    /// no records).
    last: Option<FetchPosition>,
    /// Whether `last` must be reported again.
    is_due: bool,
    /// Whether the leader has yet to respond to a position in the current session.
    is_in_session: bool,
    /// The position that awaits a response in the session, if a progress report has since replaced
    /// it in `last`.
    superseded: Option<Box<FetchPosition>>,
}

impl SentPositions {
    fn in_session(&self) -> Option<FetchPosition> {
        let position = self.superseded.as_deref().copied().or(self.last);
        position.filter(|_| self.is_in_session)
    }

    /// Returns the position to which a response in the session refers. After any response, the
    /// leader waits for the follower to send this partition again.
    pub(crate) fn take_in_session(&mut self) -> Option<FetchPosition> {
        let position = self.in_session();
        (self.is_in_session, self.superseded) = (false, None);
        position
    }

    /// Makes the next progress report include the position, even if it is unchanged.
    pub(crate) const fn report_again(&mut self) {
        self.is_due = true;
    }

    pub(crate) fn set_in_session(&mut self, position: FetchPosition) {
        *self = Self {
            last: Some(position),
            is_in_session: true,
            ..Self::default()
        };
    }

    fn set_reported(&mut self, position: FetchPosition) {
        self.superseded = self.in_session().filter(|p| *p != position).map(Box::new);
        (self.last, self.is_due) = (Some(position), false);
    }
}

/// The partitions whose position may have changed since it was sent to one leader.
#[derive(Debug, Default)]
struct Changed {
    for_session: PartitionMap<()>,
    /// The partitions for the next progress report, which follows an fsync. If no topic waits for
    /// fsyncs, no report is sent and all partitions accumulate here.
    for_report: PartitionMap<()>,
    /// Partitions throttled by a follower quota. They join the session's fetches once that quota
    /// allows it.
    throttled: PerQuota<BTreeSet<PartitionId>>,
}

#[derive(Debug, Default)]
pub(crate) struct FetchPositions {
    changed: BTreeMap<BrokerId, Changed>,
    /// The leaders followed after the last metadata update. It may include former leaders.
    leaders: BTreeSet<BrokerId>,
}

impl FetchPositions {
    /// Returns whether the fetcher has yet to learn that there is something to send.
    pub(super) fn mark_changed(&mut self, leader: BrokerId, partition: PartitionId) -> bool {
        let changed = self.changed.entry(leader).or_default();
        let is_first = changed.for_session.is_empty() || changed.for_report.is_empty();
        changed.for_session.insert(partition, ());
        changed.for_report.insert(partition, ());
        is_first
    }

    /// Whether [`Self::take`] has left positions for a later request of this kind.
    pub(super) fn has_rest(&self, leader: BrokerId, wanted: &Wanted) -> bool {
        let Some(changed) = self.changed.get(&leader) else {
            return false;
        };
        let PerQuota { general, listed } = &changed.throttled;
        match wanted {
            Wanted::Changed => !changed.for_report.is_empty(),
            Wanted::All | Wanted::Session(_) => {
                !(changed.for_session.is_empty() && general.is_empty() && listed.is_empty())
            }
        }
    }

    /// Updates and returns the followed leaders. If a metadata update only added partitions, `added`
    /// has their leaders. That avoids scanning all partitions, so that adding a topic costs only as
    /// much as its own partitions.
    pub(super) fn update_leaders(
        &mut self,
        logs: &Logs,
        added: Option<&BTreeSet<BrokerId>>,
    ) -> BTreeSet<BrokerId> {
        match added {
            Some(added) => self.leaders.extend(added),
            None => self.leaders = logs.replicas().filter_map(|r| r.core.follows()).gather(),
        }
        self.changed
            .retain(|leader, _| self.leaders.contains(leader));
        self.leaders.clone()
    }

    /// Returns up to `limit` positions for the next request to `leader`, and marks them as sent.
    pub(super) fn take(
        &mut self,
        context: &ShardContext,
        logs: &mut Logs,
        waits_for_disk: impl Fn(PartitionId) -> bool,
        leader: BrokerId,
        wanted: &Wanted,
        limit: usize,
    ) -> Positions {
        let now = context.now();
        let changed = self.changed.entry(leader).or_default();
        let mut resend = |partition, replica: &mut Replica| {
            // If the partition has a new leader, keep the position that was sent to that leader.
            if replica.core.follows() == Some(leader) {
                let _sent = replica.sent.take_in_session();
                changed.for_session.insert(partition, ());
            }
        };
        match wanted {
            Wanted::All => logs.iter_mut_after(None).for_each(|(p, r)| resend(p, r)),
            Wanted::Session(abandoned) => {
                for partition in abandoned {
                    if let Some(replica) = logs.get_mut(*partition) {
                        resend(*partition, replica);
                    }
                }
            }
            Wanted::Changed => {}
        }
        let is_report = matches!(wanted, Wanted::Changed);
        let quotas = &context.throttles.follower;
        let mut until = PerQuota::<Option<MonoTime>>::default();
        // A progress report requests no records, so it is never throttled.
        let unsent = if is_report {
            &mut changed.for_report
        } else {
            for (is_listed, throttle) in [(false, &quotas.general), (true, &quotas.listed)] {
                *until.of(is_listed) = throttle.not_before(now);
                if until.of(is_listed).is_none() {
                    for partition in std::mem::take(changed.throttled.of(is_listed)) {
                        changed.for_session.insert(partition, ());
                    }
                }
            }
            &mut changed.for_session
        };
        let held = context.throttles.held.read().unpoisoned();
        let mut positions = Positions::default();
        for partition in std::mem::take(unsent).keys() {
            let replica = logs.get_mut(partition);
            let Some(Replica {
                core, log, sent, ..
            }) = replica.filter(|r| r.core.follows() == Some(leader))
            else {
                continue;
            };
            let is_new =
                || log.log_end() == Offset::ZERO && !core.record().isr.contains(&context.me);
            if held.contains(&partition) && (is_new() || core.catches_up(&**log)) {
                unsent.insert(partition, ());
                continue;
            }
            if !is_report {
                let is_listed = quotas.is_listed(partition);
                let _was = changed.throttled.of(!is_listed).remove(&partition);
                let throttled = changed.throttled.of(is_listed);
                if until.of(is_listed).is_some() && core.catches_up(&**log) {
                    if throttled.insert(partition) {
                        quotas.of(partition).count_wait();
                    }
                    continue;
                }
                let _was = throttled.remove(&partition);
            }
            if let Some(at) = core.fetch_not_before(now) {
                positions.retry_at = earlier(positions.retry_at, Some(at));
                unsent.insert(partition, ());
                continue;
            }
            let position = core.fetch_position(&**log);
            let last = if is_report {
                sent.last.filter(|_| !sent.is_due)
            } else {
                sent.in_session()
            };
            if last == Some(position) {
                continue;
            }
            if !is_report && waits_for_disk(partition) {
                positions.throttled_until = Some(now + PACED_RETRY);
                unsent.insert(partition, ());
                continue;
            }
            if positions.entries.len() >= limit {
                positions.has_more = true;
                unsent.insert(partition, ());
                continue;
            }
            if is_report {
                sent.set_reported(position);
            } else {
                sent.set_in_session(position);
                if core.durability() == Durability::Replicated {
                    positions.has_replicated = true;
                } else if position.durable_end < position.fetch_offset {
                    positions.syncing.push(partition);
                }
            }
            // A leader of any release responds if the follower's high watermark differs from its own.
            let high_watermark = if core.is_probing(&**log) {
                Offset::MAX
            } else {
                core.high_watermark()
            };
            positions.entries.push(FetchEntry {
                partition,
                position,
                high_watermark,
                horizon: copy_horizon(&**log),
            });
        }
        let PerQuota { general, listed } = &changed.throttled;
        let by_quota = earlier(
            until.general.filter(|_| !general.is_empty()),
            until.listed.filter(|_| !listed.is_empty()),
        );
        positions.throttled_until = earlier(positions.throttled_until, by_quota);
        positions
    }
}

#[cfg(test)]
impl FetchPositions {
    pub(crate) fn is_unreported(&self, leader: BrokerId, partition: PartitionId) -> bool {
        self.changed[&leader].for_report.contains_key(&partition)
    }

    pub(crate) fn throttled(&self, leader: BrokerId) -> Vec<PartitionId> {
        let PerQuota { general, listed } = &self.changed[&leader].throttled;
        general.union(listed).copied().collect()
    }
}
