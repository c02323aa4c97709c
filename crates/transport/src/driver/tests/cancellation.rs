//! Calls that end early at a peer that is at one of its limits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Lane, RpcError, RpcKind, RpcRequest, RpcResponse, limits};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::hostile::{Raw, raw};
use super::memory::{header, send_parts};
use super::support::*;
use crate::driver::connection::CallResult;
use crate::failure::decode_answer;
use crate::frame::{Frame, FrameType, PART_BYTES};
use crate::{Router, Transport, TransportBuilder, TransportLimits};

/// A deadline that no test reaches.
const LONG_MS: u32 = 600_000;
const LONGEST_BODY: usize = limits::MAX_BULK_FRAME_BYTES;

/// Counts a future of `GATED` from its first poll until it is dropped.
struct Running(watch::Sender<usize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// A caller, and a server whose handlers all need a task.
struct Pair {
    client: Transport,
    _server: Transport,
    running: watch::Receiver<usize>,
    gate: Arc<Semaphore>,
}

impl Pair {
    async fn new(
        builder: impl Fn(&str) -> TransportBuilder,
        client: TransportLimits,
        server: TransportLimits,
    ) -> Self {
        let (counter, running) = watch::channel(0);
        let gate = Arc::new(Semaphore::new(0));
        let shared_gate = Arc::clone(&gate);
        let router = Router::new().on(ECHO, |_, _| async { Ok(RpcResponse::default()) });
        let router = router.on(GATED, move |_, _| {
            counter.send_modify(|count| *count += 1);
            let (running, gate) = (Running(counter.clone()), Arc::clone(&shared_gate));
            async move {
                let _running = running;
                gate.acquire().await.unwrap().forget();
                Ok(RpcResponse::default())
            }
        });
        let server = builder("b").limits(server).bind().await.unwrap();
        server.serve(Arc::new(router));
        let client = builder("a").limits(client).peer("b", server.local_addr());
        let pair = Self {
            client: client.bind().await.unwrap(),
            _server: server,
            running,
            gate,
        };
        pair.echo(0).await;
        pair
    }

    fn send(&self, kind: RpcKind, count: usize, length: usize) -> JoinSet<CallResult> {
        let request = RpcRequest::new(kind, vec![1; length]).with_lane(Lane::Bulk);
        let request = request.with_deadline(Duration::from_millis(LONG_MS.into()));
        let calls = (0..count).map(|_| self.client.send("b", request.clone()));
        calls.collect()
    }

    async fn echo(&self, length: usize) {
        let outcomes = within(self.send(ECHO, 1, length).join_all()).await;
        assert!(matches!(outcomes[..], [Ok(_)]), "{outcomes:?}");
    }

    async fn until_running(&mut self, count: usize) {
        let reached = self.running.wait_for(|running| *running == count);
        drop(within(reached).await.unwrap());
    }
}

fn tcp(node: &str) -> TransportBuilder {
    Transport::builder(node, "127.0.0.1:0", crate::Security::InsecureDev)
}

fn defaults() -> TransportLimits {
    TransportLimits::default()
}

/// Limits with the smallest memory budget, and pauses of 50 ms.
fn little_memory() -> TransportLimits {
    TransportLimits {
        max_in_flight_bytes: LONGEST_BODY,
        ping_interval: Duration::from_millis(50),
        dead_after: Duration::from_secs(120),
        ..defaults()
    }
}

#[tokio::test]
async fn cancelled_calls_beyond_the_limit_free_their_connection() {
    for builder in carriers() {
        let mut pair = Pair::new(builder, defaults(), defaults()).await;
        let mut calls = pair.send(GATED, 1_000, 10);
        pair.until_running(256).await;
        calls.shutdown().await;
        pair.echo(10).await;
        pair.until_running(0).await;
    }
}

#[tokio::test]
async fn cancellations_that_find_the_send_queue_full_are_sent_later() {
    let client = TransportLimits {
        send_queue_frames: 2,
        max_pending_calls: 50,
        ..defaults()
    };
    let mut pair = Pair::new(tcp, client, defaults()).await;
    // The second round needs every slot back.
    for _ in 0..2 {
        let mut calls = pair.send(GATED, 50, 0);
        pair.until_running(50).await;
        calls.shutdown().await;
        pair.until_running(0).await;
    }
}

#[tokio::test]
async fn cancelled_calls_beyond_the_memory_budget_free_their_connection() {
    for builder in carriers() {
        let mut pair = Pair::new(builder, defaults(), little_memory()).await;
        let mut calls = pair.send(GATED, 2, LONGEST_BODY / 2);
        pair.until_running(2).await;
        // More than may wait without memory, so the server refuses some.
        let mut small = pair.send(GATED, 40, PART_BYTES);
        let refused = within(small.join_next()).await.unwrap().unwrap();
        assert!(matches!(refused, Err(RpcError::Overloaded { .. })));
        small.shutdown().await;
        calls.shutdown().await;
        pair.until_running(0).await;
        pair.echo(2 * PART_BYTES).await;
    }
}

#[tokio::test]
async fn a_burst_beyond_every_limit_is_slowed_down_and_not_refused() {
    let server = TransportLimits {
        max_in_flight_requests: 2,
        max_pending_calls: 2,
        max_waiting_calls: 2,
        max_in_flight_bytes: LONGEST_BODY,
        ..defaults()
    };
    let pair = Pair::new(tcp, defaults(), server).await;
    for (count, length) in [(500, 10), (12, LONGEST_BODY / 4)] {
        for outcome in within(pair.send(ECHO, count, length).join_all()).await {
            outcome.unwrap();
        }
    }
}

#[tokio::test]
async fn large_bodies_beyond_the_memory_budget_wait_at_the_caller() {
    let mut pair = Pair::new(tcp, little_memory(), little_memory()).await;
    let calls = pair.send(GATED, 6, LONGEST_BODY / 4);
    pair.until_running(4).await;
    // No body is ahead of these on the connection, so the server has refused none.
    pair.echo(0).await;
    pair.echo(0).await;
    pair.gate.add_permits(6);
    for outcome in within(calls.join_all()).await {
        outcome.unwrap();
    }
}

/// A server that runs one request at a time, and a peer whose requests 1 and 2 its handler has
/// seen.
async fn at_the_limit(limits: TransportLimits) -> (Node, Raw) {
    let mut settings = config("b", shared("s"));
    settings.limits = TransportLimits {
        max_in_flight_requests: 1,
        dead_after: Duration::from_secs(120),
        ..limits
    };
    let b = start(settings).await;
    let mut peer = raw(&b, Lane::Bulk).await;
    for id in [1, 2] {
        ask(&mut peer, id, GATED, LONG_MS).await;
    }
    b.handler.wait_for_gated(2).await;
    (b, peer)
}

async fn ask(peer: &mut Raw, id: u32, kind: RpcKind, budget_ms: u32) {
    let header = header(id, kind, budget_ms);
    peer.send(header, &Bytes::new(), Bytes::from("body")).await;
}

/// Returns once the server has read all that was sent.
async fn ping(peer: &mut Raw) {
    peer.send_frame(FrameType::Ping, 0, b"").await;
    assert_eq!(peer.receive_id(0).await.header.frame_type, FrameType::Pong);
}

/// Checks the next frame that is not a pong, and returns its message.
async fn assert_next(peer: &mut Raw, frame_type: FrameType, id: u32) -> Bytes {
    let next = async {
        loop {
            let frame = peer.receive().await.unwrap();
            if frame.header.frame_type != FrameType::Pong {
                return frame;
            }
        }
    };
    let Frame { header, meta, .. } = within(next).await;
    assert_eq!((header.frame_type, header.correlation), (frame_type, id));
    meta
}

async fn assert_refused(peer: &mut Raw, id: u32) {
    let refused = decode_answer(&name("b"), &assert_next(peer, FrameType::Failure, id).await);
    assert!(matches!(refused, RpcError::Overloaded { .. }), "{refused}");
}

#[tokio::test]
async fn waiting_requests_that_are_cancelled_never_run_and_the_others_run_in_order() {
    let (b, mut peer) = at_the_limit(defaults()).await;
    for id in 3..200 {
        let kind = if id % 50 == 0 { SOON } else { GATED };
        ask(&mut peer, id, kind, LONG_MS).await;
    }
    for id in (1..200).rev().filter(|id| id % 50 != 0) {
        peer.send_frame(FrameType::Cancel, id, b"").await;
    }
    for id in [50, 100, 150] {
        assert_next(&mut peer, FrameType::Response, id).await;
    }
    assert_eq!(b.handler.arrived.available_permits(), 0);
}

#[tokio::test]
async fn a_waiting_request_gives_its_memory_back_at_its_deadline_and_never_runs() {
    let limits = TransportLimits {
        max_in_flight_bytes: LONGEST_BODY,
        ..defaults()
    };
    let (b, mut peer) = at_the_limit(limits).await;
    let length = LONGEST_BODY / 2;
    // The second fits only after the first has expired.
    for (id, kind, budget_ms) in [(3, GATED, 1_000), (4, SOON, LONG_MS)] {
        peer.announce(header(id, kind, budget_ms), length).await;
        within(send_parts(&mut peer, id, length)).await;
    }
    ping(&mut peer).await;
    b.handler.gate.add_permits(2);
    for id in [1, 2, 4] {
        assert_next(&mut peer, FrameType::Response, id).await;
    }
    assert_eq!(b.handler.arrived.available_permits(), 0);
}

#[tokio::test]
async fn requests_beyond_a_full_backlog_are_refused_and_cancellations_are_still_read() {
    let limits = TransportLimits {
        max_pending_calls: 1,
        max_waiting_calls: 1,
        ..little_memory()
    };
    let (_b, mut peer) = at_the_limit(limits).await;
    for id in 3..10 {
        ask(&mut peer, id, SOON, LONG_MS).await;
    }
    for id in [1, 2] {
        peer.send_frame(FrameType::Cancel, id, b"").await;
    }
    for id in 5..10 {
        assert_refused(&mut peer, id).await;
    }
    for id in [3, 4] {
        assert_next(&mut peer, FrameType::Response, id).await;
    }
}

#[tokio::test]
async fn a_connection_that_closes_at_the_limit_drops_its_requests() {
    let (b, mut peer) = at_the_limit(defaults()).await;
    ask(&mut peer, 3, GATED, LONG_MS).await;
    // With only the sending half closed, no failing write tells the server.
    tokio::io::AsyncWriteExt::shutdown(&mut peer.stream)
        .await
        .unwrap();
    let futures = async || Arc::strong_count(&b.handler.gate) - 1;
    eventually(futures, |count| *count == 0).await;
    assert_eq!(b.handler.arrived.available_permits(), 0);
}

#[tokio::test]
async fn shutdown_refuses_a_waiting_request_that_goaway_does_not_cover() {
    let (b, mut peer) = at_the_limit(defaults()).await;
    // Request 4 overtakes request 3, and is the last that the handler sees.
    for id in [4, 3, 5] {
        ask(&mut peer, id, GATED, LONG_MS).await;
    }
    peer.send_frame(FrameType::Cancel, 2, b"").await;
    b.handler.wait_for_gated(1).await;
    let serving = b.transport.clone();
    let shutdown = tokio::spawn(async move { serving.shutdown().await });
    assert_refused(&mut peer, 3).await;
    assert_next(&mut peer, FrameType::GoAway, 4).await;
    b.handler.gate.add_permits(2);
    for id in [1, 4] {
        assert_next(&mut peer, FrameType::Response, id).await;
    }
    within(shutdown).await.unwrap();
    assert_eq!(b.handler.arrived.available_permits(), 0);
}
