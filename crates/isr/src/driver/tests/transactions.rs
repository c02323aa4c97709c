//! Transactions, with a coordinator whose answers the test chooses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::transaction::{
    Enlistment, Inquiry, IsolationLevel, LogPoint, Marker, Outcome, Producer, Protocol, Resolution,
    TransactionAuthority, TransactionError, TransactionNumber, TransactionalId,
};
use rivven_core_types::{
    BoxFuture, Durability, LeaderEpoch, Offset, PartitionId, ReplicaLog, split_stored_batches,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::support::*;
use crate::core::test_batches::{abort, commit, data, producer};
use crate::{
    Acks, FetchPartition, ProduceOptions, ReadRequest, ReadResult, ReplicationConfig,
    ReplicationError, ReplicationManager,
};

const P: Producer = producer(7, 0);

type Answer = Option<Result<i32, TransactionError>>;

struct Coordinator {
    /// Enlistments wait while this is `None`.
    enlisting: watch::Sender<Answer>,
    enlistments: Mutex<Vec<Enlistment>>,
    /// The answers to a plain and to an aborting inquiry.
    resolutions: Mutex<[Resolution; 2]>,
    inquiries: Mutex<Vec<Inquiry>>,
}

impl TransactionAuthority for Coordinator {
    fn enlist(
        &self,
        enlistment: Enlistment,
    ) -> BoxFuture<'static, Result<TransactionNumber, TransactionError>> {
        self.enlistments.lock().unwrap().push(enlistment);
        let mut answer = self.enlisting.subscribe();
        Box::pin(async move {
            let answer = *answer.wait_for(Option::is_some).await.unwrap();
            answer.unwrap().map(TransactionNumber::new)
        })
    }

    fn resolve(
        &self,
        inquiry: Inquiry,
    ) -> BoxFuture<'static, Result<Resolution, TransactionError>> {
        self.inquiries.lock().unwrap().push(inquiry);
        let resolution = self.resolutions.lock().unwrap()[usize::from(inquiry.abort)];
        Box::pin(async move { Ok(resolution) })
    }
}

impl Coordinator {
    fn answers(&self, resolution: Resolution) {
        *self.resolutions.lock().unwrap() = [resolution; 2];
    }

    /// Whether each inquiry since the last call was an aborting one.
    fn take_inquiries(&self) -> Vec<bool> {
        let mut inquiries = self.inquiries.lock().unwrap();
        inquiries.drain(..).map(|inquiry| inquiry.abort).collect()
    }

    fn enlistments(&self) -> usize {
        self.enlistments.lock().unwrap().len()
    }
}

const fn open(number: i32) -> Resolution {
    Resolution::Open {
        number: TransactionNumber::new(number),
        timeout: Duration::from_secs(60),
    }
}

async fn start(durability: Durability) -> (Cluster, Arc<Coordinator>) {
    let cluster = Cluster::start(durability, 2).await;
    let coordinator = Arc::new(Coordinator {
        enlisting: watch::Sender::new(Some(Ok(1))),
        enlistments: Mutex::default(),
        resolutions: Mutex::new([open(1); 2]),
        inquiries: Mutex::default(),
    });
    for id in 1..=3 {
        cluster
            .node(id)
            .set_transaction_authority(coordinator.clone());
    }
    (cluster, coordinator)
}

/// Queues a write with acks=1, which must not matter, and returns the future of its offset.
fn write_to(
    node: &ReplicationManager,
    partition: PartitionId,
    who: Producer,
    sequence: i32,
) -> BoxFuture<'static, Result<i64, ReplicationError>> {
    let id = TransactionalId::new("orders").unwrap();
    let options = ProduceOptions {
        transaction: Some((&id, Protocol::V1)),
        ..ProduceOptions::default()
    };
    let written = node.produce_with(
        write_of(partition, data(who, sequence), Acks::Leader),
        options,
    );
    Box::pin(async move { Ok(written.await?.0.base_offset.get()) })
}

impl Cluster {
    fn write(
        &self,
        id: i32,
        who: Producer,
        sequence: i32,
    ) -> BoxFuture<'static, Result<i64, ReplicationError>> {
        write_to(&self.node(id), self.partition, who, sequence)
    }

    async fn mark(&self, id: i32, marker: Marker) -> Result<(), ReplicationError> {
        let mut written = self
            .node(id)
            .write_markers([(self.partition, marker)], WAIT);
        written.remove(0).await
    }

    fn markers(&self, id: i32) -> Vec<Marker> {
        let batches = split_stored_batches(self.contents(id)).unwrap();
        let markers = batches.iter().map(|b| Marker::from_batch(b).unwrap());
        markers.flatten().collect()
    }

    async fn until_stable(&self, id: i32, offset: i64) {
        let node = self.node(id);
        let is_stable = || node.last_stable_offset(self.partition) == Some(at(offset));
        until("the last stable offset moves", is_stable).await;
    }

    async fn read_committed(&self, id: i32, offset: i64) -> ReadResult {
        let wanted = FetchPartition {
            partition: self.partition,
            offset: at(offset),
            current_leader_epoch: None,
            max_bytes: 1 << 20,
        };
        let request = ReadRequest::new(vec![wanted], 1 << 20)
            .with_wait(1, WAIT)
            .with_rack_brokers([broker(id)])
            .with_isolation(IsolationLevel::ReadCommitted);
        let mut results = self.node(id).read_batches(&request, None).await;
        results.remove(0).unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_synced_on_the_isr_without_waiting_for_a_timer() {
    for durability in [Durability::Fsync, Durability::Replicated] {
        let (cluster, coordinator) = start(durability).await;
        let _fetching = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
        let durable = || {
            let logs = cluster.stores.values().map(|s| s.log(cluster.partition));
            logs.map(|log| log.unwrap().durable_end().get()).min()
        };
        // The paused clock advances only if everything waits for a timer.
        let began = Instant::now();
        for sequence in 0..2 {
            let offset = cluster.write(1, P, sequence).await.unwrap();
            assert_eq!(durable(), Some(offset + 1));
        }
        cluster.mark(1, commit(P, 1)).await.unwrap();
        assert_eq!((durable(), began.elapsed()), (Some(4), Duration::ZERO));
        assert_eq!(coordinator.enlistments(), 1);
        assert!(coordinator.take_inquiries().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn pipelined_batches_keep_their_order_behind_an_enlistment() {
    let (cluster, coordinator) = start(Durability::Fsync).await;
    coordinator.enlisting.send_replace(None);
    let writes: Vec<_> = (0..5).map(|n| cluster.write(1, P, n)).collect();
    let next_epoch = cluster.write(1, P.next_epoch(), 0);
    // Other producers do not wait.
    let plain = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    // sleep-ok: lets the questions go out, on the paused clock.
    sleep(Duration::from_millis(1)).await;
    assert_eq!((plain.base_offset, coordinator.enlistments()), (at(0), 1));
    coordinator.enlisting.send_replace(Some(Ok(1)));
    for (offset, write) in (1..).zip(writes) {
        assert_eq!(write.await, Ok(offset));
    }
    assert_eq!(next_epoch.await, Err(TransactionError::Concurrent.into()));
    let id = TransactionalId::new("orders").unwrap();
    let asked = |who, log_end| {
        let mut asked = Enlistment::new(id.clone(), who, vec![cluster.partition], Protocol::V1);
        let log_end = LogPoint::new(LeaderEpoch::new(0), at(log_end));
        asked.log_ends.insert(cluster.partition, log_end);
        asked
    };
    let enlistments = coordinator.enlistments.lock().unwrap();
    assert_eq!(*enlistments, [asked(P, 0), asked(P.next_epoch(), 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_without_permission_is_not_appended() {
    let lone = Cluster::start(Durability::Fsync, 2).await;
    assert_eq!(
        lone.write(1, P, 0).await,
        Err(TransactionError::NotEnabled.into())
    );

    let (cluster, coordinator) = start(Durability::Fsync).await;
    for (answer, error) in [
        (
            Some(Err(TransactionError::Fenced)),
            TransactionError::Fenced,
        ),
        (None, TransactionError::Unavailable),
    ] {
        coordinator.enlisting.send_replace(answer);
        for write in [cluster.write(1, P, 0), cluster.write(1, P, 1)] {
            assert_eq!(write.await, Err(error.into()));
        }
    }
    assert!(cluster.contents(1).is_empty());

    // The abort arrives while the coordinator's answer is in transit.
    let late = cluster.write(1, P, 0);
    cluster.mark(1, abort(P, 1)).await.unwrap();
    coordinator.enlisting.send_replace(Some(Ok(1)));
    assert_eq!(late.await, Err(TransactionError::Concurrent.into()));
    cluster.until_stable(1, 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_of_batches_that_wait_for_the_coordinator_is_bounded() {
    let (mut cluster, coordinator) = start(Durability::Fsync).await;
    let small = ReplicationConfig {
        shard_queue_bytes: 2 << 20,
        ..config()
    };
    cluster.boot_with(broker(1), small);
    let (node, id) = (cluster.node(1), alone().id);
    node.set_transaction_authority(coordinator.clone());
    node.apply(update(broker(1), vec![alone()])).await.unwrap();
    coordinator.enlisting.send_replace(None);
    let mut writes = Vec::new();
    for sequence in 0..1_100 {
        writes.push(write_to(&node, id, P, sequence));
        tokio::task::yield_now().await;
    }
    let queue = "enlistments";
    let full = Err(ReplicationError::Overloaded { queue });
    assert_eq!(writes.pop().unwrap().await, full);
    coordinator.enlisting.send_replace(Some(Ok(1)));
    assert_eq!(writes.remove(0).await, Ok(0));
    assert!(write_to(&node, id, producer(8, 0), 0).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_abort_wakes_a_committed_read_at_the_leader_and_at_a_follower() {
    let (cluster, _coordinator) = start(Durability::Fsync).await;
    cluster.write(1, P, 0).await.unwrap();
    let aborting = async {
        // sleep-ok: lets the reads wait, on the paused clock.
        sleep(Duration::from_secs(1)).await;
        cluster.mark(1, abort(P, 1)).await.unwrap();
    };
    let reads = async { tokio::join!(cluster.read_committed(1, 0), cluster.read_committed(2, 0)) };
    let (reads, ()) = tokio::join!(timeout(WAIT / 2, reads), aborting);
    for read in <[_; 2]>::from(reads.unwrap()) {
        assert_eq!(read.bytes, cluster.contents(1));
        assert_eq!(
            (read.last_stable_offset, read.aborted_transactions.len()),
            (at(2), 1)
        );
    }
    // The plain read of records passes over the marker.
    let (node, id) = (cluster.node(1), cluster.partition);
    let (records, appended) = tokio::join!(node.read(id, at(1), WAIT), node.append(id, "x"));
    assert_eq!(records.unwrap()[0].offset, appended.unwrap());
}

#[tokio::test(start_paused = true)]
async fn each_marker_has_its_own_result_and_fails_at_once_where_it_cannot_commit() {
    let (cluster, _coordinator) = start(Durability::Fsync).await;
    let (node, marker) = (cluster.node(1), commit(P, 1));
    node.apply(update(broker(1), vec![alone()])).await.unwrap();
    cluster.write(1, P, 0).await.unwrap();
    write_to(&node, alone().id, P, 0).await.unwrap();
    assert!(matches!(
        cluster.mark(2, marker).await,
        Err(ReplicationError::NotLeader { .. })
    ));
    cluster
        .net
        .0
        .lock()
        .unwrap()
        .isolated
        .extend([broker(2), broker(3)]);
    let both = [cluster.partition, alone().id].map(|partition| (partition, marker));
    let mut written = node.write_markers(both, WAIT);
    assert_eq!(written.remove(1).await, Ok(()));
    assert_eq!(cluster.record().isr.len(), 3);
    assert!(matches!(
        written.remove(0).await,
        Err(ReplicationError::NotEnoughReplicasAfterAppend { .. })
    ));
    assert!(matches!(
        cluster.mark(1, marker).await,
        Err(ReplicationError::NotEnoughReplicas { .. })
    ));
    assert_eq!(node.last_stable_offset(cluster.partition), Some(at(0)));
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster
        .until("the ISR grows", 1, |s| !s.under_min_isr)
        .await;
    assert_eq!(cluster.mark(1, marker).await, Ok(()));
    assert_eq!(cluster.markers(1), [marker]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_partition_takes_its_transactions_along() {
    let (cluster, coordinator) = start(Durability::Fsync).await;
    let (node, partition) = (cluster.node(1), cluster.partition);
    cluster.write(1, P, 0).await.unwrap();
    coordinator.enlisting.send_replace(None);
    let waiting = cluster.write(1, producer(8, 0), 0);
    let mut deletion = update(broker(1), vec![alone()]);
    deletion.removed.push(partition);
    node.apply(deletion).await.unwrap();
    coordinator.enlisting.send_replace(Some(Ok(1)));
    let gone = ReplicationError::UnknownPartition { partition };
    assert_eq!(waiting.await, Err(gone.clone()));
    assert_eq!(cluster.mark(1, commit(P, 1)).await, Err(gone));
    assert_eq!(node.open_transactions(), []);
    // The topic that replaces it has another id, and is enlisted anew.
    assert_eq!(write_to(&node, alone().id, P, 0).await, Ok(0));
    assert_eq!(coordinator.enlistments(), 3);
}

/// Broker 2 leads a log that has only an open transaction, of unknown number. The marker before it
/// is deleted.
async fn after_a_deleted_marker() -> (Cluster, Arc<Coordinator>) {
    let (mut cluster, coordinator) = start(Durability::Fsync).await;
    cluster.write(1, P, 0).await.unwrap();
    cluster.mark(1, abort(P, 1)).await.unwrap();
    coordinator.enlisting.send_replace(Some(Ok(2)));
    cluster.write(1, P, 1).await.unwrap();
    let (leader, partition) = (cluster.node(1), cluster.partition);
    leader
        .delete_records(partition, Some(at(2)), WAIT)
        .await
        .unwrap();
    cluster.node(2).shutdown().await;
    cluster.boot(broker(2));
    cluster
        .node(2)
        .set_transaction_authority(coordinator.clone());
    cluster.fail_over(1, 2).await;
    let producers = cluster.node(2).active_producers(partition).await.unwrap();
    assert_eq!(producers[0].last_marker, None);
    (cluster, coordinator)
}

#[tokio::test(start_paused = true)]
async fn a_delayed_copy_of_a_deleted_marker_ends_no_later_transaction() {
    let (cluster, coordinator) = after_a_deleted_marker().await;
    coordinator.answers(open(2));
    cluster.mark(2, abort(P, 1)).await.unwrap();
    assert_eq!(cluster.markers(2), []);
    cluster.mark(2, commit(P, 2)).await.unwrap();
    assert_eq!(cluster.markers(2), [commit(P, 2)]);
    assert_eq!(coordinator.take_inquiries(), [false]);

    let (cluster, coordinator) = after_a_deleted_marker().await;
    coordinator.answers(Resolution::Decided(commit(P, 2)));
    cluster.mark(2, abort(P, 1)).await.unwrap();
    assert_eq!(cluster.markers(2), [commit(P, 2)]);

    let (cluster, coordinator) = after_a_deleted_marker().await;
    coordinator.answers(Resolution::Unknown);
    let refused = cluster.mark(2, commit(P, 1)).await;
    assert_eq!(refused, Err(TransactionError::Concurrent.into()));
    cluster.until_stable(2, 4).await;
    cluster.mark(2, commit(P, 1)).await.unwrap();
    assert_eq!(cluster.markers(2), [abort(P.next_epoch(), 0)]);
}

#[tokio::test(start_paused = true)]
async fn the_sweep_ends_decided_transactions_and_orphans_and_no_others() {
    let (cluster, coordinator) = start(Durability::Fsync).await;
    cluster.write(1, P, 0).await.unwrap();
    // sleep-ok: shows that nothing happens, on the paused clock.
    sleep(Duration::from_secs(10)).await;
    let inquiries = coordinator.take_inquiries();
    assert!((2..=5).contains(&inquiries.len()) && !inquiries.contains(&true));
    for (id, is_leader) in [(1, true), (2, false)] {
        let listed = cluster.node(id).open_transactions().remove(0);
        assert_eq!(
            (listed.is_leader, listed.count, listed.oldest),
            (is_leader, 1, P)
        );
        assert_eq!(
            (listed.first_offset, listed.last_stable_offset),
            (Offset::ZERO, at(0))
        );
        assert_eq!(
            (listed.high_watermark, listed.open_for.as_secs()),
            (at(1), 10)
        );
    }
    coordinator.answers(Resolution::Decided(commit(P, 1)));
    cluster.until_stable(1, 2).await;

    coordinator.enlisting.send_replace(Some(Ok(2)));
    coordinator.answers(Resolution::Unknown);
    let _earlier = coordinator.take_inquiries();
    cluster.write(1, P, 1).await.unwrap();
    cluster.until_stable(3, 4).await;
    assert_eq!(coordinator.take_inquiries(), [false, true]);
    assert_eq!(cluster.markers(3), [commit(P, 1), abort(P.next_epoch(), 0)]);
    assert!(matches!(
        cluster.write(1, P, 2).await,
        Err(ReplicationError::InvalidProducerEpoch { .. })
    ));
    // The refusal has reported the partition's epoch.
    assert_eq!(coordinator.take_inquiries(), [false]);
    // sleep-ok: shows that nothing happens, on the paused clock.
    sleep(Duration::from_secs(10)).await;
    assert!(coordinator.take_inquiries().is_empty());
    assert_eq!(cluster.node(1).open_transactions(), []);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_marker_follows_the_inquiry_is_no_orphan() {
    let (cluster, coordinator) = start(Durability::Fsync).await;
    coordinator.answers(Resolution::Unknown);
    cluster.write(1, P, 0).await.unwrap();
    until("the leader asks", || {
        !coordinator.take_inquiries().is_empty()
    })
    .await;
    cluster.mark(1, commit(P, 1)).await.unwrap();
    coordinator.enlisting.send_replace(Some(Ok(2)));
    coordinator.answers(open(2));
    cluster.write(1, P, 1).await.unwrap();
    // sleep-ok: shows that nothing happens, on the paused clock.
    sleep(Duration::from_secs(5)).await;
    assert!(!coordinator.take_inquiries().contains(&true));
    assert_eq!(cluster.markers(1), [commit(P, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_after_the_commit_that_a_restored_coordinator_repeats_is_an_orphan() {
    for is_by_operator in [false, true] {
        let (cluster, coordinator) = start(Durability::Fsync).await;
        cluster.write(1, P, 0).await.unwrap();
        cluster.mark(1, commit(P, 1)).await.unwrap();
        coordinator.enlisting.send_replace(Some(Ok(2)));
        cluster.write(1, P, 1).await.unwrap();
        coordinator.answers(Resolution::Decided(commit(P, 1)));
        if is_by_operator {
            let node = cluster.node(1);
            let ended = node.abort_transaction(cluster.partition, P, WAIT).await;
            assert_eq!(ended, Ok(Outcome::Abort));
        }
        until("it is aborted", || cluster.markers(1).len() > 1).await;
        assert_eq!(cluster.markers(1), [commit(P, 1), abort(P.next_epoch(), 0)]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operators_abort_follows_the_coordinators_decision() {
    let fenced = abort(P.next_epoch(), 1);
    for (answer, marker) in [
        (Resolution::Decided(fenced), fenced),
        (Resolution::Decided(commit(P, 1)), commit(P, 1)),
        (Resolution::Unknown, abort(P.next_epoch(), 0)),
    ] {
        let (cluster, coordinator) = start(Durability::Fsync).await;
        let node = cluster.node(1);
        let request = |who| node.abort_transaction(cluster.partition, who, WAIT);
        let none: Result<Outcome, _> = Err(TransactionError::InvalidState.into());
        assert_eq!(request(P).await, none);
        cluster.write(1, P, 0).await.unwrap();
        assert!(matches!(
            request(P.next_epoch()).await,
            Err(ReplicationError::InvalidProducerEpoch { .. })
        ));
        coordinator.resolutions.lock().unwrap()[1] = answer;
        assert_eq!(request(P).await, Ok(marker.outcome));
        assert_eq!(cluster.markers(1), [marker]);
    }
}
