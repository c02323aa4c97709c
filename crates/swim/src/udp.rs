//! The operating system's UDP behind the datagram port.

use std::net::{IpAddr, SocketAddr};

use rivven_core_types::{BoxFuture, Datagram};
use tokio::net::UdpSocket;

/// A bound UDP socket.
#[derive(Debug)]
pub struct UdpDatagram {
    socket: UdpSocket,
    is_ipv6: bool,
}

impl UdpDatagram {
    /// Binds `address`; port 0 takes a free one.
    ///
    /// # Errors
    /// The operating system's.
    pub async fn bind(address: SocketAddr) -> std::io::Result<Self> {
        Ok(Self {
            socket: UdpSocket::bind(address).await?,
            is_ipv6: address.is_ipv6(),
        })
    }
}

impl Datagram for UdpDatagram {
    fn send_to<'a>(
        &'a self,
        payload: &'a [u8],
        mut to: SocketAddr,
    ) -> BoxFuture<'a, std::io::Result<()>> {
        // A socket takes an IPv4 address only in the form of its own family.
        if let IpAddr::V4(ip) = to.ip().to_canonical() {
            to.set_ip(if self.is_ipv6 {
                ip.to_ipv6_mapped().into()
            } else {
                ip.into()
            });
        }
        Box::pin(async move { self.socket.send_to(payload, to).await.map(drop) })
    }

    fn recv_from<'a>(
        &'a self,
        buffer: &'a mut [u8],
    ) -> BoxFuture<'a, std::io::Result<(usize, SocketAddr)>> {
        Box::pin(self.socket.recv_from(buffer))
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}
