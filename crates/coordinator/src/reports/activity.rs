//! Follows how fast each group advances, and how often it rebalances.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use rivven_consumer_groups::{Group, GroupsState};
use rivven_core_types::UnixMillis;
use rivven_share_groups::{RecordCounts, ShareGroup, ShareState};
use serde::{Deserialize, Serialize};

use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// The time between two samples.
const TICK: Duration = Duration::from_secs(5);
const TICKS_PER_MINUTE: u64 = 12;
/// For how many samples a rebalance counts.
const REBALANCE_TICKS: u64 = 10 * TICKS_PER_MINUTE;
/// The largest rise of a group's epoch that counts as rebalances. A larger rise comes from a
/// recovery.
const MAX_EPOCH_STEP: u64 = 10_000;

/// What a group has done lately. Only voters know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupActivity {
    /// By how many records its offsets have advanced in the last minute. `None` if they have not
    /// advanced, and the node has watched them for less than a minute.
    pub records_per_minute: Option<u64>,
    /// When it last committed. For a share group it is when an offset last advanced, which a node
    /// forgets at a restart.
    pub last_commit: Option<UnixMillis>,
    /// By how much its epoch has risen in the last ten minutes.
    pub rebalances: u64,
    /// What has gone wrong with the records of a share group.
    pub counts: Option<RecordCounts>,
}

/// A group at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    /// The sum of its offsets.
    offsets: u64,
    partitions: usize,
    epoch: i32,
}

impl Position {
    fn new(offsets: impl Iterator<Item = i64>, epoch: i32) -> Self {
        let add = |(sum, count): (u64, usize), offset: i64| {
            (sum.wrapping_add(offset.max(0).unsigned_abs()), count + 1)
        };
        let (offsets, partitions) = offsets.fold((0, 0), add);
        Self {
            offsets,
            partitions,
            epoch,
        }
    }
}

/// The increases of a counter, each with its tick.
#[derive(Debug, Default)]
struct Steps(VecDeque<(u64, u64)>);

impl Steps {
    fn add(&mut self, tick: u64, step: Option<u64>) {
        self.0.extend(step.filter(|n| *n > 0).map(|n| (tick, n)));
    }

    /// Forgets the steps that are `span` ticks old.
    fn age(&mut self, tick: u64, span: u64) {
        self.0.retain(|(at, _)| tick - at < span);
    }

    fn sum(&self) -> u64 {
        self.0.iter().fold(0, |sum, (_, n)| sum.saturating_add(*n))
    }
}

#[derive(Debug)]
struct Trail {
    position: Position,
    first_tick: u64,
    records: Steps,
    rebalances: Steps,
    advanced_at: Option<UnixMillis>,
}

/// The recent past of all groups.
#[derive(Debug, Default)]
pub(super) struct Trails {
    groups: BTreeMap<String, Trail>,
    tick: u64,
    /// The hash of the groups at the last sample.
    hash: u64,
    /// The last tick at which the activity of a group may have changed.
    pub(super) version: u64,
}

impl Trails {
    fn advance(&mut self) {
        self.tick += 1;
        for trail in self.groups.values_mut() {
            let is_new = self.tick - trail.first_tick <= TICKS_PER_MINUTE;
            if is_new || !(trail.records.0.is_empty() && trail.rebalances.0.is_empty()) {
                self.version = self.tick;
                trail.records.age(self.tick, TICKS_PER_MINUTE);
                trail.rebalances.age(self.tick, REBALANCE_TICKS);
            }
        }
    }

    fn sample<'a>(&mut self, now: UnixMillis, all: impl Iterator<Item = (&'a str, Position)>) {
        let (mut before, tick) = (std::mem::take(&mut self.groups), self.tick);
        for (id, position) in all {
            let (id, mut trail) = before.remove_entry(id).unwrap_or_else(|| {
                let trail = Trail {
                    position,
                    first_tick: tick,
                    records: Steps::default(),
                    rebalances: Steps::default(),
                    advanced_at: None,
                };
                (id.to_owned(), trail)
            });
            let last = std::mem::replace(&mut trail.position, position);
            // Count only real progress. The first offset committed in a partition does not count,
            // and neither does a reset to an earlier offset.
            let records = (position.offsets.checked_sub(last.offsets))
                .filter(|records| *records > 0 && position.partitions == last.partitions);
            let epochs = u64::try_from(i64::from(position.epoch) - i64::from(last.epoch));
            trail.records.add(tick, records);
            (trail.rebalances).add(tick, epochs.ok().filter(|n| *n <= MAX_EPOCH_STEP));
            trail.advanced_at = records.map(|_| now).or(trail.advanced_at);
            self.version = if position == last { self.version } else { tick };
            self.groups.insert(id, trail);
        }
    }

    fn update(&mut self, now: UnixMillis, groups: &GroupsState, shares: &ShareState) {
        self.advance();
        let hash = groups.hash().wrapping_add(shares.hash());
        if std::mem::replace(&mut self.hash, hash) == hash {
            return;
        }
        let groups = groups.groups().map(|group| {
            let offsets = group.offsets().map(|(_, committed)| committed.offset);
            (
                group.id().as_str(),
                Position::new(offsets, group.epoch().get()),
            )
        });
        let shares = shares.groups().map(|(id, group)| {
            let offsets = group.partitions().map(|(_, p)| p.start() + p.finished());
            (id, Position::new(offsets, group.epoch()))
        });
        self.sample(now, groups.chain(shares));
    }

    fn of(&self, id: &str) -> GroupActivity {
        let Some(trail) = self.groups.get(id) else {
            return GroupActivity::default();
        };
        let ticks = (self.tick - trail.first_tick).clamp(1, TICKS_PER_MINUTE);
        let rate = trail.records.sum().saturating_mul(TICKS_PER_MINUTE) / ticks;
        GroupActivity {
            records_per_minute: (rate > 0 || ticks == TICKS_PER_MINUTE).then_some(rate),
            last_commit: trail.advanced_at,
            rebalances: trail.rebalances.sum(),
            counts: None,
        }
    }

    pub(super) fn of_group(&self, group: &Group) -> GroupActivity {
        GroupActivity {
            last_commit: group.offsets().map(|(_, c)| c.committed_at).max(),
            ..self.of(group.id().as_str())
        }
    }

    pub(super) fn of_share_group(&self, id: &str, group: &ShareGroup) -> GroupActivity {
        GroupActivity {
            counts: Some(group.counts()),
            ..self.of(id)
        }
    }
}

impl ClusterCoordinator {
    pub(super) fn trails(&self) -> &Mutex<Trails> {
        self.inner.extensions.get()
    }

    /// What a consumer group or a share group has done lately, by this node's copy of the groups.
    /// `None` if it has no such group.
    pub fn group_activity(&self, id: &str) -> Option<GroupActivity> {
        let trails = lock(self.trails());
        if let Some(group) = self.share_groups().applied_state().group(id) {
            return Some(trails.of_share_group(id, group));
        }
        let groups = self.groups().applied_state();
        let id = rivven_consumer_groups::GroupId::new(id).ok()?;
        Some(trails.of_group(groups.group(&id)?))
    }
}

/// Samples the groups until it is aborted.
pub(crate) async fn follow(node: ClusterCoordinator) {
    loop {
        tokio::time::sleep(TICK).await;
        let trails = &mut *lock(node.trails());
        if !node.session().is_active() {
            // Forget the samples while the node catches up, because the changes that it applies
            // happened earlier.
            (trails.groups, trails.hash) = (BTreeMap::new(), 0);
            continue;
        }
        let (groups, shares) = (node.groups(), node.share_groups());
        let now = node.ports().clock.wall();
        trails.update(now, &groups.applied_state(), &shares.applied_state());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(trails: &mut Trails, offsets: &[i64], epoch: i32) -> (Option<u64>, u64) {
        trails.advance();
        let position = Position::new(offsets.iter().copied(), epoch);
        trails.sample(UnixMillis(7), [("g", position)].into_iter());
        let activity = trails.of("g");
        (activity.records_per_minute, activity.rebalances)
    }

    #[test]
    fn progress_counts_for_a_minute_and_a_rebalance_for_ten() {
        let trails = &mut Trails::default();
        assert_eq!(tick(trails, &[1_000], 4), (None, 0));
        assert_eq!(tick(trails, &[1_050], 6), (Some(600), 2));
        let later: Vec<_> = (0..120).map(|_| tick(trails, &[1_050], 6)).collect();
        assert_eq!([later[10], later[11]], [(Some(50), 2), (Some(0), 2)]);
        assert_eq!([later[118], later[119]], [(Some(0), 2), (Some(0), 0)]);
        assert_eq!(trails.of("g").last_commit, Some(UnixMillis(7)));
        let version = trails.version;
        tick(trails, &[1_050], 6);
        assert_eq!(trails.version, version, "an idle group is not sent again");
    }

    #[test]
    fn a_new_partition_a_reset_and_a_recovery_are_no_activity() {
        let trails = &mut Trails::default();
        tick(trails, &[1_000], 4);
        assert_eq!(tick(trails, &[1_000, 9_000], 4), (None, 0));
        assert_eq!(tick(trails, &[0, 0], 1 << 20), (None, 0));
    }
}
