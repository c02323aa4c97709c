//! Consumers that wait for records.

use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::{Durability, PartitionId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::support::*;
use crate::{Acks, FetchPartition, ReadBudget, ReadRequest, ReplicationConfig, ReplicationManager};

const MAX_WAIT: Duration = Duration::from_secs(30);

/// A long poll that broker `id` serves, also as a follower.
fn poll(partition: PartitionId, offset: i64, id: i32) -> ReadRequest {
    ReadRequest::new(
        vec![FetchPartition {
            partition,
            offset: at(offset),
            current_leader_epoch: None,
            max_bytes: 1 << 20,
        }],
        1 << 20,
    )
    .with_wait(1, MAX_WAIT)
    .with_rack_brokers([broker(id)])
}

/// Starts `count` long polls at offset 1, and returns once all are waiting. Each yields its bytes.
async fn waiting(
    node: &ReplicationManager,
    partition: PartitionId,
    count: usize,
) -> JoinSet<usize> {
    let mut polls = JoinSet::new();
    for _ in 0..count {
        let (node, fetch) = (node.clone(), poll(partition, 1, node.node_id().get()));
        polls.spawn(async move {
            node.read_batches(&fetch, None)
                .await
                .remove(0)
                .unwrap()
                .bytes
                .len()
        });
    }
    // sleep-ok: the paused clock advances only when every task waits.
    tokio::time::sleep(Duration::from_millis(1)).await;
    polls
}

#[tokio::test(start_paused = true)]
async fn a_record_wakes_every_consumer_at_the_leader_and_at_a_follower() {
    let cluster = Cluster::start(Durability::Replicated, 2).await;
    let count = 2 * ReplicationConfig::default().max_waiting_fetches;
    let _first = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    let mut polls = Vec::new();
    for id in [1, 2] {
        polls.push(waiting(&cluster.node(id), cluster.partition, count).await);
    }
    let started = Instant::now();
    let _second = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    for polls in polls {
        let bytes = batch("x").bytes().len();
        assert_eq!(polls.join_all().await, vec![bytes; count]);
    }
    assert!(started.elapsed() < MAX_WAIT / 10);
}

/// A leader without followers, with one record.
async fn alone(config: ReplicationConfig) -> (ReplicationManager, PartitionId) {
    let config = ReplicationConfig {
        min_isr: 1,
        ..config
    };
    let node = ReplicationManager::new(broker(1), config);
    let partition = PartitionId::new(rivven_core_types::TopicId::from_bytes([1; 16]), 0);
    node.get_or_create(partition, true);
    node.append(partition, "x").await.unwrap();
    (node, partition)
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_consumers_leaves_room_for_writes_in_the_queue() {
    let config = ReplicationConfig {
        shard_queue: 300,
        ..ReplicationConfig::default()
    };
    let (node, partition) = alone(config).await;
    let request = poll(partition, 0, 1);
    let mut crowd = Vec::from_iter((0..400).map(|_| Box::pin(node.read_batches(&request, None))));
    // The shard does not run before the write is queued.
    for read in &mut crowd {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let read = std::pin::pin!(tokio::task::coop::unconstrained(read));
        assert!(read.poll(&mut context).is_pending());
    }
    let written = node.produce(write_of(partition, batch("x"), Acks::All));
    assert_eq!(written.await.unwrap().base_offset, at(1));
}

/// Gives the same answer to each reservation, and records the calls.
struct Budget(Option<usize>, Mutex<Vec<&'static str>>);

impl ReadBudget for Budget {
    fn reserve(&self) -> Option<usize> {
        self.1.lock().unwrap().push("reserve");
        self.0
    }

    fn release(&self) {
        self.1.lock().unwrap().push("release");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_holds_memory_only_while_it_reads_and_reads_no_more_than_it_may() {
    let size = batch("x").bytes().len();
    for (limit, expected) in [(None, size), (Some(size), size), (Some(size - 1), 0)] {
        let (node, partition) = alone(ReplicationConfig::default()).await;
        let (budget, started) = (Budget(limit, Mutex::default()), Instant::now());
        let write = async {
            // sleep-ok: the paused clock advances only when the poll waits.
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(*budget.1.lock().unwrap(), ["reserve", "release"]);
            node.append(partition, "x").await.unwrap();
        };
        let request = poll(partition, 1, 1);
        let read = node.read_batches(&request, Some(&budget));
        let fetched = tokio::join!(read, write).0.remove(0).unwrap();
        assert_eq!(
            (fetched.bytes.len(), fetched.has_more),
            (expected, expected == 0)
        );
        assert_eq!(*budget.1.lock().unwrap(), ["reserve", "release", "reserve"]);
        assert!(started.elapsed() < MAX_WAIT);
    }
}
