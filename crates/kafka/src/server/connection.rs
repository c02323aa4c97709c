//! One client connection. Requests are started in order, and responses are written in order.
//!
//! The reader decodes frames and starts handlers. The writer awaits their responses one at a time.
//! The queue between them is bounded by the connection's limit of requests in flight. As in Kafka,
//! a slow response (a long poll, `acks=all`) delays the responses after it. It does not delay later
//! appends, which are queued when their request starts.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::broker::Broker;
use crate::config::KafkaConfig;
use crate::handlers::{self, Context, Pending};
use crate::metrics::{self, ByteCounter, Requests};
use crate::protocol::api::{ApiKey, Call, FixedHeader};
use crate::protocol::frame::{EncodeError, Frame};
use crate::protocol::reader::DecodeError;
use crate::resources::admission::{Admission, LogGate};
use crate::resources::client::Client;
use crate::resources::memory::{Grant, ITEM_BYTES, Progress};
use crate::server::frame_reader::{FrameReader, ReadError, RequestFrame};

/// Small responses are buffered up to this many bytes, and written together, as long as the next
/// response is ready too.
const MAX_BUFFERED_BYTES: usize = 16 * 1024;
/// A request takes one extra in-flight permit per this many bytes, so that one connection cannot
/// exhaust the shared memory budget by pipelining large requests.
const BYTES_PER_PERMIT: usize = 128 * 1024;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Close {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("malformed {api} request: {error}")]
    Malformed {
        api: &'static str,
        error: DecodeError,
    },
    #[error("version {version} of API {key} is not supported")]
    Unsupported { key: i16, version: i16 },
    #[error("a request failed, and the error can only be reported by closing the connection")]
    Unacknowledged,
    #[error("the client has not read its responses for {0:?}")]
    SlowReader(Duration),
    #[error("the connection makes no progress while other clients wait for its memory")]
    Evicted,
    #[error("this broker has lost the controller and cannot commit; the client should ask another")]
    Isolated,
    #[error("cannot write: {0}")]
    Write(std::io::Error),
    #[error("cannot encode the {api} response: {error}")]
    Encode {
        api: &'static str,
        error: EncodeError,
    },
    #[error("the server is shutting down")]
    Shutdown,
    #[error("all responses have been sent")]
    Drained,
}

impl Close {
    /// The reason as a metric label, if it counts as a rejection.
    const fn rejection(&self) -> Option<&'static str> {
        match self {
            Self::Read(ReadError::Length { .. }) => Some("frame_length"),
            Self::Read(ReadError::Slow(_)) => Some("slow_frame"),
            Self::Read(ReadError::Memory) => Some("memory"),
            Self::Read(ReadError::Evicted) | Self::Evicted => Some("evicted"),
            Self::Isolated => Some("isolated"),
            Self::Read(ReadError::Malformed(_)) | Self::Malformed { .. } => Some("malformed"),
            Self::Unsupported { .. } => Some("unsupported_version"),
            Self::SlowReader(_) => Some("slow_reader"),
            Self::Encode { .. } => Some("encode"),
            Self::Read(ReadError::Closed | ReadError::Idle(_) | ReadError::Io(_))
            | Self::Unacknowledged
            | Self::Write(_)
            | Self::Shutdown
            | Self::Drained => None,
        }
    }

    /// Whether earlier requests still get their responses. They do not if the client has
    /// disconnected.
    const fn drains(&self) -> bool {
        !matches!(self, Self::Read(ReadError::Closed | ReadError::Io(_)))
    }
}

/// The state shared by all connections of a server.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) config: Arc<KafkaConfig>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) gate: Arc<LogGate>,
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

/// Serves one connection until it closes.
pub(crate) async fn serve(shared: Shared, stream: TcpStream, stop: watch::Receiver<bool>) {
    let peer = stream.peer_addr().ok();
    let context = Context {
        client: Client::new(&shared.admission, peer.map(|peer| peer.ip())),
        broker: shared.broker,
        config: shared.config,
        admission: shared.admission,
    };
    // Without `TCP_NODELAY`, a small response may wait 40 ms for the client's delayed ACK.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(?peer, %error, "cannot set TCP_NODELAY");
    }
    let close = run(&context, stream, stop).await;
    match close.rejection() {
        Some(reason) => {
            metrics::rejected(reason);
            if let Some(suppressed) = shared.gate.pass() {
                tracing::warn!(?peer, %close, suppressed, "closed a Kafka connection");
            }
        }
        None => tracing::debug!(?peer, %close, "a Kafka connection ended"),
    }
}

async fn run(context: &Context, stream: TcpStream, stop: watch::Receiver<bool>) -> Close {
    let config = &context.config;
    let (input, output) = stream.into_split();
    let (queue, started) = mpsc::channel(config.max_in_flight);
    let mut writer = pin!(write(context, output, started));
    let close = {
        let reader = pin!(read(context, input, queue, stop));
        tokio::select! {
            close = reader => close,
            close = &mut writer => return close,
        }
    };
    if close.drains() && timeout(config.shutdown_grace, writer).await.is_err() {
        tracing::debug!("abandoned the requests in flight");
    }
    close
}

/// Reads and starts requests until the connection has to close.
async fn read(
    context: &Context,
    input: OwnedReadHalf,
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
    .with_broker(Arc::clone(&context.broker));
    let mut stopped = pin!(stopped(&mut stop));
    let mut redirected = pin!(context.client.redirected());
    loop {
        let next = async {
            // Each request in flight holds at least one permit. The socket is not read while all
            // permits are taken, which applies backpressure.
            let permit = Arc::clone(&permits).acquire_owned().await;
            let mut permit = permit.map_err(|_| Close::Shutdown)?;
            let busy = || permits.available_permits() + 1 < config.max_in_flight;
            let frame = frames.next(busy).await?;
            let more = (frame.memory.bytes() / BYTES_PER_PERMIT).min(config.max_in_flight - 1);
            if let Ok(more @ 1..) = u32::try_from(more) {
                let more = Arc::clone(&permits).acquire_many_owned(more).await;
                permit.merge(more.map_err(|_| Close::Shutdown)?);
            }
            start(context, frame, permit).await
        };
        let started = tokio::select! {
            biased;
            () = &mut stopped => return Close::Shutdown,
            () = &mut redirected => return Close::Isolated,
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
    frame: RequestFrame,
    permit: OwnedSemaphorePermit,
) -> Result<Started, Close> {
    let at = Instant::now();
    let mut memory = frame.memory;
    let (api, reply) = match frame.large {
        Some((call, request)) => (
            call.api,
            handlers::produce::queue(context, call, request).await,
        ),
        None => decode_and_start(context, frame.bytes, &mut memory).await?,
    };
    Ok(Started {
        api,
        at,
        reply,
        _memory: memory,
        _permit: permit,
    })
}

async fn decode_and_start(
    context: &Context,
    mut rest: Bytes,
    memory: &mut Grant,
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
    let reply = if api.versions().contains(&version) {
        let call = Call {
            api,
            version,
            correlation,
        };
        let malformed = |error| Close::Malformed {
            api: api.name(),
            error,
        };
        let mut reader = call.open(rest).map_err(malformed)?;
        let reply = handlers::start(context, call, &mut reader).await;
        memory.add(reader.items_read() * ITEM_BYTES);
        reply.map_err(malformed)?
    } else if api == ApiKey::ApiVersions {
        Box::pin(async move { handlers::unsupported_version(correlation) })
    } else {
        return Err(Close::Unsupported { key, version });
    };
    Ok((api, reply))
}

/// Awaits and writes the responses in order, until the queue closes or a write fails. Small
/// responses that are ready at the same time are written together, so a pipeline of small requests
/// needs few system calls.
async fn write<W: AsyncWrite + Unpin>(
    context: &Context,
    output: W,
    mut queue: mpsc::Receiver<Started>,
) -> Close {
    let mut output = Output {
        io: output,
        buffered: BytesMut::new(),
        counter: ByteCounter::new("out"),
        timeout: context.config.write_timeout,
        client: &context.client,
    };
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
        if let Err(close) = reply(started, &mut output, &mut requests).await {
            return close;
        }
    }
    // Shut down the write side, so that the client reads the last responses before it sees the
    // close.
    match timeout(output.timeout, output.io.shutdown()).await {
        Ok(Err(error)) => Close::Write(error),
        Ok(Ok(())) | Err(_) => Close::Drained,
    }
}

/// Awaits one response and sends it.
async fn reply<W: AsyncWrite + Unpin>(
    mut started: Started,
    output: &mut Output<'_, W>,
    requests: &mut Requests,
) -> Result<(), Close> {
    let api = started.api;
    let ready = tokio::select! {
        biased;
        reply = &mut started.reply => Some(reply),
        () = std::future::ready(()) => None,
    };
    let reply = if let Some(reply) = ready {
        reply
    } else {
        output.flush().await?;
        // Close the connection if other connections need the memory that its waiting requests hold.
        // That applies to a long poll or a join, which waits at its client's request, but never to
        // a produce, which waits for the cluster.
        let (progress, requests) = (Progress::new(), &output.client.requests);
        tokio::select! {
            biased;
            reply = &mut started.reply => reply,
            () = progress.evicted(|| requests.blocks_others()), if api != ApiKey::Produce => {
                return Err(Close::Evicted);
            }
        }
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
    if let Some(frame) = reply.frame {
        output.send(frame).await?;
    }
    if reply.close {
        output.flush().await?;
        return Err(Close::Unacknowledged);
    }
    Ok(())
}

/// The sending half of a connection.
struct Output<'a, W> {
    io: W,
    /// Small responses that have not been written yet.
    buffered: BytesMut,
    counter: ByteCounter,
    /// How long the client may go without accepting any bytes.
    timeout: Duration,
    client: &'a Client,
}

impl<W: AsyncWrite + Unpin> Output<'_, W> {
    async fn send(&mut self, mut frame: Frame) -> Result<(), Close> {
        let bytes = frame.remaining();
        if self.buffered.len() + bytes <= MAX_BUFFERED_BYTES {
            self.buffered.put(frame);
            return Ok(());
        }
        let _memory = self.client.responses.charge(bytes);
        self.flush().await?;
        self.write(&mut frame).await
    }

    async fn flush(&mut self) -> Result<(), Close> {
        if self.buffered.is_empty() {
            return Ok(());
        }
        let mut buffered = std::mem::take(&mut self.buffered);
        let written = self.write(&mut buffered).await;
        self.buffered = buffered;
        written
    }

    async fn write(&mut self, bytes: &mut impl Buf) -> Result<(), Close> {
        self.counter.add(bytes.remaining());
        let mut progress = Progress::new();
        while bytes.has_remaining() {
            let written = tokio::select! {
                biased;
                written = timeout(self.timeout, self.io.write_buf(bytes)) => written,
                () = progress.evicted(|| self.client.blocks_others()) => return Err(Close::Evicted),
            };
            let written = written
                .map_err(|_| Close::SlowReader(self.timeout))?
                .map_err(Close::Write)?;
            if written == 0 {
                return Err(Close::Write(std::io::ErrorKind::WriteZero.into()));
            }
            progress.advance(written);
        }
        Ok(())
    }
}
