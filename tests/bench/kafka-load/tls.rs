//! TLS on a blocking or a non-blocking socket.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::Result;

/// The most bytes that are encrypted before they are sent.
const BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct Tls(Arc<ClientConfig>);

impl Tls {
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    pub(crate) fn new(ca_file: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        let certificates = CertificateDer::pem_file_iter(ca_file);
        for certificate in certificates.map_err(|error| format!("{ca_file}: {error}"))? {
            roots.add(certificate?)?;
        }
        let provider = rustls::crypto::ring::default_provider();
        let mut config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        // Every connection costs the broker a full handshake.
        config.resumption = Resumption::disabled();
        Ok(Self(config.into()))
    }

    fn session(&self, broker: SocketAddr) -> Result<ClientConnection> {
        Ok(ClientConnection::new(
            Arc::clone(&self.0),
            broker.ip().into(),
        )?)
    }

    /// The first message of a handshake.
    pub(crate) fn client_hello(&self, broker: SocketAddr) -> Result<Vec<u8>> {
        let mut hello = Vec::new();
        self.session(broker)?.write_tls(&mut hello)?;
        Ok(hello)
    }

    /// The handshake takes place during the first read.
    pub(crate) fn wrap(&self, socket: TcpStream, broker: SocketAddr) -> Result<TlsStream> {
        let mut session = self.session(broker)?;
        session.set_buffer_limit(Some(BUFFER_BYTES));
        Ok(TlsStream { session, socket })
    }
}

/// Unlike rustls's own stream, it reads the socket only in `read`. A write that took a response from
/// the socket would hide that response from the poll.
pub(crate) struct TlsStream {
    session: ClientConnection,
    socket: TcpStream,
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => (),
                done => return done,
            }
            match self.flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => (),
                flushed => flushed?,
            }
            self.session.read_tls(&mut self.socket)?;
            let processed = self.session.process_new_packets();
            processed.map_err(io::Error::other)?;
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        self.session.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}
