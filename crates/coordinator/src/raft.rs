//! The node's Raft groups, the rules that choose their voters, and the paths by which metadata is
//! proposed and read.

pub(crate) mod proposals;
pub(crate) mod registry;
mod secondary;
pub(crate) mod state_watch;
pub(crate) mod voters;
