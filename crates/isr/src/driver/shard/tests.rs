//! Fixtures for tests that call one shard directly, on a stopped clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use rivven_core_types::{
    BoxFuture, BrokerId, Clock, Durability, IoExecutor, LeaderEpoch, LogStore, MonoTime, Offset,
    PartitionEpoch, PartitionId, PartitionState, RecoveryState, TopicId, UnixMillis,
};
use tokio::sync::mpsc;

use super::context::{Mailbox, ShardContext};
use super::{Shard, fetch_response, metadata};
use crate::config::ReplicationConfig;
use crate::core::{ClusterView, FetchPosition, FetchReply, ReplicaFetched};
use crate::driver::command::{ShardUpdate, Wanted};
use crate::driver::disk::checkpoints::Checkpoints;
use crate::driver::fetch::throttle::Throttles;
use crate::driver::tests::support::{batch, epoch_of};
use crate::mem_log::MemLogStore;

mod on_disk;
mod positions;
mod tails;
mod throttle;

const ME: BrokerId = BrokerId::new(3);
const FIRST: BrokerId = BrokerId::new(1);
const SECOND: BrokerId = BrokerId::new(2);

/// More partitions than any of these tests has.
const ALL: usize = 100;

struct StoppedClock;

impl Clock for StoppedClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(std::time::Duration::from_secs(1))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

/// Nothing here waits for a disk.
struct NoDisk;

impl IoExecutor for NoDisk {
    fn spawn(&self, _name: &str, _task: BoxFuture<'static, ()>) {}
}

fn shard(store: &MemLogStore) -> Shard {
    shard_with(store, &ReplicationConfig::default())
}

fn shard_with(store: &MemLogStore, config: &ReplicationConfig) -> Shard {
    Shard::new(context(Arc::new(store.clone()), config))
}

fn context(logs: Arc<dyn LogStore>, config: &ReplicationConfig) -> ShardContext {
    // No test here waits for a flush or for the controller.
    let (flusher, _) = mpsc::channel(1);
    let (alters, _) = mpsc::channel(1);
    let statuses = Arc::default();
    ShardContext {
        index: 0,
        count: 1,
        me: ME,
        config: config.clone(),
        logs,
        controller: Arc::new(crate::driver::api::defaults::NoController),
        clock: Arc::new(StoppedClock),
        mailbox: Arc::new(Mailbox::default()),
        flusher,
        flushes: Arc::default(),
        alters,
        questions: mpsc::channel(1).0,
        checkpoints: Arc::new(Checkpoints::new(Arc::clone(&statuses))),
        statuses,
        signals: Arc::default(),
        contact_until: Arc::new(AtomicU64::new(u64::MAX)),
        throttles: Arc::new(Throttles::new(config)),
        cleanup: Arc::default(),
        disk: Arc::new(NoDisk),
        queue: mpsc::channel(1).0.downgrade(),
        ticker: Arc::default(),
    }
}

fn partition(index: u32) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([7; 16]), index)
}

/// Applies metadata with this leader and a full ISR.
fn lead(shard: &mut Shard, partition: PartitionId, leader: BrokerId, epoch: i32) {
    lead_with(shard, partition, leader, epoch, &[FIRST, SECOND, ME]);
}

/// Applies metadata with this leader and ISR.
fn lead_with(
    shard: &mut Shard,
    partition: PartitionId,
    leader: BrokerId,
    epoch: i32,
    isr: &[BrokerId],
) {
    let all = vec![FIRST, SECOND, ME];
    let record = PartitionState {
        id: partition,
        replicas: all.clone(),
        isr: isr.to_vec(),
        elr: Vec::new(),
        last_known_isr: isr.to_vec(),
        leader: Some(leader),
        leader_epoch: LeaderEpoch::new(epoch),
        partition_epoch: PartitionEpoch::new(epoch),
        recovery: RecoveryState::Recovered,
        min_isr: 2,
        durability: Durability::Fsync,
    };
    let view = ClusterView {
        node_epochs: all.iter().map(|b| (*b, epoch_of(*b))).collect(),
        ..ClusterView::default()
    };
    let _updated = metadata::apply(
        &mut shard.replicas,
        &ShardUpdate {
            view: Arc::new(view),
            changed: vec![Arc::new(record)],
            log_configs: Arc::new(BTreeMap::new()),
        },
    );
}

/// The positions in the next fetch from `leader`.
fn named(
    shard: &mut Shard,
    leader: BrokerId,
    wanted: &Wanted,
) -> Vec<(PartitionId, FetchPosition)> {
    let positions = shard.replicas.fetch_positions(leader, wanted, ALL);
    let entries = positions.entries.into_iter();
    entries.map(|e| (e.partition, e.position)).collect()
}

fn records(base: i64, epoch: i32) -> FetchReply {
    let base = Offset::new(base).unwrap();
    let batch = batch("x").restamped(base, LeaderEpoch::new(epoch));
    FetchReply::Fetched(ReplicaFetched::Data {
        high_watermark: base,
        log_start: Offset::ZERO,
        bytes: batch.bytes().clone(),
    })
}

fn log_end(shard: &Shard, partition: PartitionId) -> i64 {
    shard
        .replicas
        .logs()
        .get(partition)
        .unwrap()
        .log
        .log_end()
        .get()
}
