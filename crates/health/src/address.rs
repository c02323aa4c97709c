//! Checks that an advertised address of this node leads to its listener. No node connects to the
//! client address of another.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use kafka_protocol::protocol::Request;
use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::isr::ReplicaRole;
use rivven_cluster::types::Address;
use rivven_kafka_client::{frame, requests};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::certificate::{self, Chain};
use crate::listeners::Listener;

/// The timeout of one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: u32 = 1 << 20;
const METADATA_VERSION: i16 = 4;
const LIST_OFFSETS_VERSION: i16 = 2;
const NOT_KAFKA: &str = "what listens there does not speak Kafka";

/// Where a listener is bound, and how open it is.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ClientPort {
    /// The address that it is bound to.
    pub listen: SocketAddr,
    reach: Reach,
}

impl ClientPort {
    /// The listener that is bound to `listen`.
    pub const fn new(listen: SocketAddr, reach: Reach) -> Self {
        Self { listen, reach }
    }
}

/// How far a client without credentials gets at a listener. The address check stops there, because a
/// refusal would look like a wrong address and would appear in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reach {
    /// The listener needs TLS or a login.
    Connection,
    /// ACLs guard the topics.
    ClusterId,
    /// The listener is open.
    Partitions,
}

/// What a client finds at an advertised address.
#[derive(Debug)]
pub(super) enum Visit {
    /// The listener is not open yet.
    TooEarly,
    /// The address is that of the listener itself.
    Own,
    /// The server at the address may be this listener. With TLS, it shows these certificates.
    Answers(Option<Chain>),
    /// A node of this cluster responds, but the check cannot identify it.
    Unknown,
    /// This node cannot connect, for this reason. Clients elsewhere may be able to.
    Unreachable(String),
    /// Something else responds there.
    Wrong(String),
}

/// Connects to the advertised address of `listener`, which is one of `all`.
pub(super) async fn visit(
    node: &ClusterCoordinator,
    listener: &Listener,
    all: &[Listener],
) -> Visit {
    let targets = resolve(&listener.advertised).await;
    let leads_to = |l: &Listener| {
        targets
            .iter()
            .flatten()
            .any(|at| is_own(*at, l.port.listen))
    };
    if leads_to(listener) {
        return Visit::Own;
    }
    if let Some(other) = all.iter().find(|other| leads_to(other)) {
        return Visit::Wrong(format!("its listener {} responds there", other.name));
    }
    if !is_serving(node, listener.port.listen).await {
        return Visit::TooEarly;
    }
    let connected = match &targets {
        Ok(targets) => timeout(CHECK_TIMEOUT, TcpStream::connect(targets.as_slice())).await,
        Err(reason) => return Visit::Unreachable(reason.clone()),
    };
    let stream = match connected {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            return Visit::Unreachable(format!("connecting fails ({})", error.kind()));
        }
        Err(_) => return Visit::Unreachable("connecting times out".to_owned()),
    };
    match timeout(CHECK_TIMEOUT, identify(node, stream, listener)).await {
        Ok(Ok(visit)) => visit,
        Ok(Err(reason)) => Visit::Wrong(reason.to_owned()),
        Err(_) => Visit::Wrong(format!("nothing responds there within {CHECK_TIMEOUT:?}")),
    }
}

async fn resolve(address: &Address) -> Result<Vec<SocketAddr>, String> {
    let lookup = tokio::net::lookup_host((address.host(), address.port()));
    match timeout(CHECK_TIMEOUT, lookup).await {
        Ok(Ok(found)) => Ok(found.collect()),
        Ok(Err(_)) | Err(_) => Err("the name does not resolve".to_owned()),
    }
}

/// Whether `target` is this node's listener itself. That is the usual case, and needs no connection.
fn is_own(target: SocketAddr, listen: SocketAddr) -> bool {
    let takes_any = listen.ip().is_unspecified() && (target.is_ipv4() || listen.is_ipv6());
    let is_local = || UdpSocket::bind((target.ip(), 0)).is_ok();
    target.port() == listen.port() && (target.ip() == listen.ip() || takes_any && is_local())
}

/// Whether the Kafka port is open, so that a failure can be blamed on the address.
async fn is_serving(node: &ClusterCoordinator, listen: SocketAddr) -> bool {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let connect = timeout(CHECK_TIMEOUT, TcpStream::connect((ip, listen.port())));
    node.session().is_active() && matches!(connect.await, Ok(Ok(_)))
}

/// Finds out who responds on `stream`.
async fn identify(
    node: &ClusterCoordinator,
    mut stream: TcpStream,
    listener: &Listener,
) -> Result<Visit, &'static str> {
    if listener.tls.is_some() {
        let chain = certificate::shown_at(&mut stream, &listener.advertised).await;
        return Ok(Visit::Answers(Some(
            chain.ok_or("what listens there does not speak TLS")?,
        )));
    }
    let reach = listener.port.reach;
    if reach == Reach::Connection {
        if !listener.protocol.is_empty() {
            call(&mut stream, &ApiVersionsRequest::default(), 0)
                .await
                .ok_or(NOT_KAFKA)?;
        }
        return Ok(Visit::Answers(None));
    }
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let metadata = call(&mut stream, &request, METADATA_VERSION).await;
    let cluster = node.cluster_state().cluster_id().map(|id| id.to_string());
    if metadata.ok_or(NOT_KAFKA)?.cluster_id.as_deref() != cluster.as_deref() {
        return Err("a broker of another cluster responds there");
    }
    if reach == Reach::ClusterId {
        return Ok(Visit::Answers(None));
    }
    match leads_elsewhere(node, &mut stream).await {
        Some(true) => Err("another node of this cluster responds there"),
        Some(false) => Ok(Visit::Answers(None)),
        None => Ok(Visit::Unknown),
    }
}

/// Whether the broker behind `stream` denies leading a partition that this node leads, which proves
/// that it is another node. No Kafka response names its sender, so the check needs this detour. Returns
/// `None` if it is inconclusive.
async fn leads_elsewhere(node: &ClusterCoordinator, stream: &mut TcpStream) -> Option<bool> {
    let (state, replication) = (node.cluster_state(), node.replication()?);
    let own = replication.node_id();
    let id = state.partitions_of(own).find(|p| p.leader == Some(own))?.id;
    let epoch = || {
        let status = replication.status(id)?;
        (status.role == ReplicaRole::Leader).then_some(status.leader_epoch)
    };
    let before = epoch()?;
    let name = state.topic_by_id(&id.topic)?.name.to_string();
    let index = i32::try_from(id.index.get()).ok()?;
    // This node too would refuse the latest offset, if it could not reach a majority of the voters.
    let request = requests::list_offsets(&name, &[index], requests::EARLIEST);
    let response = call(stream, &request, LIST_OFFSETS_VERSION).await?;
    let code = response.topics.first()?.partitions.first()?.error_code;
    (epoch()? == before).then_some(code == ResponseError::NotLeaderOrFollower.code())
}

async fn call<R: Request>(
    stream: &mut TcpStream,
    request: &R,
    version: i16,
) -> Option<R::Response> {
    let frame = frame::encode("rivven-address-check", R::KEY.into(), version, request);
    stream.write_all(&frame.ok()?).await.ok()?;
    let length = stream.read_u32().await.ok();
    let length = length.filter(|length| *length <= MAX_RESPONSE_BYTES)?;
    let mut response = vec![0; usize::try_from(length).ok()?];
    stream.read_exact(&mut response).await.ok()?;
    frame::decode::<R>(response.into(), R::KEY.into(), version).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_port_and_an_address_of_the_listener_are_its_own() {
        let own =
            |target: &str, listen: &str| is_own(target.parse().unwrap(), listen.parse().unwrap());
        assert!(own("127.0.0.1:9092", "127.0.0.1:9092"));
        assert!(own("127.0.0.1:9092", "0.0.0.0:9092"));
        assert!(!own("127.0.0.1:9192", "0.0.0.0:9092"));
        assert!(!own("127.0.0.2:9092", "127.0.0.1:9092"));
        assert!(!own("[::1]:9092", "0.0.0.0:9092"));
    }
}
