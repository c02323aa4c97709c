//! The cooperative sticky assignor (KIP-429). It works like the uniform assignor, but never assigns
//! a partition that another member still owns. The owner releases it first, and the next rebalance
//! assigns it.

use super::assignment::Assignment;
use super::spec::{AssignorKind, GroupSpec};

/// Assigns like [`AssignorKind::Uniform`], but leaves partitions unassigned while another member
/// still owns them.
pub fn assign_cooperatively(spec: &GroupSpec) -> Assignment<'_> {
    let mut assignment = AssignorKind::Uniform.assign(spec);
    assignment.withhold();
    assignment
}
