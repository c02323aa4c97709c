//! One connection to a Kafka port, with or without TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::Request;
use rivven_core_types::Address;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::error::Fault;
use crate::session::{Login, TokenSource};
use crate::{frame, reach, tls};

/// Maximum size of a response, in bytes. From a compacted topic, a fetch may return two batches of
/// the largest size.
const MAX_RESPONSE_BYTES: usize = 144 << 20;
/// How a TLS alert begins. A port with TLS answers a Kafka request with one.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];
const CLOSED: &str = "it closed the connection";

/// How to connect to a port. The default uses neither TLS nor a login.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Connector {
    /// The settings for TLS, if the port uses it.
    pub tls: Option<Arc<ClientConfig>>,
    /// The login of a [`Client`](crate::Client). A bare [`Connection`] does not log in.
    pub login: Option<Arc<Login>>,
    /// A bearer token to log in with, in place of `login`.
    pub token: Option<Arc<dyn TokenSource>>,
    /// Whether PLAIN and a token may be used without TLS.
    pub allows_cleartext: bool,
    /// The client id in each request.
    pub client_id: &'static str,
}

impl Default for Connector {
    fn default() -> Self {
        Self {
            tls: None,
            login: None,
            token: None,
            allows_cleartext: false,
            client_id: "rivven-node",
        }
    }
}

impl Connector {
    pub(crate) const fn logs_in(&self) -> bool {
        self.login.is_some() || self.token.is_some()
    }

    pub(crate) const fn may_send_secrets(&self) -> bool {
        self.tls.is_some() || self.allows_cleartext
    }
}

trait Duplex: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug> Duplex for T {}

/// A connection. Responses arrive in the order of the requests. Drop it after a fault.
#[derive(Debug)]
pub struct Connection {
    io: Box<dyn Duplex>,
    pub(crate) address: Address,
    client_id: &'static str,
    timeout: Duration,
    /// What has arrived of the next responses.
    unread: BytesMut,
    /// The correlation ids of the next request and of the next response.
    sent: i32,
    received: i32,
}

impl Connection {
    /// Connects, and verifies the server if `connector` has TLS. `timeout` bounds this, and later
    /// the sending of each request and the wait for each response.
    pub async fn open(
        connector: &Connector,
        address: &Address,
        timeout: Duration,
    ) -> Result<Self, Fault> {
        let error = match Self::connect(connector, address, timeout).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let fault = fault(address, &error);
        // A port without TLS hangs up on the greeting, which it reads as a huge frame.
        if connector.tls.is_some()
            && is_closed(&fault)
            && let Ok(mut plain) = Self::connect(&Connector::default(), address, timeout).await
            && plain.greet().await.is_ok()
        {
            return Err(tls::is_absent(address));
        }
        Err(fault)
    }

    async fn connect(
        connector: &Connector,
        address: &Address,
        timeout: Duration,
    ) -> io::Result<Self> {
        let connect = TcpStream::connect((address.host(), address.port()));
        let socket = within(timeout, connect).await?;
        socket.set_nodelay(true)?;
        let io: Box<dyn Duplex> = match connector.tls.clone() {
            None => Box::new(socket),
            Some(config) => {
                let handshake =
                    TlsConnector::from(config).connect(tls::server_name(address)?, socket);
                Box::new(within(timeout, handshake).await?)
            }
        };
        Ok(Self {
            io,
            address: address.clone(),
            client_id: connector.client_id,
            timeout,
            unread: BytesMut::new(),
            sent: 0,
            received: 0,
        })
    }

    /// Sends a request while no other is in flight, and returns its response.
    pub async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Fault> {
        self.send(version, request).await?;
        self.receive::<R>(version).await
    }

    /// Sends a request. If the node has hung up, the wait for the response reports that.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> Result<(), Fault> {
        let frame = frame::encode(self.client_id, self.sent, version, request)?;
        self.sent = self.sent.wrapping_add(1);
        self.write(&frame).await
    }

    /// Waits for the response to the oldest request in flight. It is cancel-safe.
    pub async fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response, Fault> {
        let (response, correlation) = (self.read().await?, self.received);
        self.received = correlation.wrapping_add(1);
        frame::decode::<R>(response, correlation, version)
    }

    /// Sends a frame, and returns the response without its length.
    pub(crate) async fn exchange(&mut self, frame: &[u8]) -> Result<Bytes, Fault> {
        self.write(frame).await?;
        self.read().await
    }

    /// Sends the request that needs no login.
    async fn greet(&mut self) -> Result<(), Fault> {
        self.send(0, &ApiVersionsRequest::default()).await?;
        self.read().await.map(drop)
    }

    async fn write(&mut self, frame: &[u8]) -> Result<(), Fault> {
        let write = async {
            self.io.write_all(frame).await?;
            self.io.flush().await
        };
        let written = within(self.timeout, write).await;
        match written.map_err(|error| fault(&self.address, &error)) {
            // After a server has hung up, the alert with its reason can still be read.
            Err(fault) if is_closed(&fault) => Ok(()),
            outcome => outcome,
        }
    }

    async fn read(&mut self) -> Result<Bytes, Fault> {
        self.fill(4).await?;
        if self.unread.starts_with(&TLS_ALERT) {
            return Err(tls::is_required(&self.address));
        }
        let length = usize::try_from((&self.unread[..]).get_i32()).unwrap_or(usize::MAX);
        if length > MAX_RESPONSE_BYTES {
            let reason = "it does not speak Kafka's protocol";
            return Err(Fault::Malformed(reason.to_owned()));
        }
        self.fill(4 + length).await?;
        Ok(self.unread.split_to(4 + length).freeze().slice(4..))
    }

    /// Reads until `unread` has this many bytes.
    async fn fill(&mut self, bytes: usize) -> Result<(), Fault> {
        let fill = async {
            while self.unread.len() < bytes {
                self.unread.reserve(bytes - self.unread.len());
                if self.io.read_buf(&mut self.unread).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Ok(())
        };
        let filled = within(self.timeout, fill).await;
        filled.map_err(|error| fault(&self.address, &error))
    }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no response in time");
    tokio::time::timeout(timeout, work).await.map_err(late)?
}

fn fault(address: &Address, error: &io::Error) -> Fault {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    tls::fault(address, error).unwrap_or_else(|| {
        Fault::Broken(match error.kind() {
            UnexpectedEof | ConnectionReset | BrokenPipe => CLOSED.to_owned(),
            _ => error.to_string(),
        })
    })
}

/// Whether the node hung up without a reason.
pub(crate) fn is_closed(fault: &Fault) -> bool {
    matches!(fault, Fault::Broken(reason) if reason == CLOSED)
}

/// Checks on a new connection that the port responds.
pub(crate) async fn greet(connector: &Connector, address: &Address) -> Result<(), Fault> {
    let mut connection = Connection::open(connector, address, reach::SILENCE * 2).await?;
    let outcome = connection.greet().await;
    let is_closed = outcome.as_ref().is_err_and(is_closed);
    if is_closed && connector.tls.is_none() && shows_certificate(address).await {
        return Err(tls::is_required(address));
    }
    outcome
}

/// Whether the port uses TLS. This trusts no certificate, and so sends nothing but a greeting.
async fn shows_certificate(address: &Address) -> bool {
    let Ok(builder) = tls::builder(rustls::RootCertStore::empty()) else {
        return false;
    };
    let connector = Connector {
        tls: Some(Arc::new(builder.with_no_client_auth())),
        ..Connector::default()
    };
    let connected = Connection::connect(&connector, address, reach::SILENCE).await;
    connected.is_err_and(|e| matches!(tls::cause(&e), Some(rustls::Error::InvalidCertificate(_))))
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::net::TcpListener;

    use super::*;
    use crate::client::block_on;

    /// A response to ApiVersions v0 without APIs.
    fn response(correlation: u8, code: u8) -> [u8; 14] {
        [0, 0, 0, 10, 0, 0, 0, correlation, 0, code, 0, 0, 0, 0]
    }

    #[test]
    fn a_cancelled_wait_loses_no_part_of_a_response() {
        block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().into();
            let mut client = Connection::open(&Connector::default(), &address, reach::BUSY).await?;
            let mut server = listener.accept().await.unwrap().0;
            for _ in 0..2 {
                client.send(0, &ApiVersionsRequest::default()).await?;
            }
            let both = [response(0, 1), response(1, 2)].concat();
            server.write_all(&both[..6]).await.unwrap();
            client.fill(6).await?;
            let mut wait = Box::pin(client.receive::<ApiVersionsRequest>(0));
            let polled = wait.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(polled.is_pending());
            drop(wait);
            server.write_all(&both[6..]).await.unwrap();
            for code in [1, 2] {
                assert_eq!(
                    client.receive::<ApiVersionsRequest>(0).await?.error_code,
                    code
                );
            }
            server.write_all(&[0x15, 3, 3, 0, 2]).await.unwrap();
            assert_eq!(client.read().await, Err(tls::is_required(&address)));
            Ok(())
        })
        .unwrap();
    }

    #[test]
    fn a_port_without_tls_is_recognized() {
        block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().into();
            let server = tokio::spawn(async move {
                drop(listener.accept().await);
                let mut plain = listener.accept().await.unwrap().0;
                plain.write_all(&response(0, 0)).await.unwrap();
                plain
            });
            let builder = tls::builder(rustls::RootCertStore::empty()).unwrap();
            let connector = Connector {
                tls: Some(Arc::new(builder.with_no_client_auth())),
                ..Connector::default()
            };
            let opened = Connection::open(&connector, &address, reach::BUSY).await;
            assert_eq!(opened.unwrap_err(), tls::is_absent(&address));
            server.await.unwrap();
            Ok(())
        })
        .unwrap();
    }
}
