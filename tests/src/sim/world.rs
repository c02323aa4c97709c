//! The simulated machines: their clocks, disks and network, and the trace of their events.

pub(crate) mod cleaner;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod disk_threads;
pub(crate) mod distance;
pub(crate) mod limits;
pub(crate) mod network;
pub(crate) mod settings;
pub(crate) mod stored;
pub(crate) mod trace;
