//! One client connection. Requests are started in order, and responses are written in order.
//!
//! The reader decodes frames and starts handlers. The writer awaits their responses one at a time.
//! The queue between them is bounded by the connection's limit of requests in flight. As in Kafka,
//! a slow response (a long poll, `acks=all`) delays the responses after it. It does not delay later
//! appends, which are queued when their request starts.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use rivven_auth::Principal;
use rivven_coordinator::reports::{ClientEvent, Service};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};

use super::close::Close;
use super::frame_reader::{FrameReader, RequestFrame};
use super::login::{LoggedIn, Stream, log_in};
use super::output::{MAX_BUFFERED_BYTES, Output, WriteHalf};
use super::sasl::Sasl;
use crate::access::AccessControl;
use crate::broker::Broker;
use crate::config::KafkaConfig;
use crate::handlers::throttle::{Gate, Meter};
use crate::handlers::{self, Context, Outcome, Pending};
use crate::identity::Identity;
use crate::listener::Listener;
use crate::metrics::{self, Requests};
use crate::protocol::api::{ApiKey, Call, FixedHeader};
use crate::protocol::frame::Frame;
use crate::resources::admission::{Admission, LogGate, Ticket};
use crate::resources::client::Client;
use crate::resources::logins::Place;
use crate::resources::memory::{Grant, ITEM_BYTES, Progress};

/// A request takes one extra in-flight permit per this many bytes, so that one connection cannot
/// exhaust the shared memory budget by pipelining large requests.
const BYTES_PER_PERMIT: usize = 128 * 1024;

/// The state shared by all connections of a listener.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) broker: Arc<dyn Broker>,
    pub(super) config: Arc<KafkaConfig>,
    pub(super) admission: Arc<Admission>,
    pub(super) access: AccessControl,
    pub(super) listener: Arc<Listener>,
    /// Limits the warnings about closed connections. Those that never authenticated have their own
    /// limit, so that they cannot hide the warnings about the others.
    pub(super) gate: Arc<LogGate>,
    pub(super) login_gate: Arc<LogGate>,
}

impl Shared {
    /// Counts and reports a connection that was refused or closed.
    pub(super) fn rejected(&self, reason: &'static str, detail: &dyn std::fmt::Display) {
        metrics::rejected(reason);
        let observer = &self.admission.observer;
        observer.closed(self.listener.name(), reason, detail);
    }

    fn context(&self, principal: Principal, host: IpAddr) -> Context {
        let identity = Identity::new(principal, host, Arc::clone(&self.listener.name));
        Context {
            client: Client::with_identity(&self.admission, identity),
            broker: Arc::clone(&self.broker),
            config: Arc::clone(&self.config),
            admission: Arc::clone(&self.admission),
            access: self.access.clone(),
        }
    }
}

/// What a new connection counts against.
pub(super) enum Entry {
    /// The connection limits. Its listener has neither TLS nor SASL.
    Admitted(Ticket),
    /// The limits on connections that have not authenticated.
    Pending(Place),
}

/// A request in flight, with the memory and the permit that it holds until its response is sent.
struct Started {
    api: ApiKey,
    at: Instant,
    reply: Pending,
    _memory: Grant,
    _permit: OwnedSemaphorePermit,
}

/// Waits until the server is shut down or dropped.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        tracing::trace!("the Kafka server was dropped");
    }
}

/// Serves one connection until it closes. It first waits for the `delay` that a quota asks for.
pub(super) async fn serve(
    shared: Shared,
    (stream, peer): (TcpStream, SocketAddr),
    (entry, delay): (Entry, Duration),
    mut stop: watch::Receiver<bool>,
) {
    if !delay.is_zero() {
        metrics::THROTTLED_CONNECTIONS.get().increment(1);
        tokio::time::sleep(delay).await;
    }
    // Without `TCP_NODELAY`, a small response may wait 40 ms for the client's delayed ACK.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%peer, %error, "cannot set TCP_NODELAY");
    }
    let (host, listener) = (peer.ip(), &shared.listener);
    let context = shared.context(Principal::anonymous(), host);
    // The futures are boxed, so that a connection holds the memory of only its current phase.
    let (close, gate) = match entry {
        Entry::Admitted(_ticket) => {
            let close = Box::pin(run(&context, plain_halves(stream), None, stop)).await;
            (close.explained(listener), &shared.gate)
        }
        Entry::Pending(place) => {
            let login = tokio::select! {
                login = Box::pin(log_in(&context, listener, stream, place)) => login,
                () = stopped(&mut stop) => Err(Close::Shutdown),
            };
            drop(context);
            match login {
                Ok(login) => (
                    run_logged_in(&shared, host, login, stop).await,
                    &shared.gate,
                ),
                Err(close) => (close, &shared.login_gate),
            }
        }
    };
    let listener = listener.name();
    if matches!(close, Close::LoginFailed) {
        let observer = &shared.admission.observer;
        observer.closed(listener, "login_failed", &close);
    }
    match close.rejection() {
        Some(reason) => {
            shared.rejected(reason, &close);
            if let Some(suppressed) = gate.pass() {
                tracing::warn!(%peer, listener, %close, suppressed, "closed a Kafka connection");
            }
        }
        None => tracing::debug!(%peer, listener, %close, "a Kafka connection ended"),
    }
}

/// Serves a connection that has authenticated. Deleting its user or revoking its certificate ends
/// it at once, without the responses to the requests in flight.
async fn run_logged_in(
    shared: &Shared,
    host: IpAddr,
    login: LoggedIn,
    stop: watch::Receiver<bool>,
) -> Close {
    let (observer, listener) = (&shared.admission.observer, shared.listener.name());
    let principal = login.principal.as_str();
    observer.tell(ClientEvent::Connected {
        listener,
        principal,
    });
    let _ticket = match shared.admission.admit(host) {
        Ok(ticket) => ticket,
        Err(refused) => return Close::Refused(refused),
    };
    let (context, sasl) = (shared.context(login.principal, host), login.sasl);
    let user = sasl.as_ref().and_then(|sasl| sasl.stored_user().cloned());
    let revocation = match (&login.stream, shared.listener.tls()) {
        (Stream::Tls(stream), Some(tls)) => tls.revocation(stream.get_ref().1.peer_certificates()),
        _ => None,
    };
    let halves = match login.stream {
        Stream::Plain(stream) => plain_halves(stream),
        // These halves lock the stream only while one of them is polled.
        Stream::Tls(stream) => halves(tokio::io::split(stream)),
    };
    let served = Box::pin(run(&context, halves, sasl, stop));
    let served = async {
        let Some(revocation) = revocation else {
            return served.await;
        };
        tokio::select! {
            biased;
            () = revocation => Close::CertificateRevoked(context.client.identity().principal().clone()),
            close = served => close,
        }
    };
    let Some(user) = user else {
        return served.await;
    };
    let mut session = shared.admission.sessions.open(user, &*shared.broker);
    tokio::select! {
        biased;
        () = session.revoked() => Close::UserDeleted,
        close = served => close,
    }
}

// The halves of a connection are trait objects, so that the code below is compiled once and not
// for each kind of stream. That costs one indirect call per system call.
type ReadHalf = Box<dyn AsyncRead + Send + Unpin>;

fn plain_halves(stream: TcpStream) -> (ReadHalf, WriteHalf) {
    let (input, output) = stream.into_split();
    (Box::new(input), WriteHalf::Plain(output))
}

pub(crate) fn halves(
    (input, output): (
        impl AsyncRead + Send + Unpin + 'static,
        impl AsyncWrite + Send + Unpin + 'static,
    ),
) -> (ReadHalf, WriteHalf) {
    (Box::new(input), WriteHalf::Other(Box::new(output)))
}

pub(crate) async fn run(
    context: &Context,
    (mut input, output): (ReadHalf, WriteHalf),
    sasl: Option<Box<Sasl>>,
    stop: watch::Receiver<bool>,
) -> Close {
    let config = &context.config;
    let (queue, started) = mpsc::channel(config.max_in_flight);
    let mut writer = pin!(write(context, output, started));
    let close = {
        let reader = pin!(read(context, &mut input, sasl, queue, stop));
        tokio::select! {
            close = reader => close,
            close = &mut writer => return close,
        }
    };
    if close.drains() && timeout(config.shutdown_grace, writer).await.is_err() {
        tracing::debug!("abandoned the requests in flight");
    }
    if matches!(close, Close::Overloaded | Close::WakeUp) {
        // Closing with unread requests resets the connection. The client could then miss its last
        // acknowledgements, and would store those batches twice.
        let mut nowhere = tokio::io::sink();
        let discard = Box::pin(tokio::io::copy(&mut input, &mut nowhere));
        let _closed_or_late = timeout(config.shutdown_grace, discard).await;
    }
    close
}

/// Reads and starts requests until the connection has to close.
async fn read(
    context: &Context,
    input: &mut ReadHalf,
    mut sasl: Option<Box<Sasl>>,
    queue: mpsc::Sender<Started>,
    mut stop: watch::Receiver<bool>,
) -> Close {
    let config = &context.config;
    let permits = Arc::new(Semaphore::new(config.max_in_flight));
    let mut frames = FrameReader::new(
        input,
        Arc::clone(config),
        Arc::clone(&context.client.requests),
    )
    .with_context(context.clone());
    let mut throttle = Gate::new(context);
    let mut stopped = pin!(stopped(&mut stop));
    let mut redirected = pin!(context.client.redirected());
    let mut restarted = pin!(context.client.restarted());
    let mut woken = pin!(context.client.woken());
    loop {
        let next = async {
            // Each request in flight holds at least one permit. The socket is not read while all
            // permits are taken, which applies backpressure.
            let was_full = permits.available_permits() == 0;
            let permit = Arc::clone(&permits).acquire_owned().await;
            let mut permit = permit.map_err(|_| Close::Shutdown)?;
            let busy = || permits.available_permits() + 1 < config.max_in_flight;
            // A throttle time may start while the socket is idle. The request waits for it unread,
            // so that it holds no memory.
            frames.first_byte(busy).await?;
            context.client.order.request_arrives(was_full || busy());
            throttle.pass(context).await;
            let frame = frames.next(busy).await?;
            let more = (frame.memory.bytes() / BYTES_PER_PERMIT).min(config.max_in_flight - 1);
            if let Ok(more @ 1..) = u32::try_from(more) {
                let more = Arc::clone(&permits).acquire_many_owned(more).await;
                permit.merge(more.map_err(|_| Close::Shutdown)?);
            }
            start(context, sasl.as_deref_mut(), frame, permit).await
        };
        let started = tokio::select! {
            biased;
            () = &mut stopped => return Close::Shutdown,
            () = &mut redirected => return Close::Isolated,
            () = &mut restarted => return Close::Overloaded,
            () = &mut woken => return Close::WakeUp,
            next = next => next,
        };
        match started {
            Ok(started) => {
                // The queue has space, because every item holds a permit. An error means that the
                // writer has ended.
                if queue.send(started).await.is_err() {
                    return Close::Drained;
                }
            }
            Err(close) => return close,
        }
    }
}

async fn start(
    context: &Context,
    sasl: Option<&mut Sasl>,
    frame: RequestFrame,
    permit: OwnedSemaphorePermit,
) -> Result<Started, Close> {
    let at = Instant::now();
    let mut memory = frame.memory;
    let (api, reply) = match frame.large {
        Some((call, request)) => {
            sasl.map_or(Ok(()), |sasl| sasl.permit(call.api))?;
            let meter = Meter::of(context, call, Some(&request.client_id));
            let queued = pin!(handlers::produce::queue(context, call, request));
            let reply = Meter::timed(meter.as_ref(), queued).await;
            (call.api, Meter::finish(meter, reply))
        }
        None => dispatch(context, sasl, frame.bytes, Some(&mut memory)).await?,
    };
    Ok(Started {
        api,
        at,
        reply,
        _memory: memory,
        _permit: permit,
    })
}

/// Decodes a request and starts its handler, if the connection's SASL state allows the request.
/// `memory` is charged for the decoded items.
pub(super) async fn dispatch(
    context: &Context,
    sasl: Option<&mut Sasl>,
    mut rest: Bytes,
    memory: Option<&mut Grant>,
) -> Result<(ApiKey, Pending), Close> {
    let header = FixedHeader::split_from(&mut rest).map_err(|error| Close::Malformed {
        api: "unknown",
        error,
    })?;
    let FixedHeader {
        key,
        version,
        correlation,
    } = header;
    let unsupported = Close::Unsupported { key, version };
    let api = ApiKey::from_key(key).ok_or(unsupported)?;
    if let Some(sasl) = &sasl {
        sasl.permit(api)?;
    }
    if !api.versions().contains(&version) {
        if api != ApiKey::ApiVersions {
            return Err(Close::Unsupported { key, version });
        }
        let reply = async move { handlers::unsupported_version(correlation) };
        return Ok((api, Box::pin(reply)));
    }
    let call = Call {
        api,
        version,
        correlation,
    };
    if matches!(
        api,
        ApiKey::Fetch | ApiKey::ListOffsets | ApiKey::ShareFetch
    ) {
        context.client.note_consumer();
    }
    let malformed = Close::malformed(api);
    let mut reader = call.open(rest).map_err(malformed)?;
    if let Some(sasl) = sasl.filter(|_| Sasl::handles(api)) {
        let reply = Box::pin(sasl.request(call, &mut reader)).await?;
        return Ok((api, Box::pin(std::future::ready(Ok(reply)))));
    }
    reader.allow_items(context.config.max_items());
    let meter = Meter::of(context, call, reader.client_id());
    let reply = Meter::timed(
        meter.as_ref(),
        pin!(handlers::start(context, call, &mut reader)),
    )
    .await;
    if let Some(memory) = memory {
        memory.add(reader.items_read() * ITEM_BYTES);
    }
    Ok((api, Meter::finish(meter, reply.map_err(malformed)?)))
}

/// Awaits and writes the responses in order, until the queue closes or a write fails. Small
/// responses that are ready at the same time are written together, so a pipeline of small requests
/// needs few system calls.
async fn write(context: &Context, output: WriteHalf, mut queue: mpsc::Receiver<Started>) -> Close {
    let mut output = Output::new(output, &context.client, context.config.write_timeout);
    let mut requests = Requests::default();
    loop {
        let next = if let Ok(started) = queue.try_recv() {
            Some(started)
        } else {
            if let Err(close) = output.flush().await {
                return close;
            }
            queue.recv().await
        };
        let Some(started) = next else {
            break;
        };
        if let Err(close) = reply(context, started, &mut output, &mut requests).await {
            return close;
        }
    }
    output.shut_down().await
}

/// Awaits one response and sends it.
async fn reply(
    context: &Context,
    mut started: Started,
    output: &mut Output<'_>,
    requests: &mut Requests,
) -> Result<(), Close> {
    let api = started.api;
    let client = &context.client;
    // A response is charged in the same poll in which its handler gives up its reservation.
    let mut charged = pin!(async {
        let reply = (&mut started.reply).await;
        let frame = reply.as_ref().ok().and_then(|reply| reply.frame.as_ref());
        let bytes = frame.map_or(0, Frame::total_bytes);
        let memory = (bytes > MAX_BUFFERED_BYTES).then(|| client.responses.charge(bytes));
        (reply, memory)
    });
    let ready = tokio::select! {
        biased;
        reply = &mut charged => Some(reply),
        () = std::future::ready(()) => None,
    };
    let (reply, _memory) = if let Some(reply) = ready {
        reply
    } else {
        // Close the connection if other connections need the memory that its waiting requests hold.
        // That applies to a long poll or a join, which waits at its client's request, but never to
        // a produce, which waits for the cluster.
        let progress = Progress::new();
        let wait = async {
            tokio::select! {
                biased;
                reply = charged => Ok(reply),
                () = progress.evicted(|| client.requests.blocks_others()), if api != ApiKey::Produce => {
                    Err(Close::Evicted)
                }
            }
        };
        // The handler goes on while a slow client delays the flush. It may be first in line for
        // memory, and would hold up all others.
        tokio::try_join!(biased; output.flush(), wait)?.1
    };
    let outcome = reply
        .as_ref()
        .map_or("failed", |reply| reply.outcome.name());
    requests.done(api, outcome, started.at.elapsed());
    let reply = match reply {
        Ok(reply) => reply,
        Err(error) => {
            output.flush().await?;
            let api = api.name();
            return Err(Close::Encode { api, error });
        }
    };
    report(context, api, &reply.outcome);
    if let Some(frame) = reply.frame {
        output.send(frame).await?;
    }
    if reply.close {
        output.flush().await?;
        return Err(Close::Unacknowledged);
    }
    Ok(())
}

/// Tells the observer of a refused request. Every response passes here.
fn report(context: &Context, api: ApiKey, outcome: &Outcome) {
    let Outcome::Refused(cause) = outcome else {
        return;
    };
    let error = ResponseError::try_from_code(cause.code);
    let error = error.map_or_else(|| format!("error {}", cause.code), |e| e.to_string());
    context.admission.observer.tell(ClientEvent::Refused {
        blame: cause.blame,
        what: &format!("{} requests are refused with {error}", api.name()),
        principal: context.client.identity().principal().as_str(),
        service: match api {
            ApiKey::Produce => Service::Write,
            _ => Service::Other,
        },
        subject: &cause.subject,
        detail: &cause.detail,
        pause: Duration::ZERO,
    });
}
