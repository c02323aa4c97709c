//! The commands with which the controller repairs and balances the cluster.

use rivven_core_types::{Ailment, BrokerId, MoveReason, PartitionEpoch, PartitionId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::levels::MetadataLevel;
use crate::placement::ReplicaTarget;

/// A decision of the balancer. Only the controller proposes it, from metadata level 11.
///
/// A command that starts something automatic is rejected unless the balancer's mode is `auto` and
/// it is not paused. So an operator's change takes effect at once, even against a plan in flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BalancerCommand {
    /// Starts or redirects a reassignment, and stores its reason. A target that only reorders the
    /// replicas also elects the new preferred leader.
    ///
    /// An automatic move never changes a pinned topic or an operator's reassignment.
    Move {
        /// The change.
        change: ReplicaTarget,
        /// Why.
        reason: MoveReason,
    },
    /// Cancels a reassignment that [`Self::Move`] has started, or takes back a part of it.
    Undo {
        /// The change.
        change: ReplicaTarget,
    },
    /// Marks a broker as slow. It hands over its leaderships and leaves the ISRs that can do
    /// without it. Until [`Self::Restore`], it joins only an ISR that
    /// [needs it](crate::ClusterState::needs_slow).
    ///
    /// The command is rejected if half of the active brokers would be slow. With [`Ailment::Replication`]
    /// it works in any mode, and needs level 16.
    Demote {
        /// The broker.
        broker: BrokerId,
        /// Why.
        ailment: Ailment,
    },
    /// Ends a demotion. The broker rejoins each ISR when it has caught up.
    Restore {
        /// The broker.
        broker: BrokerId,
    },
    /// Records whether a broker is to be filled up to its share, so that a new controller continues.
    SetFilling {
        /// The broker.
        broker: BrokerId,
        /// Whether it is to be filled.
        filling: bool,
    },
    /// Records since when replicas have been out of sync, so that a new controller does not start the
    /// repair delay again. A record stays until its replica joins the ISR or is dropped. Needs level 16.
    NoteAbsent {
        /// The broker of the replicas.
        broker: BrokerId,
        /// The time, by the controller's clock.
        since: UnixMillis,
        /// The partitions. One that does not lack the replica, or has a record of it, is skipped.
        partitions: Vec<PartitionId>,
    },
    /// Elects another ISR member, in any mode of the balancer. The order of the replicas stays, so the
    /// preferred leader can return. Needs level 16.
    HandOver {
        /// The partition.
        partition: PartitionId,
        /// The epoch that the partition must have.
        partition_epoch: PartitionEpoch,
        /// The new leader.
        to: BrokerId,
    },
    /// Begins, extends or ends a broker's maintenance, in any mode of the balancer. Meanwhile it is not
    /// [chosen to lead](crate::ClusterState::may_lead), and its replicas are not repaired. Needs level 16.
    SetMaintenance {
        /// The broker.
        broker: BrokerId,
        /// When the controller is to end it, by its clock. `None` ends it.
        until: Option<UnixMillis>,
    },
}

impl BalancerCommand {
    pub(crate) const fn level(&self) -> MetadataLevel {
        match self {
            Self::Demote {
                ailment: Ailment::Replication,
                ..
            } => MetadataLevel::SIXTEENTH,
            Self::Move { .. }
            | Self::Undo { .. }
            | Self::Demote { .. }
            | Self::Restore { .. }
            | Self::SetFilling { .. } => MetadataLevel::ELEVENTH,
            Self::NoteAbsent { .. } | Self::HandOver { .. } | Self::SetMaintenance { .. } => {
                MetadataLevel::SIXTEENTH
            }
        }
    }
}
