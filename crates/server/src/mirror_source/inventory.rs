//! The sizes of a source's topics, its users, and its defaults for share groups.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures_util::future::try_join_all;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeUserScramCredentialsRequest};
use rivven_cluster::coordinator::mirroring::{Inventory, MirrorError};
use rivven_cluster::types::{PartitionId, TopicId};

use super::connections::{Result, check};
use super::routes::Cluster;
use super::{configs, queues};

const RIGHT: &str =
    "Describe on the cluster, without which it also sees only the groups that it may describe";

pub(super) async fn take(cluster: &Cluster) -> Inventory {
    let mut inventory = Inventory::default();
    match users(cluster).await {
        Ok(users) => inventory.users = users,
        Err(error) => inventory
            .warnings
            .push(format!("the source's users are unknown: {error}")),
    }
    match sizes(cluster).await {
        Ok(sizes) => inventory.sizes = Some(sizes),
        Err(error) => inventory
            .warnings
            .push(format!("the disk space was not checked: {error}")),
    }
    match configs::share_defaults(cluster).await {
        Ok(defaults) => inventory.share_defaults = defaults,
        Err(error) => inventory.warnings.push(format!(
            "the source's defaults for share groups are unknown: {error}"
        )),
    }
    if cluster.hides_finished_records.load(Ordering::Relaxed) {
        inventory.warnings.push(format!("if the source is Kafka, the records that a share group finished last are delivered again, unless the link's user gets {}", queues::RIGHT));
    }
    inventory
}

async fn users(cluster: &Cluster) -> Result<Vec<String>> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = cluster
        .connections
        .call(&cluster.known().await?.from, 0..=0, request)
        .await?;
    check(response.error_code, RIGHT)?;
    let mut users: Vec<String> = response
        .results
        .iter()
        .map(|one| one.user.to_string())
        .collect();
    users.sort();
    Ok(users)
}

/// A partition counts with its largest replica.
async fn sizes(cluster: &Cluster) -> Result<BTreeMap<TopicId, u64>> {
    let routes = cluster.current().await?;
    let ask = |to| {
        cluster.connections.call(
            to,
            1..=4,
            DescribeLogDirsRequest::default().with_topics(None),
        )
    };
    let mut largest = BTreeMap::<PartitionId, u64>::new();
    for response in try_join_all(routes.brokers.values().map(ask)).await? {
        check(response.error_code, "Describe on the cluster")?;
        // Before version 3, a denial looks like this.
        if response.results.is_empty() {
            return Err(MirrorError::new("the source lists no log directory"));
        }
        for topic in response
            .results
            .iter()
            .flat_map(|directory| &directory.topics)
        {
            for replica in &topic.partitions {
                if let Some(id) = routes.partition(&topic.name, replica.partition_index) {
                    let known = largest.entry(id).or_default();
                    *known = u64::try_from(replica.partition_size)
                        .unwrap_or(0)
                        .max(*known);
                }
            }
        }
    }
    let mut sizes = BTreeMap::<TopicId, u64>::new();
    for (id, bytes) in largest {
        let sum = sizes.entry(id.topic).or_default();
        *sum = sum.saturating_add(bytes);
    }
    Ok(sizes)
}
