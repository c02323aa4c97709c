//! The byte limit on the replicated state of all groups.
//!
//! The leader checks requests before it proposes them, so the state machine does not depend on any node's
//! configuration. A request that adds nothing is always admitted: at the limit, existing consumers keep
//! committing, and groups and offsets can be deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::GroupCoordinator;
use super::requests::{JoinRequest, Request};
use crate::command::{ClientInfo, Heartbeat, OffsetToCommit, Op};
use crate::digest::RECORD_OVERHEAD_BYTES;
use crate::error::GroupError;
use crate::ids::GroupId;
use crate::state::{Group, GroupsState};

/// The default limit on [`GroupsState::size_bytes`].
pub const DEFAULT_MAX_STATE_BYTES: usize = 256 * 1024 * 1024;
/// Requests that create groups or offsets must leave 1/N of the groups' part of the state size limit
/// free, so that consumers of existing groups can rejoin.
const MEMBER_SHARE: usize = 8;
/// Changes that are not applied yet may take 1/N of the state size limit before clients are told to
/// retry.
const PENDING_SHARE: usize = 2;
/// Encoded size of an offset without its group id and metadata, or of a member without its strings.
const FIXED_BYTES: usize = 40;

/// Counts the bytes of a change that is not applied yet against the state size limit, until this
/// value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    pending: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pending.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The size limit of the replicated state, and the bytes reserved for changes that are not applied
/// yet.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) limit: usize,
    pending: Arc<AtomicUsize>,
    /// The size of other state that shares the limit.
    other: Arc<AtomicUsize>,
}

impl GroupCoordinator {
    /// Counts `bytes` against the limit of [`GroupCoordinator::set_max_state_bytes`]. The caller
    /// keeps it at the size of other state that shares the limit, such as that of transactions.
    pub fn share_state_limit(&mut self, bytes: Arc<AtomicUsize>) {
        self.budget.other = bytes;
    }
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            limit: DEFAULT_MAX_STATE_BYTES,
            pending: Arc::default(),
            other: Arc::default(),
        }
    }

    pub(super) fn reserve(&self, bytes: usize) -> Reservation {
        self.pending.fetch_add(bytes, Ordering::Relaxed);
        let pending = Arc::clone(&self.pending);
        Reservation { pending, bytes }
    }

    /// Reserves an estimate of the maximum that `op` can add to the state.
    pub(super) fn reserve_for(&self, op: &Op) -> Reservation {
        let id = op.group().map_or(0, |group| group.as_str().len());
        let records = match op {
            Op::Commit { offsets, .. } => offsets.len(),
            _ => 1,
        };
        // A partition takes 3 bytes in `SetTarget`, but is then stored in full, in both the
        // member's target and its current assignment.
        let expansion = if matches!(op, Op::SetTarget(_)) {
            16
        } else {
            1
        };
        self.reserve(
            op.estimated_bytes() * expansion + (records + 1) * (RECORD_OVERHEAD_BYTES + id),
        )
    }

    fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    fn limit_of_new(&self) -> usize {
        let other = self.other.load(Ordering::Relaxed);
        self.limit - self.limit.saturating_sub(other) / MEMBER_SHARE
    }

    fn used(&self, state: &GroupsState) -> usize {
        state.size_bytes() + self.other.load(Ordering::Relaxed)
    }

    /// Returns whether the pending changes are so large that further changes must wait.
    pub(super) fn is_backlogged(&self) -> bool {
        self.pending() > self.limit / PENDING_SHARE
    }

    /// Whether the state and the pending changes have reached the limit.
    pub(super) fn is_exhausted(&self, state: &GroupsState) -> bool {
        self.used(state) + self.pending() >= self.limit
    }

    /// Rejects a request that would grow the state beyond its size limit. The error is retriable if
    /// the request would fit without the pending changes.
    pub(super) fn admit(&self, state: &GroupsState, request: &Request) -> Result<(), GroupError> {
        let Some((id, growth)) = growth(state, request) else {
            return Ok(());
        };
        let is_new = state.group(id).is_none();
        let growth = growth + if is_new { record_bytes(id) } else { 0 };
        let limit = if is_new || matches!(request, Request::Propose(_)) {
            self.limit_of_new()
        } else {
            self.limit
        };
        self.fit(state, growth, limit)
    }

    /// Admits offsets that a transaction stages, and reserves their memory. What remains after the
    /// commit is limited like a plain commit. The staged copies may also use the members' share, so
    /// that existing consumers keep committing when new offsets are refused.
    pub(super) fn admit_staged(
        &self,
        state: &GroupsState,
        id: &GroupId,
        offsets: &[OffsetToCommit],
    ) -> Result<Reservation, GroupError> {
        let group = state.group(id);
        let head = group.map_or_else(|| record_bytes(id), |_| 0);
        let lasting = head + commit_growth(id, group, offsets);
        self.fit(state, lasting, self.limit_of_new())?;
        let each = record_bytes(id) + RECORD_OVERHEAD_BYTES;
        let copies = offsets.iter().map(|offset| each + offset.metadata.len());
        let staged = head + copies.sum::<usize>();
        self.fit(state, staged, self.limit)?;
        Ok(self.reserve(staged))
    }

    fn fit(&self, state: &GroupsState, growth: usize, limit: usize) -> Result<(), GroupError> {
        let size = self.used(state) + growth;
        if growth == 0 || size + self.pending() <= limit {
            Ok(())
        } else if size <= limit {
            Err(GroupError::LoadInProgress)
        } else {
            Err(GroupError::StateFull(self.limit))
        }
    }
}

/// Returns the group that the request may grow, and the estimated growth in bytes.
fn growth<'a>(state: &GroupsState, request: &'a Request) -> Option<(&'a GroupId, usize)> {
    match request {
        Request::Propose(Op::Commit { group, offsets, .. }) => {
            Some((group, commit_growth(group, state.group(group), offsets)))
        }
        Request::Join(join) => Some((&join.group, join_growth(state.group(&join.group), join))),
        Request::Heartbeat(beat) if beat.topics.is_some() || beat.pattern.is_some() => Some((
            &beat.group,
            subscription_growth(state.group(&beat.group), beat),
        )),
        Request::Sync(sync) if !state.group(&sync.group)?.classic()?.settled => {
            let assignments = sync.assignments.iter().map(|(_, bytes)| bytes.len());
            Some((&sync.group, assignments.sum()))
        }
        _ => None,
    }
}

/// Returns the estimated size of a member or offset of this group, without its variable-length
/// fields.
fn record_bytes(group: &GroupId) -> usize {
    RECORD_OVERHEAD_BYTES + FIXED_BYTES + group.as_str().len()
}

fn member_bytes(group: &GroupId, client: &ClientInfo) -> usize {
    record_bytes(group) + client.id.len() + client.host.len()
}

fn commit_growth(id: &GroupId, group: Option<&Group>, offsets: &[OffsetToCommit]) -> usize {
    let growth = |new: &OffsetToCommit| match group.and_then(|group| group.offset(&new.partition)) {
        Some(old) => new.metadata.len().saturating_sub(old.metadata.len()),
        None => record_bytes(id) + new.metadata.len(),
    };
    offsets.iter().map(growth).sum()
}

fn join_growth(group: Option<&Group>, join: &JoinRequest) -> usize {
    let size = |protocols: &[(String, bytes::Bytes)]| -> usize {
        protocols
            .iter()
            .map(|(name, data)| name.len() + data.len())
            .sum()
    };
    let old = group.and_then(Group::classic).and_then(|classic| {
        let by_id = join.member.as_ref().and_then(|id| classic.member(id));
        by_id.or_else(|| classic.member_of(join.instance.as_ref()?))
    });
    let mixed = group.and_then(Group::consumer).and_then(|consumer| {
        let by_instance = || Some(&consumer.member_of(join.instance.as_ref()?)?.id);
        consumer.classic_details(join.member.as_ref().or_else(by_instance)?)
    });
    match old
        .map(|m| &m.protocols)
        .or_else(|| Some(&mixed?.protocols))
    {
        Some(old) => size(&join.protocols).saturating_sub(size(old)),
        None => member_bytes(&join.group, &join.client) + size(&join.protocols),
    }
}

fn subscription_growth(group: Option<&Group>, beat: &Heartbeat) -> usize {
    let topics = beat.topics.iter().flatten();
    let size = topics.map(|topic| topic.as_str().len()).sum::<usize>()
        + beat.pattern.as_ref().map_or(0, String::len);
    let old = group
        .and_then(Group::consumer)
        .and_then(|consumer| consumer.member(&beat.member));
    match old {
        Some(old) => {
            let topics = old.topics.iter().map(|topic| topic.as_str().len());
            size.saturating_sub(topics.sum::<usize>() + old.pattern.len())
        }
        None => member_bytes(&beat.group, &beat.client) + size,
    }
}
