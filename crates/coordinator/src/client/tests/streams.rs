//! The event sources of a node begin when they are created, and work as streams.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt};
use tokio::time::timeout;

use super::cluster::{Cluster, DEADLINE};
use super::orders;
use crate::{ClientError, Consumer, CoordinatorError, Failures, ShareConsumer, ShareRecord};

#[tokio::test(start_paused = true)]
async fn a_consumer_is_a_stream_that_loses_nothing_when_it_is_cancelled() {
    fn has_auto_traits<T: Send + Sync + Unpin>() {}
    has_auto_traits::<(Consumer, ShareConsumer, ShareRecord, Failures)>();
    let cluster = Cluster::start(3).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 3).await.unwrap();
    let mut consumer = client.consumer("billing", ["orders"]).await.unwrap();
    for n in 0..10 {
        client.produce("orders", [n], [n]).await.unwrap();
        let record = timeout(DEADLINE, async {
            loop {
                let wait = Duration::from_millis(u64::from(n) + 1);
                if let Ok(next) = timeout(wait, StreamExt::next(&mut consumer)).await {
                    break next.unwrap().unwrap();
                }
            }
        });
        assert_eq!(record.await.unwrap().value.unwrap(), [n][..]);
    }
    let rest = tokio::spawn(consumer.collect::<Vec<_>>());
    cluster.crash(0).await;
    let rest = timeout(DEADLINE, rest).await.unwrap().unwrap();
    assert_eq!(rest, [Err(ClientError::Shutdown)]);
}

#[tokio::test(start_paused = true)]
async fn a_share_consumer_is_a_stream_whose_records_outlive_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 1).await.unwrap();
    let worker = client.share_consumer("workers", ["orders"]).await.unwrap();
    for n in 0..3 {
        client.produce("orders", [n], [n]).await.unwrap();
    }
    let jobs = timeout(DEADLINE, worker.take(3).collect::<Vec<_>>());
    for job in jobs.await.unwrap() {
        job.unwrap().accept().await.unwrap();
    }
    let worker = client.share_consumer("workers", ["orders"]).await.unwrap();
    let rest = tokio::spawn(worker.map(Result::err).collect::<Vec<_>>());
    tokio::task::yield_now().await;
    cluster.crash(0).await;
    let rest = timeout(DEADLINE, rest).await.unwrap().unwrap();
    assert_eq!(rest, [Some(ClientError::Shutdown)]);
}

#[tokio::test(start_paused = true)]
async fn watches_see_what_happens_before_their_first_wait() {
    let cluster = Cluster::launch(1).await;
    let node = &cluster.nodes[0];
    let (mut session, mut failures) = (node.watch_session(), Failures::of(node));
    node.ready(DEADLINE).await.unwrap();
    assert_eq!(session.changed().now_or_never(), Some(Ok(())));
    let mut states = node.watch_cluster_state();
    node.client().create_topic("orders", 1).await.unwrap();
    assert_eq!(states.changed().now_or_never(), Some(Ok(())));
    assert!(states.borrow().topic(&orders()).is_some());

    assert!(failures.next().now_or_never().is_none(), "cancelled");
    node.lifecycle().fail(CoordinatorError::NotRegistered);
    let late = Failures::of(node);
    cluster.crash(0).await;
    for stream in [failures, late] {
        let errors = timeout(DEADLINE, stream.collect::<Vec<_>>()).await.unwrap();
        assert!(matches!(&errors[..], [one] if matches!(**one, CoordinatorError::NotRegistered)));
    }
}
