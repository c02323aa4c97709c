//! Periodic work: detecting topic changes, and expiring offsets (KIP-211).

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, MonoTime, PartitionId, TopicId, UnixMillis};

use super::catalog::{SubscribedTopics, TopicCatalog};
use super::config::GroupConfig;
use super::{GroupCoordinator, View, Waiter};
use crate::command::Op;
use crate::digest::{Kind, record_hash};
use crate::ids::GroupId;
use crate::state::{CommittedOffset, Group, GroupPhase};

/// How often the coordinator checks for topic changes.
const TOPICS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// How often the coordinator checks whether replicas have moved to other racks. This is not urgent,
/// and each check visits all partitions.
const RACKS_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

/// How often the coordinator drops its local state for idle groups.
const FORGET_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

/// How long after a failed proposal the coordinator proposes a no-op. Once that is applied, the
/// state shows whether the failed proposal was committed after all.
const PROBE_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// The schedule of the periodic checks, and what the last ones found.
#[derive(Debug, Default)]
pub(super) struct Maintenance {
    topics_version: u64,
    /// The hash of all topic ids and partition counts at the last check. `None` makes the next
    /// check examine all groups.
    shapes_hash: Option<u64>,
    topics: BTreeSet<TopicId>,
    /// The catalog's `acl_version` at the last check.
    acl_version: Option<u64>,
    /// The groups whose patterns may match other topics now, because a member's viewer has changed.
    to_check: BTreeSet<GroupId>,
    /// The number of `TopicsChanged` operations that are queued or in flight, one per group.
    topic_changes_in_flight: usize,
    next_topics: MonoTime,
    /// The catalog's `version` and `racks_version` at the last check of the racks.
    racks_seen: (u64, u64),
    next_racks: MonoTime,
    next_offsets: MonoTime,
    next_forget: MonoTime,
    next_probe: Option<MonoTime>,
    /// Topics that have offsets but were not in the catalog at the last check. The catalog may have
    /// been behind, so a topic counts as deleted only if it is still missing one interval later.
    missing: BTreeSet<TopicId>,
}

impl Maintenance {
    pub(super) fn start(&mut self, view: View<'_>, config: &GroupConfig) {
        *self = Self {
            next_topics: view.now + TOPICS_INTERVAL,
            next_racks: view.now + RACKS_INTERVAL,
            next_offsets: view.now + config.offsets_check_interval,
            next_forget: view.now + FORGET_INTERVAL,
            ..Self::default()
        };
    }

    /// Records that a `TopicsChanged` operation was queued.
    pub(super) const fn topic_change_queued(&mut self) {
        self.topic_changes_in_flight = self.topic_changes_in_flight.saturating_add(1);
    }

    /// Records the outcome of a `TopicsChanged` operation. No client retries a failed one, so the
    /// next check must detect the change again.
    pub(super) const fn topic_change_finished(&mut self, succeeded: bool) {
        self.topic_changes_in_flight = self.topic_changes_in_flight.saturating_sub(1);
        if !succeeded {
            self.shapes_hash = None;
        }
    }

    /// Has the next check resolve the group's subscriptions again.
    pub(super) fn check_again(&mut self, group: &GroupId) {
        self.to_check.insert(group.clone());
    }

    /// Schedules a no-op proposal, which reveals whether a failed proposal was committed after all.
    pub(super) fn lost(&mut self, now: MonoTime) {
        self.next_probe.get_or_insert(now + PROBE_DELAY);
    }

    pub(super) fn next(&self) -> MonoTime {
        let next = self.next_topics.min(self.next_offsets);
        let next = next.min(self.next_forget);
        self.next_probe.map_or(next, |probe| next.min(probe))
    }
}

fn has_patterns(group: &Group) -> bool {
    let mut members = group.consumer().into_iter().flat_map(|c| c.members());
    members.any(|member| !member.pattern.is_empty())
}

impl GroupCoordinator {
    pub(super) fn maintain(&mut self, view: View<'_>) {
        if self.maintenance.next_topics <= view.now {
            self.maintenance.next_topics = view.now + TOPICS_INTERVAL;
            let version = view.topics.version();
            let is_new = version != self.maintenance.topics_version
                || self.maintenance.shapes_hash.is_none();
            // Wait until all `TopicsChanged` operations have finished. Otherwise each check would
            // queue them again for the same groups, and the queue would grow while nothing commits.
            if is_new && self.maintenance.topic_changes_in_flight == 0 {
                self.maintenance.topics_version = version;
                let shapes: Vec<(TopicId, u32)> = view
                    .topics
                    .all()
                    .iter()
                    .map(|topic| (topic.id, topic.partitions))
                    .collect();
                let acl_version = view.topics.acl_version();
                if std::mem::replace(&mut self.maintenance.acl_version, acl_version) != acl_version
                {
                    let groups = view.state.groups().filter(|group| has_patterns(group));
                    (self.maintenance.to_check).extend(groups.map(|group| group.id().clone()));
                }
                // Most metadata changes do not affect topics.
                let shapes_hash = record_hash(Kind::Head, &shapes);
                if self.maintenance.shapes_hash != Some(shapes_hash) {
                    self.maintenance.shapes_hash = Some(shapes_hash);
                    self.topics_changed(view, false);
                    self.topics_deleted(shapes.into_iter().map(|(id, _)| id).gather());
                }
            }
            if self.maintenance.topic_changes_in_flight == 0 {
                let groups = std::mem::take(&mut self.maintenance.to_check);
                for group in groups.iter().filter_map(|id| view.state.group(id)) {
                    self.check_subscriptions(view, group);
                }
            }
            let (of_topics, of_racks) = self.maintenance.racks_seen;
            let is_new = version != of_topics && self.maintenance.next_racks <= view.now;
            if is_new && self.maintenance.topic_changes_in_flight == 0 {
                let racks = view.topics.racks_version();
                self.maintenance.racks_seen = (version, racks);
                self.maintenance.next_racks = view.now + RACKS_INTERVAL;
                if racks != of_racks {
                    self.topics_changed(view, true);
                }
            }
        }
        if self.maintenance.next_offsets <= view.now {
            self.maintenance.next_offsets = view.now + self.config.offsets_check_interval;
            self.expire_offsets(view);
        }
        if self.maintenance.next_forget <= view.now {
            self.maintenance.next_forget = view.now + FORGET_INTERVAL;
            self.forget_idle(view.now);
        }
        if self.maintenance.next_probe.is_some_and(|at| at <= view.now) {
            self.maintenance.next_probe = None;
            if !self.unknown_outcomes.is_empty() {
                // A no-op. Once it is applied, the state shows the outcome of all earlier
                // proposals.
                self.push(Op::DeleteTopics { topics: Vec::new() }, Waiter::Nobody);
            }
        }
    }

    /// Drops the unreplicated state of idle groups. The coordinator creates such state for every
    /// group that a request names, even if the request fails.
    fn forget_idle(&mut self, now: MonoTime) {
        self.groups.retain(|_, local| {
            local.flapping.forget(now);
            (local.viewers).retain(|member| local.sessions.contains_key(member));
            !local.is_idle()
        });
    }

    fn topics_deleted(&mut self, topics: BTreeSet<TopicId>) {
        let before = std::mem::replace(&mut self.maintenance.topics, topics);
        let gone = before.difference(&self.maintenance.topics);
        let gone: Vec<TopicId> = gone.copied().collect();
        if !gone.is_empty() {
            self.push(Op::DeleteTopics { topics: gone }, Waiter::Nobody);
        }
    }

    fn expire_offsets(&mut self, view: View<'_>) {
        let retention = self.config.offsets_retention.as_millis();
        let retention = i64::try_from(retention).unwrap_or(i64::MAX);
        // The state's clock never goes back, so a coordinator whose clock was briefly days ahead
        // can leave it too high. An offset therefore expires only if it is also old by this node's
        // clock.
        let now = view.state.clock().min(view.wall);
        let before = UnixMillis(now.0.saturating_sub(retention));
        let copies_before = copies_before(view, before, retention);
        let mut missing = BTreeSet::new();
        let mut ops = Vec::new();
        for group in view.state.groups() {
            if !group.has_offsets() && self.phase(group) == GroupPhase::Empty {
                // Delete a group without members or offsets at once, because some clients create a
                // new group on every run.
                ops.push(Op::Expire {
                    group: group.id().clone(),
                    epoch: group.epoch,
                    before: now,
                    partitions: Vec::new(),
                });
                continue;
            }
            let topics = group.offset_topics();
            missing.extend(topics.filter(|topic| view.topics.by_id(*topic).is_none()));
            let Some(partitions) = self.expired(view.topics, group, before, &copies_before) else {
                continue;
            };
            if !partitions.is_empty() {
                ops.push(Op::Expire {
                    group: group.id().clone(),
                    epoch: group.epoch,
                    before,
                    partitions,
                });
            }
        }
        let deleted = missing.intersection(&self.maintenance.missing);
        let topics: Vec<TopicId> = deleted.copied().collect();
        self.maintenance.missing = missing;
        if view.state.group_count() > 0 {
            // Propose this even with no topics. The state's clock advances only with commits, and
            // offsets must also expire on an idle cluster.
            ops.push(Op::DeleteTopics { topics });
        }
        ops.into_iter().for_each(|op| self.push(op, Waiter::Nobody));
    }

    /// Returns the partitions whose offsets have expired. Returns `None` while the group is
    /// rebalancing, or if its subscriptions are unknown.
    fn expired(
        &self,
        topics: &dyn TopicCatalog,
        group: &Group,
        before: UnixMillis,
        copies_before: &BTreeMap<TopicId, UnixMillis>,
    ) -> Option<Vec<PartitionId>> {
        let old = |(p, o): (&PartitionId, &CommittedOffset)| {
            let of_copy = copies_before.get(&p.topic).filter(|_| o.is_marked());
            let limit = of_copy.copied().unwrap_or(before);
            (o.committed_at <= limit && !group.has_staged_offset(p)).then_some(*p)
        };
        match self.phase(group) {
            // An empty group keeps its offsets for the whole retention time after the last member
            // left.
            GroupPhase::Empty if group.empty_since > before => Some(Vec::new()),
            GroupPhase::Empty => Some(group.offsets().filter_map(old).collect()),
            // In an active group, only the offsets of unsubscribed topics expire.
            GroupPhase::Stable => {
                let wanted = SubscribedTopics::of(group)?;
                let unwanted = |p: &PartitionId| {
                    let topic = topics.by_id(p.topic);
                    topic.is_some_and(|t| !wanted.contains(t.name.as_str()))
                };
                let offsets = group.offsets().filter(|(p, _)| unwanted(p));
                Some(offsets.filter_map(old).collect())
            }
            _ => None,
        }
    }
}

/// For each topic that was a mirror after `before`, the time up to which its marked offsets have expired.
///
/// A link renews the offsets that its source has. One that is paused or cut off renews none, and a
/// failover still needs them. So they age only while the link copies other offsets of their topic.
fn copies_before(
    view: View<'_>,
    before: UnixMillis,
    retention: i64,
) -> BTreeMap<TopicId, UnixMillis> {
    let mut limits = BTreeMap::new();
    for (id, offset) in view.state.groups().flat_map(Group::offsets) {
        if offset.is_marked() {
            let limit = UnixMillis(offset.committed_at.0.saturating_sub(retention)).min(before);
            let latest = limits.entry(id.topic).or_insert(limit);
            *latest = limit.max(*latest);
        }
    }
    limits.retain(|topic, _| view.topics.mirrored_until(*topic) > Some(before));
    limits
}
