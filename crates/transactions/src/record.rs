//! What the coordinator stores about one transactional id.

use std::time::Duration;

use rivven_core_types::transaction::{
    LogPoint, Marker, Outcome, Producer, TransactionNumber, TransactionalId,
};
use rivven_core_types::{PartitionId, ProducerEpoch, UnixMillis, wire};
use rpds::RedBlackTreeSetSync;
use serde::{Deserialize, Serialize};

use crate::command::TransactionKey;

/// Estimated memory of a record, its entries in the indexes included, without the id's text.
const RECORD_BYTES: usize = 640;
/// Estimated memory of one enlisted partition, or of a group without its name.
pub(crate) const MEMBER_BYTES: usize = 96;

/// A set that is cloned, hashed and sized in constant time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<T>", into = "Vec<T>")]
pub(crate) struct Members<T: Member> {
    set: RedBlackTreeSetSync<T>,
    hash: u64,
    bytes: usize,
}

/// A partition or a group's name.
pub(crate) trait Member: Ord + Clone + Serialize {
    fn bytes(&self) -> usize;
}

impl Member for PartitionId {
    fn bytes(&self) -> usize {
        MEMBER_BYTES
    }
}

impl Member for (PartitionId, LogPoint) {
    fn bytes(&self) -> usize {
        MEMBER_BYTES
    }
}

impl Member for String {
    fn bytes(&self) -> usize {
        MEMBER_BYTES + self.len()
    }
}

impl<T: Member> Members<T> {
    pub(crate) fn insert(&mut self, member: T) {
        if !self.set.contains(&member) {
            self.hash = self.hash.wrapping_add(wire::hash(0, &member));
            self.bytes += member.bytes();
            self.set.insert_mut(member);
        }
    }

    pub(crate) fn contains(&self, member: &T) -> bool {
        self.set.contains(member)
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl<T: Member> Default for Members<T> {
    fn default() -> Self {
        Self {
            set: RedBlackTreeSetSync::new_sync(),
            hash: 0,
            bytes: 0,
        }
    }
}

impl<T: Member> From<Vec<T>> for Members<T> {
    fn from(list: Vec<T>) -> Self {
        let mut members = Self::default();
        list.into_iter().for_each(|member| members.insert(member));
        members
    }
}

impl<T: Member> From<Members<T>> for Vec<T> {
    fn from(members: Members<T>) -> Self {
        members.set.iter().cloned().collect()
    }
}

/// For each partition, a place before which a transaction has no record.
///
/// In protocol V1 one epoch spans many transactions, and only markers separate them. A log that has
/// lost an abort marker would give the aborted records to the next transaction. So the starts of the
/// transactions after an abort are recorded. Other transactions have none, which saves a Raft entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Starts(Option<Members<(PartitionId, LogPoint)>>);

impl Starts {
    pub(crate) fn recorded(is_recorded: bool) -> Self {
        Self(is_recorded.then(Members::default))
    }

    /// Whether a record at `point` can belong to the transaction.
    pub(crate) fn covers(&self, partition: PartitionId, point: LogPoint) -> bool {
        let earlier = (partition, LogPoint::MIN)..=(partition, point);
        (self.0.as_ref()).is_none_or(|starts| starts.set.range(earlier).next().is_some())
    }

    /// Lets the transaction have records from `point` on.
    pub(crate) fn extend_to(&mut self, partition: PartitionId, point: LogPoint) {
        if !self.covers(partition, point)
            && let Some(starts) = &mut self.0
        {
            starts.insert((partition, point));
        }
    }

    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, Members::bytes)
    }

    fn hash(&self) -> Option<u64> {
        self.0.as_ref().map(|starts| starts.hash)
    }
}

/// Places in the partitions' logs at which a transaction was still open. A leader asks for one when
/// its log would not show that no marker of the producer is missing.
pub(crate) type Anchors = Members<(PartitionId, LogPoint)>;

impl Anchors {
    /// Whether the transaction was still open at `point` or later.
    pub(crate) fn reach(&self, partition: PartitionId, point: LogPoint) -> bool {
        let mut later = self.set.range((partition, point)..);
        later.next().is_some_and(|(next, _)| *next == partition)
    }
}

/// A transaction that is not decided yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// When it began.
    pub started_at: UnixMillis,
    pub(crate) partitions: Members<PartitionId>,
    pub(crate) groups: Members<String>,
    #[serde(skip)]
    pub(crate) starts: Starts,
    #[serde(skip)]
    pub(crate) anchors: Anchors,
}

impl OpenTransaction {
    /// Its partitions, in order.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.partitions.set.iter().copied()
    }

    /// The groups whose offsets it may hold, in order.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.set.iter().map(String::as_str)
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.partitions.bytes() + self.groups.bytes()
    }
}

/// A transaction that is decided, and whose markers are not yet recorded as durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DecidedTransaction {
    /// When it began.
    pub started_at: UnixMillis,
    /// What each of its partitions gets.
    pub marker: Marker,
    /// The epoch of its records.
    pub(crate) epoch: ProducerEpoch,
    pub(crate) partitions: Members<PartitionId>,
    #[serde(skip)]
    pub(crate) starts: Starts,
    #[serde(skip)]
    pub(crate) anchors: Anchors,
}

impl DecidedTransaction {
    /// Its partitions, in order.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.partitions.set.iter().copied()
    }

    pub(crate) const fn key(&self) -> TransactionKey {
        (self.marker.producer.id, self.marker.number)
    }

    /// The producer of its records.
    pub(crate) const fn writer(&self) -> Producer {
        Producer::new(self.marker.producer.id, self.epoch)
    }
}

/// The state of one transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProducerRecord {
    /// The id.
    pub id: TransactionalId,
    /// The producer that may use it. No producer holds the highest epoch.
    pub producer: Producer,
    /// The producer id and epoch before the epoch last rose, if the same producer instance raised
    /// it. That producer may repeat the request whose response it has missed.
    pub(crate) previous: Option<Producer>,
    /// The number of the open transaction, or else of the last one.
    pub(crate) number: TransactionNumber,
    pub(crate) timeout_ms: u32,
    /// When it last changed.
    pub updated_at: UnixMillis,
    /// How this producer's last transaction ended, unless another is open.
    pub last_outcome: Option<Outcome>,
    /// The open transaction.
    pub open: Option<OpenTransaction>,
    /// The decided transactions, oldest first. There are at most two.
    pub decided: Vec<DecidedTransaction>,
    /// The last producer that has aborted a transaction and kept its epoch.
    #[serde(skip)]
    pub(crate) aborted_by: Option<Producer>,
}

impl ProducerRecord {
    /// How long a transaction may stay open.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.into())
    }

    /// Whether it has an open or a decided transaction.
    pub const fn is_active(&self) -> bool {
        self.open.is_some() || !self.decided.is_empty()
    }

    pub(crate) fn open_key(&self) -> Option<TransactionKey> {
        self.open.as_ref().map(|_| (self.producer.id, self.number))
    }

    pub(crate) fn bytes(&self) -> usize {
        let decided = self.decided.iter().map(|d| d.partitions.bytes());
        let open = self.open.as_ref().map_or(0, OpenTransaction::bytes);
        let starts = self.starts().map(Starts::bytes);
        let anchors = self.anchors().map(Anchors::bytes);
        let sets: usize = decided.chain(starts).chain(anchors).sum();
        RECORD_BYTES + self.id.as_str().len() + open + sets
    }

    /// The starts of the decided transactions, and then of the open one.
    pub(crate) fn starts(&self) -> impl Iterator<Item = &Starts> {
        let decided = self.decided.iter().map(|decided| &decided.starts);
        decided.chain(self.open.iter().map(|open| &open.starts))
    }

    pub(crate) fn starts_mut(&mut self) -> impl Iterator<Item = &mut Starts> {
        let decided = self.decided.iter_mut().map(|decided| &mut decided.starts);
        decided.chain(self.open.iter_mut().map(|open| &mut open.starts))
    }

    /// In the order of [`Self::starts`].
    pub(crate) fn anchors(&self) -> impl Iterator<Item = &Anchors> {
        let decided = self.decided.iter().map(|decided| &decided.anchors);
        decided.chain(self.open.iter().map(|open| &open.anchors))
    }

    pub(crate) fn anchors_mut(&mut self) -> impl Iterator<Item = &mut Anchors> {
        let decided = self.decided.iter_mut().map(|decided| &mut decided.anchors);
        decided.chain(self.open.iter_mut().map(|open| &mut open.anchors))
    }

    pub(crate) fn hash(&self) -> u64 {
        let open = self.open.as_ref();
        let open = open.map(|o| (o.started_at, o.partitions.hash, o.groups.hash));
        let decided = self.decided.iter();
        let decided: Vec<_> = decided
            .map(|d| (d.started_at, d.marker, d.epoch, d.partitions.hash))
            .collect();
        let identity = (&self.id, self.producer, self.previous, self.number);
        let rest = (self.timeout_ms, self.updated_at, self.last_outcome);
        // A record has starts only after an abort. Without one, its hash is that of earlier releases.
        let starts = self.aborted_by.map_or(0, |producer| {
            let starts: Vec<_> = self.starts().map(Starts::hash).collect();
            wire::hash(2, &(producer, starts))
        });
        // An empty set adds 0.
        let sum = self
            .anchors()
            .map(|it| it.hash)
            .fold(starts, u64::wrapping_add);
        wire::hash(1, &(identity, rest, open, decided)).wrapping_add(sum)
    }
}
