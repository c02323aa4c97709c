//! Transactional batches and markers, and the last stable offset.

mod forgotten_markers;
mod salvaged;

use rivven_core_types::transaction::{
    IsolationLevel, LogPoint, Marker, Protocol, TransactionError, TransactionNumber,
};
use rivven_core_types::{Durability, LogConfig, Offset, RecordBatch, ReplicaLog, UnixMillis};

use super::support::*;
use crate::core::deletion::Deletable;
use crate::core::test_batches::{abort, commit, data, producer};
use crate::core::transactions::{CONCURRENT, Enlisted, WriteKind};
use crate::core::{
    Acks, FetchPartition, OffsetRequest, OffsetTarget, Output, ReadOptions, ReadResult,
};
use crate::error::ReplicationError;
use rivven_core_types::transaction::Producer;

const P: Producer = producer(7, 0);
const Q: Producer = producer(8, 0);

impl Node {
    /// The kind of `batch` once the coordinator has enlisted it under `number`, if it is asked.
    fn enlist(&self, batch: &RecordBatch, protocol: Protocol, number: i32) -> WriteKind {
        let asked = self
            .core
            .needs_enlistment(batch.header(), protocol, &self.log);
        let number = TransactionNumber::new(number);
        WriteKind::Transactional {
            protocol,
            may_resume: true,
            enlisted: asked.map(|asked| Enlisted { number, asked }),
        }
    }

    fn write(&mut self, who: Producer, sequence: i32, number: i32) -> u64 {
        let batch = data(who, sequence);
        self.produce_kind(&batch, self.enlist(&batch, Protocol::V1, number))
    }

    fn mark(&mut self, marker: Marker) -> u64 {
        let (batch, confirmed) = (marker.to_batch(UnixMillis(0)).unwrap(), None);
        self.produce_kind(&batch, WriteKind::Marker { marker, confirmed })
    }

    /// Writes a marker that the coordinator has confirmed for its producer's open transaction.
    fn confirm(&mut self, marker: Marker) -> u64 {
        let confirmed = self.core.open_transaction(marker.producer.id);
        assert!(confirmed.is_some());
        let batch = marker.to_batch(UnixMillis(0)).unwrap();
        self.produce_kind(&batch, WriteKind::Marker { marker, confirmed })
    }

    /// Makes the table evict every producer without an open transaction.
    fn evict_producers(&mut self) {
        for other in 100..200 {
            self.produce(&idempotent(other, 0), Acks::None);
        }
    }

    /// `None` while the write waits.
    fn result(&self, id: u64) -> Option<Result<(), ReplicationError>> {
        self.acks().remove(&id).map(|result| result.map(|_| ()))
    }

    fn stable(&self) -> i64 {
        self.core.last_stable_offset(&self.log).get()
    }

    fn read_committed(&mut self, offset: i64) -> Result<ReadResult, ReplicationError> {
        let wanted = FetchPartition {
            partition: partition(),
            offset: at(offset),
            current_leader_epoch: None,
            max_bytes: 1 << 20,
        };
        let options = ReadOptions {
            takes_regions: true,
            rack_brokers: [self.core.me].into(),
            isolation: IsolationLevel::ReadCommitted,
        };
        let (log, out) = (&self.log, &mut self.out);
        (self.core).read_batches(&wanted, &options, true, &self.view, log, out)
    }

    fn find_committed(&mut self, target: OffsetTarget) -> Result<Option<i64>, ReplicationError> {
        let request = OffsetRequest::new(target).with_isolation(IsolationLevel::ReadCommitted);
        let found = (self.core).find_offset(request, true, &self.log, &mut self.out)?;
        Ok(found.map(|found| found.offset.get()))
    }
}

fn replicate(leader: &mut Node, followers: &mut [&mut Node]) {
    leader.flush();
    for _ in 0..4 {
        for follower in &mut *followers {
            sync(leader, follower);
        }
    }
}

fn alone() -> Node {
    let mut node = Node::new(1);
    node.lead_standalone();
    node
}

#[test]
fn committed_reads_stop_at_the_last_stable_offset_on_every_replica() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
    a.write(P, 0, 1);
    a.write(Q, 0, 1);
    a.mark(commit(Q, 1));
    replicate(&mut a, &mut [&mut b, &mut c]);
    for node in [&mut a, &mut b] {
        let read = node.read_committed(0).unwrap();
        assert_eq!(
            (read.last_stable_offset, read.high_watermark),
            (at(1), at(4))
        );
        assert_eq!(read.bytes.len(), plain("w0").bytes().len());
        assert!(!read.has_more);
        for offset in [1, 2, 4] {
            assert!(node.read_committed(offset).unwrap().bytes.is_empty());
        }
    }
    assert_eq!(a.read(0, &[]).unwrap().bytes, a.log.contents());
    assert_eq!(a.find_committed(OffsetTarget::Latest), Ok(Some(1)));
    assert_eq!(a.find_committed(OffsetTarget::Timestamp(100)), Ok(None));
    assert_eq!(a.find_committed(OffsetTarget::MaxTimestamp), Ok(Some(0)));

    // A marker counts only once it is committed.
    a.mark(abort(P, 1));
    replicate(&mut a, &mut [&mut b]);
    assert_eq!((a.stable(), b.stable()), (1, 1));
    replicate(&mut a, &mut [&mut b, &mut c]);
    for node in [&mut a, &mut b] {
        let read = node.read_committed(1).unwrap();
        assert_eq!(read.last_stable_offset, at(5));
        let aborted = read.aborted_transactions.iter();
        let aborted: Vec<_> = aborted.map(|t| (t.producer_id, t.first_offset)).collect();
        assert_eq!(aborted, [(P.id, at(1))]);
    }
    assert_eq!(a.read(1, &[]).unwrap().aborted_transactions, []);
    assert_eq!(a.find_committed(OffsetTarget::Timestamp(100)), Ok(Some(1)));
}

#[test]
fn reads_do_not_end_inside_an_ended_transaction_after_a_leader_change() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    a.mark(abort(P, 1));
    a.flush();
    // The marker is committed, and only the leader knows it.
    for _ in 0..2 {
        sync(&mut a, &mut b);
        sync(&mut a, &mut c);
    }
    assert_eq!(a.high_watermark(), at(2));
    assert_eq!(b.high_watermark(), at(1));
    a.core.review_transactions(a.now);

    let second = led_by(&record(Durability::Fsync), 2, &[1, 2, 3]);
    a.apply(&second);
    b.apply(&second);
    sync(&mut b, &mut a);
    sync(&mut b, &mut a);
    assert_eq!(a.high_watermark(), at(1));
    let as_follower = a.read_committed(0).unwrap();
    assert_eq!(a.read_committed(2).unwrap().record_bytes(), 0);

    a.apply(&led_by(&second, 1, &[1, 2, 3]));
    let as_leader = a.read_committed(0).unwrap();
    // Another leader may have committed more.
    let at_the_end = a.read_committed(2);
    assert_eq!(at_the_end, Err(ReplicationError::OffsetNotAvailable));

    for read in [as_follower, as_leader] {
        assert_eq!(read.high_watermark, at(2));
        assert_eq!(read.last_stable_offset, at(2));
        assert_eq!(read.bytes, a.log.contents());
        assert_eq!(read.aborted_transactions.len(), 1);
    }
}

#[test]
fn a_new_leader_exposes_no_last_stable_offset_below_its_predecessors() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    a.mark(commit(P, 1));
    a.flush();
    for _ in 0..2 {
        sync(&mut a, &mut b);
        sync(&mut a, &mut c);
    }
    assert_eq!((a.stable(), b.stable()), (3, 1));
    let next = led_by(&record(Durability::Fsync), 2, &[2, 3]);
    b.apply(&next);
    c.apply(&next);
    let unknown = ReplicationError::OffsetNotAvailable;
    assert_eq!(b.read_committed(1), Err(unknown.clone()));
    assert_eq!(b.find_committed(OffsetTarget::Latest), Err(unknown));
    replicate(&mut b, &mut [&mut c]);
    assert_eq!(b.find_committed(OffsetTarget::Latest), Ok(Some(3)));
}

#[test]
fn a_deletion_lifts_the_listed_last_stable_offset_only_once_all_replicas_have_it() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    a.delete(Some(at(2)));
    assert_eq!(
        a.find_committed(OffsetTarget::Latest),
        Err(ReplicationError::OffsetNotAvailable)
    );
    replicate(&mut a, &mut [&mut b, &mut c]);
    assert_eq!(a.find_committed(OffsetTarget::Latest), Ok(Some(2)));
}

#[test]
fn truncating_a_marker_reopens_its_transaction() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    a.mark(abort(P.next_epoch(), 1));
    a.core.checkpoint(0, &mut a.log);
    assert_eq!(a.core.open_transaction(P.id), None);
    let next = led_by(&record(Durability::Fsync), 2, &[2, 3]);
    for node in [&mut a, &mut b, &mut c] {
        node.apply(&next);
    }
    b.produce(&plain("later"), Acks::All);
    replicate(&mut b, &mut [&mut a, &mut c]);
    assert_eq!((a.high_watermark(), a.stable()), (at(2), 0));
    b.confirm(commit(P.next_epoch(), 1));
    replicate(&mut b, &mut [&mut a, &mut c]);
    assert_eq!(a.stable(), 3);
}

/// The log may have lost an abort marker, and the commit may be that of the next V1 producer.
#[test]
fn a_new_leader_lets_no_commit_end_a_transaction_until_the_coordinator_has_confirmed_it() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    b.apply(&led_by(&record(Durability::Fsync), 2, &[2, 3]));
    for marker in [commit(P, 1), commit(P.next_epoch(), 2)] {
        let id = b.mark(marker);
        assert_eq!(b.result(id), Some(Err(CONCURRENT)));
    }
    assert!(b.core.open_transaction(P.id).is_some());
    b.mark(abort(P.next_epoch(), 1));
    assert_eq!(b.core.open_transaction(P.id), None);
}

#[test]
fn a_new_leader_lets_no_v1_batch_join_a_transaction_until_the_coordinator_has_named_it() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    a.write(P, 0, 1);
    replicate(&mut a, &mut [&mut b, &mut c]);
    let first_epoch = a.log.last_epoch().unwrap();
    b.apply(&led_by(&record(Durability::Fsync), 2, &[2, 3]));
    let next = data(P, 1);
    let refused = b.produce_kind(&next, b.enlist(&next, Protocol::V1, 2));
    assert_eq!(b.result(refused), Some(Err(CONCURRENT)));
    let open = b.core.open_transaction(P.id).unwrap();
    let first_record = b.core.point_of(open.first_offset, &b.log);
    assert_eq!(first_record, LogPoint::new(first_epoch, at(0)));
    b.core.learn_number(open, TransactionNumber::new(1));
    b.write(P, 1, 1);
    assert_eq!(b.log.log_end(), at(2));
    assert!(b.core.point_of(at(1), &b.log) > LogPoint::new(first_epoch, at(1)));
}

#[test]
fn a_confirmed_commit_that_the_log_has_already_ends_no_later_transaction() {
    for is_forgotten in [false, true] {
        let mut a = alone();
        a.write(P, 0, 1);
        a.mark(commit(P, 1));
        if is_forgotten {
            a.evict_producers();
        }
        a.write(P, 1, 2);
        a.confirm(commit(P, 1));
        assert!(a.core.open_transaction(P.id).is_some(), "{is_forgotten}");
    }
}

#[test]
fn a_restart_finds_the_same_transactions_with_and_without_a_checkpoint() {
    for has_checkpoint in [false, true] {
        let mut node = alone();
        node.settings().checkpoint_bytes = u64::MAX;
        node.write(Q, 0, 4);
        node.write(P, 0, 1);
        node.mark(commit(Q, 4));
        node.flush();
        if has_checkpoint {
            node.core.checkpoint(0, &mut node.log);
        }
        let before = node.core.active_producers(&node.log);
        let described = before.iter().map(|p| (p.transaction_start, p.last_marker));
        let number = Some(TransactionNumber::new(4));
        assert!(described.eq([(None, number), (Some(at(1)), None)]));
        let mut node = node.crash(Offset::ZERO);
        node.lead_standalone();
        assert_eq!(node.core.active_producers(&node.log), before);
        assert_eq!(node.stable(), 1);
    }
}

#[test]
fn a_batch_that_an_abort_has_overtaken_is_refused() {
    // The abort keeps the epoch, and arrives between the verification and the append.
    let mut node = alone();
    let late = data(P, 0);
    let verified = node.enlist(&late, Protocol::V1, 1);
    node.mark(abort(P, 1));
    let id = node.produce_kind(&late, verified);
    assert_eq!(node.result(id), Some(Err(CONCURRENT)));
    // The same if the table has forgotten the marker meanwhile.
    node.evict_producers();
    assert!(node.core.producers.position_of(P.id).is_none());
    let id = node.produce_kind(&late, verified);
    assert_eq!(node.result(id), Some(Err(CONCURRENT)));

    // The abort raises the epoch, and the batch arrives during the next transaction.
    node.write(Q, 0, 1);
    node.mark(abort(Q.next_epoch(), 1));
    node.write(Q.next_epoch(), 0, 2);
    let id = node.write(Q, 1, 1);
    assert!(matches!(
        node.result(id),
        Some(Err(ReplicationError::InvalidProducerEpoch { .. }))
    ));
    assert_eq!(node.end(), at(104));
}

#[test]
fn an_enlistment_holds_only_in_its_leader_epoch() {
    let [mut a, ..] = trio(Durability::Fsync, 0);
    let verified = a.enlist(&data(P, 0), Protocol::V1, 1);
    a.apply(&led_by(&record(Durability::Fsync), 1, &[1, 2, 3]));
    let id = a.produce_kind(&data(P, 0), verified);
    assert_eq!(a.result(id), Some(Err(CONCURRENT)));
}

#[test]
fn writes_that_do_not_fit_a_transaction_are_refused() {
    let mut node = alone();
    let marker = commit(P, 1).to_batch(UnixMillis(0)).unwrap();
    let enlisted = node.enlist(&data(P, 0), Protocol::V1, 1);
    for (batch, kind) in [
        (&marker, WriteKind::Plain),
        (&marker, enlisted),
        (&data(P, 0), WriteKind::Plain),
        (&data(producer(-1, 0), 0), enlisted),
    ] {
        let id = node.produce_kind(batch, kind);
        assert!(matches!(
            node.result(id),
            Some(Err(ReplicationError::InvalidRequest(_)))
        ));
    }
    let id = node.produce_kind(&data(P, 3), node.enlist(&data(P, 3), Protocol::V2, 1));
    let (expected, found) = (0, 3);
    let gap = ReplicationError::OutOfOrderSequence { expected, found };
    assert_eq!(node.result(id), Some(Err(gap)));

    node.write(P, 0, 1);
    let id = node.produce(&idempotent(P.id.get(), 1), Acks::All);
    assert_eq!(
        node.result(id),
        Some(Err(TransactionError::InvalidState.into()))
    );
    let id = node.write(P.next_epoch(), 0, 2);
    assert_eq!(node.result(id), Some(Err(CONCURRENT)));
    // A later transaction's marker commits nothing.
    for marker in [commit(P, 2), commit(producer(7, 2), 1)] {
        let id = node.mark(marker);
        assert_eq!(node.result(id), Some(Err(CONCURRENT)));
    }
    assert_eq!(node.end(), at(1));
}

#[test]
fn a_repeated_marker_is_not_appended_and_waits_for_the_original() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    a.write(P, 0, 1);
    a.mark(commit(P, 1));
    sync(&mut a, &mut b);
    let next = led_by(&record(Durability::Fsync), 2, &[2, 3]);
    b.apply(&next);
    c.apply(&next);
    let id = b.mark(commit(P, 1));
    assert_eq!(b.result(id), None);
    replicate(&mut b, &mut [&mut c]);
    assert_eq!((b.result(id), b.end()), (Some(Ok(())), at(2)));
    // Nor does a copy end the next transaction.
    b.write(P, 1, 2);
    let id = b.mark(commit(P, 1));
    replicate(&mut b, &mut [&mut c]);
    assert_eq!(
        (b.result(id), b.end(), b.stable()),
        (Some(Ok(())), at(3), 2)
    );
}

#[test]
fn an_open_transaction_pins_its_producer_and_their_number_is_bounded() {
    let mut node = alone();
    for id in 0..100 {
        node.write(producer(id, 0), 0, 1);
    }
    let id = node.write(producer(100, 0), 0, 1);
    let full = ReplicationError::TooManyOpenTransactions { max: 100 };
    assert_eq!(node.result(id), Some(Err(full)));
    for id in 200..500 {
        node.produce(&idempotent(id, 0), Acks::None);
    }
    assert_eq!(node.core.producers.len(), 200);
    // Retries of both kinds are still recognised.
    node.produce(&idempotent(499, 0), Acks::None);
    node.write(producer(0, 0), 0, 1);
    node.flush();
    assert_eq!((node.end(), node.stable()), (at(400), 0));
    node.mark(commit(producer(0, 0), 1));
    let id = node.write(producer(100, 0), 0, 1);
    node.flush();
    assert_eq!((node.result(id), node.stable()), (Some(Ok(())), 1));
}

#[test]
fn retention_stops_at_the_last_stable_offset_and_a_deletion_lifts_it() {
    let mut node = alone();
    let config = LogConfig {
        retention_ms: Some(1),
        ..LogConfig::default()
    };
    node.log.configure(&config, Durability::Fsync).unwrap();
    node.produce(&plain("old"), Acks::All);
    for sequence in 0..3 {
        node.write(P, sequence, 1);
    }
    node.flush();
    assert!(node.retain(UnixMillis(1_000)));
    assert_eq!(node.log.log_start(), at(1));
    node.delete(Some(at(3)));
    assert_eq!(node.stable(), 3);
    assert!(node.read_committed(3).unwrap().bytes.is_empty());
    node.mark(abort(P, 1));
    node.flush();
    let read = node.read_committed(3).unwrap();
    assert_eq!(read.last_stable_offset, at(5));
    assert_eq!(read.aborted_transactions.len(), 1);
}

#[test]
fn retention_passes_an_open_transaction_only_while_its_marker_or_space_is_missing() {
    for is_under_min_isr in [true, false] {
        let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
        a.write(P, 0, 1);
        a.produce(&plain("later"), Acks::All);
        replicate(&mut a, &mut [&mut b, &mut c]);
        let limit = |node: &mut Node, deletable| {
            let now = rivven_core_types::MonoTime::default();
            node.core.begin_retention(deletable, now, &node.log)
        };
        assert_eq!(limit(&mut a, Deletable::Stable), Some(at(1)));
        let mut deletable = Deletable::Committed;
        if is_under_min_isr {
            a.apply(&with_isr(&record(Durability::Fsync), &[1]));
            deletable = Deletable::Stable;
        }
        assert_eq!(limit(&mut a, deletable), Some(at(3)));
    }
}

#[test]
fn a_second_v1_batch_does_not_overtake_a_first_that_failed_to_enlist() {
    let mut node = alone();
    node.produce(&plain("deleted"), Acks::All);
    node.flush();
    node.delete(Some(at(1)));
    let second = data(P, 1);
    let mut kind = node.enlist(&second, Protocol::V1, 1);
    if let WriteKind::Transactional { may_resume, .. } = &mut kind {
        *may_resume = false;
    }
    let id = node.produce_kind(&second, kind);
    let (expected, found) = (0, 1);
    let gap = ReplicationError::OutOfOrderSequence { expected, found };
    assert_eq!(node.result(id), Some(Err(gap)));
}

#[test]
fn without_a_coordinator_transactional_batches_are_written_and_deleted_like_any_other() {
    let mut node = alone();
    let config = LogConfig {
        retention_ms: Some(1),
        ..LogConfig::default()
    };
    node.log.configure(&config, Durability::Fsync).unwrap();
    let id = node.produce(&data(P, 0), Acks::All);
    node.flush();
    assert!(matches!(node.result(id), Some(Ok(_))));
    assert!(node.retain(UnixMillis(1_000)));
    assert_eq!(node.log.log_start(), at(1));
}

#[test]
fn with_replicated_durability_a_power_loss_erases_no_acknowledged_transactional_write() {
    let mut nodes = trio(Durability::Replicated, 0);
    for is_marker in [false, true] {
        let [a, b, c] = &mut nodes;
        let id = if is_marker {
            a.mark(commit(P, 1))
        } else {
            a.write(P, 0, 1)
        };
        assert!(a.out.contains(&Output::Flush));
        for follower in [&mut *b, &mut *c] {
            follower.out.clear();
            for _ in 0..2 {
                let fetch = follower.fetch();
                follower.take(&fetch, a.serve(&fetch));
            }
            assert!(follower.asked_for(&Output::Flush));
        }
        assert_eq!((a.high_watermark(), a.result(id)), (a.end(), None));
        // Each replica is the last to sync once.
        if is_marker {
            a.flush();
        }
        sync(a, b);
        assert!(b.asked_for(&Output::Progress));
        assert_eq!(a.result(id), None);
        sync(a, c);
        assert_eq!(a.result(id).is_some(), is_marker);
        a.flush();
        assert_eq!(a.result(id), Some(Ok(())));
        a.out.clear();
    }
    // A plain write stays lazy.
    nodes[0].produce(&plain("lazy"), Acks::All);
    assert!(!nodes[0].asked_for(&Output::Flush));
    for node in nodes {
        assert_eq!(node.crash(Offset::ZERO).end(), at(2));
    }
}

#[test]
fn a_transactional_write_fails_like_any_other_while_it_waits() {
    let [mut a, ..] = trio(Durability::Replicated, 0);
    let id = a.write(P, 0, 1);
    a.advance(LAG * 3);
    assert!(matches!(
        a.result(id),
        Some(Err(ReplicationError::RequestTimedOut { .. }))
    ));
    let id = a.mark(commit(P, 1));
    a.apply(&with_isr(&record(Durability::Replicated), &[1]));
    assert!(matches!(
        a.result(id),
        Some(Err(ReplicationError::NotEnoughReplicasAfterAppend { .. }))
    ));
}

/// Releases before 0.1.3 stored whatever control batches an application wrote.
#[test]
fn a_control_batch_without_a_marker_is_no_corruption() {
    let mut log = crate::MemLog::default();
    let valid = commit(producer(1, 0), 1);
    for marker in [commit(producer(-1, 0), 1), valid] {
        let batch = marker.to_batch(UnixMillis(0)).unwrap();
        let epoch = rivven_core_types::LeaderEpoch::new(0);
        let _appended = log.append_as_leader(epoch, &batch).unwrap();
    }
    let mut seen = Vec::new();
    rivven_core_types::scan_with_markers(&log, Offset::ZERO, &mut |_, marker| {
        seen.push(marker);
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    assert_eq!(seen, [None, Some(valid)]);
}

#[test]
fn a_batch_of_an_ended_transaction_makes_no_later_one_a_duplicate() {
    let mut node = alone();
    node.write(P, 0, 1);
    let retry = node.write(P, 0, 1);
    node.flush();
    assert_eq!(node.result(retry), Some(Ok(())));
    node.mark(abort(P, 1));
    let reused = node.write(P, 0, 2);
    node.flush();
    let (expected, found) = (1, 0);
    let refusal = ReplicationError::OutOfOrderSequence { expected, found };
    assert_eq!(node.result(reused), Some(Err(refusal)));
}
