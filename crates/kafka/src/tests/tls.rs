//! TLS on real sockets, and the reloading of certificates.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rivven_coordinator::transport::pem_files::{CertificateInfo, RevocationList, WATCH_INTERVAL};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};

use super::fake::batch;
use super::handlers::{fetch, produce};
use super::secure::{Certificates, Client, client_config, scram_listener, users};
use crate::{AccessControl, ClientAuth, KafkaConfig, Listener};

#[tokio::test]
async fn large_batches_pass_both_ways_with_tls_1_2_and_1_3() {
    let certificates = Certificates::new();
    let listener = Listener::default().with_tls(certificates.builder().load().unwrap());
    let (_server, address) = users().serve_one(listener);
    let big = "x".repeat(1024 * 1024 - 100);
    for version in [&TLS12, &TLS13] {
        let config = client_config(certificates.ca.certificate_pem(), version, None);
        let mut client = Client::tls(address, config).await.unwrap();
        let response = client.call(9, &produce(&big, -1)).await.unwrap();
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        // More than the sockets hold, so that the server has to wait within a response.
        for _ in 0..8 {
            client.send(12, &fetch(12, 0, 0)).await;
        }
        for _ in 0..8 {
            assert!(client.frame().await.unwrap().len() > batch(&big).bytes().len());
        }
    }
}

#[tokio::test]
async fn client_certificates_are_ignored_optional_or_required() {
    let (certificates, foreign) = (Certificates::new(), Certificates::new());
    let alice = certificates.ca.issue_client("Alice", 1).unwrap();
    let unmapped = certificates.ca.issue_client("no rule", 1).unwrap();
    let forged = foreign.ca.issue_client("Alice", 1).unwrap();
    for (mode, expected) in [
        (ClientAuth::None, [true, true, true, true]),
        (ClientAuth::Requested, [true, true, false, false]),
        (ClientAuth::Required, [true, false, false, false]),
    ] {
        let tls = certificates
            .builder()
            .client_auth(mode, certificates.path("ca.pem"));
        let tls = tls.principal_rules(r"RULE:CN=(\w+)/$1/L".parse().unwrap());
        let tls = tls.load().unwrap();
        let chain = [CertificateDer::from_pem_slice(alice.certificate_pem.as_bytes()).unwrap()];
        assert_eq!(tls.principal(Some(&chain)).unwrap().name(), "alice");
        assert_eq!(tls.principal(None).unwrap().name(), "ANONYMOUS");
        let (_server, address) = users().serve_one(Listener::default().with_tls(tls));
        let clients = [Some(&alice), None, Some(&unmapped), Some(&forged)];
        for (own, expected) in clients.into_iter().zip(expected) {
            // In TLS 1.3, the client finishes its handshake before the server checks it.
            let mut client = Client::tls(address, certificates.client(own))
                .await
                .unwrap();
            assert_eq!(client.can_produce().await, expected, "{mode}");
        }
    }
}

#[tokio::test]
async fn a_reload_serves_new_connections_and_an_invalid_file_keeps_the_old_set() {
    let certificates = Certificates::new();
    let tls = certificates.builder().load().unwrap();
    let (_server, address) = users().serve_one(Listener::default().with_tls(tls.clone()));
    let mut open = Client::tls(address, certificates.client(None))
        .await
        .unwrap();

    // The new certificate comes from an intermediate CA.
    let authority = |name: &str| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (parameters, KeyPair::generate().unwrap())
    };
    let ((root, root_key), (middle, middle_key)) = (authority("root"), authority("middle"));
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle.signed_by(&middle_key, &Issuer::new(root, root_key));
    let (middle_pem, issuer) = (middle_pem.unwrap().pem(), Issuer::new(middle, middle_key));
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let chain = |from, to| {
        let mut leaf = CertificateParams::new(["localhost".to_owned()]).unwrap();
        (leaf.not_before, leaf.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 1, 1));
        leaf.signed_by(&key, &issuer).unwrap().pem() + &middle_pem
    };
    let (key_pem, old_key) = (
        key.serialize_pem(),
        KeyPair::generate().unwrap().serialize_pem(),
    );
    let encrypted = key_pem.replace("PRIVATE", "ENCRYPTED PRIVATE");
    for (chain, key, expected) in [
        (
            chain(2020, 2999),
            &old_key,
            "server.pem: the private key is not",
        ),
        (
            chain(2020, 2999),
            &encrypted,
            "server.key: the private key is encrypted",
        ),
        (
            chain(2020, 2021),
            &key_pem,
            "server.pem: the certificate has expired",
        ),
        (
            chain(2998, 2999),
            &key_pem,
            "server.pem: the certificate is not valid yet",
        ),
        (
            String::new(),
            &key_pem,
            "server.pem: it holds no certificate",
        ),
    ] {
        certificates.write("server.pem", &chain);
        certificates.write("server.key", key);
        let error = tls.reload().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        Client::tls(address, certificates.client(None))
            .await
            .unwrap();
    }

    // The server notices the change by itself.
    let before = tls.expires();
    certificates.write("server.pem", &chain(2020, 2999));
    tokio::time::pause();
    // sleep-ok: time is paused, and waits for the blocking thread that reads the files.
    tokio::time::sleep(2 * WATCH_INTERVAL).await;
    tokio::time::resume();
    assert!(tls.expires() > before);
    assert!(
        Client::tls(address, certificates.client(None))
            .await
            .is_err()
    );
    let mut new = Client::tls(address, client_config(&root_pem, &TLS13, None)).await;
    assert!(new.as_mut().unwrap().can_produce().await && open.can_produce().await);
}

#[tokio::test]
async fn a_client_with_the_wrong_protocol_is_closed_at_once() {
    let certificates = Certificates::new();
    let secure = Listener::new("tls").with_tls(certificates.builder().load().unwrap());
    let listeners = [secure, scram_listener(), Listener::new("open")];
    let (_server, [tls, sasl, open]) =
        users().serve(listeners, KafkaConfig::default(), AccessControl::open());
    let start = tokio::time::Instant::now();
    assert!(!Client::plain(tls).await.can_produce().await);
    for address in [sasl, open] {
        assert!(
            Client::tls(address, certificates.client(None))
                .await
                .is_err()
        );
    }
    assert!(start.elapsed() < crate::server::login::LOGIN_TIMEOUT);
}

#[tokio::test]
async fn a_revoked_certificate_loses_its_connections_and_gets_no_new_one() {
    let certificates = Certificates::new();
    let [alice, bob] = ["alice", "bob"].map(|name| certificates.ca.issue_client(name, 1).unwrap());
    let publish = |revoked: &[CertificateInfo]| {
        let list = certificates.ca.revoke(&RevocationList::default(), revoked);
        certificates.write("crl.pem", &list.unwrap());
    };
    publish(&[]);
    let tls = certificates
        .builder()
        .client_auth(ClientAuth::Required, certificates.path("ca.pem"));
    let tls = tls
        .revocation_list(certificates.path("crl.pem"))
        .load()
        .unwrap();
    let (_server, address) = users().serve_one(Listener::default().with_tls(tls.clone()));
    let connect = async |own| {
        Client::tls(address, certificates.client(Some(own)))
            .await
            .unwrap()
    };
    let (mut revoked, mut other) = (connect(&alice).await, connect(&bob).await);
    assert!(revoked.can_produce().await);

    let der = CertificateDer::from_pem_slice(alice.certificate_pem.as_bytes()).unwrap();
    publish(&[CertificateInfo::parse(&der).unwrap()]);
    tls.reload().unwrap();
    assert!(revoked.is_closed().await);
    // A list that is lost revokes no less than before.
    certificates.write("crl.pem", "");
    assert!(tls.reload().is_err());
    assert!(!connect(&alice).await.can_produce().await);
    assert!(other.can_produce().await && connect(&bob).await.can_produce().await);
}

/// A certificate of version 1 with the names, the key and the period of `model`.
fn version_1(model: &rcgen::Certificate, signer: &KeyPair) -> CertificateDer<'static> {
    let parts =
        |der: &[u8]| yasna::parse_der(der, |r| r.collect_sequence_of(|r| r.read_der())).unwrap();
    let join = |parts: &[Vec<u8>]| {
        yasna::construct_der(|w| {
            w.write_sequence(|w| parts.iter().for_each(|p| w.next().write_der(p)))
        })
    };
    let outer = parts(model.der());
    let signed = join(&parts(&outer[0])[1..7]);
    let signature = rcgen::SigningKey::sign(signer, &signed).unwrap();
    let signature = yasna::construct_der(|w| w.write_bitvec_bytes(&signature, 8 * signature.len()));
    join(&[signed, outer[1].clone(), signature]).into()
}

#[tokio::test]
async fn client_certificates_of_version_1_and_listed_ones_log_in_if_they_are_trusted() {
    let [ca_key, key, other_key] = [(); 3].map(|()| KeyPair::generate().unwrap());
    let parameters = |name: &str, end| {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.not_after = date_time_ymd(end, 1, 1);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
    };
    let own = |name, end| parameters(name, end).self_signed(&key).unwrap();
    let (listed, ended, unlisted) = (own("listed", 2999), own("ended", 2020), own("listed", 2998));
    let ca = parameters("ca", 2999);
    let trusted = ca.self_signed(&ca_key).unwrap().pem() + &listed.pem() + &ended.pem();
    let issuer = Issuer::from_params(&ca, &ca_key);
    let old = |end, signer| {
        version_1(
            &parameters("old", end).signed_by(&key, &issuer).unwrap(),
            signer,
        )
    };

    let certificates = Certificates::new();
    certificates.write("trusted.pem", &trusted);
    let tls = certificates
        .builder()
        .client_auth(ClientAuth::Required, certificates.path("trusted.pem"));
    let tls = tls.load().unwrap();
    assert_eq!(
        tls.principal(Some(&[old(2999, &ca_key)])).unwrap().name(),
        "CN=old"
    );
    let (_server, address) = users().serve_one(Listener::default().with_tls(tls));
    let clients = [
        (old(2999, &ca_key), &key, true),
        (old(2999, &ca_key), &other_key, false),
        (old(2999, &other_key), &key, false),
        (old(2020, &ca_key), &key, false),
        (listed.der().clone(), &key, true),
        (listed.der().clone(), &other_key, false),
        (ended.der().clone(), &key, false),
        (unlisted.der().clone(), &key, false),
    ];
    for (index, (certificate, key, expected)) in clients.into_iter().enumerate() {
        let key = any_supported_type(&key.serialize_der().try_into().unwrap()).unwrap();
        let own = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            vec![certificate],
            key,
        )));
        for version in [&TLS12, &TLS13] {
            let mut config = client_config(certificates.ca.certificate_pem(), version, None);
            config.client_auth_cert_resolver = Arc::<SingleCertAndKey>::clone(&own);
            let is_served = match Client::tls(address, config).await {
                Ok(mut client) => client.can_produce().await,
                Err(_) => false,
            };
            assert_eq!(is_served, expected, "{index} {version:?}");
        }
    }
}
