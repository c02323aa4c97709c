//! The subscriptions of a `Membership`: when they begin, and what they report.

use std::future::poll_fn;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::time::Duration;

use futures_core::Stream;
use tokio::time::timeout;

use super::application::{DEADLINE, name, receive, start};
use super::messages::numbered;
use crate::{
    Bytes, EventStream, MemberEvent, MemberEvents, Membership, MembershipViews, StateChanges,
};

async fn item<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    let next = poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx));
    timeout(DEADLINE, next).await.unwrap()
}

/// Returns the next change as `member key previous>value`.
async fn change(changes: &mut StateChanges) -> String {
    let change = item(changes).await.unwrap();
    let text = |value: Option<Bytes>| String::from_utf8(value.unwrap_or_default().into()).unwrap();
    let (previous, value) = (text(change.previous), text(change.value));
    format!("{} {} {previous}>{value}", change.member, change.key)
}

const _: () = {
    const fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_auto_traits::<EventStream>();
    has_auto_traits::<MemberEvents>();
    has_auto_traits::<StateChanges>();
    has_auto_traits::<MembershipViews>();
    const fn is_shareable<T: Send + Sync + Unpin + Clone>() {}
    is_shareable::<Membership>();
};

#[tokio::test]
async fn every_subscription_has_what_happened_before_its_first_read() {
    let b = start("b", None).await;
    b.set_state("k", "1").await.unwrap();
    let mut events = b.subscribe().await.unwrap();
    let (mut members, mut changes, mut views) = (b.member_events(), b.state_changes(), b.views());

    let a = start("a", Some(&b)).await;
    a.wait_for_members(2, DEADLINE).await.unwrap();
    b.wait_for_members(2, DEADLINE).await.unwrap();
    a.send_to(&name("b"), numbered(7, 4)).await.unwrap();
    b.set_state("k", "2").await.unwrap();
    b.shutdown().await;

    assert_eq!(receive(&mut events, 1).await, [7]);
    let joined = item(&mut members).await;
    assert!(matches!(joined, Some(MemberEvent::Joined(m)) if *m.name() == name("a")));
    assert_eq!(change(&mut changes).await, "b k >1");
    assert_eq!(change(&mut changes).await, "b k 1>2");
    assert_eq!(item(&mut changes).await, None);
    for count in [1, 2] {
        assert_eq!(item(&mut views).await.unwrap().members.len(), count);
    }
    assert!(views.next().await.is_none());
}

#[tokio::test]
async fn a_prefix_subscription_reports_matching_keys_their_expiry_and_their_owners_departure() {
    let a = start("a", None).await;
    let keys = ["svc", "svc.x", "svc/1", "svc/2", "svc0"];
    let keys = keys.map(|key| (key, Some(Bytes::from("1"))));
    a.update_state(keys).await.unwrap();
    let b = start("b", Some(&a)).await;
    let mut changes = b.state_changes_with_prefix("svc/");
    assert_eq!(change(&mut changes).await, "a svc/1 >1");
    assert_eq!(change(&mut changes).await, "a svc/2 >1");
    let mut later = b.state_changes_with_prefix("svc/2");
    assert_eq!(change(&mut later).await, "a svc/2 >1");

    // A cancelled wait loses nothing.
    timeout(Duration::ZERO, changes.next()).await.unwrap_err();
    a.set_state("other", "1").await.unwrap();
    let ttl = Duration::from_millis(10);
    a.set_state_with_ttl("svc/1", "1", ttl).await.unwrap();
    assert_eq!(change(&mut changes).await, "a svc/1 1>");
    a.leave().await.unwrap();
    assert_eq!(change(&mut changes).await, "a svc/2 1>");
    assert_eq!(change(&mut later).await, "a svc/2 1>");
    b.shutdown().await;
    assert_eq!(changes.next().await, None);
}

#[tokio::test]
async fn a_prefix_subscription_that_lags_gets_the_net_changes() {
    let a = start("a", None).await;
    a.set_state("p/gone", "1").await.unwrap();
    let mut changes = a.state_changes_with_prefix("p/");
    assert_eq!(change(&mut changes).await, "a p/gone >1");
    for number in 0..=2_000 {
        a.set_state("p/count", number.to_string()).await.unwrap();
    }
    a.delete_state("p/gone").await.unwrap();
    assert_eq!(change(&mut changes).await, "a p/gone 1>");
    assert_eq!(change(&mut changes).await, "a p/count >2000");
}
