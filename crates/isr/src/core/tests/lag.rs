//! Which followers count as lagging, and when the leader checks.

use std::time::Duration;

use rivven_core_types::AlterPartitionError;
use rivven_core_types::Durability::Replicated;

use super::support::*;
use crate::core::types::{Acks, Output};

const MOMENT: Duration = Duration::from_millis(1);

#[test]
fn kip_16_a_follower_that_is_always_one_fetch_behind_stays_in_sync() {
    let [mut a, mut b, mut c] = trio(Replicated, 0);
    for _ in 0..4 {
        let _id = a.produce(&plain("x"), Acks::All);
        sync(&mut a, &mut b);
        // Broker 3 fetches just as often, but makes no progress.
        let _lost = a.serve(&c.fetch());
        a.advance(LAG / 3);
    }
    let proposal = a.proposals().pop().expect("node 3 lags");
    let kept: Vec<_> = proposal.new_isr.iter().map(|m| m.broker).collect();
    assert_eq!(kept, [broker(1), broker(2)]);
}

#[test]
fn the_lag_time_begins_with_the_last_fetch_that_lacked_nothing() {
    let [mut a, mut b, mut c] = trio(Replicated, 1);
    a.advance(LAG * 3);
    sync(&mut a, &mut b);
    sync(&mut a, &mut c);
    let _id = a.produce(&plain("x"), Acks::All);
    a.advance(LAG);
    assert!(a.proposals().is_empty());
    // The leader checks four times per lag time.
    a.advance(LAG / 8);
    assert!(a.proposals().is_empty());
    a.advance(LAG / 8);
    assert_eq!(a.proposals().len(), 1);
}

#[test]
fn kip_73_a_follower_outside_the_set_is_either_waited_for_or_catching_up() {
    let ([mut a, mut b, _c], _small) = joining();
    let catches_up = |a: &Node, id| a.core.is_catching_up(broker(id), a.now, &a.log);
    let _id = a.produce(&plain("x"), Acks::All);
    a.flush();
    sync(&mut a, &mut b);
    sync(&mut a, &mut b);
    assert_eq!((a.high_watermark(), catches_up(&a, 3)), (at(2), false));
    let _id = a.produce(&plain("y"), Acks::All);
    a.advance(LAG + MOMENT);
    assert_eq!((a.high_watermark(), catches_up(&a, 3)), (at(3), true));
    assert!(!catches_up(&a, 2), "a member, however far behind");
}

#[test]
fn kip_73_a_follower_knows_that_it_catches_up_outside_the_set_and_below_the_high_watermark() {
    let ([mut a, b, _c], small) = joining();
    assert!(!b.core.lacks_committed(at(9), &b.log), "a member");
    let mut c = Node::new(3);
    assert!(!c.core.lacks_committed(at(9), &c.log), "it follows nobody");
    c.apply(&small);
    assert!(!c.core.catches_up(&c.log), "it has received nothing yet");
    for (end, catches_up) in [(at(1), true), (at(2), false)] {
        let mut fetch = c.fetch();
        fetch.max_bytes = 1;
        c.take(&fetch, a.serve(&fetch));
        assert_eq!((c.end(), c.core.catches_up(&c.log)), (end, catches_up));
    }
}

#[test]
fn a_paused_follower_leaves_the_set_only_if_it_lacks_records() {
    let [mut a, ..] = trio(Replicated, 1);
    let pause = |a: &mut Node| {
        a.core
            .follower_is_paused(a.now, broker(3), &a.view, &a.log, &mut a.out);
    };
    pause(&mut a);
    let _id = a.produce(&plain("x"), Acks::All);
    a.advance(LAG / 2);
    assert!(a.proposals().is_empty());
    pause(&mut a);
    assert_eq!(a.proposals().len(), 1);
}

#[test]
fn the_lag_metric_names_who_lacks_more_than_so_many_records() {
    let [mut a, mut b, _c] = trio(Replicated, 1);
    for text in ["x", "y"] {
        let _id = a.produce(&plain(text), Acks::All);
        sync(&mut a, &mut b);
    }
    let lagging = |max| a.core.lagging_followers(max, &a.log);
    assert_eq!(lagging(0), [broker(2), broker(3)]);
    assert_eq!(lagging(1), [broker(3)]);
    assert!(lagging(2).is_empty());
}

#[test]
fn only_a_newer_record_settles_a_proposal() {
    let ([mut a, _b, mut c], small) = joining();
    sync(&mut a, &mut c);
    a.apply(&small);
    assert!(
        a.core.next_deadline().is_some(),
        "it may have to be repeated"
    );
    a.apply(&with_isr(&small, &[1, 2, 3]));
    assert!(a.core.next_deadline().is_none());
}

#[test]
fn a_refused_joiner_is_asked_again_once_after_the_pause() {
    let ([mut a, _b, mut c], _small) = joining();
    sync(&mut a, &mut c);
    let proposal = a.proposals().pop().unwrap();
    let refused = Some(Err(AlterPartitionError::IneligibleReplica));
    a.core
        .alter_answered(a.now, &proposal, refused, &a.view, &mut a.log, &mut a.out);
    a.out.clear();
    for is_due in [false, true, false] {
        a.advance(settings().alter_retry / 2);
        assert_eq!(a.asked_for(&Output::Restate), is_due);
    }
}

#[test]
#[cfg(feature = "tokio")]
fn a_follower_stays_in_sync_while_it_confirms_the_records_in_transit() {
    let [mut a, mut b, mut c] = trio(Replicated, 0);
    sync(&mut a, &mut b);
    sync(&mut a, &mut c);
    for written in 0..30 {
        let _id = a.produce(&plain("x"), Acks::All);
        // Broker 2 confirms each record three fetches later, and broker 3 never.
        for (follower, confirmed) in [(&mut b, (written - 2).max(0)), (&mut c, 0)] {
            let mut fetch = follower.fetch();
            fetch.position.fetch_offset = at(confirmed);
            fetch.position.last_fetched_epoch = Some(fetch.position.leader_epoch);
            let ahead = crate::core::pipelined::FetchAhead {
                fetch: &fetch,
                horizon: at(0),
                sent_end: at(written),
            };
            a.core
                .serve_ahead(a.now, &ahead, &a.view, &a.log, &mut a.out)
                .unwrap();
        }
        a.advance(LAG / 10);
    }
    assert_eq!(a.high_watermark(), at(0));
    let proposal = a.proposals().pop().expect("node 3 lags");
    let kept: Vec<_> = proposal.new_isr.iter().map(|m| m.broker).collect();
    assert_eq!(kept, [broker(1), broker(2)]);
}
