//! Accepts the admin port's connections and bounds their number and duration.
//!
//! Each connection carries one request. Older command lines read a response until the connection
//! closes, and a browser cannot keep a slot that a probe needs.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// Maximum size of a request head, in bytes.
const MAX_HEAD_BYTES: usize = 8 * 1024;
/// Maximum number of connections served at once.
const MAX_CONNECTIONS: usize = 64;
/// The timeout for reading a request, and separately for writing the response.
pub(super) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may stay without a request while all slots are taken. Browsers open
/// connections ahead of need, and Kubernetes gives a probe 1 s.
const CROWDED_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Reading,
    Handling,
    Writing,
}

/// Serves `router` until aborted.
pub(super) async fn serve(listener: TcpListener, router: Router) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let router = router.clone();
                tokio::spawn(async move { respond(stream, router, slot.semaphore()).await });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an admin connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin, router: Router, slots: &Semaphore) {
    let (phase, phases) = watch::channel(Phase::Reading);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |request| {
        phase.send_replace(Phase::Handling);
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
    tokio::select! {
        biased;
        outcome = connection => if let Err(error) = outcome {
            tracing::debug!(%error, "an admin connection failed");
        },
        () = overdue(phases, slots) => tracing::debug!("an admin connection took too long"),
    }
}

/// Returns when the client has taken too long to send its request or to read the response.
async fn overdue(mut phases: watch::Receiver<Phase>, slots: &Semaphore) {
    let deadline = Instant::now() + CONNECTION_TIMEOUT;
    while timeout(CROWDED_TIMEOUT, phases.changed()).await.is_err() {
        if slots.available_permits() == 0 || Instant::now() >= deadline {
            return;
        }
    }
    // `guard::check` bounds the time of handling.
    drop(phases.wait_for(|phase| *phase == Phase::Writing).await);
    sleep(CONNECTION_TIMEOUT).await;
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    /// How long a connection lasts whose client sends `request` and reads nothing.
    async fn lifetime(request: &str, free_slots: usize) -> Duration {
        let slow = async || {
            // sleep-ok: a slow handler on a paused clock.
            sleep(Duration::from_secs(20)).await;
            "x".repeat(4096)
        };
        let router = Router::new().route("/", get(slow));
        let (mut client, server) = duplex(1024);
        client.write_all(request.as_bytes()).await.unwrap();
        let started = Instant::now();
        respond(server, router, &Semaphore::new(free_slots)).await;
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_loses_its_slot_and_sooner_if_others_need_it() {
        assert_eq!(lifetime("GET / HT", 1).await, CONNECTION_TIMEOUT);
        assert_eq!(lifetime("", 0).await, CROWDED_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_handler_is_awaited_and_a_slow_reader_is_not() {
        let lasted = lifetime("GET / HTTP/1.1\r\n\r\n", 0).await;
        assert_eq!(lasted, Duration::from_secs(20) + CONNECTION_TIMEOUT);
    }
}
