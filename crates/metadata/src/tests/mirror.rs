//! The commands of mirror links.

use bytes::Bytes;
use rivven_core_types::{LogIndex, Offset, PartitionId, UnixMillis};

use super::levels::{raise, upgrade};
use super::security::{request, samples};
use super::support::{Cluster, ids, topic_id};
use super::topic_options::spec;
use crate::{
    AdoptedTopic, Command, CutLog, CutOffset, LinkAction, LinkCut, MirrorCommand, MirrorPartition,
    MirrorState, TopicSpec,
};

const MIRROR: PartitionId = PartitionId::new(topic_id(120), 0);
const PROMOTE: LinkAction = LinkAction::Promote {
    at: UnixMillis(9),
    is_failover: false,
};

fn add(name: &str, adopted: Vec<AdoptedTopic>) -> Command {
    Command::Mirror(MirrorCommand::Add {
        name: name.to_owned(),
        settings: "settings".into(),
        source_cluster: "old".to_owned(),
        adopted,
    })
}

/// An action of the newest link.
fn act(c: &Cluster, action: LinkAction) -> Command {
    let link = c.state().mirrors().links().last();
    Command::Mirror(MirrorCommand::Link(
        link.map_or(LogIndex::new(1), |link| link.id),
        action,
    ))
}

fn save(c: &Cluster, checkpoint: &'static str) -> Command {
    let epoch = c
        .state()
        .partition(&MIRROR)
        .map(|p| p.leader_epoch)
        .unwrap_or_default();
    act(
        c,
        LinkAction::Save {
            as_of: c.state().applied(),
            checkpoints: vec![(MIRROR, epoch, checkpoint.into())],
        },
    )
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn record(c: &Cluster) -> &MirrorPartition {
    c.state().mirrors().partition(MIRROR).unwrap()
}

pub(super) const STEPS: u64 = 13;

/// A step in the life of a link. In their order, all are accepted.
pub(super) fn step(c: &Cluster, number: u64) -> Command {
    let epoch = c
        .state()
        .partition(&MIRROR)
        .map(|p| p.leader_epoch)
        .unwrap_or_default();
    let replicas = vec![ids(&[2, 3, 4])];
    let action = match number {
        0 => return add("link", Vec::new()),
        1 => LinkAction::CreateTopic {
            source: topic_id(1),
            topic: TopicSpec {
                replicas,
                ..spec(120, 2)
            },
            configs: [("retention.ms".into(), "5".into())].into(),
        },
        2 => LinkAction::AddPartitions {
            topic: MIRROR.topic,
            partitions_now: 1,
            replicas,
        },
        3 => LinkAction::Configure("other".into()),
        4 => LinkAction::Pause(true),
        5 => return save(c, "checkpoint"),
        6 => {
            let [acls, ..] = samples(c, 4);
            let Command::Security(request) = request(c, acls) else {
                panic!("not a security command")
            };
            LinkAction::Rule {
                digest: 7,
                is_owned: true,
                request,
            }
        }
        7 => LinkAction::Rewind(MIRROR, epoch, at(5)),
        8 => LinkAction::Rewound(MIRROR, epoch),
        9 => PROMOTE,
        10 => LinkAction::CutOver(vec![(MIRROR, at(8))]),
        11 => {
            return add(
                "back",
                vec![AdoptedTopic::new(
                    MIRROR.topic,
                    topic_id(2),
                    vec![Bytes::new(); 2],
                )],
            );
        }
        _ => LinkAction::Remove {
            deletes_topics: true,
        },
    };
    act(c, action)
}

pub(super) fn run_steps(c: &mut Cluster, numbers: std::ops::Range<u64>) {
    numbers.for_each(|number| drop(c.ok(&step(c, number))));
}

pub(super) const LATER_STEPS: u64 = 11;

/// Like [`step`], with the actions of level 15.
pub(super) fn later_step(c: &Cluster, number: u64) -> Command {
    let epoch = c
        .state()
        .partition(&MIRROR)
        .map(|p| p.leader_epoch)
        .unwrap_or_default();
    let action = match number {
        0 | 1 => return step(c, number),
        2 => LinkAction::DropCut {
            awaits_another: true,
        },
        3 | 7 => {
            let log = CutLog {
                start: at(1),
                stable: at(2),
                end: at(3),
            };
            let offset = CutOffset {
                is_share: false,
                offset: at(2),
                metadata: "m".into(),
            };
            LinkAction::SaveCut {
                at: UnixMillis(7),
                logs: vec![(MIRROR, epoch, log)],
                offsets: vec![(MIRROR, "group".into(), offset)],
            }
        }
        4 => LinkAction::PromoteTopics(UnixMillis(8), vec![MIRROR.topic]),
        5 => LinkAction::Reopen(vec![AdoptedTopic::new(
            MIRROR.topic,
            topic_id(1),
            vec![Bytes::new()],
        )]),
        6 => LinkAction::Claim(vec![MIRROR.topic]),
        8 => LinkAction::PromoteAtCut {
            at: UnixMillis(9),
            cut_at: UnixMillis(7),
        },
        9 => LinkAction::Untier(MIRROR, epoch, Vec::new()),
        _ => LinkAction::Rewound(MIRROR, epoch),
    };
    act(c, action)
}

pub(super) fn run_later_steps(c: &mut Cluster, numbers: std::ops::Range<u64>) {
    numbers.for_each(|number| drop(c.ok(&later_step(c, number))));
}

fn after_later(steps: u64) -> Cluster {
    let mut c = after(0);
    (1..=4).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 15))));
    c.ok(&raise(12, 15));
    (1..=4).for_each(|broker| c.unfence(broker));
    run_later_steps(&mut c, 0..steps);
    c
}

#[test]
fn what_a_link_remembers_is_replaced_or_removed_by_key_and_goes_with_the_link() {
    let mut c = after_later(4);
    let link = c.state().mirrors().topic(MIRROR.topic).unwrap().link;
    for facts in [
        vec![(1, Some(10)), (2, Some(20)), (3, Some(30))],
        vec![(1, Some(11)), (2, None), (4, None)],
    ] {
        c.ok(&act(&c, LinkAction::Remember(facts)));
    }
    let recalled = |c: &Cluster| [1, 2, 3].map(|key| c.state().mirrors().recall(link, key));
    assert_eq!(recalled(&c), [Some(11), None, Some(30)]);
    c.ok(&act(
        &c,
        LinkAction::Remove {
            deletes_topics: true,
        },
    ));
    assert_eq!(recalled(&c), [None; 3]);
}

#[test]
fn a_resync_voids_the_cut_and_a_delayed_one() {
    let mut c = after_later(4);
    let delayed = later_step(&c, 3);
    run_steps(&mut c, 7..9);
    c.refused(&delayed);
    c.refused(&later_step(&c, 8));
    let mirrors = c.state().mirrors();
    assert_eq!(
        mirrors.cut(mirrors.topic(MIRROR.topic).unwrap().link),
        Some(LinkCut::Awaited)
    );
    assert_eq!(
        (mirrors.cut_log(MIRROR), mirrors.cut_offsets(MIRROR).count()),
        (None, 0)
    );
}

#[test]
fn a_failover_at_the_cut_orders_the_truncations_in_the_same_step() {
    let mut c = after_later(4);
    let added = PartitionId::new(MIRROR.topic, 1);
    run_steps(&mut c, 2..3);
    run_later_steps(&mut c, 8..9);
    let mirrors = c.state().mirrors();
    let ends = [MIRROR, added].map(|id| mirrors.partition(id).unwrap().rewind_to);
    assert_eq!(ends, [Some(at(3)), Some(at(0))]);
    assert!(!mirrors.is_read_only(MIRROR.topic) && mirrors.cut_log(MIRROR).is_none());
}

#[test]
fn a_topic_that_was_promoted_alone_is_out_of_its_links_reach() {
    let mut c = after_later(5);
    let before = record(&c).clone();
    for number in [2, 7] {
        c.refused(&step(&c, number));
    }
    c.refused(&later_step(&c, 3));
    c.ok(&save(&c, "late"));
    run_steps(&mut c, 12..13);
    assert_eq!(*record(&c), before);
    assert_eq!(c.state().partitions().count(), 1);
}

#[test]
fn a_link_with_a_cut_leaves_nothing() {
    let mut c = after_later(4);
    run_steps(&mut c, 12..13);
    assert_eq!(*c.state().mirrors(), MirrorState::default());
}

fn after(steps: u64) -> Cluster {
    let mut c = Cluster::with_brokers(4);
    c.refused(&step(&c, 0));
    (1..=4).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 12))));
    c.ok(&raise(1, 12));
    (1..=4).for_each(|broker| c.unfence(broker));
    run_steps(&mut c, 0..steps);
    c
}

#[test]
fn a_delayed_checkpoint_replaces_no_newer_one() {
    let mut c = after(2);
    let delayed = save(&c, "delayed");
    c.ok(&save(&c, "newer"));
    c.ok(&delayed);
    let of_old_leader = save(&c, "deposed");
    c.fence(2);
    c.ok(&of_old_leader);
    assert_eq!(record(&c).checkpoint, "newer");
}

#[test]
fn a_resync_is_an_unclean_election_and_happens_once() {
    let mut c = after(7);
    let rewind = step(&c, 7);
    c.ok(&rewind);
    let partition = c.partition(MIRROR);
    assert_eq!((partition.isr, partition.elr), (ids(&[2]), ids(&[])));
    assert_eq!(
        c.state().last_unclean_election(&MIRROR),
        Some(partition.leader_epoch)
    );
    run_steps(&mut c, 8..9);
    c.refused(&rewind);
    assert_eq!(record(&c).rewind_to, None);
}

#[test]
fn a_promotion_is_final_and_outlives_its_link() {
    let mut c = after(11);
    assert_eq!(
        record(&c).promoted_in,
        Some(c.partition(MIRROR).leader_epoch)
    );
    let before = record(&c).clone();
    (1..=7).for_each(|number| drop(c.refused(&step(&c, number))));
    c.ok(&act(&c, PROMOTE));
    c.ok(&act(&c, LinkAction::CutOver(vec![(MIRROR, at(7))])));
    run_steps(&mut c, 12..13);
    assert_eq!(*record(&c), before);
    assert_eq!(
        c.state().mirrors().origin(MIRROR.topic),
        Some(format!("{} 9 8 -1", "01".repeat(16)))
    );
}

#[test]
fn a_leader_with_further_copies_raises_the_cut_over() {
    let mut c = after(11);
    c.ok(&act(&c, LinkAction::CutOver(vec![(MIRROR, at(10))])));
    assert_eq!(record(&c).cut_over, Some(at(10)));
}

#[test]
fn a_running_link_is_removed_only_with_its_topics_and_leaves_nothing() {
    let mut c = after(7);
    c.refused(&act(
        &c,
        LinkAction::Remove {
            deletes_topics: false,
        },
    ));
    c.refused(&step(&c, 11));
    run_steps(&mut c, 12..13);
    assert_eq!(c.state().partitions().count(), 0);
    assert_eq!(*c.state().mirrors(), MirrorState::default());
}
