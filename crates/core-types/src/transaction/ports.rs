//! The interfaces between the transaction coordinator and the other parts of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::TransactionError;
use super::ids::{Producer, TransactionNumber, TransactionalId};
use super::marker::{Marker, Outcome};
use crate::cluster::epochs::{LeaderEpoch, Offset};
use crate::cluster::ids::{PartitionId, ProducerId};
use crate::environment::clock::UnixMillis;
use crate::environment::executor::BoxFuture;

/// The version of the transaction protocol that a request follows (KIP-890).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Protocol {
    /// The producer adds each partition and group before it writes. One epoch spans many
    /// transactions.
    V1,
    /// A write adds its partition or group. Every transaction has its own epoch.
    V2,
}

/// Carries the coordinator's decisions to the partitions.
pub trait MarkerWriter: Send + Sync + 'static {
    /// Writes `marker` to the partitions, and returns those for which it is not known to be
    /// durable. A partition that no longer exists needs no marker, and is not returned.
    ///
    /// The future must end within seconds. The coordinator repeats the call for the returned
    /// partitions, and a new coordinator may repeat it for all. A partition must therefore ignore a
    /// marker that is not newer than its last one.
    fn write(
        &self,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'static, Vec<PartitionId>>;
}

/// A place in a partition's history. A place that was written later is greater, even if a lost tail
/// has given it a lower offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPoint {
    epoch: LeaderEpoch,
    offset: Offset,
}

impl LogPoint {
    /// The place before all others.
    pub const MIN: Self = Self::new(LeaderEpoch::new(i32::MIN), Offset::ZERO);

    /// The place of the record that the leader of `epoch` writes at `offset`.
    pub const fn new(epoch: LeaderEpoch, offset: Offset) -> Self {
        Self { epoch, offset }
    }
}

/// A leader's request to let a producer write to partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Enlistment {
    /// The id that the producer has named.
    pub id: TransactionalId,
    /// The producer of the batches.
    pub producer: Producer,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
    /// [`Protocol::V2`] adds the partitions to the transaction. [`Protocol::V1`] verifies that the
    /// producer has added them.
    pub protocol: Protocol,
    /// Where the partitions' logs ended when their leader asked, as far as known. It is not
    /// serialized.
    #[serde(skip)]
    pub log_ends: BTreeMap<PartitionId, LogPoint>,
}

impl Enlistment {
    /// Creates a request.
    pub const fn new(
        id: TransactionalId,
        producer: Producer,
        partitions: Vec<PartitionId>,
        protocol: Protocol,
    ) -> Self {
        Self {
            id,
            producer,
            partitions,
            protocol,
            log_ends: BTreeMap::new(),
        }
    }
}

/// A leader's question about a transaction that is open in its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inquiry {
    /// The producer, with the epoch of the transaction's records.
    pub producer: Producer,
    /// The partition.
    pub partition: PartitionId,
    /// Whether to abort the producer's transaction, in all its partitions, and fence the producer.
    /// A transaction that is already decided keeps its outcome.
    pub abort: bool,
    /// The transaction's first record, if known. It tells a transaction whose marker the log has
    /// lost from a later one of the same epoch. It is not serialized.
    #[serde(skip)]
    pub first_record: Option<LogPoint>,
    /// Where the leader's log ends. If the transaction is open, the coordinator may keep that place
    /// as an *anchor*: the transaction's marker cannot lie before it. It is not serialized.
    #[serde(skip)]
    pub log_end: Option<LogPoint>,
    /// Set if the leader may have forgotten a marker of the producer before this place. A restored
    /// coordinator may still have to write that marker. It must not report it for this transaction,
    /// unless it has an anchor at this place or later. It is not serialized.
    #[serde(skip)]
    pub whole_from: Option<LogPoint>,
}

impl Inquiry {
    /// A question that changes nothing.
    pub const fn new(producer: Producer, partition: PartitionId) -> Self {
        Self {
            producer,
            partition,
            abort: false,
            first_record: None,
            log_end: None,
            whole_from: None,
        }
    }

    /// Sets [`Inquiry::abort`].
    #[must_use]
    pub const fn aborting(mut self) -> Self {
        self.abort = true;
        self
    }
}

/// What the coordinator knows of a transaction that is open in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Resolution {
    /// It is open.
    Open {
        /// Its number.
        number: TransactionNumber,
        /// Its timeout.
        timeout: Duration,
    },
    /// It is decided, and this marker ends it.
    Decided(Marker),
    /// No marker is due. Either the marker was written after the leader asked, or the transaction
    /// is an orphan. It is an orphan if it is still open in the log, in the same leader epoch.
    Unknown,
}

/// What a partition's leader asks the transaction coordinator. Every future ends within seconds.
pub trait TransactionAuthority: Send + Sync + 'static {
    /// Returns the number of the producer's open transaction, once that includes the partitions and
    /// they have the markers of all earlier ones.
    ///
    /// The transaction may end at any time after that. The leader must therefore refuse the batch
    /// if its log has a marker whose epoch and number are not below the batch's.
    fn enlist(
        &self,
        enlistment: Enlistment,
    ) -> BoxFuture<'static, Result<TransactionNumber, TransactionError>>;

    /// Answers an inquiry from a state that includes everything committed before the call.
    fn resolve(&self, inquiry: Inquiry)
    -> BoxFuture<'static, Result<Resolution, TransactionError>>;
}

/// Replicated state that takes part in transactions, such as the offsets of consumer groups.
///
/// It shares a Raft log with the transactions, and is called while their entries are applied. Both
/// methods must be deterministic, and must not panic.
pub trait Participant {
    /// Stages `data` under `key` for the producer's open transaction, or refuses it. The result
    /// says which, and reaches the caller unchanged.
    fn stage(&mut self, producer: ProducerId, key: &str, data: &[u8], now: UnixMillis) -> Bytes;

    /// Publishes or discards what the producer has staged under `key`, which may be nothing. It
    /// cannot fail.
    fn resolve(&mut self, producer: ProducerId, key: &str, outcome: Outcome, now: UnixMillis);
}

/// No participant: transactions cover only partitions.
impl Participant for () {
    fn stage(&mut self, _: ProducerId, _: &str, _: &[u8], _: UnixMillis) -> Bytes {
        Bytes::new()
    }

    fn resolve(&mut self, _: ProducerId, _: &str, _: Outcome, _: UnixMillis) {}
}
