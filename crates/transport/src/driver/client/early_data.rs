//! Sends a call as a 0-RTT request. [`crate::driver::connection::early_data`] states the rules.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use quinn::{Connecting, Connection, ZeroRttAccepted};
use rivven_core_types::{Address, Lane, NodeName, RpcError, RpcRequest, RpcResponse};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout, timeout_at};

use super::pool::Pool;
use crate::driver::connection::CallResult;
use crate::driver::connection::early_data::{CORRELATION, FRAME_BYTES, write};
use crate::driver::connection::handshake::handshake_frame;
use crate::driver::connection::reader::FrameReader;
use crate::driver::link::quic::{CLOSED, Quic, live, peer_of};
use crate::driver::link::resolve::resolve;
use crate::driver::metrics::{self, EarlyData};
use crate::driver::shared::{AbortOnDrop, Shared, tracked};
use crate::failure::{FailedAnswer, decode_answer, encode_failure};
use crate::frame::{FrameDecoder, FrameEncoder, FrameHeader, FrameType, WriteBatch};
use crate::handshake::{MAX_VERSION, early_claim};

/// Maximum size of a 0-RTT request. Only a few packets can be sent before the handshake.
const REQUEST_BYTES: usize = 8 * 1024;

/// Whether `QuicConfig::early_data` is on and the request is safe to replay and small enough for 0-RTT.
pub(crate) fn is_eligible(shared: &Shared, request: &RpcRequest) -> bool {
    let is_on = shared.quic.as_ref().is_some_and(|q| q.config.early_data);
    let length = request.meta.len() + request.body.len();
    is_on && request.kind.is_idempotent() && length <= REQUEST_BYTES
}

/// Calls `peer` with the first packet of a new QUIC connection. Makes the normal call `on_lane`
/// instead if that is not possible, and afterwards if the early request gets no response.
pub(crate) async fn call<F: Future<Output = CallResult>>(
    pool: &Arc<Pool>,
    peer: &NodeName,
    request: &RpcRequest,
    deadline: Instant,
    on_lane: impl FnOnce() -> F,
) -> CallResult {
    let give_up_at = deadline.min(Instant::now() + pool.shared().limits().connect_timeout);
    let started = timeout_at(give_up_at, start(pool, peer, request, deadline));
    let Ok(Some(mut exchange)) = started.await else {
        return on_lane().await;
    };
    match timeout_at(deadline, &mut exchange.0).await {
        Ok(Ok(Some(result))) => result,
        // The peer may have run the early request, so an error of the repeated request must also
        // count as "maybe executed".
        Ok(Ok(None) | Err(_)) => on_lane().await.map_err(|error| {
            if error.maybe_executed() {
                return error;
            }
            tracing::debug!(%peer, "cannot repeat a 0-RTT request: {error}");
            RpcError::ConnectionLost { peer: peer.clone() }
        }),
        Err(_) => Err(RpcError::Timeout {
            peer: peer.clone(),
            waited: request.deadline,
        }),
    }
}

/// Dials, and starts the task that sends the request as early data. Another task opens the regular
/// stream for the request's lane on that connection. Returns `None` if nothing was sent.
///
/// Only tasks hold the connection, so that a shutdown can free the socket even if the caller does
/// not poll its future.
async fn start(
    pool: &Arc<Pool>,
    peer: &NodeName,
    request: &RpcRequest,
    deadline: Instant,
) -> Option<AbortOnDrop<Option<CallResult>>> {
    let shared = Arc::clone(pool.shared());
    let quic = shared.quic.as_ref()?;
    let address = pool.idle_address(peer, request.lane)?;
    let address = match quic.advertised {
        None => address,
        Some(_) => quic.alternative(&address)?,
    };
    let remote = known_address(&shared, quic, &address, peer).await?;
    let alive = shared.alive()?;
    let (connection, pending) = begin(&shared, quic, remote, peer)?;
    let runtime = shared.runtime(request.lane).clone();
    let opening = pending.open_lane(Arc::clone(pool), peer.clone(), request.lane, deadline);
    let closing = Arc::clone(&shared);
    runtime.spawn(tracked(alive.clone(), async move {
        closing.until_closed(opening).await
    }));
    let (connection, peer, request) = (connection?, peer.clone(), request.clone());
    Some(AbortOnDrop(runtime.spawn(tracked(alive, async move {
        let exchange = send_request(&shared, &connection, &peer, &request, deadline);
        shared.until_closed(exchange).await.flatten()
    }))))
}

/// The resolved address of `address` at which `peer` earlier presented a certificate that is still
/// trusted. With several such addresses, returns `None`, so that a normal dial finds one that
/// works.
async fn known_address(
    shared: &Shared,
    quic: &Quic,
    address: &Address,
    peer: &NodeName,
) -> Option<SocketAddr> {
    let mut remotes = resolve(address).await.ok()?;
    let tls = shared.tls.as_ref()?.current();
    remotes.retain(|remote| quic.sessions.trusts(&tls, *remote, peer));
    remotes.pop().filter(|_| remotes.is_empty())
}

/// A connection whose handshake is in progress, and the locked pool entry that will hold it.
struct PendingConnection {
    pool_entry: OwnedMutexGuard<std::sync::Weak<Connection>>,
    handshake: Handshake,
}

enum Handshake {
    /// The session was resumed, so a request can be sent before the handshake ends.
    Early(Arc<Connection>, ZeroRttAccepted),
    /// There was no session to resume.
    Full(Connecting),
}

/// Dials `remote` if `expected` was verified there before and there is no connection to it. The
/// first returned value is the connection, if it can carry early data.
fn begin(
    shared: &Shared,
    quic: &Quic,
    remote: SocketAddr,
    expected: &NodeName,
) -> Option<(Option<Arc<Connection>>, PendingConnection)> {
    let tls = shared.tls.as_ref()?.current();
    if !quic.sessions.trusts(&tls, remote, expected) {
        return None;
    }
    // If another task is dialling this address, leave the connection to it.
    let pool_entry = quic.pool_entry(remote).try_lock_owned().ok()?;
    if live(&pool_entry).is_some() {
        return None;
    }
    let (early, handshake) = match quic.connecting(&tls, remote).ok()?.into_0rtt() {
        Ok((connection, accepted)) => {
            let connection = Arc::new(connection);
            (
                Some(Arc::clone(&connection)),
                Handshake::Early(connection, accepted),
            )
        }
        Err(connecting) => (None, Handshake::Full(connecting)),
    };
    Some((
        early,
        PendingConnection {
            pool_entry,
            handshake,
        },
    ))
}

impl PendingConnection {
    /// Waits for the QUIC handshake to finish, then opens the lane's regular stream for later
    /// calls.
    async fn open_lane(self, pool: Arc<Pool>, peer: NodeName, lane: Lane, deadline: Instant) {
        let Self {
            mut pool_entry,
            handshake,
        } = self;
        let limits = pool.shared().limits();
        let early = match &handshake {
            Handshake::Early(connection, _) => Some(Arc::clone(connection)),
            Handshake::Full(_) => None,
        };
        let established = timeout(limits.connect_timeout, async {
            match handshake {
                Handshake::Early(connection, accepted) => {
                    metrics::early_data(if accepted.await {
                        EarlyData::Accepted
                    } else {
                        EarlyData::Rejected
                    });
                    Some(connection)
                }
                Handshake::Full(connecting) => Some(Arc::new(connecting.await.ok()?)),
            }
        });
        let Ok(Some(established)) = established.await else {
            // This ends the wait for the early response, so that the caller can dial again.
            if let Some(connection) = early {
                connection.close(CLOSED, b"no answer");
            }
            return;
        };
        *pool_entry = Arc::downgrade(&established);
        drop(pool_entry);
        // The result is ignored here: the pool reports it to later callers. Waiting keeps the QUIC
        // connection alive until the lane's stream holds it.
        let _opened = pool.connection(&peer, lane, 0, deadline).await.is_ok();
        drop(established);
    }
}

/// Sends this node's identity and one request, and reads the response. Returns `None` if there was
/// no response or the peer asks for a normal call.
async fn send_request(
    shared: &Shared,
    connection: &Connection,
    peer: &NodeName,
    request: &RpcRequest,
    deadline: Instant,
) -> Option<CallResult> {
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
    // the current CAs and deny list.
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
