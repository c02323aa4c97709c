//! What a subscriber receives.

use std::panic::{RefUnwindSafe, UnwindSafe};

use futures_util::{FutureExt as _, StreamExt as _};

use super::super::history::MAX_PER_KIND;
use super::*;

fn incident(event: Option<IncidentEvent>) -> Incident {
    match event {
        Some(IncidentEvent::Raised(record)) => record.incident,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_gets_new_incidents_in_order_until_the_node_stops() {
    let log = open(&disk()).await;
    let writer = log.clone().writer(Jobs::default());
    log.raise(repaired(0));
    let mut subscription = log.subscribe();
    assert_eq!(subscription.recv().now_or_never(), None, "cancelled");
    let (first, ()) = tokio::join!(biased; subscription.recv(), async { log.raise(repaired(1)) });
    assert_eq!(incident(first), repaired(1));
    log.raise(rolled_back());
    log.raise(repaired(2));
    drop(writer);
    assert_eq!(incident(subscription.recv().await), rolled_back());
    assert_eq!(incident(subscription.recv().await), repaired(2));
    assert_eq!(subscription.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_learns_how_many_incidents_it_has_missed() {
    let log = open(&disk()).await;
    let mut subscription = log.subscribe();
    log.raise(repaired(0));
    log.raise(rolled_back());
    for index in 1..=u32::try_from(MAX_PER_KIND).unwrap() + 5 {
        log.raise(repaired(index));
    }
    assert_eq!(subscription.recv().await, Some(IncidentEvent::Missed(1)));
    assert_eq!(incident(subscription.recv().await), rolled_back());
    assert_eq!(subscription.recv().await, Some(IncidentEvent::Missed(5)));
    assert_eq!(incident(subscription.recv().await), repaired(6));
}

#[tokio::test(start_paused = true)]
async fn the_stream_begins_at_the_subscription_and_wakes_its_task() {
    fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>(_: &T) {}
    let log = open(&disk()).await;
    let writer = log.clone().writer(Jobs::default());
    let mut subscription = log.subscribe();
    has_auto_traits(&subscription);
    log.raise(repaired(0));
    assert_eq!(incident(subscription.next().await), repaired(0));
    assert_eq!(subscription.next().now_or_never(), None, "cancelled");
    let rest = tokio::spawn(subscription.collect::<Vec<_>>());
    tokio::task::yield_now().await;
    log.raise(repaired(1));
    drop(writer);
    let rest = rest.await.unwrap().into_iter().map(Some).map(incident);
    assert_eq!(Vec::from_iter(rest), [repaired(1)]);
}
