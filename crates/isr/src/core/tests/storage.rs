//! What a replica requires of its log, and how it handles the log's failures.

use rivven_core_types::Durability::{Fsync, Replicated};
use rivven_core_types::{LeaderEpoch, LogError, RecoveryState, ReplicaLog};

use super::support::*;
use crate::core::{Acks, Output, ReplicaRole};
use crate::error::ReplicationError;

#[test]
fn an_unflushed_tail_is_flushed_when_fsync_or_a_new_epoch_begins() {
    let changed_to = |durability| with_isr(&record(durability), &[1, 2, 3]);
    for (before, next, flushes) in [
        (Replicated, changed_to(Fsync), true),
        (Replicated, changed_to(Replicated), false),
        (Fsync, changed_to(Fsync), false),
        (Replicated, led_by(&record(Replicated), 1, &[1, 2]), true),
    ] {
        for has_tail in [false, true] {
            let [mut a, ..] = trio(before, 1);
            if has_tail {
                let _id = a.produce(&plain("tail"), Acks::All);
            }
            a.out.clear();
            a.apply(&next);
            let asked = a.asked_for(&Output::Flush);
            assert_eq!(asked, flushes && has_tail, "{before:?} to {next:?}");
        }
    }
}

#[test]
fn a_follower_reports_its_flush_only_where_that_counts() {
    for durability in [Fsync, Replicated] {
        let [mut a, mut b, _c] = trio(durability, 0);
        let _id = a.produce(&plain("x"), Acks::All);
        sync(&mut a, &mut b);
        b.flush();
        assert_eq!(b.asked_for(&Output::Progress), durability == Fsync);
    }
}

#[test]
fn a_checkpoint_needs_enough_bytes_and_an_online_log() {
    let [mut a, mut b, _c] = trio(Fsync, 1);
    let written = a.log.size_bytes();
    a.core.checkpoint(written + 1, &mut a.log);
    assert_eq!(a.log.bytes_since_checkpoint(), written);
    a.core.checkpoint(written, &mut a.log);
    assert_eq!(a.log.bytes_since_checkpoint(), 0);
    b.core.go_offline("EIO".to_owned(), &mut b.out);
    b.core.checkpoint(written, &mut b.log);
    assert_eq!(b.log.bytes_since_checkpoint(), written);
}

#[test]
fn a_read_that_can_bring_nothing_leaves_the_disk_alone() {
    let [mut a, ..] = trio(Fsync, 1);
    let _id = a.produce(&plain("uncommitted"), Acks::All);
    a.log.drop_caches();
    for (offset, max_bytes) in [(at(0), 0), (at(1), 1000)] {
        let read = Consumer {
            offset,
            epoch: None,
            max_bytes,
            rack_brokers: &[],
            contact: true,
        };
        assert!(a.read_as(&read).unwrap().bytes.is_empty());
    }
    assert_eq!(a.log.cold_reads(), 0);
}

#[test]
fn what_the_scrubber_finds_takes_the_log_offline() {
    let damage = LogError::Corrupt {
        at: at(0),
        what: "checksum".to_owned(),
    };
    let failure = LogError::Io(std::io::Error::other("EIO"));
    for (found, corrupt) in [(damage, true), (failure, false)] {
        let [mut a, ..] = trio(Fsync, 1);
        a.core.scrubbed(0, Err(found), &mut a.log, &mut a.out);
        assert_eq!(a.role(), ReplicaRole::Offline);
        assert_eq!(a.core.is_corrupt(), corrupt);
    }
}

#[test]
fn a_log_that_refuses_without_effect_is_not_called_unavailable() {
    let told = |error| ReplicationError::from_log(&error);
    let [requested, start, end] = [9, 1, 5].map(at);
    assert_eq!(
        told(LogError::OutOfRange {
            requested,
            start,
            end
        }),
        ReplicationError::OffsetOutOfRange {
            requested,
            log_start: start,
            log_end: end
        }
    );
    assert_eq!(
        told(LogError::OffsetsExhausted { end }),
        ReplicationError::OffsetsExhausted
    );
    assert_eq!(
        told(LogError::NoDescriptor(std::io::Error::other("EMFILE"))),
        ReplicationError::NoDescriptor
    );
    let gap = LogError::NotContiguous {
        expected: end,
        found: requested,
    };
    let [last, found] = [2, 1].map(LeaderEpoch::new);
    for error in [gap, LogError::EpochRegression { last, found }] {
        assert!(matches!(told(error), ReplicationError::InvalidRequest(_)));
    }
}

#[test]
fn older_records_are_committed_across_an_epoch_only_once_each_log_has_saved_the_match() {
    for durability in [Fsync, Replicated] {
        let [mut a, mut b, _c] = trio(durability, 1);
        let _id = a.produce(&plain("uncommitted"), Acks::All);
        a.flush();
        sync(&mut a, &mut b);
        let deposed = led_by(&record(durability), 3, &[1, 2, 3]);
        let present = led_by(&deposed, 1, &[1, 2]);
        a.apply(&present);
        b.apply(&present);
        let saved = Some(present.leader_epoch);
        assert_eq!(a.log.matched_epoch().unwrap(), saved);

        b.flush();
        let _lost = a.serve(&b.fetch());
        assert_eq!(b.log.matched_epoch().unwrap(), None);
        sync(&mut a, &mut b);
        assert_eq!(b.log.matched_epoch().unwrap(), saved);
        assert_eq!(a.high_watermark(), at(1));
        sync(&mut a, &mut b);
        assert_eq!(a.high_watermark(), at(2));
    }
}

#[test]
fn a_follower_that_would_pass_for_a_probe_flushes_at_once_and_reports_that() {
    let [mut a, _b, _c] = trio(Replicated, 1);
    let deposed = led_by(&record(Replicated), 3, &[1, 3]);
    let present = led_by(&deposed, 1, &[1, 3]);
    let mut new = Node::new(2);
    a.apply(&present);
    new.apply(&present);
    sync(&mut a, &mut new);
    assert!(new.fetch().position.is_probe());
    assert!(new.asked_for(&Output::Flush));
    new.out.clear();
    new.flush();
    assert!(new.asked_for(&Output::Progress));
    assert!(!new.fetch().position.is_probe());
}

#[test]
fn only_the_winner_of_an_unclean_election_saves_a_match_for_a_committed_log() {
    for recovery in [RecoveryState::Recovered, RecoveryState::Recovering] {
        let [mut a, mut b, _c] = trio(Fsync, 1);
        let deposed = led_by(&record(Fsync), 3, &[3]);
        let mut present = led_by(&deposed, 1, &[1]);
        present.recovery = recovery;
        a.apply(&present);
        b.apply(&present);
        sync(&mut a, &mut b);
        let is_saved = a.log.matched_epoch().unwrap().is_some();
        assert_eq!(is_saved, recovery == RecoveryState::Recovering);
        assert_eq!(b.log.matched_epoch().unwrap(), None);
    }
}
