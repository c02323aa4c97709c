//! Producer ids and leader epochs after the metadata has gone back in time.

use rivven_core_types::{LeaderEpoch, ProducerId};

use super::levels::{raise, upgrade};
use super::support::Cluster;
use crate::{Counters, Rejection};

#[test]
fn a_recovery_moves_every_leader_epoch_once_and_keeps_the_leaders() {
    let (mut c, id) = Cluster::with_partition();
    let before = c.partition(id);
    let command = Counters::after_recovery(c.state().next_producer_id(), 2).into();
    c.ok(&command);
    let after = c.partition(id);
    assert_eq!(after.leader_epoch.get(), 2_000_000);
    assert_eq!((after.leader, &after.isr), (before.leader, &before.isr));
    assert!(after.partition_epoch > before.partition_epoch);
    assert_eq!(c.state().next_producer_id().get(), 2 << 40);
    c.ok(&command);
    assert_eq!(c.partition(id), after);
}

#[test]
fn what_a_log_holds_needs_level_10_and_cannot_use_up_the_counters() {
    let (mut c, id) = Cluster::with_partition();
    let (producer, epoch) = (ProducerId::new(i64::MAX), LeaderEpoch::new(i32::MAX));
    let command = Counters::beyond(producer, Some(epoch)).into();
    assert!(matches!(c.refused(&command), Rejection::LevelTooLow { .. }));
    for broker in 1..=3 {
        c.ok(&upgrade(broker, 1, 1, 10));
    }
    c.ok(&raise(1, 10));
    c.ok(&command);
    assert_eq!(c.state().next_producer_id(), Counters::MAX_PRODUCER_ID);
    assert_eq!(c.partition(id).leader_epoch.get(), i32::MAX / 2);
}
