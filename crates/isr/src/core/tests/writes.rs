//! When writes are acknowledged, and in which order.

use std::time::Duration;

use rivven_core_types::Durability;

use super::support::*;
use crate::core::types::{Acks, Output};
use crate::error::ReplicationError;

#[test]
fn writes_are_answered_by_offset_and_a_retry_after_its_original() {
    let [mut a, ..] = trio(Durability::Fsync, 0);
    let [first, second, retry] =
        [0, 1, 0].map(|sequence| a.produce(&idempotent(5, sequence), Acks::Leader));
    a.flush();
    let answered = a.out.iter().filter_map(|output| match output {
        Output::Ack { id, result: Ok(_) } => Some(*id),
        _ => None,
    });
    assert_eq!(answered.collect::<Vec<_>>(), [first, retry, second]);
}

#[test]
fn each_write_times_out_at_its_own_deadline() {
    let [mut a, ..] = trio(Durability::Fsync, 0);
    let waited = Duration::from_secs(30);
    let timed_out = Err(ReplicationError::RequestTimedOut { waited });
    let first = a.produce(&plain("x"), Acks::All);
    a.advance(waited / 2);
    let second = a.produce(&plain("y"), Acks::All);
    for id in [first, second] {
        assert_eq!(a.acks().get(&id), None);
        a.advance(waited / 2);
        assert_eq!(a.acks()[&id], timed_out);
    }
}

#[test]
fn an_unknown_producer_may_begin_anywhere_once_records_were_deleted() {
    let [mut a, ..] = trio(Durability::Replicated, 1);
    let early = a.produce(&idempotent(5, 7), Acks::Leader);
    assert!(matches!(
        a.acks()[&early],
        Err(ReplicationError::OutOfOrderSequence { expected: 0, .. })
    ));
    let _id = a.delete(None);
    let late = a.produce(&idempotent(5, 7), Acks::Leader);
    assert!(a.acks()[&late].is_ok());
}

#[test]
fn a_write_that_waits_for_nothing_still_gets_the_storage_error() {
    let [mut a, ..] = trio(Durability::Fsync, 0);
    a.log.poison("EIO");
    let id = a.produce(&plain("x"), Acks::None);
    assert!(matches!(
        a.acks()[&id],
        Err(ReplicationError::LogUnavailable { .. })
    ));
}

#[test]
fn below_the_min_isr_only_the_retry_of_a_committed_batch_is_acknowledged() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    let _committed = a.produce(&idempotent(5, 0), Acks::All);
    a.flush();
    for _ in 0..3 {
        sync(&mut a, &mut b);
        sync(&mut a, &mut c);
    }
    let _uncommitted = a.produce(&idempotent(5, 1), Acks::All);
    a.flush();
    a.apply(&with_isr(a.core.record(), &[1]));
    assert_eq!((a.high_watermark(), a.end()), (at(1), at(2)));

    let [committed, uncommitted, fresh] =
        [0, 1, 2].map(|sequence| a.produce(&idempotent(5, sequence), Acks::All));
    let acks = a.acks();
    assert_eq!(acks[&committed].as_ref().unwrap().base, at(0));
    for id in [uncommitted, fresh] {
        let is_refused = matches!(acks[&id], Err(ReplicationError::NotEnoughReplicas { .. }));
        assert!(is_refused, "{:?}", acks[&id]);
    }
    assert_eq!(a.end(), at(2));
}
