//! The server's listener and lifecycle. The submodules serve one connection, and start a server for
//! an embedded node.

mod connection;
mod embedded;
pub(crate) mod frame_reader;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use self::connection::Shared;
use crate::broker::Broker;
use crate::config::KafkaConfig;
use crate::error::KafkaError;
use crate::metrics;
use crate::resources::admission::{Admission, LogGate};

/// Length of the kernel's queue of connections that have not been accepted yet.
const BACKLOG: u32 = 1024;
/// The pause after a failed accept. When file descriptors have run out, accept fails immediately
/// and would otherwise spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long connections may outlive the shutdown grace period before they are aborted.
const STOP_MARGIN: Duration = Duration::from_secs(1);

/// A running Kafka protocol server. Dropping it stops the server without waiting for its
/// connections.
#[derive(Debug)]
pub struct KafkaServer {
    local_addr: SocketAddr,
    stop: watch::Sender<bool>,
    listener: JoinHandle<()>,
}

/// An address that is bound but does not accept connections yet. See [`KafkaServer::reserve`].
#[derive(Debug)]
pub struct ReservedAddress {
    socket: TcpSocket,
    local_addr: SocketAddr,
}

impl ReservedAddress {
    /// The bound address, with the actual port if port 0 was requested.
    pub const fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }
}

impl KafkaServer {
    /// Listens on `addr` and serves `broker` on the current tokio runtime. Port 0 picks a free
    /// port.
    ///
    /// # Errors
    /// Those of [`KafkaServer::reserve`] and [`KafkaServer::serve`]. Nothing is left running.
    pub fn bind(
        addr: SocketAddr,
        config: KafkaConfig,
        broker: Arc<dyn Broker>,
    ) -> Result<Self, KafkaError> {
        Self::serve(Self::reserve(addr)?, config, broker)
    }

    /// Binds `addr` without listening. Port 0 picks a free port. Until the server starts,
    /// connections are refused, so clients try another broker.
    ///
    /// # Errors
    /// [`KafkaError::AddressInUse`] and [`KafkaError::Bind`].
    pub fn reserve(addr: SocketAddr) -> Result<ReservedAddress, KafkaError> {
        let bound = || {
            let socket = if addr.is_ipv4() {
                TcpSocket::new_v4()?
            } else {
                TcpSocket::new_v6()?
            };
            // Allow a restart while connections of the previous server are in TIME_WAIT.
            socket.set_reuseaddr(true)?;
            socket.bind(addr)?;
            let local_addr = socket.local_addr()?;
            Ok(ReservedAddress { socket, local_addr })
        };
        bound().map_err(|source| cannot_bind(addr, source))
    }

    /// Listens on a reserved address and serves `broker` on the current tokio runtime.
    ///
    /// # Errors
    /// [`KafkaError::Config`] for an invalid `config`. [`KafkaError::AddressInUse`] if another
    /// server has started listening on the address since it was reserved. Nothing is left running.
    pub fn serve(
        address: ReservedAddress,
        config: KafkaConfig,
        broker: Arc<dyn Broker>,
    ) -> Result<Self, KafkaError> {
        config.validate()?;
        let ReservedAddress { socket, local_addr } = address;
        let listener = socket
            .listen(BACKLOG)
            .map_err(|source| cannot_bind(local_addr, source))?;
        let (stop, stopped) = watch::channel(false);
        let shared = Shared {
            broker,
            admission: Arc::new(Admission::new(&config)),
            config: Arc::new(config),
            gate: Arc::default(),
        };
        tracing::info!(%local_addr, "listening for Kafka clients");
        Ok(Self {
            local_addr,
            stop,
            listener: tokio::spawn(listen(listener, shared, stopped)),
        })
    }

    /// The address that the server listens on.
    pub const fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Stops accepting connections and reading requests, responds to the requests in flight for up
    /// to [`KafkaConfig::shutdown_grace`], and closes all connections.
    pub async fn shutdown(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.listener.await {
            tracing::error!(%error, "the Kafka listener failed");
        }
    }
}

fn cannot_bind(addr: SocketAddr, source: io::Error) -> KafkaError {
    if source.kind() == io::ErrorKind::AddrInUse {
        KafkaError::AddressInUse { addr }
    } else {
        KafkaError::Bind { addr, source }
    }
}

async fn listen(listener: TcpListener, shared: Shared, mut stop: watch::Receiver<bool>) {
    let gate = LogGate::default();
    let mut connections = JoinSet::new();
    let stopped = stop.clone();
    loop {
        tokio::select! {
            () = connection::stopped(&mut stop) => break,
            Some(ended) = connections.join_next() => {
                // A panic ends only its own connection.
                if let Err(error) = ended {
                    tracing::error!(%error, "a Kafka connection failed");
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    admit(&shared, &gate, &mut connections, (stream, peer), &stopped);
                }
                Err(error) => {
                    metrics::rejected("accept");
                    if let Some(suppressed) = gate.pass() {
                        tracing::warn!(%error, suppressed, "cannot accept a Kafka connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    drop(listener);
    let limit = shared.config.shutdown_grace + STOP_MARGIN;
    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(limit, all).await.is_err() {
        tracing::warn!(
            left = connections.len(),
            "aborted Kafka connections that did not close in time"
        );
    }
    connections.shutdown().await;
}

fn admit(
    shared: &Shared,
    gate: &LogGate,
    connections: &mut JoinSet<()>,
    (stream, peer): (TcpStream, SocketAddr),
    stop: &watch::Receiver<bool>,
) {
    match shared.admission.admit(peer.ip()) {
        Ok(ticket) => {
            let (shared, stop) = (shared.clone(), stop.clone());
            connections.spawn(async move {
                connection::serve(shared, stream, stop).await;
                drop(ticket);
            });
        }
        Err(refused) => {
            let reason = refused.name();
            metrics::rejected(reason);
            if let Some(suppressed) = gate.pass() {
                tracing::warn!(%peer, reason, suppressed, "refused a Kafka connection");
            }
        }
    }
}
