//! Members and seeds with host names, on real loopback sockets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::Address;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use super::peer::secret;
use super::udp::{node, start, until};
use crate::{Membership, SwimConfig};

/// The name server of these tests.
static HOSTS: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

pub(crate) fn lookup(name: &Address) -> Option<Vec<SocketAddr>> {
    HOSTS.lock().unwrap().get(name.host()).cloned()
}

fn publish(host: &str, addresses: Vec<SocketAddr>) {
    HOSTS.lock().unwrap().insert(host.to_owned(), addresses);
}

/// Starts a member that advertises `host`.
async fn start_as(host: &str, bind: &str, boot_id: u64) -> Membership {
    let config = SwimConfig {
        security: secret(),
        boot_id: Some(boot_id),
        bind_addr: Some(bind.parse().unwrap()),
        ..Default::default()
    };
    let local = node(host, &format!("{host}:0"));
    let member = Membership::new(local, config, watch::channel(false).1);
    member.await.unwrap()
}

#[tokio::test]
async fn an_ipv6_socket_reaches_the_last_of_many_ipv4_addresses_of_a_seed() {
    if UdpSocket::bind("[::ffff:127.0.0.1]:0").await.is_err() {
        return println!("skipped: this machine has no IPv6 sockets");
    }
    publish("six.test", Vec::new());
    let six = start_as("six.test", "[::ffff:127.0.0.1]:0", 1).await;
    let (seed, _stop) = start("seed", "127.0.0.1:0", 1).await;
    let mut silent = Vec::new();
    for _ in 0..5 {
        silent.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    }
    let dead = silent.iter().map(|socket| socket.local_addr().unwrap());
    let live = seed.local_addr().to_string().parse().unwrap();
    publish("seed.test", dead.chain([live]).collect());
    six.join(&["seed.test:1"]).await.unwrap();
    until(&six, |view| view.live().count() == 2).await;
}

#[tokio::test]
async fn a_member_that_restarts_on_another_address_of_its_name_is_probed_there() {
    let (observer, _stop) = start("observer", "127.0.0.1:0", 1).await;
    let seeds = [observer.local_addr().clone()];
    let mut sockets = Vec::new();
    for boot_id in [1, 2] {
        // The name leads to a socket that only listens, so that nothing but a datagram sent by name reaches it.
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        publish("moving.test", vec![socket.local_addr().unwrap()]);
        let member = start_as("moving.test", "127.0.0.1:0", boot_id).await;
        member.join(&seeds).await.unwrap();
        let mut buffer = [0; 2_000];
        let probed = tokio::time::timeout(Duration::from_secs(10), socket.recv_from(&mut buffer));
        let (_, from) = probed.await.unwrap().unwrap();
        assert_eq!(from.port(), observer.local_addr().port());
        sockets.push(socket);
    }
}
