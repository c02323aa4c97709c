//! The choice of the crypto provider, and the advice for self-signed certificates.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::{CryptoProvider, ring};

use super::support::*;
use crate::{Lane, QuicConfig, RpcError, Security, TlsConfig, Transport, TransportError};

async fn bind(node: &str, tls: TlsConfig, quic: bool) -> Result<Transport, TransportError> {
    let mut builder = Transport::builder(node, "127.0.0.1:0", Security::MutualTls(tls));
    if quic {
        builder = builder.quic(QuicConfig::default());
    }
    builder.bind().await
}

async fn echo(client: TlsConfig, server: TlsConfig, quic: bool) -> Result<(), RpcError> {
    let a = bind("a", client, quic).await.unwrap();
    let b = bind("b", server, quic).await.unwrap();
    b.serve(Arc::new(Tester::default()));
    a.add_peer(name("b"), b.local_addr().into());
    within(a.send("b", request(ECHO, Lane::Rpc, b"")))
        .await
        .map(drop)
}

#[tokio::test]
async fn two_self_signed_configurations_are_told_how_to_trust_each_other() {
    for (cluster, quic) in [("c", false), ("c", true), ("other", false), ("other", true)] {
        let [ours, theirs] = ["c", cluster].map(|name| TlsConfig::self_signed(name).unwrap());
        let error = echo(ours, theirs, quic).await.unwrap_err();
        assert!(matches!(error, RpcError::Handshake { .. }), "{error:?}");
        for advice in ["self_signed", "clone", "CertificateAuthority"] {
            assert!(error.to_string().contains(advice), "{error}");
        }
    }
}

#[tokio::test]
#[expect(deprecated, reason = "decision 0002 keeps ring")]
async fn the_chosen_provider_runs_the_handshake() {
    let tls = TlsConfig::self_signed("c").unwrap();
    let only = |group| {
        tls.clone().with_crypto_provider(CryptoProvider {
            kx_groups: vec![group],
            ..ring::default_provider()
        })
    };
    let (p384, x25519) = (
        only(ring::kx_group::SECP384R1),
        only(ring::kx_group::X25519),
    );
    for quic in [false, true] {
        echo(p384.clone(), p384.clone(), quic).await.unwrap();
        echo(p384.clone(), tls.clone(), quic).await.unwrap();
        echo(p384.clone(), x25519.clone(), quic).await.unwrap_err();
    }
}

#[tokio::test]
#[expect(deprecated, reason = "decision 0002 keeps ring")]
async fn an_unsuitable_provider_fails_the_bind() {
    let error = async |cipher_suites: Vec<SupportedCipherSuite>, quic| {
        let provider = CryptoProvider {
            cipher_suites,
            ..ring::default_provider()
        };
        let tls = TlsConfig::self_signed("c").unwrap();
        let bound = bind("a", tls.with_crypto_provider(provider), quic).await;
        bound.unwrap_err().to_string()
    };
    assert!(error(Vec::new(), false).await.contains("cannot do TLS 1.3"));
    let chacha = vec![ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256];
    assert!(
        error(chacha, true)
            .await
            .contains("TLS13_AES_128_GCM_SHA256")
    );
}
