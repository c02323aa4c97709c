//! Runs a detector on tokio: the public handle, its task, the UDP socket, name resolution and the
//! state file.

pub(crate) mod application;
pub(crate) mod builder;
pub(crate) mod driver;
pub(crate) mod event_log;
pub(crate) mod member_events;
pub(crate) mod membership;
pub(crate) mod resolver;
pub(crate) mod state_changes;
pub(crate) mod state_file;
pub(crate) mod telemetry;
pub(crate) mod udp;
pub(crate) mod views;
