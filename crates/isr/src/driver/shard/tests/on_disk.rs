//! The syncs of a shard whose logs are segment files.

use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LogConfig, LogError, OpenedLog, ReplicaLog};
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore};

use super::*;
use crate::driver::command::{Asked, Command};
use crate::driver::tests::support::at;

/// Keeps the background jobs until a test runs them.
#[derive(Default)]
struct Jobs(Mutex<Vec<BoxFuture<'static, ()>>>);

impl IoExecutor for Jobs {
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) {
        self.0.lock().unwrap().push(task);
    }
}

struct Node {
    shard: Shard,
    vfs: MemVfs,
    jobs: Arc<Jobs>,
    queue: (mpsc::Sender<Command>, mpsc::Receiver<Command>),
}

impl Node {
    fn new() -> Self {
        let (vfs, jobs, queue) = (MemVfs::new(), Arc::<Jobs>::default(), mpsc::channel(ALL));
        let config = SegmentLogConfig::default();
        let store = SegmentLogStore::open("/data/logs", Arc::new(vfs.clone()), config).unwrap();
        store.remember_stored().unwrap();
        let shard = Shard::new(ShardContext {
            disk: jobs.clone(),
            queue: queue.0.downgrade(),
            ..context(Arc::new(store), &ReplicationConfig::default())
        });
        Self {
            shard,
            vfs,
            jobs,
            queue,
        }
    }

    /// Follows `count` partitions. Each has three durable records, each in its own segment.
    fn following(count: u32) -> Self {
        let mut node = Self::new();
        for index in 0..count {
            lead(&mut node.shard, partition(index), FIRST, 0);
            node.keep_one_record(index);
            for base in 0..3 {
                node.respond(index, records(base, 0));
            }
            let log = node.log(index);
            let flush = log.begin_flush().unwrap();
            log.finish_flush(flush.end, flush.generation, flush.job.run())
                .unwrap();
        }
        node
    }

    fn keep_one_record(&mut self, index: u32) {
        let config = LogConfig {
            segment_bytes: 1,
            retention_bytes: Some(1),
            ..LogConfig::default()
        };
        self.log(index)
            .configure(&config, Durability::Fsync)
            .unwrap();
    }

    fn log(&mut self, index: u32) -> &mut dyn ReplicaLog {
        let logs = self.shard.replicas.logs_mut();
        &mut *logs.get_mut(partition(index)).unwrap().log
    }

    /// The log starts in the next fetch.
    fn fetch(&mut self) -> Vec<i64> {
        let positions = named(&mut self.shard, FIRST, &Wanted::Session(Vec::new()));
        positions.iter().map(|(_, p)| p.log_start.get()).collect()
    }

    fn respond(&mut self, index: u32, reply: FetchReply) {
        self.fetch();
        self.shard.run_round(&mut vec![response(index, reply)]);
    }

    /// Runs the waiting jobs, and returns their number.
    async fn run_jobs(&mut self) -> usize {
        let jobs = std::mem::take(&mut *self.jobs.0.lock().unwrap());
        let count = jobs.len();
        for job in jobs {
            job.await;
            let syncs = self.vfs.syncs();
            self.shard
                .run_round(&mut vec![self.queue.1.try_recv().unwrap()]);
            assert_eq!(self.vfs.syncs(), syncs);
        }
        count
    }
}

fn response(index: u32, reply: FetchReply) -> Command {
    Command::Fetched {
        leader: FIRST,
        replies: vec![(partition(index), Asked::InSession, reply)],
    }
}

fn new_start() -> FetchReply {
    FetchReply::Fetched(ReplicaFetched::Data {
        high_watermark: at(3),
        log_start: at(2),
        bytes: bytes::Bytes::new(),
    })
}

#[tokio::test]
async fn a_follower_syncs_a_new_log_start_off_the_shard_and_reports_it_afterwards() {
    let mut node = Node::following(3);
    let syncs = node.vfs.syncs();
    (0..3).for_each(|index| node.respond(index, new_start()));
    assert_eq!((node.vfs.syncs(), node.log(0).log_start()), (syncs, at(0)));
    assert!(node.fetch().is_empty(), "the leader would respond at once");
    assert_eq!((node.run_jobs().await, node.fetch()), (2, vec![2, 2]));
    assert_eq!((node.run_jobs().await, node.fetch()), (1, vec![2]));
}

#[tokio::test]
async fn a_leader_syncs_for_retention_off_the_shard() {
    let mut node = Node::following(1);
    lead(&mut node.shard, partition(0), ME, 1);
    node.keep_one_record(0);
    let syncs = node.vfs.syncs();
    node.shard.run_round(&mut vec![Command::Tick]);
    assert_eq!((node.vfs.syncs(), node.log(0).log_start()), (syncs, at(0)));
    assert_eq!((node.run_jobs().await, node.log(0).log_start()), (1, at(2)));
}

#[tokio::test]
async fn no_trim_outlives_the_leader_that_asked_for_it() {
    let mut node = Node::following(3);
    (0..3).for_each(|index| node.respond(index, new_start()));
    (0..3).for_each(|index| lead(&mut node.shard, partition(index), SECOND, 1));
    for jobs in [2, 0] {
        assert_eq!([0, 1, 2].map(|i| node.log(i).log_start().get()), [2, 2, 0]);
        assert_eq!(node.run_jobs().await, jobs);
    }
}

#[test]
fn the_shard_completes_a_trim_whose_job_never_runs() {
    let mut node = Node::following(1);
    node.respond(0, new_start());
    let later = node.shard.now() + Duration::from_secs(5);
    node.shard.replicas.end_tick(later);
    assert_eq!(node.log(0).log_start(), at(2));
}

#[test]
fn the_new_logs_of_all_responses_in_a_round_share_their_syncs() {
    let mut node = Node::new();
    (0..10).for_each(|index| lead(&mut node.shard, partition(index), FIRST, 0));
    node.fetch();
    let syncs = node.vfs.syncs();
    let mut round = Vec::from_iter((0..10).map(|index| response(index, records(0, 0))));
    node.shard.run_round(&mut round);
    assert!((0..10).all(|index| node.log(index).log_end() == at(1)));
    assert_eq!(node.vfs.syncs() - syncs, 3 * 10 + 3);
}

#[tokio::test]
async fn a_new_segment_brings_retention_forward_only_with_a_size_limit() {
    for (retention_bytes, seconds) in [(None, 30), (Some(1 << 30), 1)] {
        let shard = &mut Node::following(1).shard;
        lead(shard, partition(0), ME, 1);
        let record = shard
            .replicas
            .logs()
            .get(partition(0))
            .unwrap()
            .core
            .record()
            .clone();
        let config = LogConfig {
            retention_bytes,
            ..LogConfig::default()
        };
        let update = ShardUpdate {
            view: Arc::default(),
            log_configs: Arc::new([(record.id.topic, config)].into()),
            changed: vec![Arc::new(record)],
        };
        let _updated = metadata::apply(&mut shard.replicas, &update);
        let now = shard.now();
        shard.retention.advance(&mut shard.replicas, now);
        shard.retention.note_flush(&shard.replicas, partition(0));
        assert_eq!(shard.retention.next_due().since(now).as_secs(), seconds);
    }
}

#[tokio::test]
async fn a_new_leader_applies_retention_without_waiting_for_the_next_pass() {
    let mut node = Node::following(1);
    node.shard.run_round(&mut vec![Command::Tick]);
    let replica = node.shard.replicas.logs().get(partition(0)).unwrap();
    let record = PartitionState {
        leader: Some(ME),
        leader_epoch: LeaderEpoch::new(1),
        partition_epoch: PartitionEpoch::new(1),
        ..replica.core.record().clone()
    };
    let config = LogConfig {
        retention_bytes: Some(1),
        ..LogConfig::default()
    };
    let update = ShardUpdate {
        view: Arc::default(),
        log_configs: Arc::new([(record.id.topic, config)].into()),
        changed: vec![Arc::new(record)],
    };
    let reply = tokio::sync::oneshot::channel().0;
    node.shard
        .run_round(&mut vec![Command::Apply { update, reply }]);
    let later = node.shard.now() + Duration::from_secs(1);
    node.shard
        .retention
        .advance(&mut node.shard.replicas, later);
    node.shard.replicas.end_round();
    assert_eq!((node.run_jobs().await, node.log(0).log_start()), (1, at(2)));
}

#[test]
fn a_follower_records_old_records_at_once_and_leaves_new_ones_to_the_checkpoint() {
    let mut node = Node::new();
    let mut fetch = |isr: &[BrokerId], epoch, base, committed| {
        lead_with(&mut node.shard, partition(0), FIRST, epoch, isr);
        let mut reply = records(base, 0);
        if let FetchReply::Fetched(ReplicaFetched::Data { high_watermark, .. }) = &mut reply {
            *high_watermark = at(committed);
        }
        node.respond(0, reply);
        assert_eq!(node.log(0).log_end(), at(base + 1));
        let disk = Arc::new(node.vfs.copy());
        let store = SegmentLogStore::open("/data/logs", disk, SegmentLogConfig::default());
        store.unwrap().committed_offsets().unwrap()[&partition(0)].get()
    };
    assert_eq!(fetch(&[FIRST], 0, 0, 1), 1);
    // A restarted leader's high watermark reaches the second record only after the join.
    assert_eq!(fetch(&[FIRST], 0, 1, 1), 1);
    assert_eq!(fetch(&[FIRST, ME], 1, 2, 2), 2);
    assert_eq!(fetch(&[FIRST, ME], 1, 3, 3), 2);
    // The follower has left the ISR, and its metadata does not show that yet.
    assert_eq!(fetch(&[FIRST, ME], 1, 4, 9), 5);
}

#[test]
fn the_first_commit_after_a_truncation_reveals_a_copy_with_the_truncated_records() {
    let mut node = Node::following(1);
    let older = node.vfs.copy();
    lead_with(&mut node.shard, partition(0), FIRST, 1, &[FIRST, ME]);
    let (epoch, end) = (LeaderEpoch::new(0), at(2));
    node.respond(
        0,
        FetchReply::Fetched(ReplicaFetched::Diverging { epoch, end }),
    );
    // As in any member of the ISR, the high watermark is one fetch late.
    for base in 2..4 {
        node.respond(0, records(base, 1));
        assert_eq!(node.log(0).log_end(), at(base + 1));
    }
    let disk = node.vfs.copy();
    disk.restore_directory("/data/logs".as_ref(), &older);
    let store = SegmentLogStore::open("/data/logs", Arc::new(disk), SegmentLogConfig::default());
    assert_eq!(
        store.unwrap().committed_offsets().unwrap()[&partition(0)],
        Offset::MAX
    );
}

/// A store whose checkpoint is slow: it tells that it has begun, and lets the shard go first.
#[derive(Debug)]
struct SlowCheckpoint {
    logs: Arc<dyn LogStore>,
    has_begun: std::sync::mpsc::Sender<()>,
    shard_is_done: Mutex<std::sync::mpsc::Receiver<()>>,
}

impl LogStore for SlowCheckpoint {
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError> {
        self.logs.open(partition)
    }

    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError> {
        self.logs.acknowledge_cut(partition)
    }

    fn mark_running(&self) -> Result<(), LogError> {
        self.logs.mark_running()
    }

    fn mark_stopped(&self) -> Result<(), LogError> {
        self.logs.mark_stopped()
    }

    fn remove(&self, partition: PartitionId) -> Result<(), LogError> {
        self.logs.remove(partition)
    }

    fn list(&self) -> Result<Vec<PartitionId>, LogError> {
        self.logs.list()
    }

    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        self.logs.load_checkpoint()
    }

    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        self.has_begun.send(()).unwrap();
        // A correct shard waits for this save, so the time runs out.
        let shard_is_done = self.shard_is_done.lock().unwrap();
        let _timed_out = shard_is_done.recv_timeout(Duration::from_millis(200));
        self.logs.save_checkpoint(high_watermarks)
    }
}

#[test]
fn a_save_in_progress_does_not_commit_the_records_that_replace_committed_ones() {
    let mut node = Node::following(1);
    let logs = Arc::clone(&node.shard.replicas.context().logs);
    let checkpoints = Arc::clone(&node.shard.replicas.context().checkpoints);
    let (has_begun, begun) = std::sync::mpsc::channel();
    let (done, shard_is_done) = std::sync::mpsc::channel();
    let slow = SlowCheckpoint {
        logs: Arc::clone(&logs),
        has_begun,
        shard_is_done: Mutex::new(shard_is_done),
    };
    std::thread::scope(|scope| {
        scope.spawn(|| checkpoints.save(&slow));
        begun.recv().unwrap();
        let replicas = &mut node.shard.replicas;
        let rewound = replicas.drive(partition(0), |core, log, _, _, out| {
            assert_eq!(core.high_watermark(), at(2));
            core.rewind(at(1), log, out)
        });
        rewound.unwrap().unwrap();
        let replacement = batch("y").restamped(at(1), LeaderEpoch::new(0));
        node.log(0)
            .append_replicated_batches(&[replacement])
            .unwrap();
        done.send(()).unwrap();
    });
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(0), at(1))]);

    node.respond(0, records(2, 0));
    checkpoints.save(&*logs);
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(0), at(2))]);
}
