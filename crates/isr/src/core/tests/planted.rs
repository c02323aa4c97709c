//! The simulation finds bugs: the same faults, with one bug planted at a time.

use rivven_core_types::plant;
use rivven_core_types::test_util::hunt::assert_found;

use super::sim::{SEEDS, run};
use super::{compaction, rules};

/// The bugs that this simulation finds. The whole-node simulation finds two more.
const FINDS: [&str; 12] = [
    "isr.acks-one-record-early",
    "isr.commits-under-min-isr",
    "isr.counts-what-is-not-synced",
    "isr.duplicate-acked-at-once",
    "isr.equal-epoch-settles-a-proposal",
    "isr.expands-by-message-lag",
    "isr.joiner-does-not-count",
    "isr.new-leader-takes-all-for-in-sync",
    "isr.proposed-shrink-counts",
    "isr.remembers-producers-of-a-cut-log",
    "isr.truncate-to-high-watermark",
    "isr.visible-end-goes-back",
];

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn the_same_faults_find_every_planted_bug() {
    assert_found(&FINDS, 0..SEEDS, run);
}

/// Bugs that the simulations miss, each with a scenario that exposes it. Two concern a joining replica.
/// Another rule masks the others:
///
/// - An absent replica: this simulation compacts no log.
/// - A restarted leader: a node receives its partitions only after it has registered again, and a
///   registration ends every leadership of the broker's earlier node epoch.
/// - Superseded progress: the controller admits no replica to the ISR under an earlier node epoch.
///   Within one node epoch and leader epoch, a follower's log end decreases only where the logs
///   diverge, and the leader reports divergence before it counts any progress.
#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn scenarios_find_the_planted_bugs_that_the_simulations_miss() {
    let scenarios: [(&str, fn()); 5] = [
        (
            "isr.absent-replica-keeps-its-log",
            compaction::a_replica_that_missed_a_dropped_tombstone_copies_the_log_again,
        ),
        (
            "isr.joins-without-the-epochs-records",
            rules::kafka_7286_a_replica_joins_only_once_it_has_reached_the_leaders_epoch,
        ),
        (
            "isr.refused-proposal-is-forgotten",
            rules::a_refused_joiner_counts_until_the_partition_epoch_has_moved,
        ),
        (
            "isr.leads-an-epoch-twice",
            rules::a_log_never_leads_an_epoch_that_it_already_holds,
        ),
        (
            "isr.takes-overtaken-progress",
            rules::kip_903_an_earlier_node_epoch_of_a_replica_neither_joins_nor_counts,
        ),
    ];
    for (name, scenario) in scenarios {
        scenario();
        let _planted = plant(name).unwrap();
        assert!(std::panic::catch_unwind(scenario).is_err(), "{name}");
    }
}
