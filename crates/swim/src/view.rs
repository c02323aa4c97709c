//! The public view of the members.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::{Address, Arrange as _, MonoTime, NodeInfo, NodeName};

/// The state of a member. Among updates with the same boot id and incarnation, a later variant
/// overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// The member replies to probes.
    Alive,
    /// The member failed a direct and an indirect probe. It can still refute the suspicion.
    Suspect,
    /// The member did not refute a suspicion in time. It becomes alive again by refuting, or by
    /// restarting with a greater boot id.
    Dead,
    /// The member announced its departure. It becomes alive again only with a greater boot id.
    Left,
}

impl MemberState {
    /// Returns whether the state is `Alive` or `Suspect`.
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// All states, for metrics.
    pub const ALL: [Self; 4] = [Self::Alive, Self::Suspect, Self::Dead, Self::Left];

    /// Returns the state as a metric label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One member as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's name, addresses, rack and weight. For a member started with the builder,
    /// `client_addr` is a placeholder with port 0.
    pub info: Arc<NodeInfo>,
    /// The member's state according to this node.
    pub state: MemberState,
    /// Identifies the member's current process. It increases with every restart.
    pub boot_id: u64,
    /// The SWIM incarnation number, which the member raises to refute a suspicion. It starts at
    /// zero after each restart.
    pub incarnation: u64,
    /// The member's application data, at most 512 bytes.
    pub metadata: Bytes,
    /// When the member entered this state, on this node's clock, with a resolution of 65 ms.
    pub since: MonoTime,
}

impl Member {
    /// Returns the member's name.
    pub fn name(&self) -> &NodeName {
        &self.info.name
    }

    /// Returns the SWIM address that the member advertises.
    pub fn addr(&self) -> &Address {
        &self.info.cluster_addr
    }
}

/// A snapshot of all members, including this node. A reader that skips views can compute the net
/// difference with [`MembershipView::changes_since`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipView {
    /// Increases with every change.
    pub version: u64,
    /// This node's name.
    pub local: NodeName,
    /// All members sorted by name, including this node and the dead and departed members.
    pub members: Vec<Member>,
    /// A greater boot id seen under this node's own name, if any. Either two nodes share the name,
    /// or this node's boot id went backwards. Peers ignore this node until that process is dead.
    pub superseded_by: Option<u64>,
}

impl MembershipView {
    /// Returns the member called `name`.
    pub fn get(&self, name: &NodeName) -> Option<&Member> {
        let found = self.members.binary_search_by(|m| m.info.name.cmp(name));
        found.ok().and_then(|index| self.members.get(index))
    }

    /// Returns the members that are alive or suspected, including this node.
    pub fn live(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| m.state.is_live())
    }

    /// Returns the members that differ from an `earlier` view, sorted by name. A restart appears as
    /// a changed boot id, even if the member is alive in both views.
    pub fn changes_since(&self, earlier: &Self) -> Vec<Change> {
        let mut changes: Vec<Change> = Vec::new();
        for member in &self.members {
            let before = earlier.get(&member.info.name);
            let same = before.is_some_and(|before| {
                before.state == member.state
                    && before.boot_id == member.boot_id
                    && before.info == member.info
                    && before.metadata == member.metadata
            });
            if !same {
                changes.push(Change {
                    name: member.info.name.clone(),
                    before: before.cloned(),
                    after: Some(member.clone()),
                });
            }
        }
        for before in &earlier.members {
            if self.get(&before.info.name).is_none() {
                changes.push(Change {
                    name: before.info.name.clone(),
                    before: Some(before.clone()),
                    after: None,
                });
            }
        }
        changes.arrange_by(|a, b| a.name.cmp(&b.name));
        changes
    }
}

/// How one member differs between two views.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The member's name.
    pub name: NodeName,
    /// The member in the earlier view, or `None` if it was unknown.
    pub before: Option<Member>,
    /// The member in the later view, or `None` if it died or left and its entry was removed.
    pub after: Option<Member>,
}
