//! Fixtures that the tests of several folders share.

pub(crate) mod builds;
pub(crate) mod lone_node;
