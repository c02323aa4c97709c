//! 0-RTT requests (RFC 9001, section 4.6). If both sides enable them, the first call after a QUIC
//! reconnect is sent with the connection's first packet.
//!
//! An attacker who records that packet can replay it, so three rules apply:
//!
//! - Only read-only requests (`RpcKind::is_idempotent`) are sent early. The server refuses any
//!   other kind before a handler sees it.
//! - A session ticket is valid once, so the server no longer has the keys for a replay (RFC 8446,
//!   section 8.1).
//! - A lane is never opened in early data.
//!
//! If an early request gets no response, the client sends it again after the handshake as a normal
//! call.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{Connecting, Connection, ZeroRttAccepted};
use rivven_core_types::{
    Address, NodeName, Reply, RpcError, RpcHandler, RpcKind, RpcRequest, RpcResponse,
};
use rustls::client::Resumption;
use rustls::server::ServerSessionMemoryCache;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;

use super::calls::Answer;
use super::dial::{Shaken, handshake_frame};
use super::pool::{connection, resting};
use crate::driver::connection::reader::FrameReader;
use crate::driver::link::quic::{Quic, live, peer_of};
use crate::driver::link::resolve::resolve;
use crate::driver::link::tls::identify;
use crate::driver::metrics::{self, EarlyData};
use crate::driver::shared::{Phase, Shared, lock};
use crate::error::HandshakeError;
use crate::failure::{FailedAnswer, decode_answer, encode_failure};
use crate::frame::{
    FrameDecoder, FrameEncoder, FrameHeader, FrameType, MAX_SLICES, PART_BYTES, WriteBatch,
};
use crate::handshake::{MAX_VERSION, early_claim};
use crate::tls::TlsBundle;

/// Maximum size of an early request. Only a few packets can be sent before the handshake.
const REQUEST_BYTES: usize = 8 * 1024;
/// Maximum frame size on the stream of an early request, in both directions.
const FRAME_BYTES: usize = 2 * PART_BYTES;
/// Maximum number of sessions that the server stores for all peers. Each can be resumed once.
const SESSIONS: usize = 1024;
/// Maximum number of session tickets that the client stores per address.
const TICKETS: usize = 8;
/// Maximum number of addresses for which the client stores tickets.
const ACQUAINTANCES: usize = 1024;
/// The correlation id of an early request, which is the only request on its stream.
const CORRELATION: u32 = 1;

/// Derives TLS server settings that resume sessions and accept early data.
pub(crate) fn accepting(server: &rustls::ServerConfig) -> Arc<rustls::ServerConfig> {
    let mut server = server.clone();
    server.session_storage = ServerSessionMemoryCache::new(SESSIONS);
    server.send_tls13_tickets = 1;
    // QUIC allows no other value (RFC 9001, section 4.6.1).
    server.max_early_data_size = u32::MAX;
    Arc::new(server)
}

/// The nodes that this node has connected to before, by address.
#[derive(Default)]
pub(crate) struct Acquaintances(Mutex<BTreeMap<SocketAddr, Acquaintance>>);

/// The state needed to send an early request to one node.
struct Acquaintance {
    /// Client settings with a ticket store for this address only, since only the issuing node
    /// accepts a ticket.
    client: Arc<rustls::ClientConfig>,
    /// The settings that `client` was derived from. Sessions are discarded when the certificates
    /// change.
    made_from: Arc<rustls::ClientConfig>,
    /// The certificate chain that the node presented. A resumed handshake carries none, so this
    /// chain is verified instead.
    chain: Vec<CertificateDer<'static>>,
}

impl Acquaintances {
    /// The TLS client settings for a connection to `address`.
    pub(crate) fn settings(
        &self,
        tls: &TlsBundle,
        address: SocketAddr,
    ) -> Arc<rustls::ClientConfig> {
        let mut known = lock(&self.0);
        if let Some(known) = known.get(&address)
            && Arc::ptr_eq(&known.made_from, &tls.client)
        {
            return Arc::clone(&known.client);
        }
        let mut client = rustls::ClientConfig::clone(&tls.client);
        client.resumption = Resumption::in_memory_sessions(TICKETS);
        client.enable_early_data = true;
        let client = Arc::new(client);
        if known.len() >= ACQUAINTANCES {
            // Nodes that moved leave stale entries. Active peers are added again when they are next
            // dialled.
            known.clear();
        }
        let new = Acquaintance {
            client: Arc::clone(&client),
            made_from: Arc::clone(&tls.client),
            chain: Vec::new(),
        };
        known.insert(address, new);
        client
    }

    /// Records the certificate chain that the node at `address` presented.
    pub(crate) fn met(
        &self,
        tls: &TlsBundle,
        address: SocketAddr,
        chain: Vec<CertificateDer<'static>>,
    ) {
        if let Some(known) = lock(&self.0).get_mut(&address)
            && Arc::ptr_eq(&known.made_from, &tls.client)
        {
            known.chain = chain;
        }
    }

    pub(crate) fn forget_all(&self) {
        lock(&self.0).clear();
    }

    /// Whether the recorded chain of `address` belongs to `expected` and is still trusted.
    fn trusts(&self, tls: &TlsBundle, address: SocketAddr, expected: &NodeName) -> bool {
        let known = lock(&self.0);
        known.get(&address).is_some_and(|known| {
            Arc::ptr_eq(&known.made_from, &tls.client)
                && identify(tls, &known.chain).is_ok_and(|proven| proven.name == *expected)
        })
    }
}

/// Whether the settings and the request's kind and size allow sending it as early data.
pub(crate) fn may_go(shared: &Shared, request: &RpcRequest) -> bool {
    let is_on = shared.quic.as_ref().is_some_and(|q| q.config.early_data);
    let length = request.meta.len() + request.body.len();
    is_on && request.kind.is_idempotent() && length <= REQUEST_BYTES
}

/// Calls `peer` with the first packet of a new connection, and opens the lane on that connection in
/// the background. Returns `None` if the caller must make a normal call instead.
pub(crate) async fn call(
    shared: &Arc<Shared>,
    peer: &NodeName,
    request: &RpcRequest,
    deadline: Instant,
) -> Option<Answer> {
    let quic = shared.quic.as_ref()?;
    if shared.phase_now() != Phase::Running {
        return None;
    }
    let address = resting(shared, peer, request.lane)?;
    let address = match quic.advertised {
        None => address,
        Some(_) => quic.alternative(&address)?,
    };
    let patience = deadline.min(Instant::now() + shared.limits().connect_timeout);
    let asked = async {
        let remote = known_address(shared, quic, &address, peer).await?;
        let (connection, settling) = begin(shared, quic, remote, peer)?;
        let lane = request.lane;
        tokio::spawn(settling.follow(Arc::clone(shared), peer.clone(), lane, deadline));
        let connection = connection?;
        ask(shared, &connection, peer, request, deadline).await
    };
    match timeout_at(patience, asked).await {
        Ok(answer) => answer,
        Err(_) if patience < deadline => None,
        Err(_) => Some(Err(RpcError::Timeout {
            peer: peer.clone(),
            waited: request.deadline,
        })),
    }
}

/// The one resolved address at which `peer` is known. With several, returns `None`, so that a
/// normal dial finds one that works.
async fn known_address(
    shared: &Shared,
    quic: &Quic,
    address: &Address,
    peer: &NodeName,
) -> Option<SocketAddr> {
    let mut remotes = resolve(address).await.ok()?;
    let tls = shared.tls.as_ref()?.current();
    remotes.retain(|remote| quic.acquaintances.trusts(&tls, *remote, peer));
    remotes.pop().filter(|_| remotes.is_empty())
}

/// A connection whose handshake is in progress, and the locked pool entry that will hold it.
struct Settling {
    shelf: OwnedMutexGuard<std::sync::Weak<Connection>>,
    way: Way,
    alive: mpsc::Sender<()>,
}

enum Way {
    /// The session was resumed, so a request can be sent before the handshake ends.
    Early(Arc<Connection>, ZeroRttAccepted),
    /// There was no session to resume.
    Late(Connecting),
}

/// Dials a known node if there is no connection to it. Also returns the connection if it can carry
/// early data.
fn begin(
    shared: &Shared,
    quic: &Quic,
    remote: SocketAddr,
    expected: &NodeName,
) -> Option<(Option<Arc<Connection>>, Settling)> {
    let tls = shared.tls.as_ref()?.current();
    if !quic.acquaintances.trusts(&tls, remote, expected) {
        return None;
    }
    let alive = shared.alive()?;
    // If another task is dialling this address, leave the connection to it.
    let shelf = quic.shelf(remote).try_lock_owned().ok()?;
    if live(&shelf).is_some() {
        return None;
    }
    let (early, way) = match quic.connecting(&tls, remote).ok()?.into_0rtt() {
        Ok((connection, accepted)) => {
            let connection = Arc::new(connection);
            (
                Some(Arc::clone(&connection)),
                Way::Early(connection, accepted),
            )
        }
        Err(connecting) => (None, Way::Late(connecting)),
    };
    Some((early, Settling { shelf, way, alive }))
}

impl Settling {
    /// Waits for the handshake to finish, then opens the lane for later calls.
    async fn follow(
        self,
        shared: Arc<Shared>,
        peer: NodeName,
        lane: rivven_core_types::Lane,
        deadline: Instant,
    ) {
        let Self {
            mut shelf,
            way,
            alive,
        } = self;
        let settled = timeout(shared.limits().connect_timeout, async {
            match way {
                Way::Early(connection, accepted) => {
                    metrics::early_data(if accepted.await {
                        EarlyData::Accepted
                    } else {
                        EarlyData::Rejected
                    });
                    Some(connection)
                }
                Way::Late(connecting) => Some(Arc::new(connecting.await.ok()?)),
            }
        });
        let Ok(Some(settled)) = settled.await else {
            return;
        };
        *shelf = Arc::downgrade(&settled);
        drop(shelf);
        // Later callers see the result of this dial. Waiting here keeps the connection alive until
        // the lane holds it.
        let _opened = connection(&shared, &peer, lane, deadline).await.is_ok();
        drop((settled, alive));
    }
}

/// Sends this node's identity and one request, and reads the response. Returns `None` if there was
/// no response or the peer asks for a normal call.
async fn ask(
    shared: &Shared,
    connection: &Connection,
    peer: &NodeName,
    request: &RpcRequest,
    deadline: Instant,
) -> Option<Answer> {
    let (mut send, receive) = connection.open_bi().await.ok()?;
    let claim = early_claim(&shared.identity(), peer, request.lane).ok()?;
    let mut batch = WriteBatch::default();
    handshake_frame(&claim, &mut batch).ok()?;
    let mut header = FrameHeader::new(MAX_VERSION, FrameType::Request);
    header.kind = request.kind.0;
    header.correlation = CORRELATION;
    let left = deadline.saturating_duration_since(Instant::now());
    header.budget_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
    let mut encoder = FrameEncoder::new(MAX_VERSION, FRAME_BYTES, None);
    encoder
        .encode(header, &request.meta, request.body.clone(), &mut batch)
        .ok()?;
    write(&mut send, batch).await.ok()?;
    send.finish().ok()?;
    let decoder = FrameDecoder::new(MAX_VERSION, FRAME_BYTES, None);
    let mut reader = FrameReader::new(receive, decoder, BytesMut::new());
    let frame = reader.next(None).await.ok()?;
    // The response was protected by the resumed session's keys. Verify that session's peer against
    // the current trust settings.
    let proven = peer_of(&shared.tls.as_ref()?.current(), connection).ok()?.0;
    if proven.name != *peer {
        return None;
    }
    let too_early = encode_failure(&FailedAnswer::TooEarly).ok()?;
    match frame.header.frame_type {
        FrameType::Response => Some(Ok(RpcResponse {
            meta: frame.meta,
            body: frame.body,
        })),
        FrameType::Failure if frame.meta == too_early => None,
        FrameType::Failure => Some(Err(decode_answer(peer, &frame.meta))),
        FrameType::Handshake
        | FrameType::Request
        | FrameType::Cancel
        | FrameType::Ping
        | FrameType::Pong
        | FrameType::Part
        | FrameType::GoAway => None,
    }
}

async fn write(to: &mut (impl AsyncWrite + Unpin), mut batch: WriteBatch) -> std::io::Result<()> {
    batch.close_segment();
    let mut room = [std::io::IoSlice::new(&[]); MAX_SLICES];
    for slice in batch.slices(&mut room) {
        to.write_all(slice).await?;
    }
    to.flush().await
}

/// Serves the single request of an early stream.
pub(crate) async fn answer(
    shared: Arc<Shared>,
    handler: Arc<dyn RpcHandler>,
    shaken: Shaken,
    _permit: OwnedSemaphorePermit,
    _alive: mpsc::Sender<()>,
) {
    let limits = shared.limits();
    let (peer, lane) = (shaken.established.peer, shaken.established.lane);
    let version = shaken.established.version;
    let (read, mut write_side) = shaken.link.split();
    let decoder = FrameDecoder::new(version, FRAME_BYTES, None);
    let mut reader = FrameReader::new(read, decoder, shaken.buffer);
    let Ok(Ok(frame)) = timeout(limits.handshake_timeout, reader.next(None)).await else {
        return;
    };
    let header = frame.header;
    if header.frame_type != FrameType::Request || header.in_parts || header.compressed {
        metrics::frame_rejected("early");
        return;
    }
    let kind = RpcKind(header.kind);
    // The handshake timeout caps an early request's budget, whatever the header says.
    let budget = Duration::from_millis(u64::from(header.budget_ms)).min(limits.handshake_timeout);
    let deadline = reader.last_read() + budget;
    let result = if kind.is_idempotent() {
        let request = RpcRequest {
            kind,
            lane,
            meta: frame.meta,
            body: frame.body,
            deadline: deadline.saturating_duration_since(Instant::now()),
        };
        let began = Instant::now();
        let span = tracing::debug_span!(
            "rpc.server", peer = %peer.name, kind = kind.name(), lane = lane.name(), early = true
        );
        let result = match span.in_scope(|| shared.handle(&*handler, &peer, request)) {
            Reply::Now(result) => result,
            Reply::Later(answer) => match timeout_at(deadline, answer.instrument(span)).await {
                Ok(result) => result,
                Err(_) => return metrics::request_expired(kind),
            },
        };
        metrics::Served::of(kind, lane).answered(began.elapsed());
        Ok(result)
    } else {
        metrics::early_data(EarlyData::Refused);
        if shared.may_warn("early") {
            tracing::warn!(peer = %peer.name, kind = kind.name(), "refused: it came too early");
        }
        Err(FailedAnswer::TooEarly)
    };
    let mut batch = WriteBatch::default();
    if encode(result, version, &mut batch).is_ok() {
        let told = async {
            write(&mut write_side, batch).await?;
            write_side.shutdown().await
        };
        let _told = timeout(limits.write_stall, told).await.is_ok();
    }
}

/// Encodes the result. A response too large for one frame becomes `TooEarly`, so the caller repeats
/// the request on a lane.
fn encode(
    result: Result<Answer, FailedAnswer>,
    version: u8,
    batch: &mut WriteBatch,
) -> Result<(), HandshakeError> {
    let (frame_type, meta, body) = match result {
        Ok(Ok(answer)) if answer.body.len() <= PART_BYTES => {
            (FrameType::Response, answer.meta, answer.body)
        }
        Ok(Ok(_)) => (
            FrameType::Failure,
            encode_failure(&FailedAnswer::TooEarly)?,
            Bytes::new(),
        ),
        Ok(Err(error)) => {
            let failure = encode_failure(&FailedAnswer::from_handler(&error))?;
            (FrameType::Failure, failure, Bytes::new())
        }
        Err(failure) => (FrameType::Failure, encode_failure(&failure)?, Bytes::new()),
    };
    let mut header = FrameHeader::new(version, frame_type);
    header.correlation = CORRELATION;
    FrameEncoder::new(version, FRAME_BYTES, None).encode(header, &meta, body, batch)?;
    Ok(())
}
