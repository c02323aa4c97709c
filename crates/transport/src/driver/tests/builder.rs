//! The builder, the listener, the router, and the rule for peers without a cluster id.

use std::sync::Arc;

use rivven_core_types::{
    Bind as _, Incarnation, PeerIdentity, RpcError, RpcKind, RpcRequest, RpcResponse,
};

use super::names::publish;
use super::support::*;
use crate::{Listener, Router, Security, Transport, TransportBuilder, TransportError};

const ANY: &str = "127.0.0.1:0";
const GREET: RpcKind = RpcKind::user(1);

fn builder(node: &str, listen: impl ToString) -> TransportBuilder {
    let security = Security::shared_secret("sixteen bytes!!!").unwrap();
    Transport::builder(node, listen, security)
}

async fn greet(peer: PeerIdentity, _request: RpcRequest) -> Result<RpcResponse, RpcError> {
    Ok(RpcResponse::new(peer.name.to_string()))
}

/// `a` has no cluster id and `b` has one.
async fn assert_only_bootstrap_passes(a: TransportBuilder, b: TransportBuilder) {
    let b = b.cluster_id(cluster(1)).bind().await.unwrap();
    let router = Router::new().on(GREET, greet);
    b.serve(Arc::new(router.on(RpcKind::BOOTSTRAP_PROBE, greet)));
    let a = a.peer("b", b.local_addr()).bind().await.unwrap();
    let send = |kind| within(a.send("b", RpcRequest::new(kind, "")));
    assert_eq!(send(RpcKind::BOOTSTRAP_PROBE).await.unwrap().body, "a");
    let Err(RpcError::Refused(text)) = send(GREET).await else {
        panic!("a peer without a cluster id was served");
    };
    assert!(text.contains("a has no cluster id"), "{text}");
    assert!(text.contains("user_001"), "{text}");
    a.set_cluster_id(cluster(1));
    assert_eq!(send(GREET).await.unwrap().body, "a");
}

#[tokio::test]
async fn a_peer_without_a_cluster_id_may_only_bootstrap_over_tcp() {
    assert_only_bootstrap_passes(builder("a", ANY), builder("b", ANY)).await;
}

#[cfg(feature = "quic")]
#[tokio::test]
async fn a_peer_without_a_cluster_id_may_only_bootstrap_over_quic() {
    let ca = crate::CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap();
    let quic = |node, certified| {
        let security = Security::MutualTls(ca.tls_config(certified, 1).unwrap());
        Transport::builder(node, ANY, security).quic(crate::QuicConfig::default())
    };
    assert_only_bootstrap_passes(quic("a", "a"), quic("b", "b")).await;
    let error = quic("a", "b").bind().await.unwrap_err().to_string();
    assert!(error.contains("it is for node b, this is a"), "{error}");
}

#[tokio::test]
async fn a_panic_before_a_handlers_future_fails_only_its_request() {
    let b = builder("b", ANY).bind().await.unwrap();
    b.serve(Arc::new(Router::new().on(GREET, |peer, request| {
        assert!(request.body.is_empty(), "this test's handler panics");
        greet(peer, request)
    })));
    let a = builder("a", ANY).peers([("b", b.local_addr())]);
    let a = a.bind().await.unwrap();
    let failed = within(a.send("b", RpcRequest::new(GREET, "panic"))).await;
    assert!(matches!(failed, Err(RpcError::AnswerFailed { .. })));
    let response = within(a.send("b", RpcRequest::new(GREET, ""))).await;
    assert_eq!(response.unwrap().body, "a");
    let invalid = a.send("no name", RpcRequest::new(GREET, "")).await;
    assert!(invalid.unwrap_err().to_string().contains("\"no name\""));
}

#[tokio::test]
async fn a_host_name_is_bound_at_its_ipv4_address_and_only_once() {
    let (v6, v4) = ("[::1]:0".parse().unwrap(), ANY.parse().unwrap());
    let first = builder("a", publish("listen.test", &[v6, v4]));
    let first = first.bind().await.unwrap();
    assert!(first.local_addr().is_ipv4());
    let taken = publish("listen.test", &[v6, first.local_addr()]);
    let second = builder("b", taken).bind().await;
    assert!(matches!(second, Err(TransportError::AddressInUse { .. })));
}

#[tokio::test]
async fn an_invalid_setting_is_named_with_its_value() {
    let twice = [("b", "127.0.0.1:17200"), ("b", "127.0.0.1:17201")];
    for (settings, expected) in [
        (builder("a b", ANY), "node name \"a b\""),
        (builder("a", "9093"), "listen address \"9093\""),
        (builder("a", publish("empty.test", &[])), "has no address"),
        (builder("a", ANY).peer("", ANY), "peer name \"\""),
        (builder("a", ANY).peer("b", "b"), "peer address \"b\""),
        (builder("a", ANY).peers(twice), "already has the address"),
    ] {
        let error = settings.bind().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_listener_applies_its_options_and_rejects_another_cluster() {
    let b = builder("b", ANY).cluster_id(cluster(1));
    let b = b.bind().await.unwrap();
    b.serve(Arc::new(Router::new().on(GREET, greet)));
    let identity = |cluster| PeerIdentity {
        name: name("a"),
        incarnation: Incarnation::from_bytes([1; 16]),
        cluster,
    };
    let listener = Listener::with_secret(ANY, "sixteen bytes!!!").unwrap();
    let listener = listener.cluster_id(cluster(1)).peer("b", b.local_addr());
    let a = listener.bind(identity(None)).await.unwrap();
    let response = within(a.call(&name("b"), RpcRequest::new(GREET, ""))).await;
    assert_eq!(response.unwrap().body, "a");
    let foreign = listener.bind(identity(Some(cluster(2)))).await;
    let error = foreign.err().unwrap().to_string();
    assert!(error.contains("belongs to cluster"), "{error}");
}
