//! Tiered and restored topics.

use rivven_core_types::remote::{Chain, LateMarker, ObjectId, RemoteLog};
use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{ClusterId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId};

use super::configs::{alter, delete, set, topic};
use super::levels::{raise, upgrade};
use super::support::{Cluster, ids, topic_id};
use super::topic_options::spec;
use crate::{
    BucketCommand, BucketPartition, Command, ConfigChange, Configs, Download, RemoteChange,
    TopicSpec,
};

const TIERED: PartitionId = PartitionId::new(topic_id(130), 0);
const RESTORED: PartitionId = PartitionId::new(topic_id(131), 0);
const ENABLE: &str = "remote.storage.enable";
const CONSENT: &str = "remote.log.delete.on.disable";

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn configs<const N: usize>(all: [(&str, &str); N]) -> Configs {
    all.map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// A chain of so many objects, each with 10,000 offsets in 8 MiB.
fn chain(id: PartitionId, objects: i64) -> Chain {
    let mut chain = Chain::new(ClusterId::from_bytes([1; 16]), id, u64::MAX, at(0));
    if objects > 0 {
        (chain.end, chain.written_bytes) = (at(objects * 10_000), objects.unsigned_abs() << 23);
        (chain.head.start, chain.head.end, chain.head.nonce) =
            (at((objects - 1) * 10_000), chain.end, u64::MAX);
    }
    chain
}

fn change(c: &Cluster, id: PartitionId, change: RemoteChange) -> Command {
    let epoch = c
        .state()
        .partition(&id)
        .map(|p| p.leader_epoch)
        .unwrap_or_default();
    Command::Bucket(BucketCommand::Change(vec![(id, epoch, change)]))
}

fn remote(c: &Cluster) -> Option<&RemoteLog> {
    Some(&c.state().bucket().partition(TIERED)?.remote)
}

pub(super) const STEPS: u64 = 11;

/// A step in the life of two topics. In their order, all are accepted.
pub(super) fn step(c: &Cluster, number: u64) -> Command {
    let placed = |n| TopicSpec {
        replicas: vec![ids(&[2, 3, 4])],
        ..spec(n, 2)
    };
    let deletion = |n| Command::DeleteTopic {
        name: placed(n).name,
    };
    match number {
        0 => Command::Bucket(BucketCommand::Save {
            as_of: c.state().applied(),
            ledger: "ledger".into(),
            holds_logs: true,
        }),
        1 => Command::CreateTopicWithConfigs(
            placed(130),
            configs([(ENABLE, "true"), ("cleanup.policy", "delete")]),
        ),
        2 => change(
            c,
            TIERED,
            RemoteChange::Extend(ObjectId::default(), chain(TIERED, 2)),
        ),
        3 => change(c, TIERED, RemoteChange::Trim(at(10_005), 1 << 23)),
        4 => {
            let mut download = Download::default();
            download.restore = 7;
            download.chains = vec![chain(TIERED, 1)];
            download.end = at(10_000);
            let mut record = BucketPartition::default();
            record.download = Some(download);
            Command::Bucket(BucketCommand::CreateTopic {
                topic: placed(131),
                configs: Configs::new(),
                leader_epoch: LeaderEpoch::new(1_003),
                partitions: vec![record],
            })
        }
        5 => change(c, RESTORED, RemoteChange::Downloaded),
        6 => set(topic(130), "remote.log.copy.disable", "true"),
        7 => alter(
            topic(130),
            ConfigChange::setting(configs([(ENABLE, "false"), (CONSENT, "true")])),
        ),
        8 => deletion(130),
        9 => deletion(131),
        _ => Command::Bucket(BucketCommand::Swept(vec![TIERED.topic])),
    }
}

pub(super) fn run_steps(c: &mut Cluster, numbers: std::ops::Range<u64>) {
    numbers.for_each(|number| drop(c.ok(&step(c, number))));
}

const LATER: PartitionId = PartitionId::new(topic_id(132), 0);
pub(super) const LATER_STEPS: u64 = 8;

fn hold(c: &Cluster, holds_logs: bool) -> Command {
    Command::Bucket(BucketCommand::Save {
        as_of: c.state().applied(),
        ledger: "ledger".into(),
        holds_logs,
    })
}

/// A step in the life of a tiered topic at level 14.
pub(super) fn later_step(c: &Cluster, number: u64) -> Command {
    let producer = Producer::new(ProducerId::new(7), ProducerEpoch::new(1));
    let marker = Marker::new(producer, TransactionNumber::new(2), Outcome::Abort);
    let late = LateMarker::new(marker, at(30_001), LeaderEpoch::new(0));
    let topic = TopicSpec {
        replicas: vec![ids(&[2, 3, 4])],
        ..spec(132, 2)
    };
    let extend = RemoteChange::ExtendWithMarkers(ObjectId::default(), chain(LATER, 3), vec![late]);
    match number {
        0 => hold(c, true),
        1 => Command::CreateTopicWithConfigs(
            topic,
            configs([(ENABLE, "true"), ("cleanup.policy", "delete")]),
        ),
        2 => change(c, LATER, extend),
        3 => change(c, LATER, RemoteChange::Skip(at(10_000), at(20_000))),
        4 => change(c, LATER, RemoteChange::Trim(at(5), 0)),
        5 => hold(c, false),
        6 => change(c, LATER, RemoteChange::Deleted(at(5))),
        _ => Command::DeleteTopic { name: topic.name },
    }
}

pub(super) fn run_later_steps(c: &mut Cluster, numbers: std::ops::Range<u64>) {
    numbers.for_each(|number| drop(c.ok(&later_step(c, number))));
}

fn after_later(steps: u64) -> Cluster {
    let mut c = Cluster::with_brokers(4);
    reach(&mut c, 14);
    run_later_steps(&mut c, 0..steps);
    c
}

#[test]
fn a_deletion_waits_until_the_backup_has_ended() {
    let starts = |c: &Cluster| {
        let bucket = c.state().bucket();
        (
            bucket.partition(LATER).unwrap().remote.start,
            bucket.pending_deletion(LATER),
        )
    };
    let mut c = after_later(5);
    c.ok(&later_step(&c, 6));
    c.ok(&change(&c, LATER, RemoteChange::Trim(at(3), 0)));
    assert_eq!(starts(&c), (at(0), Some(at(5))));
    c.ok(&change(&c, LATER, RemoteChange::Trim(at(9), 0)));
    run_later_steps(&mut c, 5..7);
    assert_eq!(starts(&c), (at(5), Some(at(9))));
    c.ok(&change(&c, LATER, RemoteChange::Deleted(at(9))));
    assert_eq!(starts(&c), (at(9), None));
}

#[test]
fn an_upload_that_began_before_a_skip_brings_no_skipped_offset_back() {
    let mut c = after_later(4);
    assert_eq!(c.state().bucket().late_markers(LATER).len(), 1);
    let extend = RemoteChange::ExtendWithMarkers(chain(LATER, 3).head, chain(LATER, 4), Vec::new());
    c.ok(&change(&c, LATER, extend));
    let remote = &c.state().bucket().partition(LATER).unwrap().remote;
    let parts = remote
        .chains
        .iter()
        .map(|it| (it.start.get(), it.end.get(), it.is_hollow()));
    let expected = [
        (0, 10_000, false),
        (10_000, 20_000, true),
        (20_000, 40_000, false),
    ];
    assert_eq!(Vec::from_iter(parts), expected);
    assert_eq!(remote.bytes(), 3 << 23);
    assert_eq!(c.state().bucket().late_markers(LATER), []);
}

#[test]
fn the_later_changes_need_level_14() {
    let mut c = after(0);
    run_later_steps(&mut c, 0..2);
    for number in [2, 3, 6] {
        c.refused(&later_step(&c, number));
    }
}

fn reach(c: &mut Cluster, level: u16) {
    (1..=4).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, level))));
    c.ok(&raise(c.state().level().get(), level));
    (1..=4).for_each(|broker| c.unfence(broker));
}

fn after(steps: u64) -> Cluster {
    let mut c = Cluster::with_brokers(4);
    reach(&mut c, 13);
    run_steps(&mut c, 0..steps);
    c
}

#[test]
fn values_that_earlier_releases_have_stored_delete_nothing() {
    let mut c = Cluster::with_brokers(4);
    reach(&mut c, 12);
    c.ok(&Command::CreateTopicWithConfigs(
        spec(130, 1),
        configs([("local.retention.ms", "5"), (CONSENT, "true")]),
    ));
    let local_ms = |c: &Cluster| {
        c.state()
            .topic_config(c.state().topic_by_id(&TIERED.topic).unwrap())
            .local_log()
            .retention_ms
    };
    c.refused(&step(&c, 0));
    reach(&mut c, 13);
    c.refused(&set(topic(130), ENABLE, "true"));
    c.ok(&step(&c, 0));
    assert_eq!(local_ms(&c), None);

    c.ok(&set(topic(130), ENABLE, "true"));
    assert_eq!(local_ms(&c), Some(5));
    c.ok(&step(&c, 2));
    c.refused(&set(topic(130), ENABLE, "false"));
    c.refused(&delete(topic(130), ENABLE));
    c.refused(&set(topic(130), "cleanup.policy", "compact"));
    c.ok(&step(&c, 7));
    assert_eq!((local_ms(&c), remote(&c)), (None, None));
}

#[test]
fn an_upload_commits_only_in_the_leader_epoch_and_the_mode_in_which_it_began() {
    let mut c = after(2);
    let of_old_leader = step(&c, 2);
    c.fence(2);
    c.ok(&of_old_leader);
    let of_old_mode = step(&c, 2);
    c.ok(&step(&c, 7));
    c.ok(&set(topic(130), ENABLE, "true"));
    c.ok(&of_old_mode);
    assert_eq!(remote(&c), None);
    c.ok(&step(&c, 2));
    assert_eq!(remote(&c).unwrap().end(), at(20_000));
}

#[test]
fn a_download_ends_once_and_a_deleted_topic_is_remembered_until_its_sweep() {
    let mut c = after(6);
    c.ok(&step(&c, 5));
    assert_eq!(
        c.state().bucket().partition(RESTORED).unwrap().restored_in,
        Some(LeaderEpoch::new(1_004))
    );
    run_steps(&mut c, 8..STEPS);
    assert_eq!(c.state().bucket().partitions().count(), 0);
    assert_eq!(
        Vec::from_iter(c.state().bucket().deleted_topics()),
        [RESTORED.topic]
    );
}

#[test]
fn a_million_objects_in_a_thousand_partitions_add_under_150_kilobytes_to_a_snapshot() {
    let mut c = after(1);
    c.ok(&Command::CreateTopicWithConfigs(
        TopicSpec {
            replicas: vec![ids(&[1]); 1_000],
            ..spec(130, 1)
        },
        configs([(ENABLE, "true")]),
    ));
    let (before, epoch) = (c.image().len(), c.partition(TIERED).leader_epoch);
    // A leader commits up to eight objects at a time.
    for objects in (0..1_000).step_by(8) {
        let extend = |id| {
            (
                id,
                epoch,
                RemoteChange::Extend(chain(id, objects).head, chain(id, objects + 8)),
            )
        };
        let changes = (0..1_000).map(|index| extend(PartitionId::new(TIERED.topic, index)));
        c.machine
            .execute(Command::Bucket(BucketCommand::Change(changes.collect())))
            .unwrap();
    }
    let bytes: u64 = c
        .state()
        .bucket()
        .partitions()
        .map(|(_, record)| record.remote.bytes())
        .sum();
    assert_eq!(bytes, 1_000_000 << 23);
    let growth = c.image().len() - before;
    assert!(growth < 150_000, "{growth}");
}

#[test]
fn a_rewind_keeps_the_old_objects_until_they_are_replaced_and_happens_once() {
    let mut c = after(3);
    let (whole, kept) = (chain(TIERED, 2), chain(TIERED, 1));
    let rewind = change(&c, TIERED, RemoteChange::Rewind(whole.head, vec![kept]));
    let needed = |c: &Cluster| {
        Vec::from_iter(
            c.state()
                .bucket()
                .partition(TIERED)
                .unwrap()
                .chains()
                .copied(),
        )
    };
    c.ok(&rewind);
    assert_eq!(
        (remote(&c).unwrap().end(), needed(&c)),
        (kept.end, vec![kept, whole])
    );
    let mut new = whole.from(kept.end).unwrap();
    (new.id, new.head.nonce) = (1, 1);
    c.ok(&change(&c, TIERED, RemoteChange::Extend(kept.head, new)));
    c.ok(&rewind);
    assert_eq!(needed(&c), [kept, new]);
}
