//! Writes responses to a client.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use rivven_core_types::LogRegion;
use tokio::io::{AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::time::timeout;

use super::close::Close;
use crate::metrics::{self, ByteCounter};
use crate::protocol::frame::Frame;
use crate::resources::client::Client;
use crate::resources::memory::Progress;

/// Small responses are buffered up to this many bytes, and written together, as long as the next
/// response is ready too.
pub(super) const MAX_BUFFERED_BYTES: usize = 16 * 1024;

/// Where responses go.
pub(crate) enum WriteHalf {
    /// A socket without TLS, which can take records straight from their files.
    Plain(OwnedWriteHalf),
    Other(Box<dyn AsyncWrite + Send + Unpin>),
}

impl WriteHalf {
    fn stream(&mut self) -> &mut (dyn AsyncWrite + Send + Unpin) {
        match self {
            Self::Plain(stream) => stream,
            Self::Other(stream) => stream,
        }
    }
}

/// The sending half of a connection.
pub(super) struct Output<'a> {
    io: WriteHalf,
    /// Small responses that have not been written yet.
    buffered: BytesMut,
    counter: ByteCounter,
    patience: Patience<'a>,
}

impl<'a> Output<'a> {
    pub(super) fn new(io: WriteHalf, client: &'a Client, timeout: Duration) -> Self {
        client.set_takes_regions(matches!(io, WriteHalf::Plain(_)));
        Self {
            io,
            buffered: BytesMut::new(),
            counter: ByteCounter::new("out"),
            patience: Patience { client, timeout },
        }
    }

    pub(super) async fn send(&mut self, mut frame: Frame) -> Result<(), Close> {
        if !frame.has_regions() && self.buffered.len() + frame.remaining() <= MAX_BUFFERED_BYTES {
            self.buffered.put(frame);
            return Ok(());
        }
        self.flush().await?;
        let mut progress = Progress::new();
        loop {
            self.write(&mut frame, &mut progress).await?;
            let Some(region) = frame.next_region() else {
                return Ok(());
            };
            self.send_region(region, &mut progress).await?;
        }
    }

    pub(super) async fn flush(&mut self) -> Result<(), Close> {
        if self.buffered.is_empty() {
            return Ok(());
        }
        let mut buffered = std::mem::take(&mut self.buffered);
        let written = self.write(&mut buffered, &mut Progress::new()).await;
        self.buffered = buffered;
        written
    }

    /// Shuts down the write side, so that the client reads the last responses before it sees the
    /// close.
    pub(super) async fn shut_down(&mut self) -> Close {
        match timeout(self.patience.timeout, self.io.stream().shutdown()).await {
            Ok(Err(error)) => Close::Write(error),
            Ok(Ok(())) | Err(_) => Close::Drained,
        }
    }

    async fn write(&mut self, bytes: &mut impl Buf, progress: &mut Progress) -> Result<(), Close> {
        self.counter.add(bytes.remaining());
        let stream = &mut self.io.stream();
        while bytes.has_remaining() {
            let written = self
                .patience
                .wait(stream.write_buf(bytes), progress)
                .await?;
            advance(progress, written)?;
        }
        // TLS holds back the records that the socket has not taken yet.
        self.patience.wait(stream.flush(), progress).await
    }

    async fn send_region(
        &mut self,
        mut region: LogRegion,
        progress: &mut Progress,
    ) -> Result<(), Close> {
        let WriteHalf::Plain(half) = &self.io else {
            return Err(Close::Write(io::ErrorKind::Unsupported.into()));
        };
        self.counter.add(region.remaining());
        metrics::ZERO_COPY_BYTES
            .get()
            .increment(region.remaining() as u64);
        let socket = half.as_ref();
        while region.remaining() > 0 {
            let send = socket.async_io(Interest::WRITABLE, || region.send_to(socket.as_fd()));
            let sent = self.patience.wait(send, progress).await?;
            advance(progress, sent)?;
        }
        Ok(())
    }
}

fn advance(progress: &mut Progress, written: usize) -> Result<(), Close> {
    if written == 0 {
        return Err(Close::Write(io::ErrorKind::WriteZero.into()));
    }
    progress.advance(written);
    Ok(())
}

/// The limits after which a client that does not read its responses is disconnected.
struct Patience<'a> {
    client: &'a Client,
    /// How long the client may go without accepting any bytes.
    timeout: Duration,
}

impl Patience<'_> {
    async fn wait<T>(
        &self,
        write: impl Future<Output = io::Result<T>>,
        progress: &Progress,
    ) -> Result<T, Close> {
        // Most writes end at their first poll, before the timer exists.
        tokio::select! {
            biased;
            written = write => written.map_err(Close::Write),
            () = async { tokio::time::sleep(self.timeout).await } => Err(Close::SlowReader(self.timeout)),
            () = progress.evicted(|| self.client.blocks_others()) => Err(Close::Evicted),
        }
    }
}
