//! A transaction is decided in Raft, and its partitions then get their markers.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rivven_raft_store::{RaftNode, RaftNodeConfig};
use rivven_transactions::{
    BoxFuture, Marker, MarkerWriter, Outcome, PartitionId, ProducerId, ProducerIds, Protocol,
    TopicId, TransactionConfig, TransactionCoordinator, TransactionPorts, TransactionalId,
    TransactionsStateMachine, TransactionsWatch,
};

/// Stands for the brokers. Real ones store the markers, and never reuse an id after a restart.
#[derive(Default)]
struct Brokers(AtomicI64);

impl MarkerWriter for Brokers {
    fn write(&self, marker: Marker, to: Vec<PartitionId>) -> BoxFuture<'static, Vec<PartitionId>> {
        println!("{:?} in {} partitions", marker.outcome, to.len());
        Box::pin(async { Vec::new() })
    }
}

impl ProducerIds for Brokers {
    fn next(&self) -> BoxFuture<'static, Option<ProducerId>> {
        let id = ProducerId::new(self.0.fetch_add(1, Ordering::Relaxed));
        Box::pin(async move { Some(id) })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let config = RaftNodeConfig {
        node_id: "node-1".to_string(),
        standalone: true,
        data_dir: dir.path().into(),
        ..RaftNodeConfig::default()
    };
    let state = TransactionsWatch::default();
    let machine = TransactionsStateMachine::new(state.clone());
    let mut node = RaftNode::builder(config)
        .state_machine(machine)
        .start()
        .await?;
    let (raft, brokers) = (node.handle(), Arc::new(Brokers::default()));
    let proposer = Arc::new(raft.clone());
    let ports = TransactionPorts::new(proposer, raft.group(), state, brokers.clone(), brokers);
    let coordinator = TransactionCoordinator::new(TransactionConfig::default(), ports);
    let running = coordinator.clone();
    let term = move || raft.is_leader().then(|| raft.term());
    let task = tokio::spawn(async move { running.run_on_raft(term).await });
    let elected = async {
        while !coordinator.is_leading() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let timeout = Duration::from_secs(30);
    tokio::time::timeout(timeout, elected).await?;

    let id = TransactionalId::new("billing")?;
    let producer = coordinator.init_producer(&id, timeout, None).await?;
    let topic = TopicId::from_bytes([1; 16]);
    let partitions = vec![PartitionId::new(topic, 0), PartitionId::new(topic, 1)];
    coordinator
        .add_partitions(&id, producer, partitions)
        .await?;
    let producer = coordinator
        .end(&id, producer, Protocol::V2, Outcome::Commit)
        .await?;

    // A second instance takes over the id, once the markers are written.
    coordinator.init_producer(&id, timeout, None).await?;
    let refused = coordinator.add_group(&id, producer, "billing").await;
    println!("the first instance gets {refused:?}");
    task.abort();
    node.shutdown().await;
    Ok(())
}
