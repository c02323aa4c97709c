//! When anti-entropy starts a sync, and what it sends. A period is 100 ms.

use super::outgoing::{Sent, among, among_with_metadata, handle, zeros};
use super::peer::{Peer, at, endpoint, give};
use crate::table::bucket_of;
use crate::wire::message::{BUCKETS, Message};
use crate::{Detector, Input};

fn say(detector: &mut Detector, millis: u64, peer: &mut Peer, message: Message<'_>) -> Vec<Sent> {
    // A first contact would be gossiped in extra datagrams.
    detector.protocol.joiner.set_contacted();
    let datagram = peer.encode(endpoint(0, 7), message, &[]);
    Sent::all(&give(detector, at(millis), peer.node, &datagram))
}

/// Returns the number of digest mismatches after which the detector requests a sync.
fn threshold(detector: &mut Detector, millis: u64, peer: &mut Peer) -> Option<u32> {
    let digest = !detector.members.table().digest();
    (1..=20).find(|_| {
        let sent = say(detector, millis, peer, Message::Gossip { digest });
        sent.iter()
            .any(|sent| matches!(sent.message(), Message::SyncRequest { .. }))
    })
}

#[test]
fn three_unequal_sums_bring_a_comparison_but_sixteen_within_two_periods_of_a_change() {
    for (now, sums) in [(1_199, 16), (1_200, 3), (1_201, 3)] {
        let mut detector = among(1);
        handle(&mut detector, at(1_000), Input::SetMetadata(zeros(1)));
        assert_eq!(
            threshold(&mut detector, now, &mut Peer::new(1, 1)),
            Some(sums)
        );
    }
    // The start counts as a change, and there is no pause before the first comparison.
    assert_eq!(threshold(&mut among(1), 0, &mut Peer::new(1, 1)), Some(16));
}

#[test]
fn comparisons_are_two_to_three_periods_apart() {
    let (mut detector, mut peer) = (among(1), Peer::new(1, 1));
    assert_eq!(threshold(&mut detector, 1_000, &mut peer), Some(3));
    assert_eq!(threshold(&mut detector, 1_199, &mut peer), None);
    assert_eq!(threshold(&mut detector, 1_300, &mut peer), Some(1));
}

#[test]
fn who_has_left_asks_for_no_comparison() {
    let mut detector = among(1);
    handle(&mut detector, at(0), Input::Leave);
    assert_eq!(threshold(&mut detector, 1_000, &mut Peer::new(1, 1)), None);
}

#[test]
fn only_who_was_asked_gets_rows_back_once_and_within_two_periods() {
    let rows = Message::SyncRows {
        buckets: &[0xff; BUCKETS / 8],
    };
    for (now, answers) in [(1_001, 1), (1_200, 1), (1_201, 0)] {
        let (mut detector, mut asked) = (among(2), Peer::new(1, 1));
        threshold(&mut detector, 1_000, &mut asked).unwrap();
        assert!(say(&mut detector, now, &mut Peer::new(2, 1), rows).is_empty());
        assert_eq!(say(&mut detector, now, &mut asked, rows).len(), answers);
        assert!(say(&mut detector, now, &mut asked, rows).is_empty());
    }
}

#[test]
fn a_comparison_is_answered_with_the_buckets_that_differ_and_no_others() {
    let (mut detector, mut peer) = (among(5), Peer::new(1, 1));
    let sums = detector.members.table().sums().iter();
    let mut sums: Vec<u8> = sums.flat_map(|sum| sum.to_be_bytes()).collect();
    assert!(
        say(
            &mut detector,
            0,
            &mut peer,
            Message::SyncRequest { sums: &sums }
        )
        .is_empty()
    );
    sums[4 * bucket_of(endpoint(3, 1).id)] ^= 1;
    let sent = say(
        &mut detector,
        0,
        &mut peer,
        Message::SyncRequest { sums: &sums },
    );
    assert_eq!(sent.iter().flat_map(Sent::items).count(), 1);
}

#[test]
fn an_answer_takes_as_many_datagrams_as_it_needs_up_to_forty() {
    let request = Message::SyncRequest {
        sums: &[0; BUCKETS * 4],
    };
    // Two such members fill a datagram.
    for (others, datagrams) in [(6, 3), (90, 40)] {
        let mut detector = among_with_metadata(others, 450);
        let sent = say(&mut detector, 0, &mut Peer::new(1, 1), request);
        assert_eq!(sent.len(), datagrams);
    }
}
