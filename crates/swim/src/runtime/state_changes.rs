//! Changes of the members' key-value states, key by key.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use rivven_core_types::{NodeName, watch};

use crate::node_state::NodeState;

/// The states that this node holds, by owner.
pub(crate) type States = BTreeMap<NodeName, NodeState>;

/// A key of a member's state that was set, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateChange {
    /// The member that owns the key. It may be this node.
    pub member: NodeName,
    /// The key.
    pub key: String,
    /// The new value. `None` if the key was deleted or expired, or the member died, left or
    /// restarted.
    pub value: Option<Bytes>,
    /// The value that this stream reported before, if any.
    pub previous: Option<Bytes>,
}

/// A stream of [`StateChange`]s, from
/// [`Membership::state_changes`](crate::Membership::state_changes) or
/// [`Membership::state_changes_with_prefix`](crate::Membership::state_changes_with_prefix).
///
/// A slow reader never blocks the protocol. It skips values that were replaced meanwhile, so a map
/// built from the changes stays correct.
#[derive(Debug)]
pub struct StateChanges {
    states: watch::Receiver<Arc<States>>,
    /// What the reported keys start with.
    prefix: String,
    /// The states as of the last change in `ready`.
    reported: States,
    /// The members whose states differ from the reported ones, with their new states.
    unreported: Vec<(NodeName, Option<NodeState>)>,
    /// The changes of one member.
    ready: VecDeque<StateChange>,
}

impl StateChanges {
    pub(crate) fn new(mut states: watch::Receiver<Arc<States>>, prefix: String) -> Self {
        let now = Arc::clone(&states.borrow_and_update());
        let mut changes = Self {
            states,
            prefix,
            reported: States::new(),
            unreported: Vec::new(),
            ready: VecDeque::new(),
        };
        changes.compare_members(&now);
        changes
    }

    /// Waits for the next change. Returns `None` once the membership has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<StateChange> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    fn compare_members(&mut self, states: &States) {
        for (member, state) in states.iter().rev() {
            if !self.reported.get(member).is_some_and(|old| old.is(state)) {
                self.unreported.push((member.clone(), Some(state.clone())));
            }
        }
        let gone = self.reported.keys().filter(|m| !states.contains_key(*m));
        self.unreported.extend(gone.map(|m| (m.clone(), None)));
    }

    fn compare_keys(&mut self, member: &NodeName, state: Option<NodeState>) {
        let old = match &state {
            Some(state) => self.reported.insert(member.clone(), state.clone()),
            None => self.reported.remove(member),
        };
        let (old, new) = (old.unwrap_or_default(), state.unwrap_or_default());
        let removed = old.with_prefix(&self.prefix);
        let removed = removed.filter(|(key, _)| new.get(key).is_none());
        let written = new.with_prefix(&self.prefix);
        let written = written.filter(|(key, value)| old.get(key) != Some(value));
        let changes = removed.chain(written).map(|(key, _)| StateChange {
            member: member.clone(),
            key: key.to_owned(),
            value: new.get(key).cloned(),
            previous: old.get(key).cloned(),
        });
        self.ready.extend(changes);
    }
}

impl Stream for StateChanges {
    type Item = StateChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<StateChange>> {
        while self.ready.is_empty() {
            if let Some((member, state)) = self.unreported.pop() {
                self.compare_keys(&member, state);
            } else if let Some(states) = ready!(Pin::new(&mut self.states).poll_next(cx)) {
                self.compare_members(&states);
            } else {
                break;
            }
        }
        Poll::Ready(self.ready.pop_front())
    }
}
