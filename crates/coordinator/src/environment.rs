//! The interfaces through which a node reaches the network, the disk, the clock and its threads.

pub(crate) mod blocking;
pub(crate) mod network;
