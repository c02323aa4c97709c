//! The byte stream under a connection (TCP, TLS or QUIC), before it is split into its two halves.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::handshake::ProvenPeer;

/// The reading half of a byte stream.
pub(crate) type ReadSide = Box<dyn AsyncRead + Send + Unpin>;
/// The writing half of a byte stream.
pub(crate) type WriteSide = Box<dyn AsyncWrite + Send + Unpin>;

/// A TCP socket that can move between tokio runtimes, even inside a TLS session. The connection's
/// lane (traffic class) determines the runtime, and is known only after the handshake.
pub(crate) enum Socket {
    Live(TcpStream),
    Parked(std::net::TcpStream),
    /// Moving the socket to another runtime failed.
    Gone,
}

impl Socket {
    /// Detaches the socket from its runtime.
    fn park(&mut self) -> io::Result<()> {
        if let Self::Live(stream) = std::mem::replace(self, Self::Gone) {
            *self = Self::Parked(stream.into_std()?);
        }
        Ok(())
    }

    /// Attaches the socket to the current runtime.
    fn unpark(&mut self) -> io::Result<()> {
        if let Self::Parked(stream) = std::mem::replace(self, Self::Gone) {
            *self = Self::Live(TcpStream::from_std(stream)?);
        }
        Ok(())
    }

    fn live(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        match self {
            Self::Live(stream) => Ok(Pin::new(stream)),
            Self::Parked(_) | Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.live()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.live()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.live()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.live()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.live()?.poll_shutdown(cx)
    }
}

/// A byte stream, and the peer identity that TLS has verified, if any.
pub(crate) type Secured = (Link, Option<ProvenPeer>);

/// What an accepted byte stream may start with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstMessage {
    /// Only the transport's handshake, which opens the stream for normal calls.
    Lane,
    /// The transport's handshake, or a single 0-RTT request.
    #[cfg(feature = "quic")]
    Either,
    /// Only a single 0-RTT request, because the stream was opened before the QUIC handshake
    /// finished.
    #[cfg(feature = "quic")]
    Early,
}

impl FirstMessage {
    pub(crate) const fn takes_lane(self) -> bool {
        match self {
            Self::Lane => true,
            #[cfg(feature = "quic")]
            Self::Either => true,
            #[cfg(feature = "quic")]
            Self::Early => false,
        }
    }
}

/// A TCP connection, a TLS session or a QUIC stream.
pub(crate) enum Link {
    Tcp(Socket),
    #[cfg(feature = "tls")]
    Tls(Box<tokio_rustls::TlsStream<Socket>>),
    #[cfg(feature = "quic")]
    Quic(super::quic::Lane),
}

impl Link {
    fn socket(&mut self) -> Option<&mut Socket> {
        match self {
            Self::Tcp(socket) => Some(socket),
            #[cfg(feature = "tls")]
            Self::Tls(tls) => Some(match tls.as_mut() {
                tokio_rustls::TlsStream::Client(tls) => tls.get_mut().0,
                tokio_rustls::TlsStream::Server(tls) => tls.get_mut().0,
            }),
            #[cfg(feature = "quic")]
            Self::Quic(_) => None,
        }
    }

    /// The protocol's metric label.
    pub(crate) const fn carrier(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            #[cfg(feature = "tls")]
            Self::Tls(_) => "tls",
            #[cfg(feature = "quic")]
            Self::Quic(_) => "quic",
        }
    }

    /// Whether the stream may start with the transport's handshake, a 0-RTT request, or either.
    pub(crate) fn first_message(&self) -> FirstMessage {
        match self {
            Self::Tcp(_) => FirstMessage::Lane,
            #[cfg(feature = "tls")]
            Self::Tls(_) => FirstMessage::Lane,
            #[cfg(feature = "quic")]
            Self::Quic(lane) => lane.first_message(),
        }
    }

    /// Detaches the socket from its runtime. A QUIC stream is unaffected, because its socket
    /// belongs to the endpoint.
    pub(crate) fn park(&mut self) -> io::Result<()> {
        self.socket().map_or(Ok(()), Socket::park)
    }

    /// Attaches the socket to the current runtime.
    pub(crate) fn unpark(&mut self) -> io::Result<()> {
        self.socket().map_or(Ok(()), Socket::unpark)
    }

    /// The peer's certificate chain. It is empty without TLS.
    #[cfg(feature = "tls")]
    pub(crate) fn chain(&self) -> Vec<rustls_pki_types::CertificateDer<'static>> {
        match self {
            Self::Tcp(_) => Vec::new(),
            Self::Tls(tls) => {
                let chain = tls.get_ref().1.peer_certificates();
                chain.map(<[_]>::to_vec).unwrap_or_default()
            }
            #[cfg(feature = "quic")]
            Self::Quic(lane) => lane.chain().to_vec(),
        }
    }

    /// Splits the link into its reading and writing halves.
    pub(crate) fn split(self) -> (ReadSide, WriteSide) {
        match self {
            Self::Tcp(Socket::Live(stream)) => {
                let (read, write) = stream.into_split();
                (Box::new(read), Box::new(write))
            }
            Self::Tcp(socket) => {
                let (read, write) = tokio::io::split(socket);
                (Box::new(read), Box::new(write))
            }
            #[cfg(feature = "tls")]
            Self::Tls(tls) => {
                let (read, write) = tokio::io::split(*tls);
                (Box::new(read), Box::new(write))
            }
            #[cfg(feature = "quic")]
            Self::Quic(lane) => lane.split(),
        }
    }

    /// The link as one bidirectional stream, for the handshake.
    fn io(&mut self) -> Pin<&mut (dyn ReadWrite + Send)> {
        match self {
            Self::Tcp(socket) => Pin::new(socket),
            #[cfg(feature = "tls")]
            Self::Tls(tls) => Pin::new(tls.as_mut()),
            #[cfg(feature = "quic")]
            Self::Quic(lane) => Pin::new(lane),
        }
    }
}

/// A stream that can be read and written.
trait ReadWrite: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ReadWrite for T {}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io().poll_read(cx, buf)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(cx)
    }
}
