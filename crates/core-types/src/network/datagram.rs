//! The interface of a UDP socket.

use std::net::SocketAddr;

use crate::environment::executor::BoxFuture;

/// A bound datagram socket.
pub trait Datagram: Send + Sync + 'static {
    /// Sends one datagram, without any delivery guarantee.
    fn send_to<'a>(
        &'a self,
        payload: &'a [u8],
        to: SocketAddr,
    ) -> BoxFuture<'a, std::io::Result<()>>;
    /// Receives one datagram into `buffer`, and returns its length and its sender.
    fn recv_from<'a>(
        &'a self,
        buffer: &'a mut [u8],
    ) -> BoxFuture<'a, std::io::Result<(usize, SocketAddr)>>;
    /// The bound address.
    fn local_addr(&self) -> std::io::Result<SocketAddr>;
}
