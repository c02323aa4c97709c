//! A replica for which writes wait is never throttled.

use std::time::Duration;

use tokio::sync::oneshot;

use super::*;
use crate::core::Acks;
use crate::driver::command::{
    Asked, Command, FlushDone, ReplicaRead, ReplicaResponse, WriteOptions,
};
use crate::driver::fetch::protocol::{FetchEntry, FetchHeader};
use crate::driver::fetch::session::{ReportedPosition, Session, Sessions};
use crate::driver::fetch::throttle::Side;
use crate::driver::shard::read::deferred::DeferredReads;
use crate::driver::shard::read::follower;

const RATE: u64 = 1_024;
/// Overdraws a quota so far that it grants nothing during a test.
const TOO_MUCH: usize = 1 << 20;

pub(super) fn now() -> MonoTime {
    StoppedClock.now()
}

fn config() -> ReplicationConfig {
    ReplicationConfig {
        leader_throttled_bytes_per_second: Some(RATE),
        follower_throttled_bytes_per_second: Some(RATE),
        ..ReplicationConfig::default()
    }
}

/// A shard whose quotas are overdrawn.
fn overdrawn() -> Shard {
    let shard = shard_with(&MemLogStore::default(), &config());
    let throttles = &shard.replicas.context().throttles;
    throttles.leader.general.spend(now(), TOO_MUCH);
    throttles.follower.general.spend(now(), TOO_MUCH);
    shard
}

pub(super) fn session(sessions: &Sessions, broker: BrokerId, id: u64) -> Arc<Session> {
    let header = FetchHeader {
        fetcher: 0,
        is_pipelined: false,
        node_epoch: epoch_of(broker),
        session_id: id,
        sequence: 0,
        last_received: 0,
        session_epoch: id,
        max_wait_ms: 0,
        max_bytes: 0,
        partition_max_bytes: 0,
    };
    sessions.of(broker, &header).unwrap()
}

/// The reported position of a follower that has synced up to `durable_end`.
pub(super) fn reported(
    partition: PartitionId,
    end: i64,
    durable_end: i64,
    session_epoch: u64,
) -> ReportedPosition {
    let offset = |offset| Offset::new(offset).unwrap();
    ReportedPosition {
        ahead: None,
        entry: FetchEntry {
            partition,
            position: FetchPosition {
                leader_epoch: LeaderEpoch::new(0),
                fetch_offset: offset(end),
                durable_end: offset(durable_end),
                last_fetched_epoch: (end > 0).then(|| LeaderEpoch::new(0)),
                log_start: Offset::ZERO,
            },
            high_watermark: Offset::ZERO,
            horizon: Offset::ZERO,
        },
        session_epoch,
    }
}

/// A fetch by `broker`. With a session it requests records; without one it only reports progress.
pub(super) fn fetch(
    shard: &mut Shard,
    broker: BrokerId,
    reported: ReportedPosition,
    session: Option<&Arc<Session>>,
) -> ReplicaResponse {
    let (reply, mut response) = oneshot::channel();
    let most = if session.is_some() { 1 << 20 } else { 0 };
    follower::fetch(
        &mut shard.replicas,
        &mut shard.deferred_reads,
        &mut shard.read_ahead,
        ReplicaRead {
            broker,
            node_epoch: epoch_of(broker),
            entries: vec![reported],
            max_bytes: most,
            partition_max_bytes: most,
            session: session.cloned(),
            reply,
        },
    );
    response.try_recv().unwrap().pop().unwrap()
}

fn bytes_of(response: &ReplicaResponse) -> usize {
    match &response.result {
        Ok(ReplicaFetched::Data { .. }) => response.record_bytes(),
        other => panic!("{other:?}"),
    }
}

/// Appends one record and makes it durable here.
pub(super) fn write(shard: &mut Shard, partition: PartitionId) {
    let (reply, _waits) = oneshot::channel();
    let deadline = now() + Duration::from_secs(60);
    shard.handle(Command::Produce {
        partition,
        batch: batch("x"),
        acks: Acks::All,
        deadline,
        options: WriteOptions::default(),
        reply,
    });
    shard.writes.append_queued(&mut shard.replicas);
    let entry = shard.replicas.logs_mut().get_mut(partition).unwrap();
    let instance = entry.instance();
    let ticket = entry.log.begin_flush().unwrap();
    shard.replicas.flushed(FlushDone {
        partition,
        instance,
        end: ticket.end,
        generation: ticket.generation,
        result: ticket.job.run(),
    });
}

/// This node leads a partition with one follower in sync, and one outside.
fn leads_overdrawn() -> (Shard, PartitionId, Sessions) {
    let mut shard = overdrawn();
    let p = partition(0);
    lead_with(&mut shard, p, ME, 0, &[FIRST, ME]);
    (shard, p, Sessions::default())
}

#[test]
fn a_fetch_that_makes_the_high_watermark_wait_for_the_replica_is_not_deferred() {
    let (mut shard, p, sessions) = leads_overdrawn();
    write(&mut shard, p);
    // The controller is unreachable, so the proposal to add the follower stays pending, and the
    // high watermark waits for it.
    let joiner = session(&sessions, SECOND, 1);
    let _judged_before = fetch(&mut shard, SECOND, reported(p, 0, 0, 1), Some(&joiner));
    assert_eq!(joiner.ready_count(), 1, "the write waits for it");
    let again = fetch(&mut shard, SECOND, reported(p, 0, 0, 1), Some(&joiner));
    assert!(bytes_of(&again) > 0);
}

#[test]
fn a_report_that_makes_the_high_watermark_wait_for_a_replica_ends_its_wait() {
    let (mut shard, p, sessions) = leads_overdrawn();
    write(&mut shard, p);
    let _in_sync = fetch(&mut shard, FIRST, reported(p, 1, 1, 1), None);
    write(&mut shard, p);
    // The follower has the first record but has not synced it, so it is behind the high watermark.
    let joiner = session(&sessions, SECOND, 1);
    let held = fetch(&mut shard, SECOND, reported(p, 1, 0, 1), Some(&joiner));
    assert_eq!((bytes_of(&held), joiner.ready_count()), (0, 0));
    let _synced = fetch(&mut shard, SECOND, reported(p, 1, 1, 2), None);
    assert_eq!(joiner.ready_count(), 1, "the second write waits for it now");
    let again = fetch(&mut shard, SECOND, reported(p, 1, 1, 2), Some(&joiner));
    assert!(bytes_of(&again) > 0);
}

/// Records up to `base`, of a leader whose high watermark is `high_watermark`.
fn response(base: i64, high_watermark: i64) -> FetchReply {
    let FetchReply::Fetched(ReplicaFetched::Data {
        log_start, bytes, ..
    }) = records(base, 0)
    else {
        unreachable!("records are data");
    };
    FetchReply::Fetched(ReplicaFetched::Data {
        high_watermark: Offset::new(high_watermark).unwrap(),
        log_start,
        bytes,
    })
}

#[test]
fn a_follower_that_has_reached_the_high_watermark_is_not_held() {
    let mut shard = overdrawn();
    let (reached, behind) = (partition(0), partition(1));
    for p in [reached, behind] {
        lead_with(&mut shard, p, FIRST, 0, &[FIRST]);
    }
    let first = named(&mut shard, FIRST, &Wanted::All);
    assert_eq!(first.len(), 2, "the lag is not known yet");
    let responses = [(reached, 1), (behind, 9)];
    let responses =
        responses.map(|(p, high_watermark)| (p, Asked::InSession, response(0, high_watermark)));
    fetch_response::apply(&mut shard.replicas, FIRST, responses.into());
    let positions = shard
        .replicas
        .fetch_positions(FIRST, &Wanted::Session(Vec::new()), ALL);
    let next: Vec<_> = positions.entries.iter().map(|e| e.partition).collect();
    assert_eq!(next, [reached]);
    assert!(positions.throttled_until > Some(now()) && positions.retry_at.is_none());
    assert_eq!(shard.replicas.positions().throttled(FIRST), [behind]);
    // Metadata adds the replica to the ISR, so writes wait for it.
    lead_with(&mut shard, behind, FIRST, 1, &[FIRST, ME]);
    let joined = shard
        .replicas
        .fetch_positions(FIRST, &Wanted::Session(Vec::new()), ALL);
    assert_eq!(joined.entries.len(), 1);
    assert!(
        joined.throttled_until.is_none() && shard.replicas.positions().throttled(FIRST).is_empty()
    );
}

#[test]
fn a_throttled_follower_reports_its_position_on_request() {
    let mut shard = overdrawn();
    let p = partition(0);
    lead_with(&mut shard, p, FIRST, 0, &[FIRST]);
    let _first = named(&mut shard, FIRST, &Wanted::All);
    fetch_response::apply(
        &mut shard.replicas,
        FIRST,
        vec![(p, Asked::InSession, response(0, 9))],
    );
    assert_eq!(named(&mut shard, FIRST, &Wanted::Changed).len(), 1);
    assert_eq!(named(&mut shard, FIRST, &Wanted::Changed), []);
    let asked = FetchReply::Fetched(ReplicaFetched::Data {
        high_watermark: Offset::new(9).unwrap(),
        log_start: Offset::ZERO,
        bytes: bytes::Bytes::new(),
    });
    // The position was sent before the quota was overdrawn.
    let position = {
        let entry = shard.replicas.logs_mut().get_mut(p).unwrap();
        let position = entry.core.fetch_position(&*entry.log);
        entry.sent.set_in_session(position);
        position
    };
    fetch_response::apply(
        &mut shard.replicas,
        FIRST,
        vec![(p, Asked::InSession, asked.clone())],
    );
    assert_eq!(
        named(&mut shard, FIRST, &Wanted::Session(Vec::new())),
        [],
        "records would cost the quota"
    );
    let reported = named(&mut shard, FIRST, &Wanted::Changed);
    assert_eq!(reported, [(p, position)]);
    // The response to the report requests no further report.
    fetch_response::apply(
        &mut shard.replicas,
        FIRST,
        vec![(p, Asked::Reported(position), asked)],
    );
    assert_eq!(named(&mut shard, FIRST, &Wanted::Changed), []);
}

fn granting() -> Side {
    Throttles::new(&config()).leader
}

#[test]
fn a_session_takes_the_place_of_the_one_it_replaces() {
    let mut deferred = DeferredReads::default();
    let sessions = Sessions::default();
    let before = session(&sessions, SECOND, 1);
    assert!(deferred.push(&granting(), partition(0), &before));
    let after = session(&sessions, SECOND, 2);
    drop(before);
    assert!(
        !deferred.push(&granting(), partition(0), &after),
        "it waits already"
    );
    deferred.resume(&granting(), now());
    assert_eq!(after.ready_count(), 1);
}

#[test]
fn a_tick_resumes_a_bounded_number_in_turn() {
    let mut deferred = DeferredReads::default();
    let sessions = Sessions::default();
    let (first, second) = (session(&sessions, FIRST, 1), session(&sessions, SECOND, 1));
    for index in 0..64 {
        assert!(deferred.push(&granting(), partition(index), &first));
    }
    assert!(deferred.push(&granting(), partition(0), &second));
    deferred.resume(&granting(), now());
    assert_eq!((first.ready_count(), second.ready_count()), (64, 0));
    deferred.resume(&granting(), now());
    assert_eq!((first.ready_count(), second.ready_count()), (64, 1));
    // A quota without anything to grant resumes nothing.
    assert!(deferred.push(&granting(), partition(1), &second));
    let spent = granting();
    spent.general.spend(now(), TOO_MUCH);
    deferred.resume(&spent, now());
    assert_eq!(second.ready_count(), 1);
}

#[test]
fn a_follower_with_records_in_transit_leaves_a_scarce_quota_to_the_others() {
    let mut shard = shard_with(&MemLogStore::default(), &config());
    let p = partition(0);
    lead_with(&mut shard, p, ME, 0, &[FIRST, ME]);
    write(&mut shard, p);
    write(&mut shard, p);
    fetch(&mut shard, FIRST, reported(p, 2, 2, 1), None);
    let session = session(&Sessions::default(), SECOND, 1);
    let quota = &shard.replicas.context().throttles.leader.general;
    assert_eq!(quota.available(now() + Duration::from_secs(1)), 102);

    let plain = reported(p, 0, 0, 1);
    let ahead = ReportedPosition {
        ahead: Some(reported(p, 1, 0, 1).entry.position),
        ..plain
    };
    let mut read = |position| bytes_of(&fetch(&mut shard, SECOND, position, Some(&session)));
    assert!(read(ahead) > 51);
    assert_eq!(read(ahead), 0);
    assert!(read(plain) > 0);
}
