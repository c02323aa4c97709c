//! The limits before authentication.

use std::time::Duration;

use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::secure::{Certificates, Client, scram_listener, skip, with_alice};
use crate::server::login::LOGIN_TIMEOUT;
use crate::server::socket::MAX_LOGIN_BYTES;
use crate::{AccessControl, KafkaConfig, Listener};

/// Whether the server responds to an ApiVersions request of about `bytes` bytes.
async fn is_served(client: &mut Client, bytes: usize) -> bool {
    let name = StrBytes::from_string("a".repeat(bytes));
    let request = kp::ApiVersionsRequest::default().with_client_software_name(name);
    client.call(3, &request).await.is_some()
}

#[tokio::test]
async fn a_connection_gets_ten_seconds_to_authenticate() {
    let tls = Certificates::new().builder().load().unwrap();
    let listeners = [scram_listener(), Listener::new("tls").with_tls(tls)];
    let (_server, [sasl, tls]) =
        (with_alice().await).serve(listeners, KafkaConfig::default(), AccessControl::open());
    let mut known = Client::logged_in(sasl, "alice").await;
    let (mut silent, mut halfway) = (Client::plain(tls).await, Client::plain(tls).await);
    halfway.0.write_all(&[0x16, 3, 1]).await.unwrap();
    let mut active = Client::plain(sasl).await;
    assert!(is_served(&mut active, 1).await);
    skip(LOGIN_TIMEOUT / 2).await;
    assert!(is_served(&mut active, 1).await);
    skip(LOGIN_TIMEOUT / 2 + Duration::from_millis(10)).await;
    assert!(!is_served(&mut active, 1).await);
    assert!(silent.is_closed().await && halfway.is_closed().await);
    assert!(known.can_produce().await);
}

#[tokio::test]
async fn a_connection_gets_64_kib_and_a_few_requests_to_authenticate() {
    let certificates = Certificates::new();
    let tls = certificates.builder().load().unwrap();
    let secure = Listener::new("tls").with_sasl([crate::SaslMechanism::ScramSha256]);
    let listeners = [scram_listener(), secure.with_tls(tls)];
    let (_server, [plain, tls]) =
        (with_alice().await).serve(listeners, KafkaConfig::default(), AccessControl::open());
    let encrypted = Client::tls(tls, certificates.client(None)).await.unwrap();
    for mut client in [Client::plain(plain).await, encrypted] {
        assert!(is_served(&mut client, 30_000).await && is_served(&mut client, 30_000).await);
        assert!(!is_served(&mut client, MAX_LOGIN_BYTES - 60_000).await);
    }
    // A length is refused at once, not when its bytes fail to come.
    let (mut client, start) = (Client::plain(plain).await, Instant::now());
    client.0.write_u32(64 * 1024 + 1).await.unwrap();
    assert!(client.is_closed().await && start.elapsed() < LOGIN_TIMEOUT);

    let mut client = Client::plain(plain).await;
    for _ in 0..8 {
        assert!(is_served(&mut client, 1).await);
    }
    assert!(!is_served(&mut client, 1).await);
}

#[tokio::test]
async fn pending_connections_keep_out_no_client_of_any_listener() {
    let config = KafkaConfig {
        max_connections: 4,
        ..KafkaConfig::default()
    };
    let listeners = [scram_listener(), Listener::new("open")];
    let (_server, [sasl, open]) =
        (with_alice().await).serve(listeners, config, AccessControl::open());
    let mut known = vec![Client::logged_in(sasl, "alice").await];
    assert!(known[0].can_produce().await);
    let (mut flood, start) = (Vec::new(), Instant::now());
    for _ in 0..50 {
        flood.push(Client::plain(sasl).await);
    }
    for oldest in &mut flood[..47] {
        assert!(oldest.is_closed().await);
    }
    assert!(start.elapsed() < LOGIN_TIMEOUT);
    known.push(Client::logged_in(sasl, "alice").await);
    known.push(Client::plain(open).await);
    known.push(Client::logged_in(sasl, "alice").await);
    for client in &mut known {
        assert!(client.can_produce().await);
    }
    // The listeners share the limit.
    for address in [sasl, open] {
        assert!(!is_served(&mut Client::plain(address).await, 1).await);
    }
}

#[tokio::test]
async fn a_shutdown_closes_pending_connections() {
    let (server, address) = with_alice().await.serve_one(scram_listener());
    let mut client = Client::plain(address).await;
    assert!(is_served(&mut client, 1).await);
    tokio::time::pause();
    let start = Instant::now();
    server.shutdown().await;
    assert!(start.elapsed() < Duration::from_secs(1));
    tokio::time::resume();
    assert!(client.is_closed().await);
}
