//! Recovery from the permanent loss of a majority of the voters.
//!
//! The operator stops the surviving nodes and applies a [`RecoveryPlan`] to the data directory of each. That makes
//! the survivors the only voters of both Raft groups. After their start:
//!
//! 1. They wait for each other, and in each group elect the one with the most up-to-date log.
//! 2. They fence the lost brokers before any survivor registers. A survivor that registered first would leave an
//!    ISR that is large enough without it, and so would not become an eligible leader (KIP-966).
//! 3. The last replica of a partition makes its whole log readable.
//! 4. Partitions without a survivor in the ISR or the ELR stay offline, unless the operator has accepted the loss.
//!
//! # Invariants
//! - A node does not start on a data directory to which a plan was applied in part.
//! - A survivor refuses every request of a lost node, and a lost node that is refused stops.

mod plan;
mod record;

pub use plan::{GroupOutlook, PartitionOutlook, RecoveryPlan, force_single};
pub(crate) use record::{Cohort, RecoveryFile, is_exclusion};
