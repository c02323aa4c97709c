//! Fetch positions and responses, when they reach a follower's shard in an unlucky order.

use super::*;
use crate::driver::command::Asked;

#[test]
fn abandoning_the_old_leaders_poll_keeps_the_new_leaders_response_valid() {
    let mut shard = shard(&MemLogStore::default());
    let p = partition(0);
    lead(&mut shard, p, FIRST, 0);
    assert_eq!(named(&mut shard, FIRST, &Wanted::All).len(), 1);
    lead(&mut shard, p, SECOND, 1);
    // The new leader's fetch loop asks first. Then the old leader's loop abandons its poll.
    assert_eq!(named(&mut shard, SECOND, &Wanted::All).len(), 1);
    let given_up = Wanted::Session(vec![p]);
    assert_eq!(named(&mut shard, FIRST, &given_up), vec![]);
    fetch_response::apply(
        &mut shard.replicas,
        SECOND,
        vec![(p, Asked::InSession, records(0, 1))],
    );
    assert_eq!(log_end(&shard, p), 1);
    let next = named(&mut shard, SECOND, &Wanted::Session(Vec::new()));
    assert_eq!(next.len(), 1, "the leader waits for the next position");
}

#[test]
fn a_deposed_leaders_response_changes_nothing() {
    let truncations = [
        FetchReply::OutOfRange {
            log_start: Offset::new(7).unwrap(),
            log_end: Offset::new(9).unwrap(),
        },
        FetchReply::Fetched(ReplicaFetched::Diverging {
            epoch: LeaderEpoch::new(-1),
            end: Offset::ZERO,
        }),
    ];
    for late in truncations {
        let mut shard = shard(&MemLogStore::default());
        let p = partition(0);
        lead(&mut shard, p, FIRST, 0);
        let _first = named(&mut shard, FIRST, &Wanted::All);
        fetch_response::apply(
            &mut shard.replicas,
            FIRST,
            vec![(p, Asked::InSession, records(0, 0))],
        );
        let _again = named(&mut shard, FIRST, &Wanted::Session(Vec::new()));
        // The old leader's next response is in flight when a new leader takes over and receives
        // this log's position, which it counts for its high watermark.
        lead(&mut shard, p, SECOND, 1);
        assert_eq!(named(&mut shard, SECOND, &Wanted::All).len(), 1);
        fetch_response::apply(
            &mut shard.replicas,
            FIRST,
            vec![(p, Asked::InSession, late)],
        );
        assert_eq!(
            log_end(&shard, p),
            1,
            "a deposed leader's response is ignored"
        );
        fetch_response::apply(
            &mut shard.replicas,
            SECOND,
            vec![(p, Asked::InSession, records(1, 1))],
        );
        assert_eq!(
            log_end(&shard, p),
            2,
            "the current leader's response is applied"
        );
    }
}

#[test]
fn a_report_that_is_too_long_is_continued() {
    let mut shard = shard(&MemLogStore::default());
    for index in 0..3 {
        lead(&mut shard, partition(index), FIRST, 0);
    }
    let mut reported = Vec::new();
    for more in [true, false, false] {
        let part = shard.replicas.fetch_positions(FIRST, &Wanted::Changed, 2);
        assert_eq!(part.has_more, more);
        reported.extend(part.entries.iter().map(|e| e.partition));
    }
    assert_eq!(reported, [partition(0), partition(1), partition(2)]);
}

#[test]
fn a_partition_that_backs_off_is_reported_later() {
    let mut shard = shard(&MemLogStore::default());
    let p = partition(0);
    lead(&mut shard, p, FIRST, 0);
    let _poll = named(&mut shard, FIRST, &Wanted::All);
    fetch_response::apply(
        &mut shard.replicas,
        FIRST,
        vec![(p, Asked::InSession, FetchReply::Refused)],
    );
    let now = shard.replicas.fetch_positions(FIRST, &Wanted::Changed, ALL);
    assert!(now.entries.is_empty() && now.retry_at.is_some());
    assert!(!now.has_more, "nothing would come of asking again");
    assert!(shard.replicas.positions().is_unreported(FIRST, p));
}
