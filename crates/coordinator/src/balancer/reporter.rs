//! Reports this node's disk, partitions and vitals to the controller. The reports change all the time
//! and only steer moves, so they stay out of Raft.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{DiskRoom, LogIndex, MonoTime, NodeName, PartitionId, RpcError, Term};
use rivven_isr::{LocalBroker, ReplicationManager};
use rivven_placement::balancer::Disk;

use super::Request;
use super::{REPORT_INTERVAL, call};
use crate::load::messages::{MAX_LED, Report, Usage};
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// How often the led partitions are reported while the metadata does not change.
const PARTITIONS_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of reports that follow each other without a pause.
const MAX_BURST: usize = 10;

const DEADLINE: Duration = Duration::from_secs(3);

/// How much of the other files on the disk counts as used. A large disk that the node shares with other
/// programs would otherwise look full, although it has plenty of space for the node's logs.
const MAX_OTHER_BYTES: u64 = 16 << 30;

/// The disk as the balancer sees it. Its limits in percent always leave `reserve` bytes free, or a
/// twentieth of the disk, where the node stops taking records.
pub(super) fn usable(room: DiskRoom, log_bytes: u64, reserve: u64) -> Disk {
    let used = room.total.saturating_sub(room.free);
    let ignored = used
        .saturating_sub(log_bytes)
        .saturating_sub(MAX_OTHER_BYTES);
    let free = room.free.saturating_sub(reserve.min(ignored));
    Disk::new(used - ignored, used - ignored + free)
}

/// The led partitions that remain to be reported.
#[derive(Debug, Default)]
struct Backlog {
    led: Vec<(PartitionId, Usage)>,
    /// When they were collected, and from which metadata.
    taken: Option<(MonoTime, LogIndex)>,
    /// The controller that has got all earlier ones.
    told: Option<(NodeName, Term)>,
}

impl Backlog {
    fn refill(
        &mut self,
        node: &ClusterCoordinator,
        replication: &ReplicationManager,
        controller: (NodeName, Term),
    ) {
        let (now, applied) = (node.now(), node.cluster_state().applied());
        let is_new = self.told.replace(controller.clone()) != Some(controller);
        let is_due = self
            .taken
            .is_none_or(|(at, of)| of != applied || now.since(at) >= PARTITIONS_INTERVAL);
        if !(is_new || is_due && self.led.is_empty()) {
            return;
        }
        let before = self.taken.replace((now, applied)).map_or(now, |(at, _)| at);
        let millis = u64::try_from(now.since(before).as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        let traffic: BTreeMap<_, _> = replication.take_traffic().into_iter().collect();
        let usage = |(id, bytes)| {
            let traffic = traffic.get(&id).copied().unwrap_or_default();
            let [rate_in, rate_out] =
                [traffic.bytes_in, traffic.bytes_out].map(|n| n.saturating_mul(1_000) / millis);
            (
                id,
                Usage {
                    bytes,
                    rate_in,
                    rate_out,
                },
            )
        };
        self.led = replication.led_sizes().into_iter().map(usage).collect();
        let written = self.led.iter().filter(|(_, usage)| usage.rate_in > 0);
        lock(&node.inner.balancer.measurements).rates_in =
            written.map(|(id, usage)| (*id, usage.rate_in)).collect();
    }
}

/// Runs until the node stops.
pub(crate) async fn run(node: ClusterCoordinator) {
    let mut backlog = Backlog::default();
    loop {
        tokio::time::sleep(node.config().session.paced(REPORT_INTERVAL)).await;
        let raft = node.context().rafts.metadata();
        let (Some(controller), Some(local), Some(replication)) = (
            raft.leader(),
            node.session().local,
            node.replicas().manager(),
        ) else {
            continue;
        };
        backlog.refill(&node, replication, controller.clone());
        for _ in 0..MAX_BURST {
            let led = backlog
                .led
                .split_off(backlog.led.len().saturating_sub(MAX_LED));
            match send(&node, &controller.0, report(&node, local, replication, led)).await {
                Ok(()) if !backlog.led.is_empty() => continue,
                // An older controller takes no reports.
                Ok(()) | Err(RpcError::UnknownKind { .. }) => {}
                Err(error) => {
                    tracing::debug!(%error, "the controller has not taken the load report");
                    backlog.told = None;
                }
            }
            break;
        }
    }
}

fn report(
    node: &ClusterCoordinator,
    local: LocalBroker,
    replication: &ReplicationManager,
    led: Vec<(PartitionId, Usage)>,
) -> Report {
    let (log_bytes, reserve) = (
        replication.log_bytes(),
        replication.config().disk_reserve_bytes,
    );
    let disk = replication
        .disk_room()
        .map(|room| usable(room, log_bytes, reserve));
    if let Some(disk) = disk {
        crate::metrics::DISK_USED_RATIO
            .get()
            .set(disk.used as f64 / disk.capacity.max(1) as f64);
    }
    let (copies, copy_rate) = node.inner.balancer.copies.progress();
    let measured = lock(&node.inner.balancer.measurements);
    Report {
        broker: local.id,
        node_epoch: local.node_epoch,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk: disk.map(|disk| (disk.used, disk.capacity)),
        log_bytes,
        sync: measured.sync(node.now()),
        cpu_wait: measured.cpu_wait(),
        round_trips: measured.round_trips(),
        copies,
        copy_rate,
        led,
    }
}

async fn send(
    node: &ClusterCoordinator,
    controller: &NodeName,
    report: Report,
) -> Result<(), RpcError> {
    if controller != node.context().name() {
        let request = |returns| Request::Report(Box::new(report), returns);
        return call(node, controller, request, DEADLINE).await;
    }
    lock(&node.inner.balancer.loads).record(node.now(), controller, report, &node.cluster_state());
    Ok(())
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{BrokerId, NodeEpoch, TopicId};

    use super::*;
    use crate::load::messages::{MAX_COPIES, Progress};

    const GIB: u64 = 1 << 30;

    #[test]
    fn other_programs_files_count_only_up_to_a_limit() {
        let disk = |free, total, logs| {
            let room = DiskRoom {
                free: free * GIB,
                total: total * GIB,
            };
            let disk = usable(room, logs * GIB, 4 * GIB);
            (disk.used / GIB, disk.capacity / GIB)
        };
        assert_eq!(disk(20, 100, 78), (80, 100));
        assert_eq!(
            disk(100, 1_000, 0),
            (16, 112),
            "a shared disk with much free space"
        );
        assert_eq!(disk(4, 1_000, 0), (16, 16), "a shared disk at the reserve");
    }

    #[test]
    fn the_largest_report_fits_into_a_request() {
        let (partition, large) = (
            PartitionId::new(TopicId::from_bytes([255; 16]), 99_999),
            1 << 48,
        );
        let usage = Usage {
            bytes: large,
            rate_in: large,
            rate_out: large,
        };
        let report = Report {
            broker: BrokerId::new(i32::MAX),
            node_epoch: NodeEpoch::new(i64::MAX),
            version: "100.100.100".to_owned(),
            disk: Some((large, large)),
            log_bytes: large,
            sync: Some(Duration::MAX),
            cpu_wait: Some(Duration::MAX),
            round_trips: vec![(BrokerId::new(i32::MAX), Duration::MAX); 8],
            copies: vec![
                Progress {
                    partition,
                    copied: large,
                    missing: large
                };
                MAX_COPIES
            ],
            copy_rate: large,
            led: vec![(partition, usage); MAX_LED],
        };
        crate::peers::encode(&Request::Report(Box::new(report), std::marker::PhantomData)).unwrap();
    }
}
