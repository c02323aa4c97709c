//! The I/O layer: the sockets, tasks and timers that drive the frame codec and the handshake.

mod accept;
mod addresses;
mod admission;
mod answers;
mod bodies;
mod builder;
#[cfg(feature = "tls")]
mod certificates;
mod client;
mod dial;
#[cfg(feature = "quic")]
mod early;
mod flight;
mod lifecycle;
mod link;
mod listener;
mod memory;
mod metrics;
mod peers;
#[cfg(feature = "quic")]
mod quic;
mod reader;
mod replies;
#[cfg(feature = "tls")]
mod secure;
mod server;
mod socket;
mod transport;
mod writer;

pub use builder::TransportBuilder;
pub use listener::Listener;
pub use metrics::describe_metrics;
#[cfg(feature = "quic")]
pub(crate) use socket::bind_udp;
#[cfg(feature = "quic")]
pub(crate) use transport::label_of as address_label;
pub use transport::{Transport, TransportRuntimes};

#[cfg(test)]
mod tests;
