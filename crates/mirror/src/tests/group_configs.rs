//! The copy of group configs.

use super::*;

const KEY: &str = "share.auto.offset.reset";

fn queue(value: Option<&str>) -> Group {
    let mut group = Group::new("queue", GroupKind::Share, Offsets::new());
    group
        .configs
        .extend(value.map(|it| (KEY.to_owned(), it.to_owned())));
    group
}

fn here(w: &World) -> Option<String> {
    run(w.sink.group_configs())
        .unwrap()
        .remove("queue")?
        .remove(KEY)
}

fn kept(at_source: Option<&str>) -> [Notice; 1] {
    [Notice::GroupConfigKept {
        group: "queue".into(),
        key: KEY.into(),
        at_source: at_source.map(Into::into),
    }]
}

#[test]
fn a_group_that_has_not_started_follows_each_change_across_restarts() {
    let w = World::new();
    for value in [Some("earliest"), Some("latest"), None, Some("earliest")] {
        w.source.put_group(queue(value));
        assert_eq!(w.start().settle(), []);
        assert_eq!(here(&w).as_deref(), value);
    }
}

#[test]
fn a_group_that_has_only_read_other_topics_gets_its_configs() {
    let w = World::new();
    let subscribed = [TopicId::from_bytes([9; 16])].into();
    w.source.put_group(Group {
        subscribed,
        ..queue(Some("earliest"))
    });
    assert_eq!(w.start().settle(), []);
    assert_eq!(here(&w).unwrap(), "earliest");
}

#[test]
fn a_config_that_the_link_has_not_set_is_kept_and_named() {
    let w = World::new();
    w.source.put_group(queue(Some("earliest")));
    w.sink.put_group(queue(Some("earliest")));
    assert_eq!(w.start().settle(), []);
    w.source.put_group(queue(None));
    assert_eq!(w.start().settle(), kept(None));
    w.source.put_group(queue(Some("latest")));
    assert_eq!(w.start().settle(), kept(Some("latest")));
    assert_eq!(here(&w).unwrap(), "earliest");
}

#[test]
fn a_group_that_is_hidden_or_has_moved_keeps_its_configs_and_is_named() {
    let w = World::new();
    w.source.put_group(queue(Some("earliest")));
    w.start().settle();
    w.source.delete_group("queue");
    assert_eq!(w.start().settle(), kept(None));

    w.sink.put_group(Group {
        has_moved: true,
        ..queue(here(&w).as_deref())
    });
    for value in [None, Some("latest")] {
        w.source.put_group(queue(value));
        assert_eq!(w.start().settle(), kept(value));
        assert_eq!(here(&w).unwrap(), "earliest");
    }
}
