//! Opening connections, and running the handshake on both the client and the server side.

use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rivven_core_types::{Address, Lane, NodeName, RpcError, limits};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::calls::Connection;
use crate::driver::connection::reader::{FrameReader, ReadError};
use crate::driver::link::resolve::{first_success, resolve};
use crate::driver::link::socket;
use crate::driver::link::stream::{Link, Socket};
use crate::driver::shared::Shared;
use crate::error::HandshakeError;
use crate::frame::{FrameDecoder, FrameEncoder, FrameHeader, FrameType, MAX_SLICES, WriteBatch};
use crate::handshake::{
    Established, Initiator, InitiatorStep, ProvenPeer, Responder, ResponderStep,
};

/// Handshake frames carry version 0, because no version has been negotiated yet.
const UNNEGOTIATED: u8 = 0;

/// Connects to `address`, runs the handshake, and starts the connection on the current runtime.
/// `expected` is the name that the peer must have. `label` names the peer in errors.
pub(crate) async fn dial(
    shared: &Arc<Shared>,
    address: &Address,
    expected: Option<&NodeName>,
    label: &NodeName,
    lane: Lane,
) -> Result<Arc<Connection>, RpcError> {
    let alive = shared.alive().ok_or(RpcError::Shutdown)?;
    let target = Target {
        shared,
        expected,
        label,
        lane,
    };
    let shaken = target.shake_hands(address).await?;
    Ok(Connection::start(shared, shaken, alive))
}

/// The peer and the lane to dial.
struct Target<'a> {
    shared: &'a Arc<Shared>,
    expected: Option<&'a NodeName>,
    label: &'a NodeName,
    lane: Lane,
}

impl Target<'_> {
    /// Connects over the transport's protocol and runs the handshake. A transport with both TCP and
    /// QUIC prefers QUIC if the peer advertises it. A call by address stays on TCP, because one
    /// call does not justify a second dial.
    async fn shake_hands(&self, address: &Address) -> Result<Shaken, RpcError> {
        #[cfg(feature = "quic")]
        if let Some(quic) = &self.shared.quic {
            if quic.advertised.is_none() {
                let shaken = self.over(Carried::Quic, address).await;
                return shaken.map_err(|failed| failed.error);
            }
            if self.expected.is_some() {
                return self.over_the_better(quic, address).await;
            }
        }
        let shaken = self.over(Carried::Tcp, address).await;
        shaken.map_err(|failed| failed.error)
    }

    #[cfg(feature = "quic")]
    async fn over_the_better(
        &self,
        quic: &crate::driver::link::quic::Quic,
        address: &Address,
    ) -> Result<Shaken, RpcError> {
        // The QUIC address whose handshake timed out, with its error.
        let mut silent = None;
        if let Some(better) = quic.alternative(address) {
            match self.over(Carried::Quic, &better).await {
                Ok(shaken) => return Ok(shaken),
                Err(failed) => silent = failed.silent.then_some((better, failed.error)),
            }
        }
        // If QUIC failed, either the peer was down or UDP is blocked. A TCP connection tells the
        // two apart.
        let shaken = self.over(Carried::Tcp, address).await;
        let shaken = shaken.map_err(|failed| failed.error)?;
        let Some(better) = shaken.established.quic.clone() else {
            // The peer does not offer QUIC. Forget its old address, or every dial would wait for it
            // to time out.
            quic.unlearn(address);
            return Ok(shaken);
        };
        let most = self.shared.limits().max_peers;
        if quic.learn(address, better.clone(), most) {
            // After a timeout UDP is probably blocked, and a second attempt would only time out
            // again. After an explicit failure, such as a stateless reset from a restarted peer, it
            // can succeed.
            let error = match silent {
                Some((same, error)) if same == better => error,
                _ => match self.over(Carried::Quic, &better).await {
                    Ok(shaken) => return Ok(shaken),
                    Err(failed) => failed.error,
                },
            };
            quic.broken(address);
            tracing::info!(peer = %self.label, "not over QUIC, using TCP for now: {error}");
        }
        Ok(shaken)
    }

    /// Tries every address of the host name until one leads to the expected peer.
    async fn over(&self, carried: Carried, address: &Address) -> Result<Shaken, Failed> {
        let limit = self.shared.limits().connect_timeout;
        let remotes = match timeout(limit, resolve(address)).await {
            Ok(found) => found.map_err(|e| e.to_string()),
            Err(_) => Err(format!("the name was not resolved within {limit:?}")),
        };
        let remotes = remotes.map_err(|reason| self.not_connected(carried, address, &reason))?;
        let attempts = remotes
            .into_iter()
            .map(|to| self.attempt(carried, address, to));
        first_success(attempts.collect()).await.map_err(|failures| {
            let worst = failures.into_iter().max_by_key(Failed::weight);
            worst.unwrap_or_else(|| self.not_connected(carried, address, "the name has no address"))
        })
    }

    fn unreachable(&self, address: &Address, reason: &str) -> RpcError {
        RpcError::Unreachable {
            peer: self.label.clone(),
            reason: format!("{address}: {reason}"),
        }
    }

    fn not_connected(&self, carried: Carried, address: &Address, reason: &str) -> Failed {
        crate::driver::metrics::connected(self.lane, carried.name(), "unreachable");
        Failed {
            error: self.unreachable(address, reason),
            silent: false,
        }
    }

    /// Connects to `remote`, which is one resolved address of `address`, and runs the handshake.
    async fn attempt(
        &self,
        carried: Carried,
        address: &Address,
        remote: SocketAddr,
    ) -> Result<Shaken, Failed> {
        let Self {
            shared,
            expected,
            label,
            lane,
        } = *self;
        let limits = shared.limits();
        let began = Instant::now();
        let way = match timeout(limits.connect_timeout, way(shared, carried, remote)).await {
            Ok(way) => way.map_err(|e| e.to_string()),
            Err(_) => Err(format!("no connection within {:?}", limits.connect_timeout)),
        };
        let way = way.map_err(|reason| self.not_connected(carried, address, &reason))?;
        let shaken = timeout(limits.handshake_timeout, async {
            let secured = match way {
                Way::Tcp(stream) => secure_outgoing(shared, stream).await?,
                #[cfg(feature = "quic")]
                Way::Quic => crate::driver::link::quic::open(shared, remote, lane).await?,
            };
            initiate(shared, secured, expected, lane).await
        });
        let error = match shaken.await.unwrap_or(Err(HandshakeError::Timeout)) {
            Ok(shaken) => {
                let carrier = shaken.link.carrier();
                crate::driver::metrics::shaken_hands("out", carrier, began.elapsed());
                crate::driver::metrics::connected(lane, carrier, "ok");
                return Ok(shaken);
            }
            Err(error) => error,
        };
        #[cfg(feature = "quic")]
        if carried == Carried::Quic
            && error == HandshakeError::Timeout
            && let Some(quic) = &shared.quic
        {
            quic.forget(remote);
        }
        crate::driver::metrics::connected(lane, carried.name(), error.name());
        shared.handshake_failed("dialled", &format!("{label} at {remote}"), &error);
        let silent = error == HandshakeError::Timeout;
        let error = match error {
            HandshakeError::Refused(reason) => RpcError::Handshake {
                peer: label.clone(),
                reason,
            },
            other @ (HandshakeError::Unexpected
            | HandshakeError::Malformed(_)
            | HandshakeError::Frame(_)
            | HandshakeError::Io(_)
            | HandshakeError::Timeout) => self.unreachable(address, &other.to_string()),
        };
        Err(Failed { error, silent })
    }
}

/// A failed connection attempt.
struct Failed {
    error: RpcError,
    /// Whether the handshake timed out.
    silent: bool,
}

impl Failed {
    /// Ranks failures by how informative they are. If all addresses of a name fail, the caller gets
    /// the highest-ranked failure.
    const fn weight(&self) -> (bool, bool) {
        (
            matches!(self.error, RpcError::Handshake { .. }),
            self.silent,
        )
    }
}

/// The protocol to connect with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Carried {
    Tcp,
    #[cfg(feature = "quic")]
    Quic,
}

impl Carried {
    /// The metric label. A failed TCP attempt counts as `tcp` whether or not it would have used
    /// TLS.
    const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            #[cfg(feature = "quic")]
            Self::Quic => "quic",
        }
    }
}

/// A connection to a peer before TLS is established.
enum Way {
    Tcp(TcpStream),
    #[cfg(feature = "quic")]
    Quic,
}

async fn way(shared: &Shared, carried: Carried, remote: SocketAddr) -> std::io::Result<Way> {
    match carried {
        Carried::Tcp => {
            let stream = TcpStream::connect(remote).await?;
            socket::configure(&stream, shared.limits().write_stall)?;
            Ok(Way::Tcp(stream))
        }
        #[cfg(feature = "quic")]
        Carried::Quic => Ok(Way::Quic),
    }
}

/// A link, and the peer identity that TLS has verified, if any.
pub(crate) type Secured = (Link, Option<ProvenPeer>);

/// Runs the client side of the TLS handshake if the security mode requires it.
async fn secure_outgoing(shared: &Shared, stream: TcpStream) -> Result<Secured, HandshakeError> {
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

/// A link that exchanges handshake frames.
struct Talk {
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

impl Talk {
    fn new(link: Link) -> Self {
        let max = limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
        let decoder = FrameDecoder::new(UNNEGOTIATED, max, None);
        Self {
            reader: FrameReader::new(link, decoder, BytesMut::new()),
        }
    }

    async fn say(&mut self, message: &Bytes) -> Result<(), HandshakeError> {
        let mut batch = WriteBatch::default();
        handshake_frame(message, &mut batch)?;
        batch.close_segment();
        let link = self.reader.io_mut();
        let mut room = [IoSlice::new(&[]); MAX_SLICES];
        for slice in batch.slices(&mut room) {
            link.write_all(slice).await.map_err(|e| io_error(&e))?;
        }
        link.flush().await.map_err(|e| io_error(&e))
    }

    async fn hear(&mut self) -> Result<Bytes, HandshakeError> {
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

    fn done(self, established: Established) -> Shaken {
        let (link, buffer) = self.reader.into_parts();
        Shaken {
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

/// A link after the handshake, with the negotiated parameters and any bytes already read past the
/// handshake.
pub(crate) struct Shaken {
    pub(crate) link: Link,
    pub(crate) established: Established,
    pub(crate) buffer: BytesMut,
    /// Whether the link carries a single early request instead of a lane; see the `early` module.
    #[cfg(feature = "quic")]
    pub(crate) early: bool,
}

/// Which first messages an accepted link may carry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    /// Only the handshake of a lane.
    Lane,
    /// The handshake of a lane, or an early request.
    #[cfg(feature = "quic")]
    Either,
    /// Only an early request, because the stream was opened before the QUIC handshake finished.
    #[cfg(feature = "quic")]
    Early,
}

impl Opening {
    const fn takes_lane(self) -> bool {
        match self {
            Self::Lane => true,
            #[cfg(feature = "quic")]
            Self::Either => true,
            #[cfg(feature = "quic")]
            Self::Early => false,
        }
    }
}

pub(crate) async fn initiate(
    shared: &Shared,
    (link, proven): Secured,
    expected: Option<&NodeName>,
    lane: Lane,
) -> Result<Shaken, HandshakeError> {
    let mut talk = Talk::new(link);
    let (mut initiator, mut message) = Initiator::start(
        shared.identity(),
        shared.config.security.clone(),
        proven,
        expected.cloned(),
        lane,
        shared.entropy.as_ref(),
    )?;
    loop {
        talk.say(&message).await?;
        match initiator.receive(&talk.hear().await?)? {
            InitiatorStep::Send(next) => message = next,
            InitiatorStep::Done(established) => return Ok(talk.done(*established)),
        }
    }
}

/// Runs the server side of the handshake.
pub(crate) async fn respond(
    shared: &Shared,
    (link, proven): Secured,
) -> Result<Shaken, HandshakeError> {
    let opening = link.opening();
    let mut talk = Talk::new(link);
    let security = shared.config.security.clone();
    let mut responder = Responder::new(shared.identity(), security, proven);
    loop {
        let heard = talk.hear().await?;
        match responder.receive(&heard, shared.entropy.as_ref())? {
            #[cfg(feature = "quic")]
            ResponderStep::Early(established) if opening != Opening::Lane => {
                let early = true;
                let shaken = talk.done(*established);
                return Ok(Shaken { early, ..shaken });
            }
            ResponderStep::Early(_) => return Err(HandshakeError::Unexpected),
            _ if !opening.takes_lane() => return Err(HandshakeError::Unexpected),
            ResponderStep::Send(message) => talk.say(&message).await?,
            ResponderStep::Done(message, established) => {
                talk.say(&message).await?;
                return Ok(talk.done(*established));
            }
            ResponderStep::Refuse(message, refusal) => {
                // Report the refusal whether or not it reaches the peer.
                let _heard = talk.say(&message).await.is_ok();
                return Err(HandshakeError::Refused(refusal));
            }
        }
    }
}
