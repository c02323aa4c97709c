//! Explains why a node did not send its report.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use rivven_cluster::coordinator::reports::{NodeReport, PeerReport};
use rivven_cluster::types::{Address, HandshakeRefusal, RpcError};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The timeout for connecting to a node that did not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node must stay in a state before it is reported, if a starting node also passes through
/// that state.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// What happened when this node asked another for its report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contact {
    Reported(Box<NodeReport>),
    /// The node responds, but it or this node is not a member yet, or it is stopping.
    NoReport,
    /// The node does not know the request, or its report is in an unknown format.
    OtherBuild,
    /// The host refuses connections to the node's port.
    Closed,
    /// The host cannot be reached, for this reason.
    Unreachable(String),
    /// The operating system accepts connections, but the node does not respond.
    Silent,
    WrongSecret,
    /// The handshake fails for this other reason.
    Rejected(String),
}

impl Contact {
    /// Whether the node's process runs and accepts this node.
    pub(super) const fn responds(&self) -> bool {
        matches!(self, Self::Reported(_) | Self::NoReport | Self::OtherBuild)
    }

    pub(super) fn report(&self) -> Option<&NodeReport> {
        match self {
            Self::Reported(report) => Some(report),
            _ => None,
        }
    }
}

/// A node, and this node's contact with it.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    /// The node's name, or the address of a seed without one.
    pub(super) name: String,
    pub(super) address: Address,
    pub(super) contact: Contact,
}

/// The latest contact with each node, and since when it has been of that kind.
#[derive(Debug, Default)]
pub(super) struct Contacts(BTreeMap<String, (Contact, Instant)>);

impl Contacts {
    /// Classifies the outcomes of the requests that were sent at `asked`.
    pub(super) async fn update(&mut self, reports: &[PeerReport], asked: Instant) -> Vec<Peer> {
        let mut probes = JoinSet::new();
        for report in reports {
            let (address, known) = (report.address.clone(), classify(&report.outcome));
            let name = report.name.as_ref();
            let name = name.map_or_else(|| address.to_string(), ToString::to_string);
            probes.spawn(async move {
                let contact = match known {
                    Some(contact) => contact,
                    None => probe(&address).await,
                };
                Peer {
                    name,
                    address,
                    contact,
                }
            });
        }
        let mut peers = probes.join_all().await;
        peers.sort_unstable_by(|a, b| crate::natural_order(&a.name, &b.name));
        self.settle(&mut peers, asked, Instant::now());
        peers
    }

    fn settle(&mut self, peers: &mut [Peer], asked: Instant, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        for peer in peers {
            let mut since = asked;
            if let Some((contact, at)) = before.remove(&peer.name) {
                // A paused process stops accepting connections when its backlog is full.
                if contact == Contact::Silent && matches!(peer.contact, Contact::Unreachable(_)) {
                    peer.contact = Contact::Silent;
                }
                if discriminant(&contact) == discriminant(&peer.contact) {
                    since = at;
                }
            }
            let latest = (peer.contact.clone(), since);
            self.0.insert(peer.name.clone(), latest);
            let may_be_starting = matches!(peer.contact, Contact::OtherBuild | Contact::Silent);
            if may_be_starting && now.duration_since(since) < SETTLING_TIME {
                peer.contact = Contact::NoReport;
            }
        }
    }
}

/// Returns `None` if the node did not respond.
fn classify(outcome: &Result<NodeReport, RpcError>) -> Option<Contact> {
    Some(match outcome {
        Ok(report) => Contact::Reported(Box::new(report.clone())),
        Err(RpcError::UnknownKind { .. } | RpcError::Malformed(_)) => Contact::OtherBuild,
        Err(RpcError::Handshake { reason, .. }) => match reason {
            HandshakeRefusal::Authentication => Contact::WrongSecret,
            other => Contact::Rejected(other.to_string()),
        },
        Err(RpcError::Refused(_) | RpcError::AnswerFailed { .. } | RpcError::Shutdown) => {
            Contact::NoReport
        }
        Err(_) => return None,
    })
}

/// Distinguishes a paused process from one that has exited: the kernel still completes TCP handshakes
/// for a paused one.
async fn probe(address: &Address) -> Contact {
    let connect = TcpStream::connect((address.host(), address.port()));
    match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
        Ok(Ok(_)) => Contact::Silent,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Contact::Closed,
        Ok(Err(error)) => Contact::Unreachable(error.to_string()),
        Err(_) => Contact::Unreachable("connecting times out".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_starts_is_neither_paused_nor_of_another_build() {
        let (mut contacts, origin) = (Contacts::default(), Instant::now());
        let mut settle = |second, contact| {
            let mut peers = [Peer {
                name: "node-2".to_owned(),
                address: "node-2:9093".parse().unwrap(),
                contact,
            }];
            let at = origin + Duration::from_secs(second);
            contacts.settle(&mut peers, at, at);
            peers[0].contact.clone()
        };
        assert_eq!(settle(0, Contact::Closed), Contact::Closed);
        assert_eq!(settle(2, Contact::Silent), Contact::NoReport);
        assert_eq!(settle(4, Contact::OtherBuild), Contact::NoReport);
        assert_eq!(settle(6, Contact::OtherBuild), Contact::OtherBuild);
        assert_eq!(settle(8, Contact::Silent), Contact::NoReport);
        let full_backlog = Contact::Unreachable("connecting times out".to_owned());
        assert_eq!(settle(10, full_backlog), Contact::Silent);
    }
}
