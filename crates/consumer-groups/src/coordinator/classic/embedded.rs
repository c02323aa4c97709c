//! Parses and encodes what consumers embed in the classic protocol: `ConsumerProtocolSubscription` and
//! `ConsumerProtocolAssignment`. Later versions of both only append fields. The bytes come from
//! clients and may be malformed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use rivven_core_types::{PartitionId, RackId, TopicName};

use crate::command::{ClassicDetails, ClassicMember};
use crate::coordinator::TopicCatalog;
use crate::partitions::Partitions;

/// The highest version of `ConsumerProtocolAssignment`. All versions have the same fields.
const MAX_ASSIGNMENT_VERSION: i16 = 3;

/// A consumer's subscription, without its assignor's user data.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// The sorted topics, without names that no topic can have.
    pub(crate) topics: Vec<TopicName>,
    /// The existing partitions that the consumer keeps while it rejoins. An eager one keeps none.
    pub(crate) owned: Partitions,
    /// The generation in which it got them, or -1.
    pub(crate) generation: i32,
    pub(crate) rack: Option<RackId>,
}

impl Subscription {
    pub(crate) fn parse(bytes: &Bytes, catalog: &dyn TopicCatalog) -> Option<Self> {
        let bytes = &mut bytes.clone();
        let version = bytes.try_get_i16().ok().filter(|v| *v >= 0)?;
        let names: BTreeSet<String> = array(bytes, string)?;
        let topics = names.iter().filter_map(|name| TopicName::new(name).ok());
        user_data(bytes)?;
        let mut subscription = Self {
            topics: topics.collect(),
            owned: Partitions::default(),
            generation: -1,
            rack: None,
        };
        // Some clients declare a version and omit its fields.
        if version >= 1 && bytes.has_remaining() {
            subscription.owned = resolve(&partitions(bytes)?, catalog);
        }
        if version >= 2 {
            subscription.generation = bytes.try_get_i32().unwrap_or(-1);
        }
        if version >= 3 {
            subscription.rack = string(bytes).and_then(|rack| rack.parse().ok());
        }
        Some(subscription)
    }
}

impl ClassicMember {
    /// The existing partitions in the member's assignment, or `None` if that is not a consumer's.
    pub fn partitions(&self, catalog: &dyn TopicCatalog) -> Option<Partitions> {
        parse_assignment(&self.assignment, catalog).map(|(partitions, _)| partitions)
    }
}

/// Returns the existing partitions in an assignment, and whether it has user data. A member that
/// the group leader did not list has an assignment of no bytes.
pub(crate) fn parse_assignment(
    bytes: &Bytes,
    catalog: &dyn TopicCatalog,
) -> Option<(Partitions, bool)> {
    if bytes.is_empty() {
        return Some(Default::default());
    }
    let bytes = &mut bytes.clone();
    let _version = bytes.try_get_i16().ok()?;
    let assigned = resolve(&partitions(bytes)?, catalog);
    Some((assigned, !user_data(bytes)?.is_empty()))
}

/// Encodes an assignment in the version of the member's subscription. Deleted topics are left out.
pub(crate) fn encode_assignment(
    member: &ClassicDetails,
    assigned: &Partitions,
    catalog: &dyn TopicCatalog,
) -> Bytes {
    let subscription = member.protocols.first();
    let version = subscription.and_then(|(_, bytes)| bytes.clone().try_get_i16().ok());
    let topics = assigned.by_topic().into_iter();
    let topics = topics.filter_map(|(id, indexes)| Some((catalog.by_id(id)?.name, indexes)));
    let topics: Vec<_> = topics.collect();
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let mut bytes = Vec::new();
    bytes.put_i16(version.unwrap_or(0).clamp(0, MAX_ASSIGNMENT_VERSION));
    bytes.put_u32(count(topics.len()));
    for (name, indexes) in topics {
        bytes.put_u16(u16::try_from(name.as_str().len()).unwrap_or(u16::MAX));
        bytes.put_slice(name.as_str().as_bytes());
        bytes.put_u32(count(indexes.len()));
        indexes.into_iter().for_each(|index| bytes.put_u32(index));
    }
    // The user data is null.
    bytes.put_i32(-1);
    bytes.into()
}

/// Returns those of the named partitions that exist.
fn resolve(named: &Named, catalog: &dyn TopicCatalog) -> Partitions {
    let topics = named.iter().filter_map(|(name, indexes)| {
        Some((catalog.by_name(&TopicName::new(name).ok()?)?, indexes))
    });
    let partitions = topics.flat_map(|(topic, indexes)| {
        let indexes = indexes.iter().filter_map(|i| u32::try_from(*i).ok());
        let existing = indexes.filter(move |index| *index < topic.partitions);
        existing.map(move |index| PartitionId::new(topic.id, index))
    });
    partitions.collect()
}

/// Returns the topics in a subscription of any version.
pub(in crate::coordinator) fn consumer_topics(mut subscription: Bytes) -> Option<Vec<String>> {
    let _version = subscription.try_get_i16().ok()?;
    array(&mut subscription, string)
}

/// Returns whether a cooperative consumer's assignment lacks partitions that it owned when it
/// subscribed. No other member gets those partitions until this consumer rejoins (KIP-429).
pub(in crate::coordinator) fn has_to_revoke(subscription: Bytes, assignment: Bytes) -> bool {
    let assigned = assigned(assignment).unwrap_or_default();
    let nothing = BTreeSet::new();
    let mut owned = owned(subscription).into_iter().flatten();
    owned.any(|(topic, owned)| !owned.is_subset(assigned.get(&topic).unwrap_or(&nothing)))
}

type Named = BTreeMap<String, BTreeSet<i32>>;

fn owned(mut subscription: Bytes) -> Option<Named> {
    let _version = subscription.try_get_i16().ok().filter(|v| *v >= 1)?;
    let _topics: Vec<_> = array(&mut subscription, string)?;
    user_data(&mut subscription)?;
    partitions(&mut subscription)
}

fn user_data(bytes: &mut Bytes) -> Option<Bytes> {
    // Null user data has a negative length.
    let length = usize::try_from(bytes.try_get_i32().ok()?).unwrap_or(0);
    take(bytes, length)
}

fn assigned(mut assignment: Bytes) -> Option<Named> {
    let _version = assignment.try_get_i16().ok()?;
    partitions(&mut assignment)
}

fn partitions(bytes: &mut Bytes) -> Option<Named> {
    let index = |bytes: &mut Bytes| bytes.try_get_i32().ok();
    array(bytes, |bytes| Some((string(bytes)?, array(bytes, index)?)))
}

/// Parses an array. The count is untrusted, so nothing is preallocated and parsing stops at the
/// first missing item.
fn array<T, C: FromIterator<T>>(
    bytes: &mut Bytes,
    item: impl Fn(&mut Bytes) -> Option<T>,
) -> Option<C> {
    let count = u32::try_from(bytes.try_get_i32().ok()?).ok()?;
    (0..count).map(|_| item(bytes)).collect()
}

fn string(bytes: &mut Bytes) -> Option<String> {
    let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    String::from_utf8(take(bytes, length)?.to_vec()).ok()
}

fn take(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= bytes.remaining()).then(|| bytes.split_to(length))
}
