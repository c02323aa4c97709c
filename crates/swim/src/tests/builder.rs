//! The builder on loopback sockets, and member events on a scripted event log.

use std::sync::Arc;
use std::time::Duration;

use super::udp::{node, until};
use crate::runtime::event_log::EventLog;
use crate::{
    Bytes, Event, Member, MemberEvent, MemberEvents, MemberState, Membership, MembershipBuilder,
    MembershipView, MonoTime, NodeName, SwimConfig, SwimError,
};

const SECRET: &str = "the secret of the builder tests";
const DEADLINE: Duration = Duration::from_secs(60);

fn agent(name: &str, addr: &str) -> MembershipBuilder {
    Membership::builder(name, addr).secret(SECRET)
}

#[tokio::test]
async fn invalid_settings_are_refused_with_the_value_or_the_missing_call() {
    let good = || agent("a", "127.0.0.1:0");
    let bind_addr = SwimConfig {
        bind_addr: Some("127.0.0.1:0".parse().unwrap()),
        ..Default::default()
    };
    for (builder, expected) in [
        (Membership::builder("a", "127.0.0.1:0"), ".insecure()"),
        (agent("a", "0.0.0.0:0"), ".advertise("),
        (good().advertise("[::]:1"), "[::]:1"),
        (agent("a b", "127.0.0.1:0"), "\"a b\""),
        (agent("a", "no-port"), "\"no-port\""),
        (good().secret("short"), "5 bytes"),
        (good().rack("r/1"), "\"r/1\""),
        (good().seeds(["no-port"]), "\"no-port\""),
        (good().seeds(["127.0.0.1:0"; 65]).advertise("a:1"), "65"),
        (good().metadata(vec![0; 513]), "513"),
        (good().config(bind_addr), "bind_addr"),
    ] {
        assert!(!format!("{builder:?}").contains(SECRET));
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_node_starts_before_its_seed_and_joins_when_the_seed_is_up() {
    // This socket holds the seed's port and never replies.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let early = agent("early", "127.0.0.1:0").rack("r1").metadata("v1");
    let early = early.config(SwimConfig::default()).seeds([&seed]);
    let early = tokio::spawn(early.start()).await.unwrap().unwrap();
    let alone = early.wait_for_members(2, Duration::ZERO).await.unwrap_err();
    assert!(matches!(&alone, SwimError::TooFewMembers { live, .. } if live.len() == 1));
    assert!(alone.is_retriable());

    drop(silent);
    let late = agent("late", &seed).seeds([&seed]).start().await.unwrap();
    let mut events = late.member_events();
    let members = late.wait_for_members(2, DEADLINE).await.unwrap();
    assert_eq!(members[0].addr(), early.local_addr());
    assert_eq!(members[0].metadata, "v1");
    assert_eq!(members[0].info.rack.as_ref().unwrap().as_str(), "r1");

    // The reader first polls after the departure, and still sees the join.
    early.leave().await.unwrap();
    until(&late, |view| view.live().count() == 1).await;
    assert_eq!(late.live_members().len(), 1);
    late.leave().await.unwrap();
    let seen = drain(&mut events).await;
    assert_eq!(seen.first().unwrap(), "early joined");
    assert_eq!(seen.last().unwrap(), "early left");
    std::net::UdpSocket::bind(&seed).unwrap();
}

#[tokio::test]
async fn port_zero_in_an_advertised_address_stands_for_the_bound_port() {
    let builder = Membership::builder("a", "127.0.0.1:0").insecure();
    let membership = builder.advertise("localhost:0").start().await.unwrap();
    assert_eq!(membership.local_addr().host(), "localhost");
    assert_ne!(membership.local_addr().port(), 0);
}

async fn drain(events: &mut MemberEvents) -> Vec<String> {
    let mut seen = Vec::new();
    while let Some(event) = events.next().await {
        seen.push(event.to_string());
    }
    seen
}

fn view(members: &[(&str, MemberState)], metadata: &'static str) -> Arc<MembershipView> {
    let member = |(name, state): &(&str, MemberState)| Member {
        info: Arc::new(node(name, "127.0.0.1:1")),
        state: *state,
        boot_id: 1,
        incarnation: 0,
        metadata: Bytes::from(metadata),
        since: MonoTime::default(),
    };
    Arc::new(MembershipView {
        version: 0,
        local: NodeName::new("a").unwrap(),
        members: members.iter().map(member).collect(),
        superseded_by: None,
    })
}

#[tokio::test]
async fn every_transition_of_a_member_is_one_event() {
    use MemberState::{Alive, Dead, Left, Suspect};
    let both = [("a", Alive), ("b", Alive)];
    let log = EventLog::new(view(&both, "old"));
    let mut events = MemberEvents::new(log.reader());
    let name = NodeName::new("b").unwrap();
    let changed = |(state, boot_id)| Event::MemberChanged {
        name: name.clone(),
        state,
        boot_id,
        incarnation: 0,
    };
    let steps = [(Suspect, 1), (Alive, 1), (Alive, 2), (Dead, 2), (Left, 2)];
    let steps = steps.into_iter().chain([(Suspect, 3), (Left, 3)]);
    let newest = view(&both, "new");
    log.append([Event::ProfileChanged { name: name.clone() }], &newest);
    log.append(steps.map(changed), &newest);
    drop(log);
    assert_eq!(
        drain(&mut events).await.join(", "),
        "b joined, b changed its metadata, b is suspected, b recovered, b restarted, b is dead, \
         b joined, b is suspected, b left"
    );
}

#[tokio::test]
async fn a_reader_that_lags_gets_the_net_changes() {
    use MemberState::{Alive, Left};
    let log = EventLog::new(view(&[("b", Alive), ("c", Alive), ("d", Alive)], ""));
    let mut events = MemberEvents::new(log.reader());
    for _ in 0..3 {
        assert!(matches!(events.next().await, Some(MemberEvent::Joined(_))));
    }
    let newest = view(&[("c", Left), ("d", Alive), ("e", Alive)], "");
    log.append(vec![Event::Paused; 2_000], &newest);
    drop(log);
    assert_eq!(
        drain(&mut events).await,
        ["b is dead", "c left", "e joined"]
    );
}
