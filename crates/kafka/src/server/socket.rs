//! The socket of a listener with TLS or SASL.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// How many bytes a client may send before it has authenticated, including its TLS handshake.
pub(crate) const MAX_LOGIN_BYTES: usize = 64 * 1024;
/// Size of one read after that. By itself, rustls reads 4 KiB per system call.
const READ_BYTES: usize = 64 * 1024;

/// Limits the bytes that are read until [`Socket::lift_limit`], and reads ahead after it.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TcpStream,
    /// How many more bytes may be read. `None` once the client has authenticated.
    allowance: Option<usize>,
    /// Bytes that were read ahead. An idle connection holds no buffer.
    buffer: BytesMut,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            allowance: Some(MAX_LOGIN_BYTES),
            buffer: BytesMut::new(),
        }
    }

    pub(crate) const fn lift_limit(&mut self) {
        self.allowance = None;
    }

    /// The bare stream. Nothing has been read ahead while the limit applies.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(allowance) = &mut this.allowance {
            if *allowance == 0 {
                return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
            }
            let before = output.filled().len();
            let limited = (&mut this.stream).take(u64::try_from(*allowance).unwrap_or(0));
            ready!(pin!(limited).poll_read(context, output))?;
            *allowance -= output.filled().len() - before;
            return Poll::Ready(Ok(()));
        }
        if this.buffer.is_empty() {
            let mut read = this.stream.poll_read_ready(context)?;
            if read.is_ready() {
                this.buffer.reserve(READ_BYTES);
                let fill = pin!(this.stream.read_buf(&mut this.buffer));
                read = fill.poll(context)?.map(drop);
            }
            if read.is_pending() {
                this.buffer = BytesMut::new();
                return Poll::Pending;
            }
        }
        let count = this.buffer.len().min(output.remaining());
        output.put_slice(&this.buffer[..count]);
        this.buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
