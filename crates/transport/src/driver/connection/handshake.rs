//! Runs the TLS handshake and the transport's own handshake on a byte stream, as client or as
//! server.

use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use rivven_core_types::{Lane, NodeName, limits};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::reader::{FrameReader, ReadError};
#[cfg(feature = "quic")]
use crate::driver::link::stream::FirstMessage;
use crate::driver::link::stream::{Link, Secured, Socket};
use crate::driver::shared::Shared;
use crate::error::HandshakeError;
use crate::frame::{FrameDecoder, FrameEncoder, FrameHeader, FrameType, MAX_SLICES, WriteBatch};
use crate::handshake::{Established, Initiator, InitiatorStep, Responder, ResponderStep};

/// Handshake frames carry version 0, because no version has been negotiated yet.
const UNNEGOTIATED: u8 = 0;

/// Runs the client side of the TLS handshake if the security mode requires it.
pub(crate) async fn secure_outgoing(
    shared: &Shared,
    stream: TcpStream,
) -> Result<Secured, HandshakeError> {
    let socket = Socket::Live(stream);
    #[cfg(feature = "tls")]
    if let Some(tls) = &shared.tls {
        return crate::driver::link::tls::connect(&tls.current(), socket).await;
    }
    #[cfg(not(feature = "tls"))]
    let _nothing_to_secure_with = shared;
    Ok((Link::Tcp(socket), None))
}

/// Runs the server side of the TLS handshake if the security mode requires it.
pub(crate) async fn secure_incoming(
    shared: &Shared,
    stream: TcpStream,
) -> Result<Secured, HandshakeError> {
    let socket = Socket::Live(stream);
    #[cfg(feature = "tls")]
    if let Some(tls) = &shared.tls {
        return crate::driver::link::tls::accept(&tls.current(), socket).await;
    }
    #[cfg(not(feature = "tls"))]
    let _nothing_to_secure_with = shared;
    Ok((Link::Tcp(socket), None))
}

/// Sends and receives handshake frames on a byte stream.
struct HandshakeIo {
    reader: FrameReader<Link>,
}

/// Appends a handshake message to `batch` as a frame.
pub(crate) fn handshake_frame(
    message: &Bytes,
    batch: &mut WriteBatch,
) -> Result<(), HandshakeError> {
    let header = FrameHeader::new(UNNEGOTIATED, FrameType::Handshake);
    let max = limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
    let mut encoder = FrameEncoder::new(UNNEGOTIATED, max, None);
    Ok(encoder.encode(header, message, Bytes::new(), batch)?)
}

impl HandshakeIo {
    fn new(link: Link) -> Self {
        let max = limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
        let decoder = FrameDecoder::new(UNNEGOTIATED, max, None);
        Self {
            reader: FrameReader::new(link, decoder, BytesMut::new()),
        }
    }

    async fn send(&mut self, message: &Bytes) -> Result<(), HandshakeError> {
        let mut batch = WriteBatch::default();
        handshake_frame(message, &mut batch)?;
        batch.close_segment();
        let link = self.reader.io_mut();
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        for slice in batch.slices(&mut slices) {
            link.write_all(slice).await.map_err(|e| io_error(&e))?;
        }
        link.flush().await.map_err(|e| io_error(&e))
    }

    async fn receive(&mut self) -> Result<Bytes, HandshakeError> {
        let frame = self.reader.next(None).await.map_err(|e| match e {
            ReadError::Frame(e) => HandshakeError::Frame(e),
            ReadError::Io(e) => io_error(&e),
            ReadError::Closed => HandshakeError::Io(e.to_string()),
        })?;
        if frame.header.frame_type != FrameType::Handshake {
            return Err(HandshakeError::Unexpected);
        }
        Ok(frame.meta)
    }

    fn done(self, established: Established) -> Handshaken {
        let (link, buffer) = self.reader.into_parts();
        Handshaken {
            link,
            established,
            buffer,
            #[cfg(feature = "quic")]
            early: false,
        }
    }
}

/// Converts an I/O error during the handshake. A server's rejection of the client certificate shows
/// up here, because in TLS 1.3 the client finishes its handshake first.
fn io_error(error: &std::io::Error) -> HandshakeError {
    #[cfg(feature = "tls")]
    if let Some(refused) = crate::driver::link::tls::refusal(error) {
        return refused;
    }
    HandshakeError::Io(error.to_string())
}

/// A byte stream after the handshake, with the negotiated parameters and any bytes already read
/// past the handshake.
pub(crate) struct Handshaken {
    pub(crate) link: Link,
    pub(crate) established: Established,
    pub(crate) buffer: BytesMut,
    /// Whether the stream carries a single 0-RTT request instead of normal calls; see the
    /// `early_data` module.
    #[cfg(feature = "quic")]
    pub(crate) early: bool,
}

/// Runs the client side of the handshake.
pub(crate) async fn initiate(
    shared: &Shared,
    (link, proven): Secured,
    expected: Option<&NodeName>,
    lane: Lane,
) -> Result<Handshaken, HandshakeError> {
    let mut io = HandshakeIo::new(link);
    let (mut initiator, mut message) = Initiator::start(
        shared.identity(),
        shared.config.security.clone(),
        proven,
        expected.cloned(),
        lane,
        shared.entropy.as_ref(),
    )?;
    loop {
        io.send(&message).await?;
        match initiator.receive(&io.receive().await?)? {
            InitiatorStep::Send(next) => message = next,
            InitiatorStep::Done(established) => return Ok(io.done(*established)),
        }
    }
}

/// Runs the server side of the handshake.
pub(crate) async fn respond(
    shared: &Shared,
    (link, proven): Secured,
) -> Result<Handshaken, HandshakeError> {
    let first_message = link.first_message();
    let mut io = HandshakeIo::new(link);
    let security = shared.config.security.clone();
    let mut responder = Responder::new(shared.identity(), security, proven);
    loop {
        let received = io.receive().await?;
        match responder.receive(&received, shared.entropy.as_ref())? {
            #[cfg(feature = "quic")]
            ResponderStep::Early(established) if first_message != FirstMessage::Lane => {
                let early = true;
                let handshaken = io.done(*established);
                return Ok(Handshaken {
                    early,
                    ..handshaken
                });
            }
            ResponderStep::Early(_) => return Err(HandshakeError::Unexpected),
            _ if !first_message.takes_lane() => return Err(HandshakeError::Unexpected),
            ResponderStep::Send(message) => io.send(&message).await?,
            ResponderStep::Done(message, established) => {
                io.send(&message).await?;
                return Ok(io.done(*established));
            }
            ResponderStep::Refuse(message, refusal) => {
                // Report the refusal whether or not it reaches the peer.
                let _sent = io.send(&message).await.is_ok();
                return Err(HandshakeError::Refused(refusal));
            }
        }
    }
}
