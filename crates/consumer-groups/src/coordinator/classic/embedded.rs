//! Parses what consumers embed in the classic protocol: `ConsumerProtocolSubscription` and
//! `ConsumerProtocolAssignment`. Later versions of both only append fields. The bytes come from
//! clients and may be malformed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};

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

type Partitions = BTreeMap<String, BTreeSet<i32>>;

fn owned(mut subscription: Bytes) -> Option<Partitions> {
    let _version = subscription.try_get_i16().ok().filter(|v| *v >= 1)?;
    let _topics: Vec<_> = array(&mut subscription, string)?;
    // Null user data has a negative length.
    let user_data = usize::try_from(subscription.try_get_i32().ok()?).unwrap_or(0);
    take(&mut subscription, user_data)?;
    partitions(&mut subscription)
}

fn assigned(mut assignment: Bytes) -> Option<Partitions> {
    let _version = assignment.try_get_i16().ok()?;
    partitions(&mut assignment)
}

fn partitions(bytes: &mut Bytes) -> Option<Partitions> {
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
