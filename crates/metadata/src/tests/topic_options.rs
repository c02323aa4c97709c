//! Topic options: their level, their life cycle and their snapshot.

use rivven_core_types::{Durability, LogConfig, PartitionId};

use super::levels::{formed, raise, upgrade};
use super::support::{Cluster, ids, topic_id, topic_name};
use crate::TopicOption::{TimestampAfterMaxMs, TimestampBeforeMaxMs};
use crate::{
    Command, LevelRange, Rejection, TopicAction, TopicChange, TopicOption, TopicOptions, TopicSpec,
};

/// Topic `n`, with one partition on `broker`.
pub(super) fn spec(n: u8, broker: i32) -> TopicSpec {
    TopicSpec {
        name: topic_name(&format!("topic-{n}")),
        id: topic_id(n),
        replicas: vec![ids(&[broker])],
        min_isr: 1,
        durability: Durability::Fsync,
        log: LogConfig::default(),
        placement: None,
    }
}

pub(super) fn configure(n: u8, option: TopicOption) -> Command {
    Command::Topic {
        name: topic_name(&format!("topic-{n}")),
        id: topic_id(n),
        action: TopicAction::Configure(TopicChange::default(), vec![option]),
    }
}

fn cluster(level: u16) -> Cluster {
    let mut c = formed(1, 3);
    c.ok(&upgrade(1, 1, 1, 3));
    c.unfence(1);
    c.ok(&raise(1, level));
    c
}

#[test]
fn options_need_level_3_and_topics_without_them_do_not() {
    let mut c = cluster(2);
    let option = TimestampAfterMaxMs(Some(5));
    c.ok(&spec(1, 1).into_command(Vec::new()));
    for command in [spec(2, 1).into_command(vec![option]), configure(1, option)] {
        let refused = c.refused(&command);
        assert!(matches!(refused, Rejection::LevelTooLow { needed, .. } if needed.get() == 3));
    }
}

#[test]
fn options_change_one_by_one_survive_a_snapshot_and_go_with_their_topic() {
    let mut c = cluster(3);
    let (id, empty_hash) = (topic_id(1), c.state().hash());
    c.ok(&spec(1, 1).into_command(vec![TimestampBeforeMaxMs(Some(7))]));
    let created = c.state().clone();
    c.ok(&configure(1, TimestampAfterMaxMs(Some(5))));
    assert_eq!(c.state().changed_since(&created), [PartitionId::new(id, 0)]);

    let image = c.image();
    let restored = crate::snapshot::read(&mut image.as_slice(), LevelRange::SUPPORTED).unwrap();
    let both = [TimestampBeforeMaxMs(Some(7)), TimestampAfterMaxMs(Some(5))];
    assert_eq!(restored.topic_options(&id).overrides(), both);

    c.ok(&configure(1, TimestampBeforeMaxMs(None)));
    assert_eq!(c.state().topic_options(&id).overrides(), both[1..]);
    let name = topic_name("topic-1");
    c.ok(&Command::DeleteTopic { name });
    assert_eq!(c.state().topic_options(&id), TopicOptions::default());
    assert_eq!(c.state().hash(), empty_hash);
}
