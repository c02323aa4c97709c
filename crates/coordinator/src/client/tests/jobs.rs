use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::cluster::{Cluster, DEADLINE};
use crate::jobs::{Job, OnEnd, Scope};
use crate::node::jobs::Runner;
use crate::{CoordinatorError, Failures, NewTopic};

#[tokio::test(start_paused = true)]
async fn the_panic_of_a_vital_job_stops_its_node_and_the_others_go_on() {
    let cluster = Cluster::start(3).await;
    let controller = cluster.index_of(cluster.nodes[0].controller().unwrap());
    let node = &cluster.nodes[controller];
    Runner::data(node).start_vital("a job", async { unreachable!("the test's panic") });
    // The stream ends when the node has stopped.
    let errors: Vec<_> = timeout(DEADLINE, Failures::of(node).collect())
        .await
        .unwrap();
    assert!(matches!(
        *errors[0],
        CoordinatorError::JobPanicked { job: "a job" }
    ));
    let other = &cluster.nodes[(controller + 1) % 3];
    let mut states = other.watch_cluster_state();
    while other.cluster_state().is_active(cluster.broker(controller)) {
        timeout(DEADLINE, states.changed()).await.unwrap().unwrap();
    }
    let mut topic = NewTopic::new(super::orders());
    topic.replication_factor = Some(2);
    let created = other.create_topic_with_configs(&topic, [].into(), DEADLINE);
    created.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_of_the_leader_moves_with_the_leadership() {
    let cluster = Cluster::start(3).await;
    let (running, mut events) = mpsc::unbounded_channel();
    for (n, node) in cluster.nodes.iter().enumerate() {
        let scope = Scope::Leader(node.context().rafts.metadata().clone());
        let running = running.clone();
        Runner::control(node).start(Job::new("a job").during(scope), move |_| {
            let running = running.clone();
            async move {
                running.send((n, true)).unwrap();
                let _end = OnEnd(|| running.send((n, false)).unwrap_or_default());
                pending().await
            }
        });
    }
    let first = cluster.index_of(cluster.nodes[0].controller().unwrap());
    assert_eq!(events.recv().await, Some((first, true)));
    let next = (first + 1) % 3;
    let name = cluster.nodes[next].context().name();
    cluster.nodes[first]
        .transfer_controller(name)
        .await
        .unwrap();
    let mut seen = Vec::new();
    while let Ok(event) = timeout(Duration::from_secs(5), events.recv()).await {
        seen.extend(event);
    }
    assert_eq!(seen, [(first, false), (next, true)]);
}

#[cfg(feature = "tiered-log")]
mod bucket {
    use std::ops::Range;
    use std::sync::Arc;

    use rivven_core_types::{BoxFuture, Bytes};

    use super::*;
    use crate::bucket::{BlobError, BlobStore, Bucket, BucketOptions};
    use crate::{JobError, Jobs};

    type Done<'a, T> = BoxFuture<'a, Result<T, BlobError>>;

    /// Reports each call, and then panics.
    #[derive(Debug)]
    struct Broken(mpsc::UnboundedSender<()>);

    impl Broken {
        fn call(&self) -> ! {
            self.0.send(()).unwrap();
            unreachable!("the test's panic")
        }
    }

    impl BlobStore for Broken {
        fn create<'a>(&'a self, _: &'a str, _: Vec<Bytes>) -> Done<'a, ()> {
            self.call()
        }

        fn read<'a>(&'a self, _: &'a str, _: Option<Range<u64>>) -> Done<'a, Bytes> {
            self.call()
        }

        fn list<'a>(&'a self, _: &'a str, _: &'a mut (dyn FnMut(&str) + Send)) -> Done<'a, ()> {
            self.call()
        }

        fn delete<'a>(&'a self, _: &'a str) -> Done<'a, ()> {
            self.call()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_panics_is_tried_again_and_reported_while_the_node_serves() {
        let cluster = Cluster::start(1).await;
        let node = &cluster.nodes[0];
        let (called, mut calls) = mpsc::unbounded_channel();
        Bucket::of(node).start(BucketOptions::new(Arc::new(Broken(called))));
        // More calls than the bucket has jobs.
        for _ in 0..20 {
            timeout(DEADLINE * 2, calls.recv()).await.unwrap();
        }
        let failures = Jobs::of(node).failures();
        assert!(!failures.is_empty());
        assert!(failures.iter().all(|f| f.error == JobError::Panicked));
        let topic = NewTopic::new(super::super::orders());
        let created = node.create_topic_with_configs(&topic, [].into(), DEADLINE);
        created.await.unwrap();
    }
}
