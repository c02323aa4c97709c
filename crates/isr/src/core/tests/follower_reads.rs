//! Reads from followers (KIP-392).

use super::support::*;
use rivven_core_types::{BrokerId, Durability, LeaderEpoch, PartitionId};

use crate::core::types::{Acks, Output};
use crate::error::ReplicationError;

/// A follower that has all the leader's records, but whose high watermark covers only the first.
fn with_an_uncommitted_record() -> [Node; 3] {
    let [mut a, mut b, c] = trio(Durability::Fsync, 1);
    let _id = a.produce(&plain("uncommitted"), Acks::All);
    sync(&mut a, &mut b);
    assert_eq!((b.end(), b.high_watermark()), (at(2), at(1)));
    [a, b, c]
}

fn is_sent_to_the_leader(read: Result<crate::ReadResult, ReplicationError>) -> bool {
    let leader = Some(broker(1));
    read == Err(ReplicationError::NotLeader {
        leader_hint: leader,
    })
}

#[test]
fn kip_392_a_leader_names_the_follower_in_the_consumers_rack() {
    let [mut a, ..] = trio(Durability::Fsync, 2);
    let sent = a.read(0, &[2]).unwrap();
    assert_eq!(sent.preferred_read_replica, Some(broker(2)));
    assert!(sent.bytes.is_empty());
    assert_eq!(sent.high_watermark, at(2));
    for rack in [&[][..], &[1, 2], &[7]] {
        let read = a.read(0, rack).unwrap();
        assert_eq!(read.preferred_read_replica, None, "{rack:?}");
        assert!(!read.bytes.is_empty());
    }
}

/// Such a client would stay with an out-of-sync follower until its five-minute lease ends.
#[test]
fn kip_392_a_client_that_names_no_leader_epoch_reads_from_the_leader() {
    let [mut a, ..] = trio(Durability::Fsync, 2);
    let rack = [broker(2)];
    let read = Consumer {
        offset: at(0),
        epoch: None,
        max_bytes: 1 << 20,
        rack_brokers: &rack,
        contact: true,
    };
    let read = a.read_as(&read).unwrap();
    assert_eq!(read.preferred_read_replica, None);
    assert!(!read.bytes.is_empty());
}

#[test]
fn kip_392_a_leader_names_only_an_in_sync_follower_that_holds_the_offset() {
    let [mut a, mut b, _] = trio(Durability::Fsync, 2);
    let named = |a: &mut Node, offset| a.read(offset, &[2]).unwrap().preferred_read_replica;
    assert_eq!(named(&mut a, 2), Some(broker(2)));
    // The follower lacks the record before the offset.
    let _id = a.produce(&plain("x"), Acks::Leader);
    assert_eq!(named(&mut a, 3), None);
    sync(&mut a, &mut b);
    sync(&mut a, &mut b);
    assert_eq!(named(&mut a, 3), Some(broker(2)));
    a.view.ineligible.insert(broker(2));
    assert_eq!(named(&mut a, 0), None, "fenced");
    a.view.ineligible.clear();
    a.settings().follower_reads = false;
    assert_eq!(named(&mut a, 0), None, "switched off");
    a.settings().follower_reads = true;
    let mut shrunk = record(Durability::Fsync);
    shrunk.isr = vec![broker(1), broker(3)];
    shrunk.partition_epoch = shrunk.partition_epoch.next().unwrap();
    a.apply(&shrunk);
    assert_eq!(named(&mut a, 0), None, "not in sync");
}

#[test]
fn kip_392_partitions_take_turns_among_the_followers_of_a_rack() {
    let [mut a, ..] = trio(Durability::Fsync, 1);
    let mut named = Vec::new();
    for index in 0..4 {
        std::sync::Arc::make_mut(&mut a.core.state).id = PartitionId::new(partition().topic, index);
        named.push(a.read(0, &[2, 3]).unwrap().preferred_read_replica.unwrap());
    }
    assert_ne!(named[0], named[1]);
    assert_eq!(named[..2], named[2..]);
}

#[test]
fn kip_392_a_follower_serves_its_rack_up_to_its_high_watermark_and_nothing_above() {
    let [mut a, mut b, mut c] = with_an_uncommitted_record();
    let committed = a.read(0, &[]).unwrap().bytes;
    let read = b.read(0, &[2]).unwrap();
    assert_eq!((read.high_watermark, &read.bytes), (at(1), &committed));
    assert_eq!(read.preferred_read_replica, None);
    assert!(b.read(1, &[2]).unwrap().bytes.is_empty());
    // The consumer may have read this far elsewhere.
    assert_eq!(b.read(2, &[2]), Err(ReplicationError::OffsetNotAvailable));
    // Nothing changes for a consumer that did not ask to read from a follower.
    assert!(is_sent_to_the_leader(b.read(0, &[])));

    b.out.clear();
    for _ in 0..2 {
        a.flush();
        sync(&mut a, &mut c);
        sync(&mut a, &mut b);
    }
    assert!(b.out.contains(&Output::HighWatermark), "wakes long polls");
    assert_eq!(b.read(0, &[2]).unwrap().high_watermark, at(2));
}

#[test]
fn kip_392_a_follower_serves_another_rack_only_if_the_consumer_knows_the_leader() {
    let [_, mut b, _] = trio(Durability::Fsync, 1);
    b.apply(&led_by(&record(Durability::Fsync), 1, &[1, 2, 3]));
    let rack = [broker(3)];
    let read = |epoch: Option<i32>| Consumer {
        offset: at(0),
        epoch: epoch.map(LeaderEpoch::new),
        max_bytes: 1 << 20,
        rack_brokers: &rack,
        contact: true,
    };
    assert!(!b.read_as(&read(Some(1))).unwrap().bytes.is_empty());
    assert!(matches!(
        b.read_as(&read(Some(0))),
        Err(ReplicationError::FencedLeaderEpoch { .. })
    ));
    assert!(is_sent_to_the_leader(b.read_as(&read(None))));
}

#[test]
fn kip_392_a_follower_never_calls_an_offset_out_of_range() {
    // The follower's log may start later or end sooner than the leader's. An out-of-range error
    // would make a consumer reset its position.
    let [_, mut b, _] = with_an_uncommitted_record();
    assert!(is_sent_to_the_leader(b.read(3, &[2])));
    let mut log = b.log.clone();
    rivven_core_types::ReplicaLog::trim_start(&mut log, at(1)).unwrap();
    assert!(is_sent_to_the_leader(b.read(0, &[2])));
    assert!(b.read(1, &[2]).is_ok());
}

#[test]
fn kip_392_a_follower_that_may_be_behind_sends_consumers_back_to_the_leader() {
    let [_, mut b, _] = trio(Durability::Fsync, 1);
    b.view.ineligible.insert(broker(2));
    assert!(is_sent_to_the_leader(b.read(0, &[2])), "fenced");
    b.view.ineligible.clear();
    let rack: [BrokerId; 1] = [broker(2)];
    let read = Consumer {
        offset: at(0),
        epoch: None,
        max_bytes: 1 << 20,
        rack_brokers: &rack,
        contact: true,
    };
    let alone = Consumer {
        contact: false,
        ..read
    };
    assert!(is_sent_to_the_leader(b.read_as(&alone)), "no controller");
    let mut next = led_by(&record(Durability::Fsync), 1, &[1, 2, 3]);
    b.apply(&next);
    let [older, current, newer] = [0, 1, 2].map(LeaderEpoch::new);
    let known = |epoch| Consumer {
        epoch: Some(epoch),
        ..read
    };
    assert!(b.read_as(&known(current)).is_ok());
    assert_eq!(
        b.read_as(&known(older)),
        Err(ReplicationError::FencedLeaderEpoch {
            current,
            requested: older
        })
    );
    assert_eq!(
        b.read_as(&known(newer)),
        Err(ReplicationError::UnknownLeaderEpoch {
            current,
            requested: newer
        })
    );
    next.isr = vec![broker(1), broker(3)];
    next.partition_epoch = next.partition_epoch.next().unwrap();
    b.apply(&next);
    assert!(is_sent_to_the_leader(b.read(0, &[2])), "not in sync");
}

/// A partitioned leader does not know that a newer one has committed more. An out-of-range error
/// made consumers of those records reset their position.
#[test]
fn a_leader_without_controller_never_says_that_there_is_no_such_offset() {
    let [mut a, ..] = trio(Durability::Fsync, 2);
    let read = |offset, contact| Consumer {
        offset: at(offset),
        epoch: None,
        max_bytes: 1 << 20,
        rack_brokers: &[],
        contact,
    };
    let beyond = a.read_as(&read(9, true));
    assert!(
        matches!(beyond, Err(ReplicationError::OffsetOutOfRange { .. })),
        "{beyond:?}"
    );
    let alone = a.read_as(&read(9, false));
    assert_eq!(alone, Err(ReplicationError::ControllerContactLost));
    assert!(a.read_as(&read(0, false)).is_ok());
    assert!(a.read_as(&read(2, false)).is_ok(), "the end is in range");
}

#[test]
#[allow(deprecated, reason = "tests the adapters")]
fn the_older_calls_of_the_core_give_the_same_results() {
    let [mut a, ..] = trio(Durability::Fsync, 2);
    for rack in [1, 2] {
        let read = crate::ReadIn {
            offset: at(0),
            epoch: Some(a.core.record().leader_epoch),
            max_bytes: 1 << 20,
            rack_brokers: &[broker(rack)],
            contact: true,
        };
        let old = a
            .core
            .consumer_read(&read, &a.view, &a.log, &mut a.out)
            .unwrap();
        let new = a.read(0, &[rack]).unwrap();
        assert_eq!(old.preferred_read_replica, new.preferred_read_replica);
        assert_eq!((old.bytes, old.high_watermark), (new.bytes, at(2)));
    }
    let latest = a
        .core
        .list_offset(crate::OffsetSpec::Latest, None, true, &a.log, &mut a.out);
    assert_eq!(latest.unwrap().unwrap().offset, at(2));
}
