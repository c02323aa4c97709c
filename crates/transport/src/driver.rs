//! The I/O layer: the sockets, tasks and timers that drive the frame codec and the handshake.

mod admission;
mod builder;
#[cfg(feature = "tls")]
mod certificates;
mod client;
mod connection;
mod link;
mod listener;
mod metrics;
mod server;
mod shared;
mod transport;

pub use builder::TransportBuilder;
#[cfg(feature = "quic")]
pub(crate) use link::socket::bind_udp;
pub use listener::Listener;
pub use metrics::describe_metrics;
#[cfg(feature = "quic")]
pub(crate) use transport::label_of as address_label;
pub use transport::{Transport, TransportRuntimes};

#[cfg(test)]
mod tests;
