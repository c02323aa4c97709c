//! Accepts the admin port's connections and bounds their number, size and duration.
//!
//! Each connection carries one request. Older command lines read a response until the connection
//! closes, and a browser cannot keep a slot that a probe needs.

use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use rivven_kafka::security::Principal;
use rivven_kafka::{ServerTls, audit};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader, ReadBuf,
};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::access::LISTENER;
use super::hosts::HostCounts;

const LOG: &str = "rivven_node::admin::connections";

/// Maximum size of a request head, in bytes. It holds any token that the Kafka port takes.
const MAX_HEAD_BYTES: usize = 64 * 1024;
/// Maximum number of bytes that are read from a connection, including the TLS handshake.
const MAX_RECEIVED_BYTES: u64 = 128 * 1024;
/// Maximum number of connections served at once.
const MAX_CONNECTIONS: usize = 64;
/// The timeout for the TLS handshake with the request, and separately for writing the response.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may stay without a request while all slots are taken. Browsers open
/// connections ahead of need, and Kubernetes gives a probe 1 s.
const CROWDED_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of connections above which a host counts as flooding the port.
const FAIR_SHARE: usize = MAX_CONNECTIONS / 4;
/// How long a flooding host may send nothing on a connection while all slots are taken.
const FLOOD_TIMEOUT: Duration = Duration::from_millis(50);
/// The first byte from a TLS client: the content type of a handshake record.
const TLS_HANDSHAKE: u8 = 22;
/// The pause after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Reading,
    Handling,
    Writing,
}

/// The other end of a connection. Every request carries it as an extension.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) host: IpAddr,
    pub(super) has_tls: bool,
    /// The principal of its client certificate.
    pub(super) principal: Option<Principal>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// What the connections of the port share.
pub(super) struct Port {
    router: Router,
    tls: Option<ServerTls>,
    slots: Arc<Semaphore>,
    hosts: HostCounts,
}

impl Port {
    pub(super) fn new(router: Router, tls: Option<ServerTls>) -> Self {
        Self {
            router,
            tls,
            slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            hosts: HostCounts::default(),
        }
    }

    /// Serves connections until aborted.
    pub(super) async fn serve(self, listener: TcpListener) {
        let port = Arc::new(self);
        while let Ok(slot) = Arc::clone(&port.slots).acquire_owned().await {
            match listener.accept().await {
                Ok((stream, address)) => {
                    // TLS writes several small records in a row.
                    drop(stream.set_nodelay(true));
                    let port = Arc::clone(&port);
                    tokio::spawn(async move {
                        port.respond(stream, address.ip().to_canonical()).await;
                        drop(slot);
                    });
                }
                Err(error) => {
                    tracing::warn!(target: LOG, %error, "cannot accept an admin connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn respond(&self, stream: impl Stream + 'static, host: IpAddr) {
        let _counted = self.hosts.enter(host);
        let (phase, phases) = watch::channel(Phase::Reading);
        let (reader, writer) = tokio::io::split(stream);
        let has_read = Arc::new(AtomicBool::new(false));
        let reader = Watched(reader.take(MAX_RECEIVED_BYTES), Arc::clone(&has_read));
        let exchange = async {
            let (stream, peer) = self.secure(tokio::io::join(reader, writer), host).await?;
            self.exchange(stream, peer, phase).await
        };
        tokio::select! {
            biased;
            outcome = exchange => if let Err(error) = outcome {
                tracing::debug!(target: LOG, %host, %error, "an admin connection failed");
            },
            () = self.overdue(host, phases, &has_read) => {
                tracing::debug!(target: LOG, %host, "an admin connection took too long");
            }
        }
    }

    /// Runs the TLS handshake if the client starts one. A client that speaks plain HTTP to a TLS
    /// port gets the probes, and for any other request an explanation.
    async fn secure(
        &self,
        stream: impl Stream + 'static,
        host: IpAddr,
    ) -> io::Result<(Box<dyn Stream>, Peer)> {
        let mut peer = Peer {
            host,
            has_tls: false,
            principal: None,
        };
        let Some(tls) = &self.tls else {
            return Ok((Box::new(stream), peer));
        };
        let mut stream = BufReader::new(stream);
        if stream.fill_buf().await?.first() != Some(&TLS_HANDSHAKE) {
            return Ok((Box::new(stream), peer));
        }
        let accepted = TlsAcceptor::from(tls.config()).accept(stream).await;
        let stream = accepted.inspect_err(|error| audit_handshake(error, host))?;
        let certificates = stream.get_ref().1.peer_certificates();
        peer.has_tls = true;
        if certificates.is_some() {
            // The client may still log in with a password.
            let unmapped = |error: &_| certificate_failed(host, error);
            peer.principal = tls.principal(certificates).inspect_err(unmapped).ok();
        }
        Ok((Box::new(stream), peer))
    }

    async fn exchange(
        &self,
        stream: Box<dyn Stream>,
        peer: Peer,
        phase: watch::Sender<Phase>,
    ) -> io::Result<()> {
        let router = TowerToHyperService::new(self.router.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            phase.send_replace(Phase::Handling);
            request.extensions_mut().insert(peer.clone());
            let (response, phase) = (router.call(request), phase.clone());
            async move {
                let response = response.await;
                phase.send_replace(Phase::Writing);
                response
            }
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            // A change runs to its end even if the client stops sending.
            .half_close(true)
            .title_case_headers(true)
            .max_buf_size(MAX_HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        connection.await.map_err(io::Error::other)
    }

    /// Returns when the client has taken too long to send its request or to read the response.
    async fn overdue(
        &self,
        host: IpAddr,
        mut phases: watch::Receiver<Phase>,
        has_read: &AtomicBool,
    ) {
        let started = Instant::now();
        while timeout(FLOOD_TIMEOUT, phases.changed()).await.is_err() {
            let is_silent = !has_read.swap(false, Ordering::Relaxed);
            let limit = match self.slots.available_permits() {
                0 if is_silent && self.hosts.of(host) > FAIR_SHARE => FLOOD_TIMEOUT,
                0 => CROWDED_TIMEOUT,
                _ => CONNECTION_TIMEOUT,
            };
            if started.elapsed() >= limit {
                return;
            }
        }
        // `guard` bounds the time of the login and of handling.
        drop(phases.wait_for(|phase| *phase == Phase::Writing).await);
        sleep(CONNECTION_TIMEOUT).await;
    }
}

/// Audits a handshake that failed because of the client's certificate.
fn audit_handshake(error: &io::Error, host: IpAddr) {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if let Some(reason) = cause.and_then(ServerTls::explain_refusal) {
        certificate_failed(host, &reason);
    }
}

fn certificate_failed(host: IpAddr, error: &impl Display) {
    audit::login_failed(None, host, LISTENER, "TLS", &error.to_string());
}

/// A reader that sets a flag whenever bytes arrive.
struct Watched<R>(R, Arc<AtomicBool>);

impl<R: AsyncRead + Unpin> AsyncRead for Watched<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.0).poll_read(context, buffer);
        self.1
            .fetch_or(buffer.filled().len() > before, Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    /// How long a connection lasts whose client sends `request` and reads nothing. Its host has
    /// `others` more connections.
    async fn lifetime(request: &str, free_slots: usize, others: usize) -> Duration {
        let slow = async || {
            // sleep-ok: a slow handler on a paused clock.
            sleep(Duration::from_secs(20)).await;
            "x".repeat(4096)
        };
        let mut port = Port::new(Router::new().route("/", get(slow)), None);
        port.slots = Arc::new(Semaphore::new(free_slots));
        let host = IpAddr::from([127, 0, 0, 1]);
        let mut counted = Vec::new();
        counted.resize_with(others, || port.hosts.enter(host));
        let (mut client, server) = duplex(1024);
        client.write_all(request.as_bytes()).await.unwrap();
        let started = Instant::now();
        port.respond(server, host).await;
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_loses_its_slot_and_sooner_if_others_need_it() {
        assert_eq!(lifetime("GET / HT", 1, 0).await, CONNECTION_TIMEOUT);
        assert_eq!(lifetime("", 0, 0).await, CROWDED_TIMEOUT);
        assert_eq!(lifetime("", 1, FAIR_SHARE).await, CONNECTION_TIMEOUT);
        assert_eq!(lifetime("", 0, FAIR_SHARE).await, FLOOD_TIMEOUT);
        assert_eq!(lifetime("GET", 0, FAIR_SHARE).await, 2 * FLOOD_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_handler_is_awaited_and_a_slow_reader_is_not() {
        let lasted = lifetime("GET / HTTP/1.1\r\n\r\n", 0, FAIR_SHARE).await;
        assert_eq!(lasted, Duration::from_secs(20) + CONNECTION_TIMEOUT);
    }
}
