//! A port with TLS on a socket.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rivven_cluster::transport::{CertificateAuthority, IssuedCertificate};
use rivven_kafka::{AccessControl, ClientAuth, ServerTls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use super::{Security, basic};
use crate::admin::connections::Port;
use crate::admin::serve_on_own_thread;

const WHOAMI: &str = "GET /api/whoami HTTP/1.1\r\n\r\n";

/// Creates a CA, and writes it and a server certificate into `dir`.
fn authority(dir: &Path) -> CertificateAuthority {
    let ca = CertificateAuthority::create("test".parse().unwrap(), 1).unwrap();
    let issued = ca.issue_server(&["localhost"], 1).unwrap();
    std::fs::write(dir.join("ca.pem"), ca.certificate_pem()).unwrap();
    std::fs::write(dir.join("node.pem"), &issued.certificate_pem).unwrap();
    let key = dir.join("node.key");
    std::fs::write(&key, &issued.key_pem).unwrap();
    std::fs::set_permissions(key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    ca
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> io::Result<String> {
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[expect(deprecated, reason = "decision 0002 keeps ring")]
async fn https(
    address: SocketAddr,
    ca: &CertificateAuthority,
    client: Option<&IssuedCertificate>,
    request: &str,
) -> io::Result<String> {
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(parse(ca.certificate_pem())).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let config = match client {
        Some(client) => {
            let key = PrivateKeyDer::from_pem_slice(client.key_pem.as_bytes()).unwrap();
            let chain = vec![parse(&client.certificate_pem)];
            config.with_client_auth_cert(chain, key).unwrap()
        }
        None => config.with_no_client_auth(),
    };
    let (name, stream) = (
        "localhost".try_into().unwrap(),
        TcpStream::connect(address).await?,
    );
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream);
    exchange(stream.await?, request).await
}

#[tokio::test]
async fn a_tls_port_takes_certificates_reloads_them_and_explains_itself_in_plain_http() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, file) = (authority(dir.path()), |name| dir.path().join(name));
    let tls = ServerTls::builder(file("node.pem"), file("node.key"));
    let tls = tls.client_auth(ClientAuth::Requested, file("ca.pem"));
    let tls = tls.load().unwrap();
    let security = Security::default();
    security.set_password("alice", Some("secret"));
    let router = security.router(true, AccessControl::open());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let port = Port::new(router, Some(tls.clone()));
    tokio::spawn(serve_on_own_thread(port, listener));

    let bob = ca.issue_client("bob", 1).unwrap();
    let response = https(address, &ca, Some(&bob), WHOAMI).await.unwrap();
    assert!(response.contains("\"User:CN=bob\""), "{response}");
    let response = https(address, &ca, None, WHOAMI).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    let header = basic("alice:secret");
    let login = format!("GET /api/whoami HTTP/1.1\r\nAuthorization: {header}\r\n\r\n");
    let response = https(address, &ca, None, &login).await.unwrap();
    assert!(response.contains("\"User:alice\""), "{response}");

    let http = async |request| {
        let stream = TcpStream::connect(address).await.unwrap();
        exchange(stream, request).await.unwrap()
    };
    assert!(
        http("GET /readyz HTTP/1.1\r\n\r\n")
            .await
            .starts_with("HTTP/1.1 200")
    );
    let response = http(&login).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    assert!(response.contains("use https://"), "{response}");

    let next = authority(dir.path());
    tls.reload().unwrap();
    assert!(https(address, &next, Some(&bob), WHOAMI).await.is_err());
    let response = https(address, &next, None, &login).await.unwrap();
    assert!(response.contains("\"User:alice\""), "{response}");
}
