//! The transactions in progress, as a voter and the partitions' leaders see them.

use std::cmp::Reverse;
use std::time::Duration;

use rivven_core_types::{Arrange as _, Offset, PartitionId, UnixMillis};
use rivven_isr::ReplicationManager;
use rivven_transactions::{
    DecidedTransaction, Outcome, Producer, ProducerRecord, TransactionsState,
};
use serde::{Deserialize, Serialize};

use crate::node::ClusterCoordinator;

/// Maximum size of the transactions in one response, in bytes.
const MAX_BYTES: usize = 512 << 10;
/// Upper bounds of the encoded sizes of a transaction without its lists and id, and of a partition.
const TRANSACTION_BYTES: usize = 96;
const PARTITION_BYTES: usize = 24;
/// Maximum numbers of partitions and groups of one transaction.
const MAX_PARTITIONS: usize = 64;
const MAX_GROUPS: usize = 3;
/// Maximum length of a transactional id or a group id, in characters.
const MAX_NAME_CHARS: usize = 200;
/// Maximum number of held partitions in one response.
const MAX_HELD: usize = 2_000;
/// A leader reports a transaction once it has been open for this long.
const MIN_HELD: Duration = Duration::from_secs(1);

/// The transactions in progress. The lists are bounded, and keep the oldest.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionsReport {
    /// The open and the decided transactions that one voter knows, oldest first.
    pub transactions: Vec<TransactionReport>,
    /// Their number, including those left out.
    pub count: usize,
    /// The partitions whose leaders have had a transaction open for a second or more.
    pub held: Vec<HeldPartition>,
}

/// A transaction that is open, or whose markers are being written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionReport {
    /// The transactional id. A very long one is cut, and ends in `…`.
    pub id: String,
    /// The producer. Once the transaction is decided, the epoch is that of its markers.
    pub producer: Producer,
    /// `None` while it is open.
    pub outcome: Option<Outcome>,
    /// When it began.
    pub started_at: UnixMillis,
    /// How long it may stay open.
    pub timeout: Duration,
    /// Its first partitions.
    pub partitions: Vec<PartitionId>,
    /// The number of its partitions, including those left out.
    pub partition_count: usize,
    /// The first groups whose offsets it may hold.
    pub groups: Vec<String>,
}

/// A partition whose last stable offset waits for a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HeldPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The producer of its oldest open transaction.
    pub producer: Producer,
    /// How long the leader has seen that transaction open.
    pub open_for: Duration,
    /// The last stable offset.
    pub last_stable_offset: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
}

impl TransactionsReport {
    /// This node's part. Only the voter that `is_source` adds the coordinator's state.
    pub(super) fn of(node: &ClusterCoordinator, is_source: bool) -> Self {
        let mut report = Self::default();
        if is_source {
            (report.transactions, report.count) = oldest(&node.transactions().applied_state());
        }
        if let Some(replication) = node.replication() {
            report.held = held(&replication);
        }
        report
    }

    /// Adds the part of another node.
    pub(super) fn add(&mut self, part: Self) {
        self.transactions.extend(part.transactions);
        self.count = self.count.max(part.count);
        self.held.extend(part.held);
    }
}

fn held(replication: &ReplicationManager) -> Vec<HeldPartition> {
    let mut open = replication.open_transactions();
    open.retain(|open| open.is_leader && open.open_for >= MIN_HELD);
    open.arrange_by_key(|open| Reverse(open.open_for));
    let held = open.iter().take(MAX_HELD).map(|open| HeldPartition {
        partition: open.partition,
        producer: open.oldest,
        open_for: open.open_for,
        last_stable_offset: open.last_stable_offset,
        high_watermark: open.high_watermark,
    });
    held.collect()
}

/// The oldest transactions that fit into a response, and the number of all.
fn oldest(state: &TransactionsState) -> (Vec<TransactionReport>, usize) {
    let mut all = Vec::new();
    for record in state.active() {
        all.extend(
            record
                .decided
                .iter()
                .map(|d| (d.started_at, record, Some(d))),
        );
        all.extend(
            record
                .open
                .iter()
                .map(|open| (open.started_at, record, None)),
        );
    }
    all.arrange_by_key(|(started_at, ..)| *started_at);
    let reports = all
        .iter()
        .map(|(at, record, decided)| describe(*at, record, *decided));
    (fitting(reports), all.len())
}

fn fitting(reports: impl Iterator<Item = TransactionReport>) -> Vec<TransactionReport> {
    let fitting = reports.scan(MAX_BYTES, |room, report| {
        let names: usize = report
            .groups
            .iter()
            .chain([&report.id])
            .map(String::len)
            .sum();
        *room = room
            .checked_sub(TRANSACTION_BYTES + names + PARTITION_BYTES * report.partitions.len())?;
        Some(report)
    });
    fitting.collect()
}

/// Describes `decided`, or else the record's open transaction.
fn describe(
    started_at: UnixMillis,
    record: &ProducerRecord,
    decided: Option<&DecidedTransaction>,
) -> TransactionReport {
    let open = record.open.as_ref().filter(|_| decided.is_none());
    let partitions = || {
        let of_open = open.into_iter().flat_map(|open| open.partitions());
        of_open.chain(decided.into_iter().flat_map(|d| d.partitions()))
    };
    let groups = open.into_iter().flat_map(|open| open.groups());
    TransactionReport {
        id: shortened(record.id.as_str()),
        producer: decided.map_or(record.producer, |d| d.marker.producer),
        outcome: decided.map(|d| d.marker.outcome),
        started_at,
        timeout: record.timeout(),
        partitions: partitions().take(MAX_PARTITIONS).collect(),
        partition_count: partitions().count(),
        groups: groups.take(MAX_GROUPS).map(shortened).collect(),
    }
}

fn shortened(name: &str) -> String {
    match name.char_indices().nth(MAX_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{ProducerEpoch, ProducerId, TopicId};

    use super::*;
    use crate::reports::messages::Changes;

    #[test]
    fn the_largest_transactions_stay_within_the_bound_and_none_cost_no_byte() {
        let name = shortened(&"é".repeat(16_000));
        let large = TransactionReport {
            id: name.clone(),
            producer: Producer::new(ProducerId::new(i64::MAX), ProducerEpoch::new(i16::MAX)),
            outcome: Some(Outcome::Commit),
            started_at: UnixMillis(i64::MAX),
            timeout: Duration::MAX,
            partitions: vec![
                PartitionId::new(TopicId::from_bytes([9; 16]), 99_999);
                MAX_PARTITIONS
            ],
            partition_count: usize::MAX,
            groups: vec![name; MAX_GROUPS],
        };
        let (changes, mut report) = (Changes::default(), TransactionsReport::default());
        assert!(changes.encode_with(&report).unwrap().is_empty());
        report.transactions = fitting(std::iter::repeat(large));
        let body = changes.encode_with(&report).unwrap();
        assert!(report.transactions.len() > 100 && body.len() <= MAX_BYTES);
        assert_eq!(Changes::decode(&body).unwrap(), (changes, report));
    }
}
