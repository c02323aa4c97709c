//! The error of starting a server.

use std::io;
use std::net::SocketAddr;

use rivven_coordinator::CoordinatorError;
use rivven_core_types::Address;

/// Why the server could not be started. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KafkaError {
    /// Another socket is listening on the address. A retry succeeds once it has closed.
    #[error(
        "the Kafka address {addr} is already in use; choose another client_addr or stop its owner"
    )]
    AddressInUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The server cannot listen on the address.
    #[error("cannot listen on the Kafka address {addr}: {source}")]
    Bind {
        /// The requested address.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A configuration value is invalid.
    #[error("kafka.{field}: {reason}")]
    Config {
        /// The name of the field.
        field: &'static str,
        /// Why the value is invalid.
        reason: &'static str,
    },
    /// The node has no `client_addr` of its own, so it advertises its node-to-node address to
    /// clients. No Kafka server listens there.
    #[error(
        "the node would send Kafka clients to its cluster address {advertised}; \
         set its client_addr to {listen}"
    )]
    NoClientAddress {
        /// The address that the node advertises.
        advertised: Address,
        /// The server's address.
        listen: SocketAddr,
    },
    /// A TLS or SASL setting, a certificate file or a client's certificate cannot be used. The text
    /// names it.
    #[error("{0}")]
    Security(String),
    /// The node did not get the cluster metadata in time, or has stopped.
    #[error("cannot serve Kafka clients: {0}")]
    NodeNotReady(#[source] Box<CoordinatorError>),
}
