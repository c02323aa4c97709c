//! Starts that are cancelled, fail or are given up, on real sockets and files.

use std::future::poll_fn;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rivven_transport::TransportRuntimes;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::node::custody;
use crate::settings::Host;
use crate::{
    ClusterConfig, ClusterCoordinator, ClusterMode, CoordinatorBuilder, CoordinatorError,
    CoordinatorPorts, CoordinatorState, SocketNetwork,
};

const DEADLINE: Duration = Duration::from_secs(60);
const SECRET: &str = "a secret for these tests";

#[derive(Debug, Clone, Copy)]
enum Way {
    Builder,
    Resolved,
    Ports,
}

/// An address and a data directory.
struct Site(SocketAddr, TempDir);

impl Site {
    fn new() -> Self {
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        Self(free.local_addr().unwrap(), tempfile::tempdir().unwrap())
    }

    fn config(&self) -> ClusterConfig {
        let mut config = ClusterConfig::default();
        (config.node_id, config.mode) = ("solo".to_owned(), ClusterMode::Standalone);
        config.cluster_addr = Some(self.0.to_string());
        config.data_dir = Some(self.1.path().to_owned());
        config
    }

    /// A node whose only peer never responds.
    fn waiting_for(&self, peer: &TcpListener) -> CoordinatorBuilder {
        let builder = ClusterCoordinator::builder("solo", self.0, self.1.path());
        let seeds = [self.0, peer.local_addr().unwrap()];
        builder.seeds(seeds).secret(SECRET)
    }

    async fn start(&self, way: Way) -> Result<ClusterCoordinator, CoordinatorError> {
        let resolved = self
            .config()
            .resolve(Host::Embedded { secret: None }, None)?;
        let (control, data) = (Handle::current(), Handle::current());
        let runtimes = TransportRuntimes { control, data };
        match way {
            Way::Builder => ClusterCoordinator::from_config(self.config()).await,
            Way::Resolved => resolved.start(runtimes).await,
            Way::Ports => {
                let network = SocketNetwork::new(self.0, resolved.security, runtimes.clone());
                let ports = CoordinatorPorts::production(network, runtimes.control, runtimes.data);
                ClusterCoordinator::start(resolved.coordinator, ports).await
            }
        }
    }

    fn is_free(&self) -> bool {
        TcpListener::bind(self.0).is_ok() && UdpSocket::bind(self.0).is_ok()
    }
}

/// Drops `future` when it waits for the `nth` time.
async fn cancel_at<T>(nth: usize, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut waits) = (pin!(future), 0);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending => {
            waits += 1;
            if waits == nth {
                Poll::Ready(None)
            } else {
                Poll::Pending
            }
        }
    })
    .await
}

async fn eventually(condition: impl Fn() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < end);
        // sleep-ok: polls with a deadline
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_start_that_is_cancelled_at_any_await_can_be_repeated_at_once() {
    for way in [Way::Builder, Way::Resolved, Way::Ports] {
        for nth in 1.. {
            let site = Site::new();
            if let Some(node) = cancel_at(nth, site.start(way)).await {
                node.unwrap().abandon().await;
                assert!(nth > 1, "{way:?} was never cancelled");
                break;
            }
            let retry = site.start(way).await;
            let node = retry.unwrap_or_else(|error| panic!("{way:?}, await {nth}: {error}"));
            node.ready(DEADLINE).await.unwrap();
            node.abandon().await;
            assert!(site.is_free(), "{way:?}, await {nth}");
        }
    }
}

#[tokio::test]
async fn a_cancelled_start_stops_its_node_without_a_retry() {
    for way in [Way::Builder, Way::Resolved, Way::Ports] {
        let site = Site::new();
        assert!(cancel_at(1, site.start(way)).await.is_none());
        // The node writes this file after it has bound its port.
        eventually(|| site.1.path().join("BOOTS").exists() && site.is_free()).await;
    }
}

#[tokio::test]
async fn a_failed_start_can_be_repeated_at_once() {
    for way in [Way::Builder, Way::Resolved, Way::Ports] {
        let site = Site::new();
        let taken = UdpSocket::bind(site.0).unwrap();
        site.start(way).await.unwrap_err();
        drop(taken);
        // This fails after the port is bound and the stores are open.
        let boots = site.1.path().join("BOOTS");
        std::fs::write(&boots, "no number").unwrap();
        let error = site.start(way).await.unwrap_err();
        assert!(matches!(error, CoordinatorError::DataDir(_)), "{error}");
        std::fs::remove_file(boots).unwrap();
        site.start(way).await.unwrap().abandon().await;
    }
}

#[tokio::test]
async fn a_node_that_never_got_ready_stops_with_its_last_handle() {
    let (site, peer) = (Site::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    // Each round is also the retry of the one before.
    for nth in 1..=3 {
        let node = site.waiting_for(&peer).start().await.unwrap();
        assert!(cancel_at(nth, node.ready(DEADLINE)).await.is_none());
    }
    let node = site.waiting_for(&peer).start().await.unwrap();
    // The task that this starts must not count as a handle.
    node.advertise_endpoints(Vec::new()).unwrap();
    node.ready(Duration::ZERO).await.unwrap_err();
    let (client, inner) = (node.client(), Arc::downgrade(&node.inner));
    drop(node);
    let refused = site.waiting_for(&peer).start().await;
    assert!(refused.is_err(), "the client keeps the node");
    drop(client);
    eventually(|| site.is_free() && inner.strong_count() == 0).await;
}

#[tokio::test]
async fn any_other_node_runs_without_a_handle_until_a_start_takes_its_place() {
    let site = Site::new();
    let mut earlier: Option<ClusterCoordinator> = None;
    for awaits_readiness in [false, true] {
        let node = site.start(Way::Builder).await.unwrap();
        assert!(earlier.is_none_or(|node| node.state() == CoordinatorState::Stopped));
        if awaits_readiness {
            node.ready(DEADLINE).await.unwrap();
            node.wait_for_brokers(2, Duration::ZERO).await.unwrap_err();
        }
        let stray = custody::unowned(Arc::clone(&node.inner));
        drop(node);
        let other = ClusterCoordinator::builder("other", site.0, site.1.path());
        other.standalone().start().await.unwrap_err();
        stray.ready(DEADLINE).await.unwrap();
        earlier = Some(stray);
    }
    let node = site.start(Way::Builder).await.unwrap();
    assert_eq!(earlier.unwrap().state(), CoordinatorState::Stopped);

    // A shutdown that is cancelled is completed too.
    cancel_at(1, node.shutdown()).await;
    drop(node);
    eventually(|| site.is_free()).await;
}
