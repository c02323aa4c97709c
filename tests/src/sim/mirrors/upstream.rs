//! The source cluster: its applications, its faults, and the record of all that it has held.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{Rng, Unpoisoned};
use rivven_metadata::ClusterState;
use rivven_mirror::sim::MemorySource;
use rivven_mirror::{
    BatchBuilder, Group, GroupKind, Marker, Offset, Outcome, PartitionId, Producer, ProducerEpoch,
    ProducerId, RecordBatch, Topic, TopicId, TransactionNumber,
};

use crate::sim::clients::produce_fetch::{pause, pick};
use crate::sim::state::context::RunContext;

/// The group that reads [`Log::Input`], and writes [`Log::Output`].
pub(super) const JOB: &str = "job";
/// It writes every log, at the source and after the cut-over.
pub(super) const PRODUCER: Producer =
    Producer::new(ProducerId::new(2_000_000), ProducerEpoch::new(0));
const TOMBSTONE_MILLIS: u64 = 3_000;
const KEYS: u64 = 12;

/// A topic of the source. Each has one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Log {
    /// It starts above 2^32, and its old records are deleted.
    Input,
    /// It has transactions.
    Output,
    /// It is compacted.
    Table,
    /// It loses records in unclean elections.
    Unclean,
}

impl Log {
    pub(super) const ALL: [Self; 4] = [Self::Input, Self::Output, Self::Table, Self::Unclean];

    pub(super) const fn id(self) -> PartitionId {
        PartitionId::new(TopicId::from_bytes([1 + self as u8; 16]), 0)
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    /// The id of its mirror.
    pub(super) fn local(self, state: &ClusterState) -> Option<PartitionId> {
        let topic = state
            .topics()
            .find(|topic| topic.name.as_str() == self.name());
        Some(PartitionId::new(topic?.id, 0))
    }
}

/// A record that is not aborted.
#[derive(Debug, Clone)]
pub(super) struct Written {
    pub(super) key: String,
    pub(super) value: Option<String>,
    /// The log end from which `read_committed` returns it. It is `i64::MAX` in an open transaction.
    pub(super) visible_from: i64,
    at_millis: u64,
}

/// Records by their offsets, including those that were deleted or compacted away.
pub(super) type Records = BTreeMap<i64, Written>;

#[derive(Debug, Default)]
pub(super) struct LogHistory {
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) records: Records,
    /// The records before each unclean election.
    pub(super) former: Vec<Records>,
    sequence: i32,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    logs: [LogHistory; Log::ALL.len()],
    /// For each offset that the job has committed, the end of its output then.
    pub(super) commits: BTreeMap<i64, i64>,
    /// For the end of each commit marker in the job's output, the offset that it has committed.
    pub(super) transactions: BTreeMap<i64, i64>,
    /// The log whose clients the operator has stopped, to promote it alone.
    pub(super) moving: Option<Log>,
    /// The log whose broker answers no fetch.
    pub(super) silent: Option<Log>,
    /// Set by the operator, before a promotion.
    pub(super) are_clients_stopped: bool,
    /// When the open transaction ends.
    open_until: Option<u64>,
}

impl Ledger {
    pub(super) const fn of(&mut self, log: Log) -> &mut LogHistory {
        &mut self.logs[log as usize]
    }
}

#[derive(Debug)]
pub(super) struct Upstream {
    pub(super) source: MemorySource,
    ledger: Mutex<Ledger>,
}

impl Upstream {
    pub(super) fn new() -> Self {
        Self {
            source: MemorySource::new("upstream"),
            ledger: Mutex::default(),
        }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unpoisoned()
    }
}

/// Runs until the faults end.
pub(super) async fn run((ctx, upstream): (Arc<RunContext>, Arc<Upstream>)) {
    let mut rng = ctx.fork_rng();
    let step = |rng: &mut Rng, act: fn(&mut Step<'_>) -> Option<()>| {
        let (source, ledger) = (&upstream.source, &mut *upstream.ledger());
        if act(&mut Step {
            ctx: &ctx,
            source,
            ledger,
            rng,
        })
        .is_none()
        {
            ctx.violate("the simulated source works", "it has refused a step");
        }
    };
    step(&mut rng, |step| step.create_topics());
    while !ctx.is_calm() {
        step(&mut rng, |step| step.disturb().and_then(|()| step.work()));
        pause(&mut rng, 100).await;
    }
    step(&mut rng, |step| {
        step.heal().and_then(|()| step.end_transaction())
    });
}

struct Step<'a> {
    ctx: &'a RunContext,
    source: &'a MemorySource,
    ledger: &'a mut Ledger,
    rng: &'a mut Rng,
}

impl Step<'_> {
    fn create_topics(&mut self) -> Option<()> {
        for log in Log::ALL {
            let mut topic = Topic::new(log.id().topic, log.name().parse().ok()?, 1);
            if log == Log::Table {
                topic
                    .configs
                    .insert("cleanup.policy".into(), "compact".into());
                topic
                    .configs
                    .insert("delete.retention.ms".into(), TOMBSTONE_MILLIS.to_string());
            }
            self.source.put_topic(topic);
        }
        if self.rng.below(3) > 0 {
            self.source.offer_cuts();
        }
        self.delete_input(5 << 30)
    }

    fn heal(&mut self) -> Option<()> {
        self.source.fail(0, 0);
        self.ledger.silent = None;
        self.source
            .elect(pick(self.rng, &Log::ALL)?.id(), Offset::MAX)
            .ok()
    }

    fn disturb(&mut self) -> Option<()> {
        match self.rng.below(150) {
            0 => self
                .source
                .fail(*pick(self.rng, &[5, 20, 100])?, self.rng.next_u64()),
            1 => self.ledger.silent = pick(self.rng, &Log::ALL).copied(),
            2..=4 => self.heal()?,
            _ => return Some(()),
        }
        self.ctx.count("fault: Source");
        Some(())
    }

    fn work(&mut self) -> Option<()> {
        if self
            .ledger
            .open_until
            .is_some_and(|until| until <= self.ctx.millis())
        {
            self.end_transaction()?;
        }
        match self.rng.below(120) {
            _ if self.ledger.are_clients_stopped => Some(()),
            0 if self.ledger.moving.is_none() => self.lose_records(),
            1 | 2 => {
                let start = self.ledger.of(Log::Input).end - self.rng.below(30).cast_signed();
                self.delete_input(start)
            }
            3..=6 => self.compact(),
            _ => {
                let log = *pick(self.rng, &Log::ALL)?;
                if self.ledger.moving == Some(log) {
                    return Some(());
                }
                self.write(log)
            }
        }
    }

    fn append(&mut self, log: Log, batch: &RecordBatch) -> Option<i64> {
        self.ledger.of(log).end = self.source.produce(log.id(), batch).ok()?.get();
        Some(self.ledger.of(log).end)
    }

    fn write(&mut self, log: Log) -> Option<()> {
        let (now, at_millis) = (self.ctx.cluster().wall()?.0, self.ctx.millis());
        let mut batch = BatchBuilder::new(now).producer(
            PRODUCER.id,
            PRODUCER.epoch,
            self.ledger.of(log).sequence,
        );
        if log == Log::Output {
            batch = batch.transactional();
            let longest = *pick(self.rng, &[300, 300, 1_000, 8_000])?;
            self.ledger
                .open_until
                .get_or_insert_with(|| at_millis + self.rng.below(longest));
        }
        let (history, count) = (self.ledger.of(log), if log == Log::Input { 3 } else { 1 });
        for offset in history.end..history.end + count {
            let key = self.rng.below(KEYS).to_string();
            let value = (log != Log::Table || self.rng.below(3) > 0)
                .then(|| format!("{offset} at {at_millis}"));
            batch = batch.record(
                now,
                Some(key.as_bytes()),
                value.as_deref().map(str::as_bytes),
            );
            let visible_from = if log == Log::Output {
                i64::MAX
            } else {
                offset + 1
            };
            history.records.insert(
                offset,
                Written {
                    key,
                    value,
                    visible_from,
                    at_millis,
                },
            );
            history.sequence += 1;
        }
        self.append(log, &batch.build().ok()?).map(drop)
    }

    fn end_transaction(&mut self) -> Option<()> {
        if self.ledger.open_until.take().is_none() {
            return Some(());
        }
        let outcome = *pick(
            self.rng,
            &[Outcome::Commit, Outcome::Commit, Outcome::Abort],
        )?;
        let marker = Marker::new(PRODUCER, TransactionNumber::new(0), outcome)
            .to_batch(self.ctx.cluster().wall()?);
        let end = self.append(Log::Output, &marker.ok()?)?;
        self.ledger.of(Log::Output).records.retain(|_, record| {
            record.visible_from = record.visible_from.min(end);
            record.visible_from < end || outcome.is_commit()
        });
        if outcome.is_commit() {
            let read = self.ledger.of(Log::Input).end;
            self.ledger.commits.entry(read).or_insert(end);
            self.ledger.transactions.insert(end, read);
            let offsets = [(Log::Input.id(), Offset::new(read).ok()?)].into();
            self.source
                .put_group(Group::new(JOB, GroupKind::Consumer, offsets));
        }
        Some(())
    }

    fn delete_input(&mut self, start: i64) -> Option<()> {
        let history = self.ledger.of(Log::Input);
        (history.start, history.end) = (history.start.max(start), history.end.max(start));
        self.source
            .delete_records(Log::Input.id(), Offset::new(start).ok()?)
            .ok()
    }

    fn lose_records(&mut self) -> Option<()> {
        let history = self.ledger.of(Log::Unclean);
        history.former.push(history.records.clone());
        history.end = 0.max(history.end - self.rng.below(12).cast_signed());
        history.records.retain(|offset, _| *offset < history.end);
        self.ctx
            .log(format!("the source loses its records from {}", history.end));
        self.source
            .elect(Log::Unclean.id(), Offset::new(history.end).ok()?)
            .ok()
    }

    fn compact(&mut self) -> Option<()> {
        let records = &self.ledger.of(Log::Table).records;
        let latest: BTreeMap<_, _> = records
            .iter()
            .map(|(offset, record)| (&record.key, *offset))
            .collect();
        let keeps = |batch: &RecordBatch| {
            let offset = batch.header().base_offset;
            let Written {
                key,
                value,
                at_millis,
                ..
            } = &records[&offset];
            latest[key] == offset
                && (value.is_some() || self.ctx.millis() <= at_millis + TOMBSTONE_MILLIS + 1)
        };
        self.source.compact(Log::Table.id(), keeps).ok()
    }
}
