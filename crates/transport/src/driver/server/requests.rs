//! The server side of a connection: one task that reads its requests and responds to them.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, Lane, PeerIdentity, Reply, RpcHandler, RpcKind, RpcRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};
use tracing::Instrument as _;
use tracing::instrument::Instrumented;

use super::in_flight::Flight;
#[cfg(feature = "tls")]
use super::peer_trust::Judge;
use super::replies::Replies;
use crate::driver::connection::Answer;
use crate::driver::connection::compression::{Received, received_body};
use crate::driver::connection::handshake::Shaken;
use crate::driver::connection::memory::{Held, Memory};
use crate::driver::connection::reader::{FRAMES_IN_A_ROW, FrameReader, Pulse, ReadError};
use crate::driver::connection::writer::{Outgoing, write_loop};
use crate::driver::link::stream::ReadSide;
use crate::driver::metrics::{self, ConnectionGauge, Served, ServedHere};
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
pub(super) struct Serve {
    pub(super) shared: Arc<Shared>,
    pub(super) handler: Arc<dyn RpcHandler>,
    pub(super) peer: PeerIdentity,
}

impl Serve {
    pub(super) async fn run(
        self,
        shaken: Shaken,
        _permit: OwnedSemaphorePermit,
        _alive: mpsc::Sender<()>,
    ) {
        let Shaken {
            mut link,
            established,
            buffer,
            ..
        } = shaken;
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
        let mut judge = Judge::new(&self.shared, link.chain());
        let mut objection = || -> Option<String> {
            #[cfg(feature = "tls")]
            return judge.objection(&self.shared);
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
        let pulse = Pulse::new();
        let encoder = FrameEncoder::new(version, max, send);
        let writer = write_loop(write, encoder, frames, lane, &pulse, limits.write_stall);
        tokio::pin!(writer);
        let answers = Arc::new(Replies {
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
        let served = self.serve_requests(&mut reader, lane, &answers, &pulse, &mut objection);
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
                drop(answers);
                tokio::select! {
                    _flushed = &mut writer => {}
                    () = self.shared.reached(Phase::Closed) => {}
                }
            }
        }
    }

    /// Reads and dispatches requests. Dropping this future aborts all handler futures of the
    /// connection.
    async fn serve_requests(
        &self,
        reader: &mut FrameReader<ReadSide>,
        lane: Lane,
        answers: &Arc<Replies>,
        pulse: &Pulse,
        objection: &mut (dyn FnMut() -> Option<String> + Send),
    ) -> Ended {
        let limits = self.shared.limits();
        let mut flight = Flight::new(limits.max_in_flight_requests);
        let mut here = Here {
            lane,
            memory: Memory::of(&self.shared, lane),
            times: ServedHere::on(lane),
            now: Instant::now(),
            in_a_row: 0,
        };
        let mut bodies = Bodies::default();
        let mut ticker = interval(limits.ping_interval);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let draining = self.shared.reached(Phase::Draining);
        tokio::pin!(draining);
        loop {
            // Buffered frames are processed without checking for other events, up to
            // `FRAMES_IN_A_ROW`. Without that limit, a peer that keeps sending would delay a
            // shutdown indefinitely.
            let come = if here.in_a_row >= FRAMES_IN_A_ROW {
                here.in_a_row = 0;
                yield_now().await;
                here.now = Instant::now();
                Ok(None)
            } else {
                reader.buffered()
            };
            here.in_a_row += 1;
            let frame = match come {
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
                        for id in bodies.half_read().filter(|id| *id <= flight.last) {
                            answers.refuse(id, &FailedAnswer::Shutdown);
                        }
                        answers.go_away(flight.last);
                        flight.land().await;
                        return Ended::Drained;
                    }
                    _ = ticker.tick() => {
                        // The caller pings more often than `dead_after`.
                        if pulse.silent_for() > limits.dead_after {
                            return Ended::Closed("silent", "no sign of life".to_owned());
                        }
                        if let Some(objection) = objection() {
                            tracing::warn!(peer = %self.peer.name, "closed a connection: {objection}");
                            return Ended::Closed("untrusted", objection);
                        }
                        // A peer that announces a body and sends no parts holds the memory only
                        // until the request's deadline.
                        let now = Instant::now();
                        bodies.release(|header, (_, received)| {
                            let over = deadline_of(header, *received) <= now;
                            if over {
                                metrics::request_expired(RpcKind(header.kind));
                            }
                            over
                        });
                        self.shared.note_memory();
                        reader.rest();
                        continue;
                    }
                    frame = reader.next(Some(pulse)) => frame,
                },
            };
            let frame = match frame {
                Ok(frame) => frame,
                Err(ReadError::Closed) => return Ended::Closed("closed", String::new()),
                Err(ReadError::Io(e)) => return Ended::Closed("io", e.to_string()),
                Err(ReadError::Frame(e)) => return broken(&e),
            };
            let received = reader.last_read();
            let request = match self.assemble(frame, received, answers, &mut bodies, &mut flight) {
                Ok(Heard::Nothing) => continue,
                Ok(Heard::Announced(frame)) => {
                    let announced = announce(frame, received, answers, &here.memory, &mut bodies);
                    let announced = announced.await;
                    here.now = Instant::now();
                    pulse.heard_at(here.now);
                    self.shared.note_memory();
                    match announced {
                        Ok(()) => continue,
                        Err(e) => return broken(&e),
                    }
                }
                Ok(Heard::Request(request)) => request,
                Err(ended) => return ended,
            };
            let alone = bodies.is_empty();
            here.now = here.now.max(received);
            let dispatched = self.dispatch(request, alone, answers, &mut here, &mut flight);
            if let Err(e) = dispatched.await {
                return broken(&e);
            }
            // Time in which this task did not read must not count as silence of the peer.
            pulse.heard_at(here.now);
        }
    }

    /// Interprets a frame. A part is appended to its body.
    fn assemble(
        &self,
        frame: Frame,
        received: Instant,
        answers: &Replies,
        bodies: &mut Bodies,
        flight: &mut Flight,
    ) -> Result<Heard, Ended> {
        let foreign = || Ended::Closed("cluster", "it belongs to another cluster".to_owned());
        let correlation = frame.header.correlation;
        match frame.header.frame_type {
            FrameType::Request if self.is_foreign() => Err(foreign()),
            FrameType::Request if frame.header.in_parts => Ok(Heard::Announced(frame)),
            FrameType::Request => Ok(Heard::Request(Incoming {
                frame,
                held: None,
                received,
            })),
            FrameType::Part => match bodies.part(&frame) {
                Ok(None) => Ok(Heard::Nothing),
                Ok(Some(_)) if self.is_foreign() => Err(foreign()),
                Ok(Some((frame, (held, received)))) => Ok(Heard::Request(Incoming {
                    frame,
                    held: Some(held),
                    received,
                })),
                Err(e) => Err(broken(&e)),
            },
            FrameType::Cancel => {
                bodies.forget(correlation);
                flight.cancel(correlation);
                metrics::request_cancelled();
                Ok(Heard::Nothing)
            }
            FrameType::Ping => {
                answers.pong();
                Ok(Heard::Nothing)
            }
            FrameType::Pong => Ok(Heard::Nothing),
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
        answers: &Arc<Replies>,
        here: &mut Here,
        flight: &mut Flight,
    ) -> Result<(), FrameError> {
        let Incoming {
            frame,
            held,
            received,
        } = request;
        let (lane, memory) = (here.lane, &here.memory);
        flight.last = flight.last.max(frame.header.correlation);
        let (frame, more) = if frame.header.compressed {
            match Box::pin(received_body(frame, memory, lane_limit(lane))).await? {
                Received::Plain(frame, more) => {
                    here.now = Instant::now();
                    (frame, more)
                }
                Received::NoMemory(frame) => {
                    answers.refuse_overloaded(frame.header.correlation);
                    return Ok(());
                }
            }
        } else {
            (frame, None)
        };
        let kind = RpcKind(frame.header.kind);
        let correlation = frame.header.correlation;
        let deadline = deadline_of(&frame.header, received);
        let began = here.now;
        let left = deadline.saturating_duration_since(began);
        if left.is_zero() {
            metrics::request_expired(kind);
            return Ok(());
        }
        // A body that arrived in parts or compressed has already reserved its memory.
        let mut length = match (&held, &more) {
            (None, None) => frame.meta.len() + frame.body.len(),
            _ => 0,
        };
        let mut ahead = None;
        if !alone {
            // Waiting for memory could deadlock: partly received bodies may hold it, and this task
            // reads no parts while it waits. So the request gets its memory now or is refused.
            ahead = memory.try_hold(length);
            if ahead.is_none() {
                answers.refuse_overloaded(correlation);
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
        let times = here.times.of(kind);
        times.begun(began.duration_since(received));
        let span = tracing::debug_span!(
            "rpc.server", peer = %self.peer.name, kind = kind.name(), lane = lane.name(), correlation
        );
        match span.in_scope(|| self.shared.handle(&*self.handler, &self.peer, request)) {
            Reply::Now(result) => {
                here.now = Instant::now();
                times.answered(here.now.duration_since(began));
                if answers.send(correlation, result, deadline).await {
                    here.now = Instant::now();
                }
            }
            Reply::Later(answer) => {
                let times = Arc::clone(times);
                let permits = match room(length, memory, flight) {
                    None => {
                        here.in_a_row = FRAMES_IN_A_ROW;
                        let permits = self.permits(length, deadline, answers, memory, flight);
                        Box::pin(permits).await
                    }
                    there => there,
                };
                here.now = Instant::now();
                let Some(permits) = permits else {
                    metrics::request_expired(kind);
                    return Ok(());
                };
                let later = Later {
                    answers: Arc::clone(answers),
                    times,
                    kind,
                    correlation,
                    began,
                    deadline,
                };
                let holds = (permits, held, more, ahead);
                flight.start(correlation, async move {
                    later.answer(answer.instrument(span)).await;
                    drop(holds);
                });
            }
        }
        Ok(())
    }

    /// Waits for a request permit and for memory. The connection is not read meanwhile, so flow
    /// control slows the peer down. Pongs tell the peer that this node is alive.
    ///
    /// If a shutdown starts during the wait, this sends GOAWAY at once, with this request as the
    /// last. The permits might arrive too late for that, and the peer would not learn which
    /// requests ran. The caller must check for a shutdown before it runs another request.
    async fn permits(
        &self,
        length: usize,
        deadline: Instant,
        answers: &Replies,
        memory: &Memory,
        flight: &Flight,
    ) -> Option<(OwnedSemaphorePermit, Option<Held>)> {
        let room = async {
            let request = Arc::clone(&flight.requests).acquire_owned().await.ok()?;
            let held = match length {
                0 => None,
                _ => Some(memory.hold(length).await?),
            };
            Some((request, held))
        };
        let told = async {
            self.shared.reached(Phase::Draining).await;
            answers.go_away(flight.last);
            pending().await
        };
        let wait = async {
            tokio::select! {
                room = room => room,
                never = told => never,
            }
        };
        tokio::pin!(wait);
        loop {
            let step = self.shared.limits().ping_interval;
            if let Ok(permits) = timeout(step, &mut wait).await {
                return permits;
            }
            if Instant::now() >= deadline {
                return None;
            }
            answers.pong();
        }
    }
}

/// A request whose response is produced by a task.
struct Later {
    answers: Arc<Replies>,
    times: Arc<Served>,
    kind: RpcKind,
    correlation: u32,
    began: Instant,
    deadline: Instant,
}

impl Later {
    /// Runs the handler's future until it completes or the deadline passes, and sends the response.
    async fn answer(self, answer: Instrumented<BoxFuture<'static, Answer>>) {
        match timeout_at(self.deadline, answer).await {
            Ok(result) => {
                self.times.answered(self.began.elapsed());
                let answers = &self.answers;
                answers.send(self.correlation, result, self.deadline).await;
            }
            Err(_) => metrics::request_expired(self.kind),
        }
    }
}

impl Drop for Later {
    /// Reports a panic of the handler to the caller, so that the caller does not wait for its
    /// deadline.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let failed = FailedAnswer::Failed("the handler panicked".to_owned());
            if let Ok(meta) = encode_failure(&failed) {
                let mut frame = Outgoing::bare(FrameType::Failure, self.correlation);
                frame.meta = meta;
                let _sent = self.answers.queue.try_send(frame).is_ok();
            }
        }
    }
}

/// Takes a request permit and memory if both are available now.
fn room(
    length: usize,
    memory: &Memory,
    flight: &Flight,
) -> Option<(OwnedSemaphorePermit, Option<Held>)> {
    let request = Arc::clone(&flight.requests).try_acquire_owned().ok()?;
    let held = match length {
        0 => None,
        _ => Some(memory.try_hold(length)?),
    };
    Some((request, held))
}

/// The caller's deadline for a request that started to arrive at `received`.
fn deadline_of(header: &FrameHeader, received: Instant) -> Instant {
    received + Duration::from_millis(u64::from(header.budget_ms))
}

fn broken(error: &FrameError) -> Ended {
    metrics::frame_rejected(error.name());
    Ended::Closed("protocol", error.to_string())
}

/// State that the requests of one connection share.
struct Here {
    lane: Lane,
    memory: Memory,
    times: ServedHere,
    /// Cached current time: the later of when the current request's last bytes arrived and when the
    /// previous request was dispatched. With it, a request costs one clock read.
    now: Instant,
    /// Frames processed since this task last yielded. A request that had to wait forces a yield.
    in_a_row: usize,
}

/// A completely received request.
struct Incoming {
    frame: Frame,
    /// The memory reserved for a body that arrived in parts.
    held: Option<Held>,
    /// When the request started to arrive. Its time budget runs from then.
    received: Instant,
}

/// Partly received bodies, each with its reserved memory and the time of its announcement.
type Bodies = Assembler<(Held, Instant)>;

/// The result of interpreting a frame on the server side.
enum Heard {
    /// The frame needs no further action.
    Nothing,
    /// A request whose body follows in parts.
    Announced(Frame),
    /// A complete request.
    Request(Incoming),
}

/// Reserves memory for an announced body. If none is available, refuses the request and discards
/// its parts.
async fn announce(
    frame: Frame,
    received: Instant,
    answers: &Replies,
    memory: &Memory,
    bodies: &mut Bodies,
) -> Result<(), FrameError> {
    let length = usize::try_from(frame.header.body_len).unwrap_or(usize::MAX);
    let held = memory.for_body(length, bodies.is_empty()).await;
    if held.is_none() {
        answers.refuse_overloaded(frame.header.correlation);
    }
    bodies.begin(frame, held.map(|held| (held, received)))
}
