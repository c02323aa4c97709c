//! Fixtures for listeners with TLS and SASL: users, certificates, a server and a client.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::{Request, StrBytes};
use rivven_auth::{ScramCredential, ScramMechanism, SecurityCommand, SecurityState};
use rivven_coordinator::transport::{CertificateAuthority, IssuedCertificate};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::fake::{FakeBroker, decode, encode};
use super::handlers::produce;
use crate::scram::{self, ClientExchange};
use crate::{
    AccessControl, Broker, KafkaConfig, KafkaServer, Listener, SaslMechanism, ServerTls,
    ServerTlsBuilder,
};

/// How long a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(30);
pub(super) const PASSWORD: &str = "correct horse";

/// A broker, and changes to its users.
pub(super) struct Users(pub(super) Arc<FakeBroker>);

pub(super) fn users() -> Users {
    Users(FakeBroker::new())
}

impl Users {
    pub(super) fn state(&self) -> Arc<SecurityState> {
        self.0.security()
    }

    async fn alter(&self, name: &str, set: Vec<ScramCredential>, delete: Vec<ScramMechanism>) {
        let name = name.to_owned();
        let command = SecurityCommand::AlterUser { name, set, delete };
        self.0.change_security(command).await.unwrap();
    }

    pub(super) async fn put(&self, name: &str, credential: ScramCredential) {
        self.alter(name, vec![credential], vec![]).await;
    }

    pub(super) async fn set(&self, name: &str, mechanism: ScramMechanism, password: &str) {
        let credential = scram::credential(mechanism, password, scram::DEFAULT_ITERATIONS);
        self.put(name, credential.unwrap()).await;
    }

    pub(super) async fn delete(&self, name: &str) {
        let state = self.state();
        let all = state.user(name).unwrap().credentials();
        let all = all.map(ScramCredential::mechanism).collect();
        self.alter(name, vec![], all).await;
    }

    /// Serves the broker, and returns the address of each listener.
    pub(super) fn serve<const N: usize>(
        &self,
        listeners: [Listener; N],
        config: KafkaConfig,
        access: AccessControl,
    ) -> (KafkaServer, [SocketAddr; N]) {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listeners = listeners.map(|listener| (KafkaServer::reserve(any).unwrap(), listener));
        let addresses = listeners.each_ref().map(|(port, _)| port.local_addr());
        let broker = Arc::new(Arc::clone(&self.0));
        let server = KafkaServer::serve_listeners(listeners.into(), config, access, broker);
        (server.unwrap(), addresses)
    }

    pub(super) fn serve_one(&self, listener: Listener) -> (KafkaServer, SocketAddr) {
        let (server, [address]) =
            self.serve([listener], KafkaConfig::default(), AccessControl::open());
        (server, address)
    }
}

/// A broker whose user `alice` has [`PASSWORD`] for SCRAM-SHA-256.
pub(super) async fn with_alice() -> Users {
    let users = users();
    users.set("alice", ScramMechanism::Sha256, PASSWORD).await;
    users
}

pub(super) fn scram_listener() -> Listener {
    Listener::default().with_sasl([SaslMechanism::ScramSha256, SaslMechanism::ScramSha512])
}

/// A CA, and the files of a server certificate for `localhost`.
pub(super) struct Certificates {
    pub(super) ca: CertificateAuthority,
    dir: tempfile::TempDir,
}

impl Certificates {
    pub(super) fn new() -> Self {
        let ca = CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let new = Self { ca, dir };
        let server = new.ca.issue_server(&["localhost"], 1).unwrap();
        new.write("ca.pem", new.ca.certificate_pem());
        new.write("server.pem", &server.certificate_pem);
        new.write("server.key", &server.key_pem);
        new
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces a file with one that only its owner can read.
    pub(super) fn write(&self, name: &str, text: &str) {
        let mut file = tempfile::NamedTempFile::new_in(self.dir.path()).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.persist(self.path(name)).unwrap();
    }

    pub(super) fn builder(&self) -> ServerTlsBuilder {
        ServerTls::builder(self.path("server.pem"), self.path("server.key"))
    }

    pub(super) fn client(&self, own: Option<&IssuedCertificate>) -> ClientConfig {
        client_config(self.ca.certificate_pem(), &rustls::version::TLS13, own)
    }
}

#[expect(deprecated, reason = "decision 0002 keeps ring")]
pub(super) fn client_config(
    ca: &str,
    version: &'static SupportedProtocolVersion,
    own: Option<&IssuedCertificate>,
) -> ClientConfig {
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(parse(ca)).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
    let builder = builder.unwrap().with_root_certificates(roots);
    let Some(own) = own else {
        return builder.with_no_client_auth();
    };
    let key = PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap();
    let chain = vec![parse(&own.certificate_pem)];
    builder.with_client_auth_cert(chain, key).unwrap()
}

pub(super) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A client, with or without TLS.
pub(super) struct Client(pub(super) Box<dyn Io>);

impl Client {
    pub(super) async fn plain(address: SocketAddr) -> Self {
        Self(Box::new(TcpStream::connect(address).await.unwrap()))
    }

    pub(super) async fn tls(address: SocketAddr, config: ClientConfig) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        let name = "localhost".try_into().unwrap();
        let connect = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Ok(Self(Box::new(timeout(DEADLINE, connect).await.unwrap()?)))
    }

    /// Sends one frame. A closed connection shows at the next read.
    pub(super) async fn send_bytes(&mut self, frame: &[u8]) {
        let length = u32::try_from(frame.len()).unwrap().to_be_bytes();
        drop(self.0.write_all(&[&length, frame].concat()).await);
        drop(self.0.flush().await);
    }

    pub(super) async fn send<M: Request>(&mut self, version: i16, message: &M) {
        self.send_bytes(&encode(version, 1, message)).await;
    }

    /// The next frame, or `None` if the server closes the connection.
    pub(super) async fn frame(&mut self) -> Option<Bytes> {
        let read = async {
            let mut frame = vec![0; self.0.read_u32().await.ok()? as usize];
            self.0.read_exact(&mut frame).await.unwrap();
            Some(Bytes::from(frame))
        };
        timeout(DEADLINE, read).await.unwrap()
    }

    pub(super) async fn is_closed(&mut self) -> bool {
        self.frame().await.is_none()
    }

    pub(super) async fn call<M: Request>(&mut self, version: i16, m: &M) -> Option<M::Response> {
        self.send(version, m).await;
        Some(decode::<M>(version, 1, self.frame().await?))
    }

    /// Whether the server appends a record for this client.
    pub(super) async fn can_produce(&mut self) -> bool {
        let response = self.call(9, &produce("hello", 1)).await;
        response.is_some_and(|r| r.responses[0].partition_responses[0].error_code == 0)
    }

    pub(super) async fn handshake(
        &mut self,
        version: i16,
        name: &str,
    ) -> kp::SaslHandshakeResponse {
        let name = StrBytes::from_string(name.to_owned());
        let request = kp::SaslHandshakeRequest::default().with_mechanism(name);
        self.call(version, &request).await.unwrap()
    }

    pub(super) async fn token(
        &mut self,
        version: i16,
        token: &[u8],
    ) -> kp::SaslAuthenticateResponse {
        let token = Bytes::copy_from_slice(token);
        let request = kp::SaslAuthenticateRequest::default().with_auth_bytes(token);
        self.call(version, &request).await.unwrap()
    }

    /// Runs a login with SaslAuthenticate of `version`, and returns the last response.
    pub(super) async fn log_in_with(
        &mut self,
        (mechanism, version): (SaslMechanism, i16),
        user: &str,
        password: &str,
    ) -> kp::SaslAuthenticateResponse {
        assert_eq!(self.handshake(1, mechanism.name()).await.error_code, 0);
        let Some(mechanism) = mechanism.scram() else {
            return self
                .token(version, format!("\0{user}\0{password}").as_bytes())
                .await;
        };
        let mut exchange = ClientExchange::new(mechanism, user, password).unwrap();
        let first = self.token(version, &exchange.first_message()).await;
        if first.error_code != 0 {
            return first;
        }
        assert_eq!(first.session_lifetime_ms, 0);
        let proof = exchange.final_message(&first.auth_bytes).unwrap();
        let last = self.token(version, &proof).await;
        assert_eq!(
            exchange.verify(&last.auth_bytes).is_ok(),
            last.error_code == 0
        );
        last
    }

    /// Logs in with SCRAM-SHA-256 and [`PASSWORD`].
    pub(super) async fn log_in(&mut self, user: &str) -> kp::SaslAuthenticateResponse {
        self.log_in_with((SaslMechanism::ScramSha256, 2), user, PASSWORD)
            .await
    }

    pub(super) async fn logged_in(address: SocketAddr, user: &str) -> Self {
        let mut client = Self::plain(address).await;
        assert_eq!(client.log_in(user).await.error_code, 0);
        client
    }
}

/// Lets `time` pass at once. Time does not stay paused, because it would then run ahead of sockets.
pub(super) async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}
