//! Joins the coordinator's transactions with the partitions that they hold, and finds those that are
//! stuck.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_cluster::coordinator::reports::{
    GroupReport, HeldPartition, TransactionReport, TransactionsReport,
};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{Arrange as _, Gather as _, Offset, PartitionId};

use crate::lasting::Lasting;
use crate::model::{MAX_NUMBER, Transaction, TransactionPartition, TransactionState};
use crate::snapshot::Sources;
use crate::tables::sum;

/// An open transaction of this age counts as stuck, however long its timeout is. A stream processor
/// that commits once a minute can miss a checkpoint and stay below it.
const MAX_OPEN_MS: u64 = 180_000;
/// How long a transaction that only leaders report must be open before it counts as an orphan. By then
/// its leader should have aborted it. A younger one may simply have ended between two nodes' reports.
const ORPHAN_TIME: Duration = Duration::from_secs(10);
/// How long a transaction must seem stuck. This covers a change of leader or coordinator.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// Maximum number of partitions in a row.
const MAX_PARTITIONS: usize = 64;

/// Since when each transaction has seemed stuck, by its producer id, start and state.
#[derive(Debug, Default)]
pub(super) struct Suspects(Lasting<(i64, Option<u64>, TransactionState)>);

impl Suspects {
    /// Sets `is_stuck`. The coordinator's state in a view that `is_stale` may be old, so it counts
    /// only where a leader confirms it.
    pub(super) fn judge(&mut self, now: Duration, rows: &mut [Transaction], is_stale: bool) {
        let key = |row: &Transaction| (row.producer_id, row.started_ms, row.state);
        let seems_stuck = |row: &&Transaction| match row.state {
            _ if is_stale && row.held_offsets == 0 => false,
            TransactionState::Ongoing => {
                let blocks = row.held_offsets > 0 || !row.groups.is_empty();
                blocks && (row.age_ms >= MAX_OPEN_MS || row.is_overdue())
            }
            TransactionState::PrepareCommit
            | TransactionState::PrepareAbort
            | TransactionState::Unknown => true,
        };
        let stuck = self
            .0
            .update(now, SETTLING_TIME, rows.iter().filter(seems_stuck).map(key));
        for row in rows {
            row.is_stuck = stuck.binary_search(&key(row)).is_ok();
        }
    }
}

/// The transactions in progress, oldest first.
pub(super) fn rows(
    state: &ClusterState,
    report: &TransactionsReport,
    now_ms: u64,
) -> Vec<Transaction> {
    let mut by_producer: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // During a change of leader, two nodes may report one partition.
    let distinct: BTreeMap<_, _> = report.held.iter().map(|h| (h.partition, h)).gather();
    for held in distinct.into_values() {
        by_producer.entry(held.producer.id).or_default().push(held);
    }
    let mut rows = Vec::new();
    for known in &report.transactions {
        let is_cut = known.partitions.len() < known.partition_count;
        let of_producer = by_producer.entry(known.producer.id).or_default();
        let held =
            of_producer.extract_if(.., |h| is_cut || known.partitions.contains(&h.partition));
        rows.push(row(state, known, &held.collect::<Vec<_>>(), now_ms));
    }
    if report.transactions.len() == report.count {
        rows.extend(by_producer.values().filter_map(|held| orphan(state, held)));
    }
    rows.arrange_by_key(|row| std::cmp::Reverse(row.age_ms));
    rows
}

fn millis(time: Duration) -> u64 {
    sum([u64::try_from(time.as_millis()).unwrap_or(MAX_NUMBER)])
}

fn row(
    state: &ClusterState,
    known: &TransactionReport,
    held: &[&HeldPartition],
    now_ms: u64,
) -> Transaction {
    let started_ms = u64::try_from(known.started_at.0).unwrap_or(0);
    Transaction {
        transactional_id: Some(known.id.clone()),
        producer_id: known.producer.id.get(),
        producer_epoch: known.producer.epoch.get(),
        state: match known.outcome {
            None => TransactionState::Ongoing,
            Some(outcome) if outcome.is_commit() => TransactionState::PrepareCommit,
            Some(_) => TransactionState::PrepareAbort,
        },
        started_ms: Some(started_ms),
        age_ms: now_ms.saturating_sub(started_ms),
        timeout_ms: Some(millis(known.timeout)),
        partition_count: known.partition_count,
        groups: known.groups.clone(),
        ..holding(state, &known.partitions, held)
    }
}

fn orphan(state: &ClusterState, held: &[&HeldPartition]) -> Option<Transaction> {
    let oldest = held.iter().max_by_key(|held| held.open_for)?;
    (oldest.open_for >= ORPHAN_TIME).then(|| Transaction {
        producer_id: oldest.producer.id.get(),
        producer_epoch: oldest.producer.epoch.get(),
        age_ms: millis(oldest.open_for),
        partition_count: held.len(),
        ..holding(state, &[], held)
    })
}

/// The fields of a row that describe its partitions. Those of deleted topics are left out.
fn holding(state: &ClusterState, enlisted: &[PartitionId], held: &[&HeldPartition]) -> Transaction {
    let blocked: BTreeSet<_> = held.iter().map(|held| held.partition).gather();
    let all: BTreeSet<_> = enlisted.iter().chain(&blocked).gather();
    let named = all.into_iter().filter_map(|id| {
        let partition = state.partition(id)?;
        let is_down = partition.leader.is_none() || partition.is_under_min_isr();
        Some(TransactionPartition {
            topic: state.topic_by_id(&id.topic)?.name.to_string(),
            partition: id.index.get(),
            is_waiting: is_down || blocked.contains(id),
        })
    });
    let mut partitions: Vec<_> = named.collect();
    partitions.arrange_by(|a, b| (!a.is_waiting, &a.topic).cmp(&(!b.is_waiting, &b.topic)));
    let waiting_partitions = partitions.iter().filter(|p| p.is_waiting).count();
    partitions.truncate(MAX_PARTITIONS);
    Transaction {
        partitions,
        waiting_partitions,
        held_offsets: sum(held
            .iter()
            .map(|h| h.high_watermark.since(h.last_stable_offset))),
        ..Transaction::default()
    }
}

/// The last stable offsets that transactions hold back.
pub(super) struct StableOffsets(BTreeMap<PartitionId, u64>);

impl StableOffsets {
    pub(super) fn of(report: &TransactionsReport) -> Self {
        let held = report.held.iter();
        Self(
            held.map(|h| (h.partition, h.last_stable_offset.since(Offset::ZERO)))
                .gather(),
        )
    }

    /// A group's lag in the partitions in which it has read all that `read_committed` allows.
    pub(super) fn lag_behind(&self, sources: &Sources, group: &GroupReport) -> u64 {
        if self.0.is_empty() {
            return 0;
        }
        sum(group.offsets.iter().filter_map(|(id, committed)| {
            // A client may stop before the previous transaction's marker.
            let has_caught_up = self.0.get(id)?.checked_sub(*committed)? <= 1;
            let end = sources.logs.get(id)?.high_watermark.since(Offset::ZERO);
            has_caught_up.then(|| end.saturating_sub(*committed))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A producer whose transactions each stay in `state` for `period` seconds.
    #[derive(Clone, Copy)]
    struct Job {
        state: TransactionState,
        period: u64,
        timeout: u64,
        held_offsets: u64,
        is_stale: bool,
    }

    const HEALTHY: Job = Job {
        state: TransactionState::Ongoing,
        period: 60,
        timeout: 900,
        held_offsets: 7,
        is_stale: false,
    };
    const DEAD: Job = Job {
        period: u64::MAX,
        ..HEALTHY
    };

    /// The first second of ten minutes at which the job's transaction counts as stuck.
    fn stuck_at(job: Job) -> Option<u64> {
        let mut suspects = Suspects::default();
        (0..600).find(|second| {
            let age = second % job.period;
            let mut rows = [Transaction {
                state: job.state,
                started_ms: Some((second - age) * 1_000),
                age_ms: age * 1_000,
                timeout_ms: Some(job.timeout * 1_000),
                held_offsets: job.held_offsets,
                ..Transaction::default()
            }];
            suspects.judge(Duration::from_secs(*second), &mut rows, job.is_stale);
            rows[0].is_stuck
        })
    }

    #[test]
    fn a_job_that_commits_every_minute_is_never_stuck_and_a_dead_one_is() {
        assert_eq!(stuck_at(HEALTHY), None);
        assert_eq!(
            stuck_at(Job {
                period: 130,
                ..HEALTHY
            }),
            None
        );
        assert_eq!(stuck_at(DEAD), Some(185));
        assert_eq!(
            stuck_at(Job {
                timeout: 10,
                ..DEAD
            }),
            Some(16)
        );
        assert_eq!(
            stuck_at(Job {
                held_offsets: 0,
                ..DEAD
            }),
            None
        );
    }

    #[test]
    fn markers_are_stuck_only_if_the_same_transaction_keeps_waiting() {
        let decided = Job {
            state: TransactionState::PrepareCommit,
            held_offsets: 0,
            ..DEAD
        };
        assert_eq!(stuck_at(decided), Some(5));
        assert_eq!(
            stuck_at(Job {
                period: 1,
                ..decided
            }),
            None
        );
        let stale = Job {
            is_stale: true,
            ..decided
        };
        assert_eq!(stuck_at(stale), None);
        assert_eq!(
            stuck_at(Job {
                held_offsets: 1,
                ..stale
            }),
            Some(5)
        );
    }
}
