//! Level 7: topics follow the default min ISR that the brokers report.

use rivven_core_types::{ClusterId, PartitionId, StateMachine};

use super::configs::{config, configs, create, delete, overrides, set, topic};
use super::history::reassign;
use super::levels::{raise, unformed, upgrade};
use super::support::{Cluster, b, ids, topic_id};
use super::topic_options::spec;
use crate::{Command, ConfigResource, Rejection, TopicSpec};

const KEY: &str = "min.insync.replicas";

pub(super) fn due(c: &Cluster, broker: i32, min_isr: u32) -> Option<Command> {
    let record = c.state().broker(b(broker))?;
    c.state().min_isr_report_due(record, min_isr)
}

/// Each broker reports its value in turn.
fn report(c: &mut Cluster, values: [u32; 3]) {
    for (broker, min_isr) in (1..).zip(values) {
        if let Some(command) = due(c, broker, min_isr) {
            c.ok(&command);
        }
    }
    let mut image = Vec::new();
    c.machine.freeze().write_to(&mut image).unwrap();
    let restored = c.machine.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
}

fn cluster(level: u16) -> Cluster {
    let mut c = unformed(1, 7);
    let cluster_id = ClusterId::from_bytes([1; 16]);
    c.ok(&Command::FormCluster { cluster_id });
    for broker in 1..=3 {
        c.ok(&upgrade(broker, 1, 1, 7));
        c.unfence(broker);
    }
    c.ok(&raise(1, level));
    c
}

fn on(n: u8, replicas: &[i32], min_isr: u32) -> TopicSpec {
    TopicSpec {
        replicas: vec![ids(replicas); 2],
        min_isr,
        ..spec(n, 1)
    }
}

/// The min ISR of each topic, which all its partitions must have.
fn values<const N: usize>(c: &Cluster, topics: [u8; N]) -> [u32; N] {
    topics.map(|n| {
        let min_isr = config(c, n).min_isr;
        let mut partitions = c.state().partitions_of_topic(topic_id(n));
        assert!(partitions.all(|p| p.min_isr == min_isr));
        min_isr
    })
}

#[test]
fn a_new_topic_follows_the_highest_default_and_shows_no_override() {
    let mut c = cluster(7);
    report(&mut c, [1, 1, 1]);
    c.ok(&create(on(1, &[1, 2, 3], 1), &[]));
    c.ok(&create(on(2, &[1, 2], 1), &[]));
    c.ok(&create(on(3, &[1, 2, 3], 1), &[(KEY, "1")]));
    for (reports, expected) in [
        ([3, 1, 1], [3, 2, 1]),
        ([3, 3, 3], [3, 2, 1]),
        ([1, 1, 3], [3, 2, 1]),
        ([1, 1, 1], [1, 1, 1]),
    ] {
        report(&mut c, reports);
        assert_eq!(values(&c, [1, 2, 3]), expected);
        // The proposer's default is 2. It must neither apply nor be stored.
        c.ok(&set(topic(1), "segment.ms", "5000"));
        c.ok(&set(ConfigResource::Cluster, "log.roll.ms", "9000"));
        assert_eq!(values(&c, [1, 2, 3]), expected);
        assert_eq!(overrides(&c, 2), configs(&[]));
    }
    report(&mut c, [3, 3, 3]);
    c.ok(&create(on(4, &[1, 2, 3], 1), &[]));
    c.ok(&delete(topic(3), KEY));
    assert_eq!(values(&c, [3, 4]), [3, 3]);
    c.ok(&set(ConfigResource::Cluster, KEY, "2"));
    report(&mut c, [1, 1, 1]);
    assert_eq!(values(&c, [1, 4]), [2, 2]);
    c.ok(&delete(ConfigResource::Cluster, KEY));
    assert_eq!(values(&c, [1, 4]), [1, 1]);
    super::history::delete(&mut c, 4);
    report(&mut c, [2, 2, 2]);
}

#[test]
fn a_topic_from_before_level_7_keeps_its_min_isr_until_it_is_unset() {
    let mut c = cluster(2);
    c.ok(&on(1, &[1, 2, 3], 1).into_command(Vec::new()));
    c.ok(&on(2, &[1, 2, 3], 2).into_command(Vec::new()));
    c.ok(&raise(2, 6));
    c.ok(&create(on(3, &[1, 2, 3], 2), &[]));
    c.ok(&delete(topic(3), KEY));
    assert_eq!(due(&c, 1, 1), None);
    c.ok(&raise(6, 7));
    for default in [1, 3] {
        report(&mut c, [default; 3]);
        assert_eq!(values(&c, [1, 2, 3]), [1, 2, 2]);
    }
    c.ok(&delete(topic(3), KEY));
    assert_eq!(values(&c, [3]), [3]);
    report(&mut c, [1; 3]);
    assert_eq!(values(&c, [1, 2, 3]), [1, 2, 1]);
}

#[test]
fn the_default_falls_only_once_every_broker_has_reported_or_is_removed() {
    let mut c = cluster(7);
    c.ok(&create(on(1, &[1, 2], 2), &[]));
    (1..=2).for_each(|broker| drop(c.ok(&due(&c, broker, 1).unwrap())));
    c.ok(&set(topic(1), "segment.ms", "5000"));
    assert_eq!(values(&c, [1]), [2]);

    let delayed = due(&c, 3, 1).unwrap();
    c.ok(&upgrade(3, 1, 1, 7));
    let refusal = c.refused(&delayed);
    assert!(matches!(refusal, Rejection::StaleNodeEpoch { .. }));
    report(&mut c, [1, 1, 2]);
    assert_eq!(values(&c, [1]), [2]);
    c.ok(&Command::RemoveBroker {
        broker: b(3),
        node_epoch: c.epoch(3),
        accept_loss: false,
    });
    assert_eq!((values(&c, [1]), due(&c, 3, 2)), ([1], None));
}

#[test]
fn more_replicas_lift_the_cap_and_fewer_lower_nothing() {
    let mut c = cluster(7);
    report(&mut c, [2, 2, 2]);
    c.ok(&create(on(1, &[1], 1), &[]));
    let growing = PartitionId::new(topic_id(1), 1);
    reassign(&mut c, growing, &[1, 2, 3]);
    assert_eq!(c.partition(growing).min_isr, 1, "while it is copied");
    c.alter(growing, &[1, 2, 3]);
    assert_eq!((values(&c, [1]), overrides(&c, 1)), ([2], configs(&[])));

    c.ok(&create(on(2, &[1, 2, 3], 2), &[]));
    reassign(&mut c, PartitionId::new(topic_id(2), 0), &[1]);
    c.ok(&set(topic(2), "segment.ms", "5000"));
    assert_eq!(values(&c, [2]), [2]);
}
