//! Asks one node once what a user may do. Unlike the commands, it never retries or turns to another node.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ProduceRequest, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
    TopicName,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, Request, StrBytes};
use rivven_cluster::types::BatchBuilder;
use rivven_harness::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

/// The password of every user but `admin`.
pub(crate) const PASSWORD: &str = "a password for tests";
pub(crate) const TOPIC: &str = "orders";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    LoginRefused,
    Denied,
    Allowed,
    /// Allowed, with a throttle time.
    Throttled,
}

/// Each of its methods fails if the node gives no answer.
pub(crate) struct Probe {
    tls: TlsConnector,
    kafka: SocketAddr,
    admin: SocketAddr,
}

impl Probe {
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    pub(crate) fn new(ca_file: &Path, kafka: SocketAddr, admin: SocketAddr) -> Self {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_file(ca_file).unwrap();
        roots.add(ca).unwrap();
        let config = ClientConfig::builder_with_provider(crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let tls = Arc::new(config).into();
        Self { tls, kafka, admin }
    }

    async fn connect(&self, to: SocketAddr) -> Result<TlsStream<TcpStream>, Failure> {
        let socket = TcpStream::connect(to).await?;
        socket.set_nodelay(true)?;
        Ok(self.tls.connect(to.ip().into(), socket).await?)
    }

    /// Writes a record of `bytes` to [`TOPIC`]. The node decides before it looks for the leader.
    pub(crate) async fn produce(&self, user: &str, bytes: usize) -> Result<Answer, Failure> {
        let stream = &mut self.connect(self.kafka).await?;
        let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
        assert_eq!(call(stream, &handshake, 1).await?.error_code, 0);
        let token = format!("\0{user}\0{PASSWORD}");
        let login = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        match ResponseError::try_from_code(call(stream, &login, 1).await?.error_code) {
            Some(ResponseError::SaslAuthenticationFailed) => return Ok(Answer::LoginRefused),
            error => assert_eq!(error, None),
        }
        let batch = BatchBuilder::new(0).record(0, None, Some(&vec![0; bytes]));
        let records = Bytes::copy_from_slice(batch.build().unwrap().bytes());
        let data = TopicProduceData::default()
            .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
            .with_partition_data(vec![
                PartitionProduceData::default().with_records(Some(records)),
            ]);
        let request = ProduceRequest::default()
            .with_acks(1)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![data]);
        let response = call(stream, &request, 8).await?;
        let code = response.responses[0].partition_responses[0].error_code;
        Ok(match ResponseError::try_from_code(code) {
            Some(ResponseError::TopicAuthorizationFailed) => Answer::Denied,
            _ if response.throttle_time_ms > 0 => Answer::Throttled,
            _ => Answer::Allowed,
        })
    }

    /// Reads `/status` from the admin port.
    pub(crate) async fn status(&self, user: &str) -> Result<Answer, Failure> {
        let mut stream = self.connect(self.admin).await?;
        let (host, login) = (
            self.admin,
            BASE64_STANDARD.encode(format!("{user}:{PASSWORD}")),
        );
        let request =
            format!("GET /status HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic {login}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut start = *b"HTTP/1.1 000";
        stream.read_exact(&mut start).await?;
        match &start[9..] {
            b"200" => Ok(Answer::Allowed),
            b"401" => Ok(Answer::LoginRefused),
            b"403" => Ok(Answer::Denied),
            _ => Err(Failure::new(String::from_utf8_lossy(&start))),
        }
    }
}

async fn call<R: Request>(
    stream: &mut TlsStream<TcpStream>,
    request: &R,
    version: i16,
) -> Result<R::Response, Failure> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version);
    let mut frame = BytesMut::new();
    header
        .encode(&mut frame, R::header_version(version))
        .unwrap();
    request.encode(&mut frame, version).unwrap();
    stream.write_u32(frame.len().try_into().unwrap()).await?;
    stream.write_all(&frame).await?;
    stream.flush().await?;
    let mut response = vec![0; stream.read_u32().await?.try_into().unwrap()];
    stream.read_exact(&mut response).await?;
    let response = &mut Bytes::from(response);
    ResponseHeader::decode(response, 0).unwrap();
    Ok(R::Response::decode(response, version).unwrap())
}
