//! Topics from before metadata level 4 keep their records under later cluster defaults.

use std::sync::{Arc, Mutex};

use rivven_core_types::{PartitionId, StateMachine};

use super::configs::{config, configs, create, delete, overrides, set, topic};
use super::levels::{formed, raise, upgrade};
use super::support::{Cluster, b, topic_id, topic_name};
use super::topic_options::spec;
use crate::ConfigOperation::Set;
use crate::ConfigResource::Cluster as Defaults;
use crate::{
    ClusterState, Command, ConfigChange, LevelRange, MetadataStateMachine, TopicChange,
    TopicConfig, TopicSpec, keeping_records, snapshot,
};

const LOSSY_DEFAULTS: [(&str, &str); 5] = [
    ("log.retention.ms", "1000"),
    ("log.retention.bytes", "1000"),
    ("log.cleanup.policy", "compact,delete"),
    ("unclean.leader.election.enable", "true"),
    ("min.insync.replicas", "1"),
];

fn replicated(n: u8) -> TopicSpec {
    TopicSpec {
        replicas: vec![vec![b(1), b(2)]],
        min_isr: 2,
        ..spec(n, 1)
    }
}

/// A cluster at level 2 with topic 1.
fn old_cluster() -> Cluster {
    let mut c = formed(1, 6);
    for broker in 1..=2 {
        c.ok(&upgrade(broker, 1, 1, 6));
        c.unfence(broker);
    }
    c.ok(&raise(1, 2));
    c.ok(&replicated(1).into_command(Vec::new()));
    c
}

/// The same at level 5, with topic 2, which was created there without overrides.
fn cluster_at_level_5() -> Cluster {
    let mut c = old_cluster();
    c.ok(&raise(2, 5));
    c.ok(&create(replicated(2), &[]));
    c
}

fn set_lossy_defaults(c: &mut Cluster) {
    for (key, value) in LOSSY_DEFAULTS {
        c.ok(&set(Defaults, key, value));
    }
}

/// The number of configs that have the value of [`LOSSY_DEFAULTS`].
fn lossy(config: TopicConfig) -> usize {
    let each = [
        config.log.retention_ms.is_some(),
        config.log.retention_bytes.is_some(),
        config.options.cleanup.compact,
        config.options.unclean_leader_election,
        config.min_isr == 1,
    ];
    each.into_iter().filter(|is| *is).count()
}

/// The state of a node that has loaded a snapshot instead of the log.
fn restored(c: &Cluster) -> ClusterState {
    snapshot::read(&mut c.image().as_slice(), LevelRange::SUPPORTED).unwrap()
}

#[test]
fn no_cluster_default_loses_the_records_of_a_topic_from_before_level_4() {
    let mut direct = old_cluster();
    direct.ok(&raise(2, 6));
    assert_eq!(direct.state().settlement_due(2), None);
    let (mut settled, mut unsettled) = (cluster_at_level_5(), cluster_at_level_5());
    unsettled.ok(&raise(5, 6));
    settled.ok(&raise(5, 6));
    settled.ok(&settled.state().settlement_due(2).unwrap());
    for mut c in [direct, settled, unsettled] {
        c.ok(&create(replicated(3), &[]));
        set_lossy_defaults(&mut c);
        assert_eq!([1, 3].map(|n| lossy(config(&c, n))), [0, 5]);
        let kept = [
            ("retention.ms", "-1"),
            ("retention.bytes", "-1"),
            ("cleanup.policy", "delete"),
            ("unclean.leader.election.enable", "false"),
            ("min.insync.replicas", "2"),
        ];
        assert_eq!(overrides(&c, 1), configs(&kept));
        assert_eq!(c.state().settlement_due(2), None);
        for (key, _) in kept {
            c.ok(&delete(topic(1), key));
        }
        assert_eq!(lossy(config(&c, 1)), 5);
    }
}

#[test]
fn nodes_with_and_without_the_log_settle_alike_whichever_proposes() {
    for has_log in [true, false] {
        let mut c = cluster_at_level_5();
        set_lossy_defaults(&mut c);
        assert_eq!(lossy(config(&c, 1)), 5, "as in builds without level 6");
        let mut other = c.machine.restore(&mut c.image().as_slice()).unwrap();
        let applied = c.history.len();
        c.ok(&raise(5, 6));
        let mut third = c.machine.restore(&mut c.image().as_slice()).unwrap();
        let before = if has_log {
            c.state().clone()
        } else {
            restored(&c)
        };
        let settlement = before.settlement_due(2).unwrap();
        c.ok(&settlement);
        other.apply(&c.history[applied..]).unwrap();
        third.apply(&c.history[applied + 1..]).unwrap();
        assert_eq!([other.hash(), third.hash()], [c.state().hash(); 2]);
        // Only the log shows that topic 2 never had an override.
        let expected = [0, if has_log { 5 } else { 0 }];
        assert_eq!([1, 2].map(|n| lossy(config(&c, n))), expected);
        assert_eq!(c.state().changed_since(&before).len(), 2);
        assert_eq!(c.partition(PartitionId::new(topic_id(1), 0)).min_isr, 2);

        c.ok(&delete(topic(1), "retention.ms"));
        c.ok(&settlement);
        assert_eq!(config(&c, 1).log.retention_ms, Some(1_000));
    }
}

/// The ISR proposals in a stored log name these epochs, so neither number can change.
#[test]
fn a_config_change_that_settles_its_topic_takes_two_partition_epochs_at_level_6_and_one_later() {
    for (level, expected) in [(6, 2), (7, 1)] {
        let mut c = formed(1, 7);
        for broker in 1..=2 {
            c.ok(&upgrade(broker, 1, 1, 7));
            c.unfence(broker);
        }
        c.ok(&raise(1, 5));
        c.ok(&create(replicated(1), &[]));
        set_lossy_defaults(&mut c);
        c.ok(&raise(5, level));
        let id = PartitionId::new(topic_id(1), 0);
        let before = c.partition(id).partition_epoch.get();
        c.ok(&set(topic(1), "retention.ms", "5000"));
        assert_eq!(c.partition(id).partition_epoch.get() - before, expected);
    }
}

#[test]
fn settling_keeps_what_operators_have_chosen() {
    let mut c = cluster_at_level_5();
    c.ok(&set(topic(1), "retention.bytes", "7"));
    c.ok(&delete(topic(1), "retention.ms"));
    let forever = TopicChange {
        retention_ms: Some(None),
        ..TopicChange::default()
    };
    let alter = |name| Command::AlterTopic {
        name: topic_name(name),
        change: forever,
    };
    c.ok(&alter("topic-2"));
    c.ok(&raise(5, 6));
    c.ok(&c.state().settlement_due(2).unwrap());
    // Commands of earlier levels that were in flight during the raise.
    c.ok(&replicated(3).into_command(Vec::new()));
    c.ok(&create(replicated(4), &[]));
    c.ok(&alter("topic-4"));
    set_lossy_defaults(&mut c);
    let logs = [1, 2, 3, 4].map(|n| config(&c, n).log);
    let limit = Some(1_000);
    assert_eq!(logs.map(|log| log.retention_ms), [limit, None, None, None]);
    assert_eq!(
        logs.map(|log| log.retention_bytes),
        [Some(7), limit, None, limit]
    );
}

#[test]
fn settling_does_not_turn_on_a_retention_that_compaction_had_turned_off() {
    let mut c = cluster_at_level_5();
    c.ok(&set(Defaults, "log.cleanup.policy", "compact"));
    c.ok(&set(topic(1), "retention.ms", "7"));
    c.ok(&raise(5, 6));
    c.ok(&c.state().settlement_due(2).unwrap());
    let cleanup = config(&c, 1).options.cleanup;
    assert!(!cleanup.delete && !cleanup.compact);
}

#[test]
fn an_unsettled_topic_can_be_changed_and_deleted() {
    let mut c = cluster_at_level_5();
    c.ok(&raise(5, 6));
    c.refused(&set(topic(1), "retention.ms", "soon"));
    c.ok(&delete(topic(1), "retention.ms"));
    let name = topic_name("topic-2");
    c.ok(&Command::DeleteTopic { name });
    assert_eq!(restored(&c).settlement_due(2), None);
    set_lossy_defaults(&mut c);
    assert_eq!(lossy(config(&c, 1)), 1);
}

#[test]
fn a_broker_keeps_the_records_while_the_upgrade_is_unfinished() {
    let mut c = cluster_at_level_5();
    set_lossy_defaults(&mut c);
    let latest = Arc::new(Mutex::new(Arc::default()));
    let publisher = Arc::clone(&latest);
    let publisher = Arc::new(move |state| *publisher.lock().unwrap() = state);
    let mut broker = MetadataStateMachine::new(keeping_records(publisher));
    let mut applied = 0;
    let mut enforced = |c: &Cluster| {
        broker.apply(&c.history[applied..]).unwrap();
        applied = c.history.len();
        let state: Arc<ClusterState> = latest.lock().unwrap().clone();
        assert_eq!([broker.hash(), state.hash()], [c.state().hash(); 2]);
        assert!(state.partitions().eq(c.state().partitions()));
        [1, 2].map(|n| lossy(state.topic_config(state.topic_by_id(&topic_id(n)).unwrap())))
    };
    // The min ISR is replicated, and changes only with the settlement.
    assert_eq!(enforced(&c), [1, 5]);
    c.fence(2);
    assert_eq!(enforced(&c), [1, 5]);
    c.ok(&delete(topic(1), "retention.ms"));
    assert_eq!(enforced(&c), [2, 5]);
    c.ok(&raise(5, 6));
    assert_eq!(enforced(&c), [2, 5]);
    c.ok(&c.state().settlement_due(2).unwrap());
    assert_eq!(enforced(&c), [1, 5]);
}

#[test]
fn a_default_that_could_lose_records_waits_for_level_6() {
    let check = |c: &Cluster, key: &str, value: &str| {
        let change = ConfigChange::default().with(key, Set(value.into()));
        c.state().check_new_defaults(&change, 2)
    };
    let mut c = cluster_at_level_5();
    for (key, value) in LOSSY_DEFAULTS {
        let refused = check(&c, key, value).unwrap_err().to_string();
        assert!(refused.contains(key) && refused.contains("topic-1"));
    }
    check(&c, "log.retention.ms", "-1").unwrap();
    check(&c, "min.insync.replicas", "3").unwrap();
    c.ok(&set(topic(1), "retention.ms", "-1"));
    check(&c, "log.retention.ms", "1").unwrap();
    c.ok(&raise(5, 6));
    check(&c, "log.retention.bytes", "1").unwrap();
}
