//! The server side of a connection: one task that reads its requests and responds to them.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, Lane, PeerIdentity, Reply, RpcHandler, RpcKind, RpcRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;
use tracing::instrument::Instrumented;

use super::in_flight::InFlight;
#[cfg(feature = "tls")]
use super::peer_trust::PeerTrust;
use super::replies::Replies;
use crate::driver::connection::CallResult;
use crate::driver::connection::compression::{Received, received_body};
use crate::driver::connection::handshake::Handshaken;
use crate::driver::connection::memory::{Memory, Reservation};
use crate::driver::connection::reader::{FrameReader, Liveness, MAX_CONSECUTIVE_FRAMES, ReadError};
use crate::driver::connection::writer::{Outgoing, write_loop};
use crate::driver::link::stream::ReadSide;
use crate::driver::metrics::{self, ConnectionGauge, Served, ServedCache};
use crate::driver::shared::{Phase, Shared};
use crate::error::FrameError;
use crate::failure::{FailedAnswer, encode_failure};
use crate::frame::{
    Assembler, Frame, FrameDecoder, FrameEncoder, FrameHeader, FrameType, lane_limit,
};
use crate::handshake::Established;

/// Why a connection is no longer served.
enum Ended {
    /// The connection was lost or closed, or the peer violated the protocol. Holds the metric label
    /// and the details.
    Closed(&'static str, String),
    /// The node is shutting down, and all requests in flight have finished.
    Drained,
}

/// Serves the requests of one connection.
pub(super) struct ServerConnection {
    pub(super) shared: Arc<Shared>,
    pub(super) handler: Arc<dyn RpcHandler>,
    pub(super) peer: PeerIdentity,
}

impl ServerConnection {
    /// Serves the connection until it ends. Returns when its handler futures are gone too.
    pub(super) async fn run(self, handshaken: Handshaken, _permit: OwnedSemaphorePermit) {
        let mut in_flight = InFlight::new(self.shared.limits().max_in_flight_requests);
        self.serve(handshaken, &mut in_flight).await;
        in_flight.abort_all();
        in_flight.wait_for_all().await;
    }

    async fn serve(&self, handshaken: Handshaken, in_flight: &mut InFlight) {
        let Handshaken {
            mut link,
            established,
            buffer,
            ..
        } = handshaken;
        let Established {
            lane,
            version,
            keys,
            abilities,
            ..
        } = established;
        if let Err(e) = link.unpark() {
            tracing::warn!(peer = %self.peer.name, "lost a connection: {e}");
            return;
        }
        #[cfg(feature = "tls")]
        let mut trust = PeerTrust::new(&self.shared, link.chain());
        let mut distrust_reason = || -> Option<String> {
            #[cfg(feature = "tls")]
            return trust.distrust_reason(&self.shared);
            #[cfg(not(feature = "tls"))]
            None
        };
        let limits = self.shared.limits();
        let carrier = link.carrier();
        let _gauge = ConnectionGauge::new(lane, "in", carrier);
        let (send, receive) = keys.map(|keys| keys.seals()).unzip();
        let (read, write) = link.split();
        let max = lane_limit(lane);
        let (queue, frames) = mpsc::channel(limits.send_queue_frames);
        let liveness = Liveness::new();
        let encoder = FrameEncoder::new(version, max, send);
        let writer = write_loop(write, encoder, frames, lane, &liveness, limits.write_stall);
        tokio::pin!(writer);
        let replies = Arc::new(Replies {
            queue,
            bytes: Arc::new(Semaphore::new(limits.send_queue_bytes)),
            max_payload: max,
            compress: self.shared.compresses(lane, abilities),
        });
        // The reader must live until the last response is sent. On QUIC, dropping it tells the peer
        // to stop sending, and the peer would close its connection before reading the responses.
        let mut reader = FrameReader::new(read, FrameDecoder::new(version, max, receive), buffer);
        let span = tracing::debug_span!(
            "conn", peer = %self.peer.name, lane = lane.name(), carrier, direction = "in"
        );
        let served = self.serve_requests(
            &mut reader,
            lane,
            &replies,
            &liveness,
            in_flight,
            &mut distrust_reason,
        );
        let served = served.instrument(span);
        let ended = tokio::select! {
            end = &mut writer => {
                Ended::Closed("io", end.map_or_else(|e| e.to_string(), |()| String::new()))
            }
            ended = served => ended,
            () = self.shared.reached(Phase::Closed) => Ended::Closed("shutdown", String::new()),
        };
        match ended {
            Ended::Closed(reason, details) => {
                metrics::disconnected("in", reason);
                tracing::debug!(peer = %self.peer.name, lane = lane.name(), reason, "closed: {details}");
            }
            Ended::Drained => {
                metrics::disconnected("in", "drained");
                // Dropping the last sender closes the queue. The writer then flushes and shuts the
                // stream down.
                drop(replies);
                tokio::select! {
                    _flushed = &mut writer => {}
                    () = self.shared.reached(Phase::Closed) => {}
                }
            }
        }
    }

    /// Reads and dispatches requests.
    async fn serve_requests(
        &self,
        reader: &mut FrameReader<ReadSide>,
        lane: Lane,
        replies: &Arc<Replies>,
        liveness: &Liveness,
        in_flight: &mut InFlight,
        distrust_reason: &mut (dyn FnMut() -> Option<String> + Send),
    ) -> Ended {
        let limits = self.shared.limits();
        let mut state = ConnectionState {
            lane,
            memory: Memory::of(&self.shared, lane),
            times: ServedCache::on(lane),
            now: Instant::now(),
            consecutive_frames: 0,
        };
        let mut bodies = Bodies::default();
        let mut ticker = self.shared.ticker(limits.ping_interval);
        let draining = self.shared.reached(Phase::Draining);
        tokio::pin!(draining);
        loop {
            // Buffered frames are processed without checking for other events, up to
            // `MAX_CONSECUTIVE_FRAMES`. Without that limit, a peer that keeps sending would delay a
            // shutdown indefinitely.
            let buffered = if state.consecutive_frames >= MAX_CONSECUTIVE_FRAMES {
                state.consecutive_frames = 0;
                yield_now().await;
                state.now = Instant::now();
                Ok(None)
            } else {
                reader.buffered()
            };
            state.consecutive_frames += 1;
            let frame = match buffered {
                Ok(Some(frame)) => Ok(frame),
                Err(e) => Err(ReadError::Frame(e)),
                Ok(None) => tokio::select! {
                    // Frames are polled last because one may always be ready. Also, no request may
                    // run after GOAWAY has told the peer that it will not.
                    biased;
                    () = &mut draining => {
                        // Requests that have started get their responses, and GOAWAY tells the
                        // caller that later ones did not run. A partly received request with a
                        // lower id than the last started one needs an explicit failure. The caller
                        // would otherwise conclude from the id that a response is coming.
                        // `Overloaded` is the failure that every build reads as "not executed".
                        for id in bodies.half_read().filter(|id| *id <= in_flight.last) {
                            replies.refuse_overloaded(id);
                        }
                        replies.go_away(in_flight.last);
                        in_flight.wait_for_all().await;
                        return Ended::Drained;
                    }
                    _ = ticker.tick() => {
                        // A live client pings at intervals shorter than `dead_after`.
                        if liveness.silent_for() > limits.dead_after {
                            return Ended::Closed("silent", "nothing received from the peer".to_owned());
                        }
                        if let Some(reason) = distrust_reason() {
                            tracing::warn!(peer = %self.peer.name, "closed a connection: {reason}");
                            return Ended::Closed("untrusted", reason);
                        }
                        // A peer that announces a large body and never sends it holds the reserved
                        // memory only until the request's deadline.
                        let now = Instant::now();
                        bodies.release(|header, (_, received)| {
                            let over = deadline_of(header, *received) <= now;
                            if over {
                                metrics::request_expired(RpcKind(header.kind));
                            }
                            over
                        });
                        self.shared.update_memory_gauge();
                        reader.shrink_if_idle();
                        continue;
                    }
                    frame = reader.next(Some(liveness)) => frame,
                },
            };
            let frame = match frame {
                Ok(frame) => frame,
                Err(ReadError::Closed) => return Ended::Closed("closed", String::new()),
                Err(ReadError::Io(e)) => return Ended::Closed("io", e.to_string()),
                Err(ReadError::Frame(e)) => return protocol_error(&e),
            };
            let received = reader.last_read();
            let request = match self.assemble(frame, received, replies, &mut bodies, in_flight) {
                Ok(Assembled::Nothing) => continue,
                Ok(Assembled::Announced(frame)) => {
                    let announced = announce(frame, received, replies, &state.memory, &mut bodies);
                    let announced = announced.await;
                    state.now = Instant::now();
                    liveness.received_at(state.now);
                    self.shared.update_memory_gauge();
                    match announced {
                        Ok(()) => continue,
                        Err(e) => return protocol_error(&e),
                    }
                }
                Ok(Assembled::Request(request)) => request,
                Err(ended) => return ended,
            };
            let alone = bodies.is_empty();
            state.now = state.now.max(received);
            let dispatched = self.dispatch(request, alone, replies, &mut state, in_flight);
            if let Err(e) = dispatched.await {
                return protocol_error(&e);
            }
            // Time in which this task did not read must not count as silence of the peer.
            liveness.received_at(state.now);
        }
    }

    /// Interprets a frame. A `Part` frame is appended to the large body that it continues.
    fn assemble(
        &self,
        frame: Frame,
        received: Instant,
        replies: &Replies,
        bodies: &mut Bodies,
        in_flight: &mut InFlight,
    ) -> Result<Assembled, Ended> {
        let foreign = || Ended::Closed("cluster", "it belongs to another cluster".to_owned());
        let correlation = frame.header.correlation;
        match frame.header.frame_type {
            FrameType::Request if self.is_foreign() => Err(foreign()),
            FrameType::Request if frame.header.in_parts => Ok(Assembled::Announced(frame)),
            FrameType::Request => Ok(Assembled::Request(Incoming {
                frame,
                reservation: None,
                received,
            })),
            FrameType::Part => match bodies.part(&frame) {
                Ok(None) => Ok(Assembled::Nothing),
                Ok(Some(_)) if self.is_foreign() => Err(foreign()),
                Ok(Some((frame, (reservation, received)))) => Ok(Assembled::Request(Incoming {
                    frame,
                    reservation: Some(reservation),
                    received,
                })),
                Err(e) => Err(protocol_error(&e)),
            },
            FrameType::Cancel => {
                bodies.forget(correlation);
                in_flight.cancel(correlation);
                metrics::request_cancelled();
                Ok(Assembled::Nothing)
            }
            FrameType::Ping => {
                replies.pong();
                Ok(Assembled::Nothing)
            }
            FrameType::Pong => Ok(Assembled::Nothing),
            other @ (FrameType::Handshake
            | FrameType::Response
            | FrameType::Failure
            | FrameType::GoAway) => Err(Ended::Closed(
                "protocol",
                format!("unexpected {other:?} frame"),
            )),
        }
    }

    /// Whether this node has joined another cluster than the peer's since the handshake.
    fn is_foreign(&self) -> bool {
        matches!(
            (self.shared.cluster(), self.peer.cluster),
            (Some(ours), Some(theirs)) if ours != theirs
        )
    }

    /// Runs a request. `alone` is true if the connection has no partly received body.
    async fn dispatch(
        &self,
        request: Incoming,
        alone: bool,
        replies: &Arc<Replies>,
        state: &mut ConnectionState,
        in_flight: &mut InFlight,
    ) -> Result<(), FrameError> {
        let Incoming {
            frame,
            reservation,
            received,
        } = request;
        let (lane, memory) = (state.lane, &state.memory);
        in_flight.last = in_flight.last.max(frame.header.correlation);
        let (frame, extra) = if frame.header.compressed {
            match Box::pin(received_body(frame, memory, lane_limit(lane))).await? {
                Received::Plain(frame, extra) => {
                    state.now = Instant::now();
                    (frame, extra)
                }
                Received::NoMemory(frame) => {
                    replies.refuse_overloaded(frame.header.correlation);
                    return Ok(());
                }
            }
        } else {
            (frame, None)
        };
        let kind = RpcKind(frame.header.kind);
        let correlation = frame.header.correlation;
        let deadline = deadline_of(&frame.header, received);
        let started = state.now;
        let left = deadline.saturating_duration_since(started);
        if left.is_zero() {
            metrics::request_expired(kind);
            return Ok(());
        }
        // A body that arrived in parts or compressed has already reserved its memory.
        let mut length = match (&reservation, &extra) {
            (None, None) => frame.meta.len() + frame.body.len(),
            _ => 0,
        };
        let mut ahead = None;
        if !alone {
            // Waiting for memory could deadlock: partly received bodies may hold it, and this task
            // reads no parts while it waits. So the request gets its memory now or is refused.
            ahead = memory.try_reserve(length);
            if ahead.is_none() {
                replies.refuse_overloaded(correlation);
                return Ok(());
            }
            length = 0;
        }
        let request = RpcRequest {
            kind,
            lane,
            meta: frame.meta,
            body: frame.body,
            deadline: left,
        };
        let times = state.times.of(kind);
        times.started(started.duration_since(received));
        let span = tracing::debug_span!(
            "rpc.server", peer = %self.peer.name, kind = kind.name(), lane = lane.name(), correlation
        );
        match span.in_scope(|| self.shared.handle(&*self.handler, &self.peer, request)) {
            Reply::Now(result) => {
                state.now = Instant::now();
                times.finished(state.now.duration_since(started));
                let result = result.map_err(|error| FailedAnswer::from_handler(&error));
                if replies.send(correlation, result, deadline).await {
                    state.now = Instant::now();
                }
            }
            Reply::Later(response) => {
                let times = Arc::clone(times);
                let permits = match try_permits(length, memory, in_flight) {
                    None => {
                        state.consecutive_frames = MAX_CONSECUTIVE_FRAMES;
                        let permits = self.permits(length, deadline, replies, memory, in_flight);
                        Box::pin(permits).await
                    }
                    available => available,
                };
                state.now = Instant::now();
                let Some(permits) = permits else {
                    metrics::request_expired(kind);
                    return Ok(());
                };
                let deferred = DeferredResponse {
                    replies: Arc::clone(replies),
                    times,
                    kind,
                    correlation,
                    started,
                    deadline,
                };
                let holds = (permits, reservation, extra, ahead);
                in_flight.start(correlation, async move {
                    deferred.respond(response.instrument(span)).await;
                    drop(holds);
                });
            }
        }
        Ok(())
    }

    /// Waits for a permit under `max_in_flight_requests` and for `length` bytes of memory. The
    /// connection is not read meanwhile, so flow control slows the peer down. Unsolicited pongs
    /// tell the peer that this node is alive.
    ///
    /// If a shutdown starts during the wait, this sends GOAWAY at once, with this request as the
    /// last. The wait might otherwise outlast the shutdown, and the peer would not learn which
    /// requests ran. The code that calls this must check for a shutdown before it runs another
    /// request.
    async fn permits(
        &self,
        length: usize,
        deadline: Instant,
        replies: &Replies,
        memory: &Memory,
        in_flight: &InFlight,
    ) -> Option<(OwnedSemaphorePermit, Option<Reservation>)> {
        let permits = async {
            let request = Arc::clone(&in_flight.requests).acquire_owned().await.ok()?;
            let reservation = match length {
                0 => None,
                _ => Some(memory.reserve(length).await?),
            };
            Some((request, reservation))
        };
        let go_away_on_shutdown = async {
            self.shared.reached(Phase::Draining).await;
            replies.go_away(in_flight.last);
            pending().await
        };
        let wait = async {
            tokio::select! {
                permits = permits => permits,
                never = go_away_on_shutdown => never,
            }
        };
        tokio::pin!(wait);
        loop {
            let step = self.shared.read_pause();
            if let Ok(permits) = timeout(step, &mut wait).await {
                return permits;
            }
            if Instant::now() >= deadline {
                return None;
            }
            replies.pong();
        }
    }
}

/// A request whose response is produced by a task.
struct DeferredResponse {
    replies: Arc<Replies>,
    times: Arc<Served>,
    kind: RpcKind,
    correlation: u32,
    started: Instant,
    deadline: Instant,
}

impl DeferredResponse {
    /// Runs the handler's future until it completes or the deadline passes, and sends the response.
    async fn respond(self, response: Instrumented<BoxFuture<'static, CallResult>>) {
        match timeout_at(self.deadline, response).await {
            Ok(result) => {
                self.times.finished(self.started.elapsed());
                let result = result.map_err(|error| FailedAnswer::from_future(&error));
                let replies = &self.replies;
                replies.send(self.correlation, result, self.deadline).await;
            }
            Err(_) => metrics::request_expired(self.kind),
        }
    }
}

impl Drop for DeferredResponse {
    /// Reports a panic of the handler to the caller, so that the caller does not wait for its
    /// deadline.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let failed = FailedAnswer::Failed("the handler panicked".to_owned());
            if let Ok(meta) = encode_failure(&failed) {
                let mut frame = Outgoing::bare(FrameType::Failure, self.correlation);
                frame.meta = meta;
                let _sent = self.replies.queue.try_send(frame).is_ok();
            }
        }
    }
}

/// Takes a permit under `max_in_flight_requests` and `length` bytes of memory, if both are
/// available now.
fn try_permits(
    length: usize,
    memory: &Memory,
    in_flight: &InFlight,
) -> Option<(OwnedSemaphorePermit, Option<Reservation>)> {
    let request = Arc::clone(&in_flight.requests).try_acquire_owned().ok()?;
    let reservation = match length {
        0 => None,
        _ => Some(memory.try_reserve(length)?),
    };
    Some((request, reservation))
}

/// The caller's deadline for a request that started to arrive at `received`.
fn deadline_of(header: &FrameHeader, received: Instant) -> Instant {
    received + Duration::from_millis(u64::from(header.budget_ms))
}

fn protocol_error(error: &FrameError) -> Ended {
    metrics::frame_rejected(error.name());
    Ended::Closed("protocol", error.to_string())
}

/// State that the requests of one connection share.
struct ConnectionState {
    lane: Lane,
    memory: Memory,
    times: ServedCache,
    /// Cached current time: the later of when the current request's last bytes arrived and when the
    /// previous request was dispatched. With it, a request costs one clock read.
    now: Instant,
    /// Frames processed since this task last yielded. A request that had to wait forces a yield.
    consecutive_frames: usize,
}

/// A completely received request.
struct Incoming {
    frame: Frame,
    /// The memory reserved for a body that arrived in parts.
    reservation: Option<Reservation>,
    /// When the request started to arrive. The timeout in its header runs from then.
    received: Instant,
}

/// Partly received large bodies, each with its reserved memory and the arrival time of its first
/// frame.
type Bodies = Assembler<(Reservation, Instant)>;

/// The result of interpreting a frame on the server side.
enum Assembled {
    /// The frame needs no further action.
    Nothing,
    /// A request whose body follows in parts.
    Announced(Frame),
    /// A complete request.
    Request(Incoming),
}

/// Reserves memory for a request body that will follow in `Part` frames. If none is available,
/// refuses the request and discards those frames.
async fn announce(
    frame: Frame,
    received: Instant,
    replies: &Replies,
    memory: &Memory,
    bodies: &mut Bodies,
) -> Result<(), FrameError> {
    let length = usize::try_from(frame.header.body_len).unwrap_or(usize::MAX);
    let reservation = memory.for_body(length, bodies.is_empty()).await;
    if reservation.is_none() {
        replies.refuse_overloaded(frame.header.correlation);
    }
    bodies.begin(
        frame,
        reservation.map(|reservation| (reservation, received)),
    )
}
