//! The assignors: pure functions from members and topics to an assignment.
//!
//! All are deterministic. They process static members first, by instance id, then dynamic members
//! by member id, and topics in the order of their ids.

mod assignment;
mod balance;
mod claims;
mod cooperative;
mod racks;
mod range;
mod round_robin;
mod spec;
mod topic_index;
mod uniform;

#[cfg(test)]
pub(crate) const fn no_member() -> u32 {
    spec::NO_MEMBER
}

pub use assignment::Assignment;
pub use cooperative::assign_cooperatively;
pub use spec::{AssignorKind, GroupSpec, MemberSpec, TopicSpec};
