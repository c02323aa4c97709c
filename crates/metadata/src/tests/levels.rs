//! Clusters with several builds: which metadata level is active, and which brokers may register.

use rivven_core_types::{ApplyStop, Durability, RestoreError, StateMachine};

use super::support::{Cluster, b, entry, machine, registration, topic_id, topic_name};
use crate::{
    Command, CommandResult, LevelCommand, LevelRange, MetadataLevel, Registration, Rejection,
    TopicAction, TopicChange,
};

pub(super) fn range(min: u16, max: u16) -> LevelRange {
    let (min, max) = (MetadataLevel::new(min), MetadataLevel::new(max));
    LevelRange { min, max }
}

/// Registers broker `n` with a build that understands the levels `min` to `max`.
pub(super) fn upgrade(n: i32, incarnation_no: u8, min: u16, max: u16) -> Command {
    let Command::RegisterBroker {
        info,
        incarnation,
        raft_id,
        log_dir,
        lossy,
    } = registration(n, incarnation_no, &[])
    else {
        unreachable!("it is a registration");
    };
    Command::Level(LevelCommand::Register(Registration {
        info,
        incarnation,
        raft_id,
        log_dir,
        lossy,
        levels: range(min, max),
    }))
}

pub(super) fn raise(from: u16, to: u16) -> Command {
    let (from, to) = (MetadataLevel::new(from), MetadataLevel::new(to));
    Command::Level(LevelCommand::Raise { from, to })
}

/// A cluster whose every node runs a build that understands these levels.
pub(super) fn unformed(min: u16, max: u16) -> Cluster {
    let mut c = Cluster::unformed();
    let (fresh, published) = machine();
    c.machine = Box::new(fresh.supporting(range(min, max)));
    c.published = published;
    c
}

/// A command of the second level.
pub(super) fn later_command() -> Command {
    Command::Topic {
        name: topic_name("unknown"),
        id: topic_id(99),
        action: TopicAction::Delete,
    }
}

/// A formed cluster whose nodes all support these levels.
pub(super) fn formed(min: u16, max: u16) -> Cluster {
    let mut c = unformed(min, max);
    c.ok(&Command::FormCluster {
        cluster_id: rivven_core_types::ClusterId::from_bytes([1; 16]),
    });
    c
}

/// If the level were raised, a broker with an older build would stop at the first new command.
#[test]
fn the_level_rises_once_every_registered_broker_understands_it() {
    let mut c = formed(1, 3);
    assert_eq!(c.state().next_level(), None, "no broker is registered");
    c.ok(&upgrade(1, 1, 1, 2));
    c.ok(&upgrade(2, 1, 1, 3));
    // A build that states no levels supports only the first.
    c.register(3, 1, &[]);
    assert_eq!(c.state().next_level(), None);
    assert_eq!(
        c.refused(&raise(1, 2)),
        Rejection::LevelUnsupported {
            broker: Some(b(3)),
            level: MetadataLevel::new(2),
            levels: LevelRange::FIRST_ONLY,
        }
    );
    // The broker restarts with the new build.
    c.ok(&upgrade(3, 1, 1, 2));
    assert_eq!(c.state().next_level(), Some(MetadataLevel::new(2)));
    assert!(matches!(
        c.refused(&raise(1, 3)),
        Rejection::LevelUnsupported { .. }
    ));
    let level = MetadataLevel::new(2);
    let raised = CommandResult::LevelActive { level };
    assert_eq!(c.ok(&raise(1, 2)), raised);
    let hash = c.state().hash();
    assert_eq!(c.ok(&raise(1, 2)), raised, "again it changes nothing");
    assert_eq!(c.state().hash(), hash);
    assert_eq!(c.state().next_level(), None);
}

#[test]
fn the_level_never_falls_and_builds_on_the_one_that_is_active() {
    let mut c = formed(1, 9);
    c.ok(&upgrade(1, 1, 1, 9));
    let active = MetadataLevel::new(5);
    c.ok(&raise(1, 5));
    for (from, to) in [(5, 4), (1, 6), (4, 6)] {
        let found = MetadataLevel::new(from);
        let stale = Rejection::StaleLevel { found, active };
        assert_eq!(c.refused(&raise(from, to)), stale);
    }
    c.ok(&raise(5, 6));
}

/// The broker must not replace its earlier registration, because its leaderships would move for
/// nothing.
#[test]
fn a_build_that_does_not_understand_the_active_level_is_not_registered() {
    let mut c = formed(1, 9);
    for n in 1..=2 {
        c.ok(&upgrade(n, 1, 1, 9));
        c.unfence(n);
    }
    let p = c.topic(1, &[1, 2], 1);
    c.ok(&raise(1, 4));
    let before = c.state().hash();
    for refused in [
        upgrade(1, 1, 1, 3),
        upgrade(1, 1, 5, 9),
        upgrade(1, 1, 9, 1),
        upgrade(7, 1, 0, 3),
        // There is no level 0.
        upgrade(7, 1, 0, 9),
        registration(1, 1, &[]),
    ] {
        let refused = c.refused(&refused);
        let level = MetadataLevel::new(4);
        assert!(
            matches!(refused, Rejection::LevelUnsupported { level: found, .. } if found == level),
            "{refused}"
        );
        assert!(!refused.is_retriable());
    }
    assert_eq!(c.state().hash(), before);
    assert_eq!(c.partition(p).leader, Some(b(1)));
    c.ok(&upgrade(1, 1, 4, 9));
}

#[test]
fn a_removed_broker_holds_no_level_back() {
    let mut c = formed(1, 2);
    c.ok(&upgrade(1, 1, 1, 2));
    c.register(2, 1, &[]);
    assert_eq!(c.state().next_level(), None);
    let node_epoch = c.epoch(2);
    c.ok(&Command::RemoveBroker {
        broker: b(2),
        node_epoch,
        accept_loss: true,
    });
    assert_eq!(c.state().next_level(), Some(MetadataLevel::new(2)));
    c.ok(&raise(1, 2));
}

/// If it were applied earlier, the command would stop the nodes that do not know it.
#[test]
fn commands_of_a_later_level_are_refused_until_it_is_active() {
    let mut c = formed(1, 2);
    c.ok(&upgrade(1, 1, 1, 2));
    let (needed, active) = (MetadataLevel::new(2), MetadataLevel::FIRST);
    assert_eq!(later_command().level(), needed);
    let early = c.refused(&later_command());
    assert_eq!(early, Rejection::LevelTooLow { needed, active });
    assert!(early.is_retriable(), "once the nodes are upgraded");
    c.ok(&raise(1, 2));
    let name = topic_name("unknown");
    let unknown = Rejection::UnknownTopic { name };
    assert_eq!(c.refused(&later_command()), unknown, "it is executed");
}

/// A build that supports only the first level must register with the old command. The new one would
/// stop builds that have no levels.
#[test]
fn a_build_of_the_first_level_registers_as_those_without_levels_do() {
    let said = |levels| {
        let Command::Level(LevelCommand::Register(registration)) = upgrade(1, 1, 1, 1) else {
            unreachable!("it is a registration");
        };
        Registration {
            levels,
            ..registration
        }
    };
    let silent = said(LevelRange::FIRST_ONLY).into_command();
    assert_eq!(silent, registration(1, 1, &[]));
    let told = said(range(1, 2)).into_command();
    assert_eq!(told, upgrade(1, 1, 1, 2));

    let (mut one, mut other) = (formed(1, 2), formed(1, 2));
    assert_eq!(one.ok(&silent), other.ok(&upgrade(1, 1, 1, 1)));
    assert_eq!(one.state().hash(), other.state().hash());
}

/// In a cluster with mixed builds, the older build encounters the level in the log or in a
/// snapshot.
#[test]
fn a_build_stops_where_a_level_begins_that_it_does_not_understand() {
    let mut c = formed(1, 2);
    c.ok(&upgrade(1, 1, 1, 2));
    let mut older = machine().0.supporting(LevelRange::FIRST_ONLY);
    let before: Vec<_> = c.history.clone();
    older.apply(&before).unwrap();
    assert_eq!(older.hash(), c.machine.hash());
    c.ok(&raise(1, 2));
    let stop: ApplyStop = older.apply(&[entry(c.index, &raise(1, 2))]).unwrap_err();
    assert_eq!(stop.index.get(), c.index);
    assert!(stop.reason.contains("level 2 is active"), "{stop}");
    assert!(stop.reason.contains("understands 1 to 1"), "{stop}");

    let image = c.image();
    let older = machine().0.supporting(LevelRange::FIRST_ONLY);
    let refused = older.restore(&mut image.as_slice()).err().unwrap();
    assert!(
        matches!(&refused, RestoreError::Unsupported(reason) if reason.contains("level 2 is active")),
        "{refused}"
    );
    let same = machine().0.supporting(range(2, 3));
    let restored = same.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
}

/// The level comes first. Otherwise the records that it has added would be mistaken for corruption.
#[test]
fn a_snapshot_of_a_later_level_is_unsupported_and_not_corrupt() {
    let mut c = formed(1, 2);
    c.ok(&upgrade(1, 1, 1, 2));
    c.ok(&raise(1, 2));
    let mut image = c.image();
    let record = |from: usize| {
        let length = u32::from_le_bytes(image[from..from + 4].try_into().unwrap());
        from + 4 + usize::try_from(length).unwrap()
    };
    let after_level = record(record(0));
    image[after_level + 4..].fill(0xff);
    let older = machine().0.supporting(LevelRange::FIRST_ONLY);
    let older = older.restore(&mut image.as_slice()).err().unwrap();
    assert!(matches!(older, RestoreError::Unsupported(_)), "{older}");
    // A build that supports the level reports the snapshot as corrupt.
    image[after_level + 4] = 3;
    let same = machine().0.supporting(range(1, 2));
    let corrupt = same.restore(&mut image.as_slice()).err().unwrap();
    assert!(matches!(corrupt, RestoreError::Malformed(_)), "{corrupt}");
}

/// Every node's log and first snapshot start at the first level. A build whose minimum level is
/// higher replays the raises since then.
#[test]
fn a_build_beyond_the_first_level_reads_the_log_and_the_images_of_before() {
    let mut c = formed(1, 3);
    let genesis = unformed(1, 3).image();
    c.ok(&upgrade(1, 1, 1, 3));
    let early = c.image();
    c.ok(&raise(1, 2));

    let later = machine().0.supporting(range(2, 3));
    let mut replayed = later.restore(&mut genesis.as_slice()).unwrap();
    replayed.apply(&c.history).unwrap();
    assert_eq!(replayed.hash(), c.machine.hash());
    let mut restored = later.restore(&mut early.as_slice()).unwrap();
    restored.apply(&c.history[c.history.len() - 1..]).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
}

/// A cluster of brokers 1 to `n` whose build understands the second level, raised or not.
fn brokers(n: i32, level: u16) -> Cluster {
    let mut c = formed(1, 2);
    for broker in 1..=n {
        c.ok(&upgrade(broker, 1, 1, 2));
        c.unfence(broker);
    }
    if level > 1 {
        c.ok(&raise(1, level));
    }
    c
}

#[test]
fn a_topic_is_addressed_by_name_at_the_first_level_and_by_id_from_the_second_on() {
    let (name, id) = (topic_name("a"), topic_id(1));
    let change = TopicChange {
        min_isr: Some(2),
        ..TopicChange::default()
    };
    let delete = Command::DeleteTopic { name: name.clone() };
    let alter = Command::AlterTopic {
        name: name.clone(),
        change,
    };
    for (action, by_name) in [
        (TopicAction::Delete, delete),
        (TopicAction::Alter(change), alter),
    ] {
        let at = |n| Command::for_topic(MetadataLevel::new(n), name.clone(), id, action.clone());
        let by_id = Command::Topic {
            name: name.clone(),
            id,
            action: action.clone(),
        };
        assert_eq!(at(1), by_name);
        assert_eq!(at(2), by_id);
        assert_eq!(at(3), by_id);
    }
}

/// A deletion whose response was lost is proposed again. It must not delete a new topic of the same
/// name.
#[test]
fn what_was_meant_for_a_topic_does_nothing_to_another_that_has_its_name_since() {
    let mut c = brokers(1, 2);
    let first = c.topic(1, &[1], 1);
    let name = c.state().topic_by_id(&first.topic).unwrap().name.clone();
    let of = |id, action| Command::Topic {
        name: name.clone(),
        id,
        action,
    };
    c.ok(&of(first.topic, TopicAction::Delete));
    let mut again = super::topics::create(name.as_str(), 2, &[&[1]], 1);
    if let Command::CreateTopic { id, .. } = &mut again {
        *id = topic_id(2);
    }
    c.ok(&again);
    let hash = c.state().hash();
    let change = TopicChange {
        retention_ms: Some(Some(1)),
        ..TopicChange::default()
    };
    for late in [TopicAction::Delete, TopicAction::Alter(change)] {
        let refused = c.refused(&of(first.topic, late));
        assert_eq!(refused, Rejection::UnknownTopic { name: name.clone() });
    }
    assert_eq!(c.state().hash(), hash);
    c.ok(&of(topic_id(2), TopicAction::Alter(change)));
    c.ok(&of(topic_id(2), TopicAction::Delete));
}

/// Without a new leader epoch, the leader could count records in a follower's page cache before the
/// follower knows the new setting. After a power loss, that follower would assume that its log is
/// complete.
#[test]
fn a_topic_that_becomes_replicated_begins_a_new_leader_epoch_from_the_second_level_on() {
    for level in [1, 2] {
        let mut c = brokers(2, level);
        let p = c.topic(1, &[1, 2], 1);
        let mut set = |durability| {
            let before = c.partition(p);
            let change = TopicChange {
                durability: Some(durability),
                ..TopicChange::default()
            };
            let name = c.state().topic_by_id(&p.topic).unwrap().name.clone();
            c.ok(&Command::AlterTopic { name, change });
            let after = c.partition(p);
            assert_eq!(after.leader, before.leader);
            after.leader_epoch.get() - before.leader_epoch.get()
        };
        set(Durability::Fsync);
        assert_eq!(set(Durability::Replicated), i32::from(level > 1));
        assert_eq!(set(Durability::Replicated), 0);
        assert_eq!(set(Durability::Fsync), 0);
    }
}

/// Removed brokers must not count. Otherwise a cluster whose nodes get new names would reach the
/// limit after a thousand replacements.
#[test]
fn removed_brokers_do_not_count_against_the_most_from_the_second_level_on() {
    let most = i32::try_from(rivven_core_types::limits::MAX_BROKERS).unwrap();
    for level in [1, 2] {
        let mut c = brokers(most, level);
        let full = c.refused(&upgrade(most + 1, 1, 1, 2));
        assert!(matches!(full, Rejection::TooManyBrokers { .. }), "{full}");
        c.fence(7);
        let node_epoch = c.epoch(7);
        c.ok(&Command::RemoveBroker {
            broker: b(7),
            node_epoch,
            accept_loss: false,
        });
        let accepted = c.run(&upgrade(most + 1, 1, 1, 2)).into_result().is_ok();
        assert_eq!(accepted, level > 1);
        // Reusing a removed broker's name does not bypass the limit either.
        let returns = c.run(&upgrade(7, 2, 1, 2)).into_result().is_ok();
        assert_eq!(returns, level == 1);
    }
}
