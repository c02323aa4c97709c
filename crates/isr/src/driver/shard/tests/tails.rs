//! Followers get the same bytes from the cache as from the log.

use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId};
use tokio::sync::oneshot;

use super::throttle::{fetch, now, reported, session, write};
use super::*;
use crate::core::Acks;
use crate::driver::command::{Command, WriteOptions};
use crate::driver::fetch::session::Sessions;

fn leader() -> (Shard, PartitionId) {
    let mut shard = shard(&MemLogStore::default());
    lead(&mut shard, partition(0), ME, 0);
    (shard, partition(0))
}

fn is_kept(shard: &Shard, p: PartitionId) -> bool {
    !shard.replicas.tails().read(p, Offset::ZERO, 1).is_empty()
}

fn assert_sends_its_log(shard: &mut Shard, p: PartitionId) {
    let session = session(&Sessions::default(), FIRST, 1);
    let sent = fetch(shard, FIRST, reported(p, 0, 0, 1), Some(&session));
    let log = &shard.replicas.logs().get(p).unwrap().log;
    let stored = log.read(Offset::ZERO, log.log_end(), 1 << 20).unwrap();
    assert_eq!(sent.records.concat(), stored.bytes);
}

#[test]
fn a_write_is_kept_for_the_followers_until_it_is_committed() {
    let (mut shard, p) = leader();
    write(&mut shard, p);
    write(&mut shard, p);
    assert_sends_its_log(&mut shard, p);
    for follower in [FIRST, SECOND] {
        assert!(is_kept(&shard, p));
        fetch(&mut shard, follower, reported(p, 2, 2, 2), None);
    }
    assert!(!is_kept(&shard, p));
    assert_sends_its_log(&mut shard, p);
}

#[test]
fn a_duplicate_among_writes_that_come_together_is_not_sent() {
    let (mut shard, p) = leader();
    let twice = BatchBuilder::new(0).producer(ProducerId::new(1), ProducerEpoch::new(0), 0);
    let twice = twice.record(0, None, None).build().unwrap();
    for batch in [twice.clone(), twice, batch("x")] {
        shard.handle(Command::Produce {
            partition: p,
            batch,
            acks: Acks::All,
            deadline: now(),
            options: WriteOptions::default(),
            reply: oneshot::channel().0,
        });
    }
    shard.writes.append_queued(&mut shard.replicas);
    assert_eq!(log_end(&shard, p), 2);
    assert_sends_its_log(&mut shard, p);
}

#[test]
fn nothing_is_cached_of_a_log_that_another_leader_may_have_truncated() {
    let (mut shard, p) = leader();
    write(&mut shard, p);
    lead(&mut shard, p, FIRST, 1);
    assert!(!is_kept(&shard, p));
}

#[test]
fn a_follower_whose_log_differs_is_sent_nothing_of_what_is_kept_at_its_offset() {
    let (mut shard, p) = leader();
    lead(&mut shard, p, ME, 2);
    write(&mut shard, p);
    write(&mut shard, p);
    let session = session(&Sessions::default(), FIRST, 1);
    let mut positions = reported(p, 1, 1, 1);
    let fenced = fetch(&mut shard, FIRST, positions, Some(&session));
    assert!(fenced.result.is_err() && fenced.records.is_empty());
    positions.entry.position.leader_epoch = LeaderEpoch::new(2);
    let told = fetch(&mut shard, FIRST, positions, Some(&session));
    assert!(matches!(told.result, Ok(ReplicaFetched::Diverging { .. })));
    assert!(told.records.is_empty());
}
