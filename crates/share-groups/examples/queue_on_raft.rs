//! A worker processes a log of jobs. Its acknowledgements are stored in Raft.

use std::sync::Arc;
use std::time::Duration;

use rivven_raft_store::{RaftNode, RaftNodeConfig};
use rivven_share_groups::{
    Acknowledgement, BatchBuilder, BoxFuture, Bytes, Demand, Heartbeat, LeaderEpoch, LogRead,
    LogReader, Offset, OffsetReset, PartitionId, PartitionLogs, Position, RecordBatch,
    ShareCatalog, ShareCoordinator, ShareError, ShareFetch, ShareLeader, ShareSettings,
    ShareStateMachine, ShareWatch, SystemClock, TopicId,
};

const TOPIC: TopicId = TopicId::from_bytes([1; 16]);
const EPOCH: LeaderEpoch = LeaderEpoch::new(0);

/// Stands for the brokers: one topic, whose only partition holds one batch.
struct Jobs(RecordBatch);

impl ShareCatalog for Jobs {
    fn topic(&self, name: &str) -> Option<(TopicId, u32)> {
        (name == "jobs").then_some((TOPIC, 1))
    }

    fn has_topic(&self, id: TopicId) -> bool {
        id == TOPIC
    }

    fn settings(&self, _group: &str) -> ShareSettings {
        let mut settings = ShareSettings::default();
        settings.offset_reset = Some(OffsetReset::Earliest);
        settings
    }
}

impl LogReader for Jobs {
    fn read(&self, _: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
        Box::pin(async { vec![Ok(self.0.bytes().clone())] })
    }
}

impl PartitionLogs for Jobs {
    fn leader_epoch(&self, _: PartitionId) -> Result<LeaderEpoch, ShareError> {
        Ok(EPOCH)
    }

    fn offset(
        &self,
        _: PartitionId,
        _: LeaderEpoch,
        position: Position,
    ) -> BoxFuture<'_, Result<Offset, ShareError>> {
        let offset = match position {
            Position::End(_) => self.0.header().end_offset(),
            _ => Some(Offset::ZERO),
        };
        Box::pin(async move { offset.ok_or(ShareError::Storage) })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let batch = BatchBuilder::new(0)
        .record(0, None, Some(b"resize"))
        .record(0, None, Some(b"encode"));
    let jobs = Arc::new(Jobs(batch.build()?.restamped(Offset::ZERO, EPOCH)));
    let dir = tempfile::tempdir()?;
    let config = RaftNodeConfig {
        node_id: "node-1".to_string(),
        standalone: true,
        data_dir: dir.path().into(),
        ..RaftNodeConfig::default()
    };
    let state = ShareWatch::default();
    let machine = ShareStateMachine::new(state.clone());
    let mut node = RaftNode::builder(config)
        .state_machine(machine)
        .start()
        .await?;
    let (raft, clock) = (node.handle(), Arc::new(SystemClock::default()));
    let coordinator = ShareCoordinator::new(
        Arc::new(raft.clone()),
        raft.group(),
        state,
        jobs.clone(),
        clock.clone(),
    );
    let leader = ShareLeader::new(jobs.clone(), Arc::new(coordinator.clone()), jobs, clock);
    let worker = tokio::time::timeout(Duration::from_secs(30), work(&coordinator, &leader));
    tokio::select! {
        () = coordinator.run_on_raft(|| raft.is_leader().then(|| raft.term())) => {}
        () = leader.run() => {}
        done = worker => done??,
    }
    node.shutdown().await;
    Ok(())
}

async fn work(
    coordinator: &ShareCoordinator,
    leader: &ShareLeader,
) -> Result<(), Box<dyn std::error::Error>> {
    while !coordinator.is_leading() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // A lasting member repeats its heartbeat at the interval in the response.
    let join = Heartbeat::new("workers", "worker-1", Heartbeat::JOIN).subscribe(["jobs"]);
    let (topic, indexes) = coordinator.heartbeat(join).await?.assignment.remove(0);
    let partitions = indexes
        .map(|index| PartitionId::new(topic, index))
        .collect();
    let session = leader.session("workers");
    let fetch = ShareFetch::new(partitions, Demand::at_most(10), Duration::from_secs(10));
    for delivery in session.fetch(fetch).await.deliveries {
        for mut bytes in delivery.batches {
            for record in RecordBatch::split_stored(&mut bytes)?.records() {
                let (at, job) = record.map(|r| (r.offset, r.value.unwrap_or_default()))?;
                if delivery.acquired.iter().any(|a| a.offsets.contains(&at)) {
                    session
                        .acknowledge(delivery.partition, &[(at..at + 1, Acknowledgement::Accept)])
                        .await?;
                    println!("{} is done", String::from_utf8_lossy(job));
                }
            }
        }
    }
    Ok(())
}
