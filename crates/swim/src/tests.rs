mod anti_entropy;
#[cfg(feature = "tokio")]
mod application;
mod attacks;
mod boot_ids;
#[cfg(feature = "tokio")]
mod builder;
mod config;
mod encryption;
mod expiry;
mod gossip;
mod join_and_leave;
mod keys;
mod lattice;
mod merge;
mod messages;
#[cfg(feature = "tokio")]
pub(crate) mod names;
mod outgoing;
mod peer;
mod probes;
mod rotation;
mod rules;
mod scenarios;
mod states;
#[cfg(feature = "tokio")]
mod streams;
mod swarm;
#[cfg(feature = "tokio")]
mod udp;
mod wire;
