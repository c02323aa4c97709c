//! Broadcasts, messages, key-value states and shutdown through `Membership`, on loopback sockets.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::messages::{number_of, numbered};
use super::udp::node;
use crate::{
    Bytes, Delivery, Event, EventStream, MAX_STATE_BYTES, Membership, NodeName, StateChanges,
    SwimConfig, SwimEncryption, SwimError,
};

pub(super) const DEADLINE: Duration = Duration::from_secs(60);

pub(super) async fn start(name: &str, seed: Option<&Membership>) -> Membership {
    // A loaded machine must not cause a death.
    let config = SwimConfig {
        suspicion_multiplier: 300,
        ..SwimConfig::default()
    };
    let builder = Membership::builder(name, "127.0.0.1:0").config(config);
    let builder = builder.secret("the secret of the application tests");
    let builder = builder.encryption(SwimEncryption::Required);
    let seeds = seed.map(Membership::local_addr);
    builder.seeds(seeds).start().await.unwrap()
}

pub(super) fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

/// Returns the numbers of the next `count` broadcasts or messages from `a`.
pub(super) async fn receive(events: &mut EventStream, count: usize) -> Vec<u32> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        if let Delivery::Event(
            Event::User {
                origin: from,
                payload,
            }
            | Event::Message { from, payload },
        ) = timeout(DEADLINE, events.next()).await.unwrap().unwrap()
        {
            assert_eq!(from, name("a"));
            numbers.push(number_of(&payload));
        }
    }
    numbers
}

#[tokio::test]
async fn a_burst_of_broadcasts_arrives_whole_although_its_sender_stops_right_after() {
    let a = start("a", None).await;
    let b = start("b", Some(&a)).await;
    let c = start("c", Some(&a)).await;
    let mut streams = Vec::new();
    for node in [&b, &c] {
        streams.push(node.subscribe().await.unwrap());
        drop(streams.last_mut().unwrap().next().await);
    }
    a.wait_for_members(3, DEADLINE).await.unwrap();
    for number in 0..200 {
        a.broadcast(numbered(number, 32)).await.unwrap();
    }
    a.shutdown().await;
    for events in &mut streams {
        let mut numbers = receive(events, 200).await;
        numbers.sort_unstable();
        assert_eq!(numbers, (0..200).collect::<Vec<_>>());
    }
    let stopped = a.broadcast(numbered(0, 4)).await;
    assert!(matches!(stopped, Err(SwimError::Stopped)));
}

#[tokio::test]
async fn a_broadcast_waits_for_a_first_member_and_fails_without_one() {
    let a = start("a", None).await;
    tokio::time::pause();
    let alone = a.broadcast(numbered(1, 4)).await.unwrap_err();
    assert!(matches!(alone, SwimError::NoPeers) && alone.is_retriable());
    tokio::time::resume();

    let (a, b) = (start("a", None).await, start("b", None).await);
    let mut events = b.subscribe().await.unwrap();
    drop(events.next().await);
    let seeds = [a.local_addr()];
    let (sent, joined) = tokio::join!(a.broadcast(numbered(2, 4)), b.join(&seeds));
    assert!(sent.is_ok() && joined.is_ok());
    assert_eq!(receive(&mut events, 1).await, [2]);
}

#[tokio::test]
async fn messages_are_acknowledged_in_order_or_fail() {
    let a = start("a", None).await;
    let b = start("b", Some(&a)).await;
    let mut events = b.subscribe().await.unwrap();
    drop(events.next().await);
    a.wait_for_members(2, DEADLINE).await.unwrap();
    for number in 0..5 {
        let payload = numbered(number, 1_024);
        a.send_to(&name("b"), payload).await.unwrap();
    }
    assert_eq!(receive(&mut events, 5).await, [0, 1, 2, 3, 4]);
    // More than may be in flight.
    let mut sends = JoinSet::new();
    for number in 0..100 {
        let a = a.clone();
        sends.spawn(async move { a.send_to(&name("b"), numbered(number, 4)).await });
    }
    assert!(sends.join_all().await.iter().all(Result::is_ok));
    assert_eq!(receive(&mut events, 100).await.len(), 100);

    let unknown = a.send_to(&name("c"), "x").await;
    assert!(matches!(unknown, Err(SwimError::NotLive { .. })));
    b.shutdown().await;
    tokio::time::pause();
    let lost = a.send_to(&name("b"), "x").await;
    assert!(matches!(lost, Err(SwimError::Unacknowledged { .. })));
}

/// Applies changes to `map` until it equals `wanted`.
async fn follow(
    changes: &mut StateChanges,
    map: &mut BTreeMap<String, Bytes>,
    wanted: &[(&str, &Bytes)],
) {
    while !map
        .iter()
        .map(|(k, v)| (&**k, v))
        .eq(wanted.iter().copied())
    {
        let change = timeout(DEADLINE, changes.next()).await.unwrap().unwrap();
        let key = format!("{}/{}", change.member, change.key);
        let previous = match change.value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
        assert_eq!(previous, change.previous);
    }
}

#[tokio::test]
async fn a_state_is_followed_from_its_first_key_to_its_owners_departure() {
    let a = start("a", None).await;
    let large = numbered(1, MAX_STATE_BYTES - "large".len());
    let (one, two) = (Bytes::from("1"), Bytes::from("2"));
    a.set_state("large", large.clone()).await.unwrap();
    let before = a.node_state(&name("a")).unwrap();
    assert_eq!(before.get("large"), Some(&large));
    let refused = a.set_state("x", "").await.unwrap_err();
    assert!(refused.to_string().contains("65537 bytes"), "{refused}");
    assert_eq!(a.node_state(&name("a")), Some(before));

    let b = start("b", Some(&a)).await;
    b.set_state("own", "1").await.unwrap();
    let (mut changes, mut map) = (b.state_changes(), BTreeMap::new());
    let own = ("b/own", &one);
    follow(&mut changes, &mut map, &[("a/large", &large), own]).await;
    let swap = [("large", None), ("k", Some(one.clone()))];
    a.update_state(swap).await.unwrap();
    follow(&mut changes, &mut map, &[("a/k", &one), own]).await;
    a.set_state("k", "2").await.unwrap();
    follow(&mut changes, &mut map, &[("a/k", &two), own]).await;
    assert_eq!(b.node_states()[&name("a")].version(), 3);
    a.leave().await.unwrap();
    follow(&mut changes, &mut map, &[own]).await;
    b.delete_state("own").await.unwrap();
    b.shutdown().await;
    follow(&mut changes, &mut map, &[]).await;
    assert_eq!(changes.next().await, None);
}

#[test]
fn leave_and_shutdown_return_after_the_port_the_tasks_and_the_state_file_are_released() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    for way in ["leave", "shutdown", "signal"] {
        runtime.block_on(async {
            let path = dir.path().join(way);
            let config = SwimConfig {
                state_file: Some(path.clone()),
                boot_id: Some(1),
                ..SwimConfig::default()
            };
            let open =
                |name, config, stop| Membership::new(node(name, "127.0.0.1:0"), config, stop);
            let (stop, stopped) = watch::channel(false);
            let earlier = SwimConfig {
                boot_id: Some(100),
                ..SwimConfig::default()
            };
            let peer = open("b", SwimConfig::default(), stopped.clone());
            let peer = peer.await.unwrap();
            let earlier = open("a", earlier, stopped).await.unwrap();
            earlier.join(&[peer.local_addr()]).await.unwrap();
            peer.wait_for_members(2, DEADLINE).await.unwrap();
            earlier.leave().await.unwrap();

            // The only blocking thread is taken, so the raised boot id waits to be written.
            let (release, held) = std::sync::mpsc::channel::<()>();
            drop(tokio::task::spawn_blocking(move || held.recv()));
            let (signal, signalled) = watch::channel(false);
            let a = open("a", config, signalled).await.unwrap();
            a.join(&[peer.local_addr()]).await.unwrap();
            super::udp::until(&a, |view| view.members[0].boot_id > 100).await;
            stop.send(true).unwrap();
            peer.shutdown().await;
            let mut stopping = std::pin::pin!(async {
                match way {
                    "leave" => a.leave().await.unwrap(),
                    "shutdown" => a.shutdown().await,
                    _ => {
                        signal.send(true).unwrap();
                        assert!(matches!(a.leave().await, Err(SwimError::Stopped)));
                    }
                }
            });
            if way != "leave" {
                let yields = async {
                    for _ in 0..100 {
                        tokio::task::yield_now().await;
                    }
                };
                tokio::select! {
                    () = &mut stopping => panic!("{way} returned during a write"),
                    () = yields => {}
                }
            }
            drop(release);
            stopping.await;
            assert!(std::fs::read_to_string(path).unwrap().contains("boot 101"));
            UdpSocket::bind(a.local_addr().to_string()).unwrap();
            assert_eq!(runtime.metrics().num_alive_tasks(), 0);
            a.shutdown().await;
        });
    }
}
