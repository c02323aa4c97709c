use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, DEADLINE};
use super::read;
use crate::reports::{ClusterReport, ReportCollector};
use crate::{HealthState, NewRecord, NewTopic, TopicName};

const REPORT_DEADLINE: Duration = Duration::from_secs(2);

async fn collect_until(
    collector: &mut ReportCollector,
    holds: impl Fn(&ClusterReport) -> bool,
) -> ClusterReport {
    let poll = async {
        loop {
            let report = collector.collect(REPORT_DEADLINE).await;
            if holds(&report) {
                return report;
            }
            // sleep-ok: the clock is paused, and the poll has a deadline.
            tokio::time::sleep(Duration::from_millis(600)).await;
        }
    };
    tokio::time::timeout(DEADLINE, poll).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_node_that_holds_no_groups_learns_offsets_and_groups_and_then_only_changes() {
    let cluster = Cluster::start(4).await;
    let is_learner = |node: &&crate::ClusterCoordinator| {
        let own = &node.config().node.name;
        !node.raft_status().voters.iter().any(|v| v.name == *own)
    };
    let node = cluster.nodes.iter().find(is_learner).unwrap();
    let client = node.client();
    let mut topic = NewTopic::new(TopicName::new("orders").unwrap());
    (topic.partitions, topic.replication_factor) = (Some(2), Some(1));
    let id = client.create_topic_with(&topic).await.unwrap();
    let mut collector = ReportCollector::new(node.clone());
    collect_until(&mut collector, |r| r.logs.len() == 2 && r.is_current).await;

    let records = [0, 1, 1].map(|n| NewRecord::new("v").partition(n));
    client.produce_batch("orders", records).await.unwrap();
    let mut consumer = client.consumer("billing", ["orders"]).await.unwrap();
    read(&mut consumer, 3).await;
    consumer.commit().await.unwrap();
    let committed = |r: &ClusterReport| r.groups.groups.iter().any(|g| g.offsets.len() == 2);
    let report = collect_until(&mut collector, |r| {
        committed(r) && !r.new_records.is_empty()
    })
    .await;
    let ends: Vec<_> = report
        .logs
        .values()
        .map(|l| l.high_watermark.get())
        .collect();
    assert_eq!((ends, report.new_records[&id]), (vec![1, 2], 3));

    let again = collector.collect(REPORT_DEADLINE).await;
    assert!(Arc::ptr_eq(&again.logs, &report.logs) && Arc::ptr_eq(&again.groups, &report.groups));
    assert!(again.nodes.iter().all(|node| node.outcome.is_ok()));
}

#[tokio::test(start_paused = true)]
async fn a_controller_without_its_majority_knows_that_its_view_is_stale() {
    let cluster = Cluster::start(3).await;
    let controller = cluster.index_of(cluster.nodes[0].controller().unwrap());
    let node = &cluster.nodes[controller];
    let mut collector = ReportCollector::new(node.clone());
    assert!(collector.collect(REPORT_DEADLINE).await.is_current);
    for other in (0..3).filter(|n| *n != controller) {
        cluster.crash(other).await;
    }
    let report = collector.collect(REPORT_DEADLINE).await;
    assert!(!report.is_current);
    assert_eq!(
        report.nodes.iter().filter(|n| n.outcome.is_err()).count(),
        2
    );
    collect_until(&mut collector, |_| {
        node.health().state == HealthState::Unhealthy
    })
    .await;
}
