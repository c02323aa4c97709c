mod anti_entropy;
mod attacks;
#[cfg(feature = "tokio")]
mod builder;
mod coming_and_going;
mod evidence;
mod keys;
mod lattice;
#[cfg(feature = "tokio")]
pub(crate) mod names;
mod peer;
mod post;
mod probes;
mod rotation;
mod rules;
mod scenarios;
mod settings;
mod swarm;
mod telling;
#[cfg(feature = "tokio")]
mod udp;
mod wire;
