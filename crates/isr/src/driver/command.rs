//! The commands that a shard executes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rivven_core_types::transaction::{
    Enlistment, Inquiry, TransactionError, TransactionNumber, TransactionalId,
};
use rivven_core_types::{
    AlterPartitionProposal, BrokerId, CleaningJob, CleaningProgress, EpochEnd, LeaderEpoch,
    LogConfig, MonoTime, NodeEpoch, Offset, PartitionId, PartitionState, ProducerId, RecordBatch,
    ScrubOutcome, ScrubTicket, TimestampedOffset, TopicId,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use super::api::write_order::WriteTurn;
use super::api::{Fetched, LocalLog, Produced};
use super::fetch::protocol::{FetchEntry, Premise};
use super::fetch::session::{ReportedPosition, Session};
use crate::core::transactions::{OpenTransaction, WriteKind};
use crate::core::{
    Acks, ActiveProducer, AlterResult, ClusterView, FetchPartition, FetchPosition, FetchReply,
    LogHistory, MirrorLog, OffsetRequest, ReadOptions, ReadResult, ReplicaFetched,
};
use crate::error::ReplicationError;

pub(super) type Responder<T> = oneshot::Sender<Result<T, ReplicationError>>;

/// What one partition of a consumer's read returns.
pub(super) type ReadOutcome = Result<ReadResult, ReplicationError>;

/// Which of `count` shards owns a partition.
pub(super) fn shard_of(partition: PartitionId, count: usize) -> usize {
    // FNV-1a of the topic id, plus the index, so that a topic's partitions spread evenly.
    let hash = partition
        .topic
        .as_bytes()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
    let spread = hash.wrapping_add(u64::from(partition.index.get()));
    let count = u64::try_from(count.max(1)).unwrap_or(1);
    usize::try_from(spread % count).unwrap_or(0)
}

/// Maximum bytes of a log that the scrubber checks for corruption at a time. It pauses as long
/// after a smaller range, because there may be thousands of small logs.
pub(super) const SCRUB_RANGE_BYTES: usize = 4 << 20;

/// A finished flush.
#[derive(Debug)]
pub(super) struct FlushDone {
    pub(super) partition: PartitionId,
    pub(super) instance: u32,
    pub(super) end: Offset,
    pub(super) generation: u64,
    pub(super) result: std::io::Result<()>,
}

/// A range of a log to check for corruption.
#[derive(Debug)]
pub(super) struct ScrubJob {
    pub(super) partition: PartitionId,
    pub(super) instance: u32,
    pub(super) ticket: ScrubTicket,
}

/// The result of checking a range of a log for corruption.
#[derive(Debug)]
pub(super) struct ScrubDone {
    pub(super) partition: PartitionId,
    pub(super) instance: u32,
    pub(super) generation: u64,
    pub(super) outcome: ScrubOutcome,
}

/// A cleaning in progress.
#[derive(Debug)]
pub(super) struct CleaningWork {
    pub(super) partition: PartitionId,
    pub(super) instance: u32,
    pub(super) job: Box<dyn CleaningJob>,
}

/// Some of a shard's logs that are due for a cleaning.
#[derive(Debug)]
pub(super) struct DirtyLogs {
    /// The logs, each with its dirty ratio.
    pub(super) due: Vec<(f64, PartitionId)>,
    /// The last partition examined, if there may be more.
    pub(super) resume_after: Option<PartitionId>,
}

/// A request of the log cleaner.
#[derive(Debug)]
pub(super) enum CleaningCommand {
    FindDirty {
        after: Option<PartitionId>,
        reply: oneshot::Sender<DirtyLogs>,
    },
    Begin {
        partition: PartitionId,
        reply: oneshot::Sender<Option<CleaningWork>>,
    },
    Install {
        work: CleaningWork,
        reply: oneshot::Sender<(CleaningWork, CleaningProgress)>,
    },
}

/// One shard's part of a follower's fetch.
#[derive(Debug)]
pub(super) struct ReplicaRead {
    pub(super) broker: BrokerId,
    pub(super) node_epoch: NodeEpoch,
    pub(super) entries: Vec<ReportedPosition>,
    pub(super) max_bytes: usize,
    pub(super) partition_max_bytes: usize,
    /// The session to notify when one of the logs grows; `None` for a fetch without a session.
    pub(super) session: Option<Arc<Session>>,
    pub(super) reply: oneshot::Sender<Vec<ReplicaResponse>>,
}

/// A shard's response to one entry of a follower's fetch.
#[derive(Debug)]
pub(super) struct ReplicaResponse {
    /// The follower's state that `records` continue.
    pub(super) begins_at: Premise,
    pub(super) entry: FetchEntry,
    /// The result, with its record bytes moved to `records`.
    pub(super) result: Result<ReplicaFetched, ReplicationError>,
    /// Whole batches, split into non-empty chunks.
    pub(super) records: Vec<Bytes>,
}

impl ReplicaResponse {
    pub(super) fn record_bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }
}

/// The position that a leader's response answers.
#[derive(Debug, Clone, Copy)]
pub(super) enum Asked {
    /// The one that the follower has last sent in the fetch session.
    InSession,
    /// That of a progress report.
    Reported(FetchPosition),
    /// The one that the response to a pipelined poll states.
    Pipelined(Premise),
}

/// What a write asks for beyond [`super::api::Produce`].
#[derive(Debug, Default)]
pub(crate) struct WriteOptions {
    /// Whether a producer that the partition does not know may start at any sequence number.
    pub(crate) may_resume: bool,
    /// Whether a producer that the partition does not know must start at sequence number 0, even if
    /// its batches may have been deleted.
    pub(crate) starts_at_zero: bool,
    /// Receives the `LogAppendTime` of the original batch if this one is a duplicate.
    pub(crate) original_time: Option<Arc<OnceLock<i64>>>,
    pub(crate) turn: Option<WriteTurn>,
    /// Whether the disk was full when the write arrived, so that only the retry of a committed batch succeeds.
    pub(crate) is_disk_full: bool,
    /// Set for a transactional batch or a marker.
    pub(crate) transaction: Option<Box<TransactionalWrite>>,
}

impl WriteOptions {
    pub(crate) fn kind(&self) -> WriteKind {
        match &self.transaction {
            Some(transaction) => transaction.kind,
            None if self.may_resume => WriteKind::Resuming,
            None if self.starts_at_zero => WriteKind::FromZero,
            None => WriteKind::Plain,
        }
    }
}

#[derive(Debug)]
pub(crate) struct TransactionalWrite {
    pub(crate) kind: WriteKind,
    /// The producer's transactional id, or `None` for a marker.
    pub(crate) id: Option<TransactionalId>,
}

/// A marker to append.
#[derive(Debug)]
pub(super) struct MarkerWrite {
    pub(super) partition: PartitionId,
    pub(super) batch: RecordBatch,
    pub(super) kind: WriteKind,
    pub(super) deadline: MonoTime,
    pub(super) reply: Responder<Produced>,
}

/// A request that concerns transactions.
#[derive(Debug)]
pub(super) enum TransactionCommand {
    Markers(Vec<MarkerWrite>),
    /// The result of a [`Question::Enlist`] or a [`Question::Continue`].
    Enlisted {
        partition: PartitionId,
        producer: ProducerId,
        result: Result<TransactionNumber, TransactionError>,
    },
    /// Asks the leader for a producer's open transaction.
    Find {
        partition: PartitionId,
        producer: ProducerId,
        reply: Responder<Option<OpenTransaction>>,
    },
    /// Adds what the log knows about the start of a transaction to a question about it.
    Locate {
        inquiry: Inquiry,
        transaction: OpenTransaction,
        reply: Responder<Inquiry>,
    },
    /// The coordinator has reported the number of an open transaction.
    Numbered {
        partition: PartitionId,
        transaction: OpenTransaction,
        number: TransactionNumber,
    },
}

/// A shard's question to the transaction coordinator.
#[derive(Debug)]
pub(super) enum Question {
    /// May the producer open a transaction in the partition?
    Enlist {
        enlistment: Enlistment,
        needs_anchor: bool,
    },
    /// May the producer's next batch join this transaction, whose number is not known?
    Continue(PartitionId, OpenTransaction),
    /// What has become of this transaction? The permit bounds the questions in flight.
    Resolve(PartitionId, OpenTransaction, OwnedSemaphorePermit),
}

/// One shard's part of a consumer's fetch.
#[derive(Debug)]
pub(super) struct ConsumerFetch {
    /// Each partition to read, with its index in the request.
    pub(super) partitions: Vec<(usize, FetchPartition)>,
    pub(super) max_bytes: usize,
    /// Whether the first batch may exceed the byte limits, because the response is empty so far.
    pub(super) may_exceed: bool,
    /// Whether to look up a batch's size before reading it, because it may well exceed the limit.
    pub(super) checks_size: bool,
    /// Whether a read-ahead thread has already loaded this fetch's records into the page cache.
    pub(super) is_read_ahead: bool,
    pub(super) options: ReadOptions,
    /// Woken when one of the high watermarks moves.
    pub(super) wake: Arc<Notify>,
    /// Bounds the reads in the shard.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
    pub(super) reply: oneshot::Sender<Vec<(usize, ReadOutcome)>>,
}

/// The fetch positions of the replicas that follow one leader.
#[derive(Debug, Default)]
pub(super) struct Positions {
    pub(super) entries: Vec<FetchEntry>,
    /// When the first backoff after a rejected fetch ends.
    pub(super) retry_at: Option<MonoTime>,
    /// When the follower's replication quota, or its disk, next allows waiting partitions to fetch.
    pub(super) throttled_until: Option<MonoTime>,
    /// Whether more positions changed than fit into one fetch.
    pub(super) has_more: bool,
    /// The entries whose leader can acknowledge nothing before this node's next sync.
    pub(super) syncing: Vec<PartitionId>,
    /// Whether an entry is of a topic whose writes wait for no sync.
    pub(super) has_replicated: bool,
}

impl Positions {
    /// Adds the positions of other partitions.
    pub(super) fn extend(&mut self, more: Self) {
        self.entries.extend(more.entries);
        self.syncing.extend(more.syncing);
        self.has_more |= more.has_more;
        self.has_replicated |= more.has_replicated;
        self.retry_at = earlier(self.retry_at, more.retry_at);
        self.throttled_until = earlier(self.throttled_until, more.throttled_until);
    }

    /// Adds later positions, which replace those of the same partitions.
    pub(super) fn update(&mut self, later: Self) {
        let replaced =
            rustc_hash::FxHashSet::from_iter(later.entries.iter().map(|entry| entry.partition));
        self.entries
            .retain(|entry| !replaced.contains(&entry.partition));
        self.syncing
            .retain(|partition| !replaced.contains(partition));
        self.extend(later);
    }
}

/// The earlier of two times, if there is one.
pub(super) fn earlier(a: Option<MonoTime>, b: Option<MonoTime>) -> Option<MonoTime> {
    a.into_iter().chain(b).min()
}

/// Which partitions' fetch positions a follower's request includes.
#[derive(Debug, Clone)]
pub(super) enum Wanted {
    /// All positions, because the fetch session is new.
    All,
    /// The positions not yet sent in this fetch session, plus those of the listed partitions, which
    /// were in a fetch that the follower stopped waiting for.
    Session(Vec<PartitionId>),
    /// The positions that changed since they were last sent, in a fetch or in a progress report (a
    /// fetch that requests no records).
    Changed,
}

/// One shard's part of a metadata change.
#[derive(Debug)]
pub(super) struct ShardUpdate {
    pub(super) view: Arc<ClusterView>,
    pub(super) changed: Vec<Arc<PartitionState>>,
    pub(super) log_configs: Arc<BTreeMap<TopicId, LogConfig>>,
}

/// The effect of a metadata change on one shard.
#[derive(Debug, Default)]
pub(super) struct ShardUpdated {
    /// The leaders that this shard's replicas follow.
    pub(super) followed: BTreeSet<BrokerId>,
    /// The leaders whose fetch loops must restart their poll, because a partition followed from
    /// them was added, removed or changed.
    pub(super) touched: BTreeSet<BrokerId>,
}

/// A request to a shard.
#[derive(Debug)]
pub(super) enum Command {
    Produce {
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        deadline: MonoTime,
        options: WriteOptions,
        reply: Responder<Produced>,
    },
    /// `waiter` is dropped when the partition's earlier writes have been appended or refused.
    AwaitAppend {
        partition: PartitionId,
        waiter: oneshot::Sender<()>,
    },
    Read(ConsumerFetch),
    ListOffset {
        partition: PartitionId,
        request: OffsetRequest,
        reply: Responder<Option<TimestampedOffset>>,
    },
    EpochEnd {
        partition: PartitionId,
        asked: LeaderEpoch,
        epoch: Option<LeaderEpoch>,
        reply: Responder<Option<EpochEnd>>,
    },
    DeleteRecords {
        partition: PartitionId,
        before: Option<Offset>,
        deadline: MonoTime,
        reply: Responder<Produced>,
    },
    /// Requests the next log range to check for corruption, if there is one.
    NextScrub {
        reply: oneshot::Sender<Option<ScrubJob>>,
    },
    Scrubbed(ScrubDone),
    Cleaning(CleaningCommand),
    Mirror(MirrorCommand),
    Export(Box<Export>),
    CheckRetention(PartitionId),
    Transaction(TransactionCommand),
    Producers {
        partition: PartitionId,
        reply: Responder<Vec<ActiveProducer>>,
    },
    ReplicaRead(ReplicaRead),
    /// A follower's fetch as a direct call instead of an RPC.
    LocalFetch {
        partition: PartitionId,
        broker: BrokerId,
        offset: Offset,
        reply: Responder<Fetched>,
    },
    /// A follower's request to be a replica of a partition that this node leads without a
    /// controller.
    AdmitFollower {
        partition: PartitionId,
        follower: BrokerId,
        last_epoch: Option<LeaderEpoch>,
        high_watermark: Offset,
        reply: Responder<PartitionState>,
    },
    Apply {
        update: ShardUpdate,
        reply: oneshot::Sender<ShardUpdated>,
    },
    /// Removes deleted partitions. The response names the leaders that they followed.
    Remove {
        partitions: Vec<PartitionId>,
        reply: oneshot::Sender<BTreeSet<BrokerId>>,
    },
    /// The highest producer id below `below` that the open replicas know.
    HighestProducer {
        below: ProducerId,
        reply: oneshot::Sender<Option<ProducerId>>,
    },
    /// The histories of these partitions' logs, except those that are offline.
    Histories {
        partitions: Vec<PartitionId>,
        reply: oneshot::Sender<Vec<(PartitionId, LogHistory)>>,
    },
    OpenLogs {
        reply: Responder<Vec<LocalLog>>,
    },
    Positions {
        leader: BrokerId,
        wanted: Wanted,
        /// Maximum positions to return. The rest go into the next fetch.
        limit: usize,
        reply: oneshot::Sender<Positions>,
    },
    Fetched {
        /// The leader that responded.
        leader: BrokerId,
        /// Each partition's response.
        replies: Vec<(PartitionId, Asked, FetchReply)>,
    },
    AlterResults(Vec<(AlterPartitionProposal, Option<AlterResult>)>),
    Flushed(Vec<FlushDone>),
    /// The job of the trim with this number has ended.
    Trimmed {
        partition: PartitionId,
        number: u64,
    },
    Tick,
    Shutdown {
        reply: oneshot::Sender<()>,
    },
}

/// Batches of a mirror's source.
#[derive(Debug)]
pub(super) struct MirrorWrite {
    pub(super) partition: PartitionId,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) batches: Vec<RecordBatch>,
    pub(super) reply: Responder<Produced>,
}

/// A request of a mirror's copier.
#[derive(Debug)]
pub(super) enum MirrorCommand {
    Append {
        writes: Vec<MirrorWrite>,
        deadline: MonoTime,
    },
    Trim {
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        start: Offset,
        deadline: MonoTime,
        reply: Responder<Produced>,
    },
    Describe {
        partition: PartitionId,
        reply: Responder<MirrorLog>,
    },
    /// Does one step of a truncation, and replies whether it was the last.
    Rewind {
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        reply: Responder<bool>,
    },
}

/// A read for a copy in a bucket.
#[derive(Debug)]
pub(super) struct Export {
    pub(super) partition: PartitionId,
    pub(super) request: crate::ExportRequest,
    /// Whether another thread has already loaded its records into the page cache.
    pub(super) is_read_ahead: bool,
    pub(super) reply: Responder<crate::Exported>,
}
