//! Binding sockets and setting their options.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::error::TransportError;

/// Maximum number of connections that the kernel queues before they are accepted.
const BACKLOG: i32 = 1024;
/// TCP keepalive settings. They detect a dead peer even if the connection's task is stuck.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEPALIVE_PROBES: u32 = 3;

/// Binds a listening socket, and returns it with its actual address. `SO_REUSEADDR` lets a
/// restarted node bind its port despite connections in `TIME_WAIT`. Binding still fails if another
/// process is listening.
pub(crate) fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), TransportError> {
    let bound = || -> io::Result<(TcpListener, SocketAddr)> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        #[cfg(unix)]
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        let listener: TcpListener = socket.into();
        let local = listener.local_addr()?;
        Ok((listener, local))
    };
    bound().map_err(|source| not_bound(address, source))
}

fn not_bound(address: SocketAddr, source: io::Error) -> TransportError {
    if source.kind() == io::ErrorKind::AddrInUse {
        TransportError::AddressInUse { address }
    } else {
        TransportError::Bind { address, source }
    }
}

/// Binds a UDP socket and requests kernel buffers of `buffer_bytes`. The kernel may grant less.
#[cfg(feature = "quic")]
pub(crate) fn bind_udp(
    address: SocketAddr,
    buffer_bytes: usize,
) -> Result<(std::net::UdpSocket, SocketAddr), TransportError> {
    let bound = || -> io::Result<(std::net::UdpSocket, SocketAddr)> {
        let domain = Domain::for_address(address);
        let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_recv_buffer_size(buffer_bytes)?;
        socket.set_send_buffer_size(buffer_bytes)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        let socket: std::net::UdpSocket = socket.into();
        let local = socket.local_addr()?;
        Ok((socket, local))
    };
    bound().map_err(|source| not_bound(address, source))
}

/// Sets the options of an incoming or outgoing TCP connection.
pub(crate) fn configure(stream: &tokio::net::TcpStream, write_stall: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    // RFC 5482: the kernel closes the connection if data stays unacknowledged for this long.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(write_stall))?;
    #[cfg(not(target_os = "linux"))]
    let _not_on_this_system = write_stall;
    Ok(())
}
