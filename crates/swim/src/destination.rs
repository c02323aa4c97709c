//! Where a datagram is sent: a socket address, or a host name that is still to be resolved.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rivven_core_types::Address;

/// The destination of a datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// An IP address and port.
    Socket(SocketAddr),
    /// A host name and port, which the driver resolves.
    Name(Arc<Address>),
}

impl From<SocketAddr> for Destination {
    fn from(address: SocketAddr) -> Self {
        Self::Socket(address)
    }
}

impl From<&Address> for Destination {
    fn from(address: &Address) -> Self {
        match address.host().parse::<IpAddr>() {
            Ok(ip) => Self::Socket(SocketAddr::new(ip, address.port())),
            Err(_) => Self::Name(Arc::new(address.clone())),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => address.fmt(f),
            Self::Name(address) => address.fmt(f),
        }
    }
}
