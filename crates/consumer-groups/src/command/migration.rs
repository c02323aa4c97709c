//! The operations that let members of both protocols share a group (KIP-848, "Supporting Online
//! Consumer Group Upgrade").
//!
//! Classic members name topics, and the state machine knows only topic ids. The coordinator
//! therefore parses and translates what they send, and these operations carry the result.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use rivven_core_types::{RackId, TopicName};

use super::{Heartbeat, PARTITION, SMALL, text};
use crate::epoch::Epoch;
use crate::ids::{GroupId, MemberId};
use crate::partitions::Partitions;

/// What a group of the consumer protocol stores about a classic member, besides its
/// [`ConsumerMember`](crate::ConsumerMember).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClassicDetails {
    pub(crate) session_timeout_ms: u32,
    /// The assignors that the member supports, in order of preference, each with its subscription.
    pub(crate) protocols: Vec<(String, Bytes)>,
}

impl ClassicDetails {
    pub(crate) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    pub(crate) fn estimated_bytes(&self) -> usize {
        let protocols = self.protocols.iter().map(|(n, m)| text(n) + m.len() + 5);
        SMALL + protocols.sum::<usize>()
    }
}

/// Converts a classic group to the consumer protocol, and adds the member that caused this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Upgrade {
    pub(crate) join: Heartbeat,
    /// The generation that `members` describes.
    pub(crate) generation: Epoch,
    /// Whether that generation had its assignment.
    pub(crate) settled: bool,
    /// All members. If two claim a partition, the earlier one gets it.
    pub(crate) members: Vec<UpgradedMember>,
}

/// The parsed subscription and assignment of a classic member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UpgradedMember {
    pub(crate) id: MemberId,
    pub(crate) topics: Vec<TopicName>,
    pub(crate) rack: Option<RackId>,
    pub(crate) assigned: Partitions,
    /// The partitions that a cooperative member may own until it rejoins (KIP-429).
    pub(crate) revoking: Partitions,
}

impl Upgrade {
    pub(super) fn estimated_bytes(&self) -> usize {
        let member = |m: &UpgradedMember| {
            let topics = m.topics.iter().map(|topic| text(topic.as_str()));
            SMALL
                + text(m.id.as_str())
                + m.rack.as_ref().map_or(0, |rack| text(rack.as_str()))
                + topics.sum::<usize>()
                + (m.assigned.len() + m.revoking.len()) * PARTITION
        };
        self.join.estimated_bytes() + self.members.iter().map(member).sum::<usize>()
    }
}

/// A classic member's JoinGroup in a group of the consumer protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ClassicJoin {
    /// The join as a full heartbeat. Its epoch is unused, because JoinGroup has no generation.
    pub(crate) heartbeat: Heartbeat,
    /// Whether the member id was just issued. A member that has been removed cannot return with its
    /// old id.
    pub(crate) is_new: bool,
    pub(crate) details: ClassicDetails,
}

/// Converts a stable group of the consumer protocol that has only classic members to a classic
/// group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Downgrade {
    pub(crate) group: GroupId,
    /// The group epoch, which becomes the generation.
    pub(crate) epoch: Epoch,
    /// An assignor that all members support.
    pub(crate) protocol: String,
    /// All members, sorted by id, with their encoded assignments.
    pub(crate) assignments: Vec<(MemberId, Bytes)>,
}
