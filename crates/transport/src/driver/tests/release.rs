//! What is free when `shutdown` returns. Nothing here waits for it.

use std::net::{TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use super::support::*;
use crate::{Lane, RpcError, TransportLimits};

fn impatient() -> TransportLimits {
    TransportLimits {
        drain_timeout: Duration::from_millis(10),
        connect_timeout: Duration::from_secs(60),
        handshake_timeout: Duration::from_secs(60),
        ..TransportLimits::default()
    }
}

#[tokio::test]
async fn shutdown_frees_the_port_the_handler_and_its_futures() {
    for builder in carriers() {
        let b = builder("b").limits(impatient()).bind().await.unwrap();
        let handler = Arc::new(Tester::default());
        b.serve(Arc::<Tester>::clone(&handler));
        let a = builder("a").peer("b", b.local_addr()).bind().await.unwrap();
        let call = tokio::spawn(a.send("b", request(GATED, Lane::Rpc, b"")));
        handler.wait_for_gated(1).await;
        assert_eq!(Arc::strong_count(&handler.gate), 2, "the future holds it");

        within(b.shutdown()).await;
        assert_eq!(Arc::strong_count(&handler), 1);
        assert_eq!(Arc::strong_count(&handler.gate), 1);
        assert_port_is_free(&b);
        assert!(within(call).await.unwrap().unwrap_err().maybe_executed());
    }
}

#[tokio::test]
async fn shutdown_ends_a_dial_that_gets_no_answer_and_leaves_no_task() {
    let tasks = || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    for builder in carriers() {
        let a = builder("a").limits(impatient()).bind().await.unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let silent = if is_quic(&a) {
            udp.local_addr()
        } else {
            tcp.local_addr()
        };
        a.add_peer(name("b"), silent.unwrap().into());
        let mut hasty = request(ECHO, Lane::Rpc, b"");
        hasty.deadline = Duration::from_millis(20);
        let outcome = a.send("b", hasty).await;
        assert!(matches!(outcome, Err(RpcError::Unreachable { .. })));
        assert_ne!(tasks(), 0, "the dial goes on");

        within(a.shutdown()).await;
        assert_eq!(tasks(), 0);
        assert_port_is_free(&a);
    }
}

fn is_quic(transport: &crate::Transport) -> bool {
    #[cfg(feature = "quic")]
    return transport.quic().is_some();
    #[cfg(not(feature = "quic"))]
    {
        let _tcp_only = transport;
        false
    }
}

fn assert_port_is_free(transport: &crate::Transport) {
    if is_quic(transport) {
        UdpSocket::bind(transport.local_addr()).unwrap();
    } else {
        TcpListener::bind(transport.local_addr()).unwrap();
    }
}
