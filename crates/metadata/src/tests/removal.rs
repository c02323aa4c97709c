//! Permanent removal of a broker, and what a new incarnation with its name takes over.

use rivven_core_types::FencedState;

use super::recovery::after_power_loss;
use super::support::{Cluster, b, registration};
use crate::{Command, CommandResult, Rejection};

fn removal(c: &Cluster, broker: i32, accept_loss: bool) -> Command {
    Command::RemoveBroker {
        broker: b(broker),
        node_epoch: c.epoch(broker),
        accept_loss,
    }
}

#[test]
fn a_removed_incarnation_never_returns_and_a_new_one_takes_over_its_replicas() {
    let mut c = Cluster::with_brokers(3);
    let p = c.topic(1, &[3, 1, 2], 2);
    c.fence(3);
    c.expect(p, Some(1), &[1, 2], &[], &[1, 2]);
    let remove = removal(&c, 3, false);
    c.ok(&remove);
    assert_eq!(c.state().broker(b(3)).unwrap().state, FencedState::Removed);
    let hash = c.state().hash();
    c.ok(&remove);
    assert_eq!(c.state().hash(), hash, "done again it changes nothing");
    let gone = Rejection::BrokerRemoved { broker: b(3) };
    let node_epoch = c.epoch(3);
    for command in [
        registration(3, 1, &[]),
        Command::UnfenceBroker {
            broker: b(3),
            node_epoch,
        },
        Command::FenceBroker {
            broker: b(3),
            node_epoch,
        },
        Command::BeginControlledShutdown {
            broker: b(3),
            node_epoch,
        },
    ] {
        assert_eq!(c.refused(&command), gone);
    }
    c.register(3, 2, &[]);
    c.unfence(3);
    assert!(c.state().broker(b(3)).unwrap().is_active());
    assert!(c.state().partition(&p).unwrap().is_replica(b(3)));
    c.alter(p, &[3, 1, 2]);
    c.expect(p, Some(1), &[3, 1, 2], &[], &[3, 1, 2]);
}

#[test]
fn an_active_broker_with_replicas_is_not_removed() {
    let mut c = Cluster::with_brokers(3);
    c.topic(1, &[1, 2], 1);
    c.topic(2, &[2, 1], 1);
    let in_use = Rejection::BrokerInUse {
        broker: b(1),
        replicas: 2,
    };
    assert_eq!(c.refused(&removal(&c, 1, true)), in_use);
    // A broker without replicas can be removed even while it is active.
    let done = c.run(&removal(&c, 3, false));
    assert!(matches!(
        done,
        CommandResult::BrokerChanged {
            state: FencedState::Removed,
            ..
        }
    ));
}

#[test]
fn the_last_electable_replica_goes_only_if_the_loss_is_accepted() {
    let mut c = Cluster::with_brokers(3);
    let p = c.topic(1, &[1, 2], 2);
    c.fence(2);
    c.fence(1);
    c.expect(p, None, &[], &[1, 2], &[1, 2]);
    // Either broker can be removed, because the other holds every committed record. The last one
    // cannot.
    c.ok(&removal(&c, 2, false));
    c.expect(p, None, &[], &[1], &[1, 2]);
    let refused = c.refused(&removal(&c, 1, false));
    let last = Rejection::LastElectableReplica {
        broker: b(1),
        partition: p,
    };
    assert_eq!(refused, last);
    c.ok(&removal(&c, 1, true));
    c.expect(p, None, &[], &[], &[1, 2]);
    c.register(1, 2, &[]);
    c.unfence(1);
    c.expect(p, None, &[], &[], &[1, 2]);
}

#[test]
fn a_removal_with_a_stale_node_epoch_is_refused() {
    let mut c = Cluster::with_brokers(2);
    let stale = removal(&c, 2, true);
    c.register(2, 1, &[]);
    assert!(matches!(
        c.refused(&stale),
        Rejection::StaleNodeEpoch { .. }
    ));
}

/// Without this broker's claim, only an unclean election could recover the partition.
#[test]
fn a_replica_that_a_recovery_waits_for_goes_only_if_the_loss_is_accepted() {
    let (mut c, p) = after_power_loss();
    // Broker 1 was not in the last known ISR.
    c.ok(&removal(&c, 1, false));
    let awaited = Rejection::LastElectableReplica {
        broker: b(2),
        partition: p,
    };
    assert_eq!(c.refused(&removal(&c, 2, false)), awaited);
    c.ok(&removal(&c, 2, true));
}
