//! The commands with which the controller repairs and balances the cluster.

use rivven_core_types::{Ailment, BrokerId, MoveReason};
use serde::{Deserialize, Serialize};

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
    /// Marks a broker as slow. It hands over its leaderships and leaves the ISRs that keep their
    /// min ISR without it. Until [`Self::Restore`], it joins only an ISR that is below that size.
    ///
    /// The command is rejected if half of the active brokers would be slow.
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
}
