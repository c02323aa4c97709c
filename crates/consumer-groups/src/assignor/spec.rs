//! The input of an assignor.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{RackId, TopicId};

use super::assignment::Assignment;
use super::claims::Claims;
use super::topic_index::TopicIndex;
use super::{balance, racks, range, round_robin, uniform};
use crate::error::AssignError;
use crate::ids::{InstanceId, MAX_GROUP_MEMBERS, MemberId};
use crate::partitions::Partitions;

/// A topic whose partitions are to be assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSpec {
    /// The topic's id.
    pub id: TopicId,
    /// The number of partitions.
    pub partitions: u32,
    /// For each partition, the racks that hold a replica. Empty to ignore racks.
    pub racks: Vec<Vec<RackId>>,
}

/// A member with its subscription and current partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSpec {
    /// The member's id.
    pub id: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member's rack.
    pub rack: Option<RackId>,
    /// The subscribed topics, as ascending indices into the topic list of the [`GroupSpec`].
    /// Members with the same subscription can share one list.
    pub topics: Arc<[u32]>,
    /// The partitions that the member currently owns.
    pub owned: Partitions,
    /// The generation in which the member owned the partitions in `owned` (KIP-792). If two members
    /// claim a partition, the newer generation wins. Claims of the same generation cancel each
    /// other.
    pub generation: i32,
}

impl MemberSpec {
    /// Returns the member's sort key. Static members come first, by instance id, so that their
    /// ranges survive a restart with a new member id. Dynamic members follow, by member id.
    fn rank(&self) -> (bool, Option<&InstanceId>, &MemberId) {
        (self.instance.is_none(), self.instance.as_ref(), &self.id)
    }
}

/// The validated and sorted input of an assignor.
///
/// ```
/// use rivven_consumer_groups::{
///     AssignorKind, GroupSpec, MemberId, MemberSpec, Partitions, TopicId, TopicSpec,
/// };
///
/// let orders = TopicSpec { id: TopicId::from_bytes([1; 16]), partitions: 3, racks: Vec::new() };
/// let member = |id| MemberId::new(id).map(|id| MemberSpec {
///     id, instance: None, rack: None, topics: [0].into(), owned: Partitions::default(), generation: 0,
/// });
/// let spec = GroupSpec::new(vec![member("a")?, member("b")?], vec![orders])?;
/// let shares: Vec<usize> = AssignorKind::Uniform.assign(&spec).lists().iter().map(Vec::len).collect();
/// assert_eq!(shares, [2, 1]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct GroupSpec {
    pub(super) members: Vec<MemberSpec>,
    pub(crate) topics: Vec<TopicSpec>,
    /// The number of each topic's first partition, when the partitions of all topics are numbered
    /// consecutively.
    pub(super) first: Vec<u32>,
    pub(super) total: u32,
    index: TopicIndex,
    /// Whether all members subscribe to the same topics.
    pub(super) homogeneous: bool,
}

/// The placeholder for the owner of an unassigned partition.
pub(super) const NO_MEMBER: u32 = u32::MAX;

impl GroupSpec {
    /// Validates and sorts the members. `topics` must be sorted by id and have no duplicates.
    ///
    /// # Errors
    /// Fails for a duplicate member or instance id, and for too many members or partitions.
    pub fn new(mut members: Vec<MemberSpec>, topics: Vec<TopicSpec>) -> Result<Self, AssignError> {
        if members.len() > MAX_GROUP_MEMBERS {
            return Err(AssignError::TooManyMembers {
                members: members.len(),
                max: MAX_GROUP_MEMBERS,
            });
        }
        members.sort_unstable_by(|a, b| a.rank().cmp(&b.rank()));
        check_unique(&members)?;
        let mut first = Vec::with_capacity(topics.len());
        let mut total = 0u32;
        for topic in &topics {
            first.push(total);
            let sum = total.checked_add(topic.partitions);
            total = match sum.filter(|_| topic.partitions <= MAX_PARTITIONS_PER_TOPIC) {
                Some(total) => total,
                None => {
                    return Err(AssignError::TooManyPartitions {
                        topic: topic.id,
                        partitions: topic.partitions,
                        max: MAX_PARTITIONS_PER_TOPIC,
                    });
                }
            };
        }
        let homogeneous = members.windows(2).all(|pair| {
            let (a, b) = (&pair[0].topics, &pair[1].topics);
            Arc::ptr_eq(a, b) || a == b
        });
        Ok(Self {
            index: TopicIndex::new(&topics),
            members,
            topics,
            first,
            total,
            homogeneous,
        })
    }

    /// Returns the members, in the order that an [`Assignment`] uses.
    pub fn members(&self) -> &[MemberSpec] {
        &self.members
    }

    /// Returns the topics, in the given order.
    pub fn topics(&self) -> &[TopicSpec] {
        &self.topics
    }

    /// Returns a topic's position in `topics`.
    pub(crate) fn position(&self, topic: TopicId) -> Option<usize> {
        self.index.position(&self.topics, topic)
    }

    /// Returns the range of numbers of the topic at index `position`, when the partitions of all
    /// topics are numbered consecutively.
    pub(super) fn numbers(&self, position: usize) -> Range<usize> {
        let first = self.first[position] as usize;
        first..first + self.topics[position].partitions as usize
    }

    /// Returns for each topic the indices of the members that subscribe to it.
    pub(crate) fn subscribers(&self) -> Vec<Vec<u32>> {
        let mut subscribers = vec![Vec::new(); self.topics.len()];
        for (member, spec) in (0u32..).zip(&self.members) {
            for topic in spec.topics.iter() {
                if let Some(list) = subscribers.get_mut(*topic as usize) {
                    list.push(member);
                }
            }
        }
        subscribers
    }

    /// Returns the racks that hold a replica of a partition; empty if unknown.
    pub(super) fn racks_of(&self, position: usize, index: usize) -> &[RackId] {
        let racks = self.topics[position].racks.get(index);
        racks.map_or(&[], Vec::as_slice)
    }

    /// Returns whether at least one topic and at least one member have rack information.
    pub(super) fn has_racks(&self) -> bool {
        self.topics.iter().any(|t| !t.racks.is_empty())
            && self.members.iter().any(|m| m.rack.is_some())
    }
}

fn check_unique(members: &[MemberSpec]) -> Result<(), AssignError> {
    let mut ids = BTreeSet::new();
    // Dynamic members are already sorted by id.
    let dynamic = members.partition_point(|m| m.instance.is_some());
    let (fixed, dynamic) = members.split_at(dynamic);
    for pair in fixed.windows(2) {
        if let (Some(instance), true) = (&pair[0].instance, pair[0].instance == pair[1].instance) {
            return Err(AssignError::DuplicateInstance {
                instance: instance.clone(),
                first: pair[0].id.clone(),
                second: pair[1].id.clone(),
            });
        }
    }
    let twice = dynamic.windows(2).find(|pair| pair[0].id == pair[1].id);
    let twice = twice.map(|pair| &pair[0]).or_else(|| {
        let twice = fixed.iter().find(|m| !ids.insert(&m.id));
        twice.or_else(|| dynamic.iter().find(|m| ids.contains(&m.id)))
    });
    match twice {
        Some(member) => Err(AssignError::DuplicateMember {
            member: member.id.clone(),
        }),
        None => Ok(()),
    }
}

fn even(spec: &GroupSpec, claims: &Claims) -> Vec<u32> {
    if spec.homogeneous {
        uniform::assign(spec, claims)
    } else {
        balance::assign(spec, &claims.owners)
    }
}

/// Maximum number of times that the uniform assignor alternates between improving rack locality and
/// restoring balance. Once is almost always enough.
const MAX_ROUNDS: usize = 16;

/// Moves partitions to members in a rack that holds one of their replicas. If subscriptions differ,
/// that can unbalance the assignment, which is then rebalanced.
fn near(spec: &GroupSpec, mut owners: Vec<u32>) -> Vec<u32> {
    for _ in 0..MAX_ROUNDS {
        let moved = racks::bring_near(spec, &mut owners);
        if !moved || spec.homogeneous || !balance::level_all(spec, &mut owners) {
            break;
        }
    }
    owners
}

/// The server-side assignors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AssignorKind {
    /// Balances partition counts with as few moves as possible, and prefers members in a
    /// partition's racks (KIP-881).
    ///
    /// Also selected by the names `sticky` and `cooperative-sticky`. They are equivalent here,
    /// because the coordinator revokes each partition before it reassigns it.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of each topic, so topics with equal partition counts
    /// are co-partitioned.
    Range,
    /// Gives one partition to each member in turn, ignoring current ownership.
    RoundRobin,
}

impl AssignorKind {
    /// Looks up an assignor by name.
    pub fn by_name(name: &str) -> Option<Self> {
        match name {
            "uniform" | "sticky" | "cooperative-sticky" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            "roundrobin" => Some(Self::RoundRobin),
            _ => None,
        }
    }

    /// Returns the assignor's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
        }
    }

    /// Assigns every partition of every subscribed topic.
    pub fn assign(self, spec: &GroupSpec) -> Assignment<'_> {
        let claims = spec.claims();
        let owners = match self {
            _ if spec.members.is_empty() => claims.owners.clone(),
            Self::Uniform => near(spec, even(spec, &claims)),
            Self::Range => range::assign(spec),
            Self::RoundRobin => round_robin::assign(spec),
        };
        Assignment::new(spec, claims, owners)
    }
}
