//! A test that checks an implementation of [`SimpleLogStore`] and [`SimpleLog`].
//!
//! Call [`check`] from a `#[test]`. It needs no async runtime and writes about 1 MiB.
//!
//! | Rule | Requirement |
//! |:--|:--|
//! | `new-log-is-empty` | A new log has no batches and no state value. |
//! | `read-after-append` | Appended batches are readable at once, byte for byte. |
//! | `read-from-offset` | A read starts with the first batch that has a record at or after `from`. |
//! | `read-size` | A read returns at least one batch, and stops once it has `max_bytes`. |
//! | `sync-is-durable` | Synced batches survive reopening, and appends continue after them. |
//! | `truncate` | Truncation removes exactly the batches at or after its offset. |
//! | `truncate-is-durable` | Truncated batches do not return after reopening. |
//! | `start-anywhere` | The first batch of an empty log may have any offset. |
//! | `state` | The last saved state value is returned, whatever happens to the batches. |
//! | `state-is-durable` | The state value survives reopening. |
//! | `discard` | `discard_before` keeps every batch that ends after its offset. |
//! | `partitions-are-separate` | Each partition has its own batches and state value. |
//! | `list` | The store lists exactly the stored partitions, also after reopening. |
//! | `remove` | Removal deletes the batches and the state value of one partition, durably. |

use std::io;

use rivven_core_types::{BatchBuilder, LeaderEpoch, Offset, PartitionId, RecordBatch, TopicId};

use super::{SimpleLog, SimpleLogStore};

const TOPIC: TopicId = TopicId::from_bytes([0xc0; 16]);
const FIRST: PartitionId = PartitionId::new(TOPIC, 0);
const OTHERS: [PartitionId; 2] = [
    PartitionId::new(TOPIC, 10),
    PartitionId::new(TopicId::from_bytes([0xc1; 16]), 0),
];

/// A rule that the implementation broke.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the log breaks the rule `{rule}`: {detail}")]
#[non_exhaustive]
pub struct Violation {
    /// The rule's name, as in the [table](self).
    pub rule: &'static str,
    /// What was expected and what was found.
    pub detail: String,
}

/// Checks every rule.
///
/// `open_store` must open the same storage each time, and that storage must be empty at first. The
/// test restarts by dropping the store and its logs and calling `open_store` again. A restart
/// cannot reveal a missing `fsync`; [`check_with_power_loss`] can.
///
/// # Errors
/// The first broken rule. An I/O error counts against the rule that was being checked.
pub fn check<S: SimpleLogStore>(
    open_store: impl FnMut() -> io::Result<S>,
) -> Result<(), Violation> {
    check_with_power_loss(open_store, || {})
}

/// Like [`check`], but calls `lose_power` during each restart, while the store is closed.
/// `lose_power` should discard everything that has not reached stable storage.
///
/// # Errors
/// The first broken rule.
pub fn check_with_power_loss<S: SimpleLogStore>(
    mut open_store: impl FnMut() -> io::Result<S>,
    mut lose_power: impl FnMut(),
) -> Result<(), Violation> {
    let mut suite = Suite {
        open_store: &mut open_store,
        lose_power: &mut lose_power,
        rule: "new-log-is-empty",
        expected: Vec::new(),
        state: None,
    };
    suite.run().map_err(|error| Violation {
        rule: suite.rule,
        detail: error.to_string(),
    })
}

/// The log under test and its store. The log is declared first so that it is dropped first.
struct Open<S: SimpleLogStore> {
    log: S::Log,
    store: S,
}

struct Suite<'a, S> {
    open_store: &'a mut dyn FnMut() -> io::Result<S>,
    lose_power: &'a mut dyn FnMut(),
    /// The rule being checked.
    rule: &'static str,
    /// The batches and the state value that the log should have.
    expected: Vec<RecordBatch>,
    state: Option<Vec<u8>>,
}

impl<S: SimpleLogStore> Suite<'_, S> {
    fn run(&mut self) -> io::Result<()> {
        let mut open = self.open()?;
        self.compare(&mut open.log)?;
        self.compare_state(&mut open.log)?;
        self.reads(&mut open.log)?;
        let open = self.syncs(open)?;
        let open = self.states(open)?;
        let open = self.truncations(open)?;
        self.partitions(open)
    }

    fn open(&mut self) -> io::Result<Open<S>> {
        let store = (self.open_store)()?;
        let log = store.open(FIRST)?;
        Ok(Open { log, store })
    }

    fn restart(&mut self, open: Open<S>) -> io::Result<Open<S>> {
        drop(open);
        (self.lose_power)();
        self.open()
    }

    /// Appends a batch of three records after the last batch, or at `first` if the log is empty.
    fn append(&mut self, log: &mut S::Log, first: i64, epoch: i32, size: usize) -> io::Result<()> {
        let base = self.expected.last().map_or(first, end_of);
        let batch = batch(base, epoch, size)?;
        log.append_replicated_batch(&batch)?;
        self.expected.push(batch);
        Ok(())
    }

    fn truncate(&mut self, log: &mut S::Log, from: i64) -> io::Result<()> {
        self.expected.retain(|b| b.header().base_offset < from);
        log.truncate(offset(from)?)
    }

    fn compare(&self, log: &mut S::Log) -> io::Result<()> {
        compare(log, 0, &self.expected)
    }

    fn compare_state(&self, log: &mut S::Log) -> io::Result<()> {
        let (found, expected) = (log.load_state()?, &self.state);
        require(found == *expected, || {
            format!("expected the state value {expected:?}, found {found:?}")
        })
    }

    fn reads(&mut self, log: &mut S::Log) -> io::Result<()> {
        self.rule = "read-after-append";
        for (epoch, size) in [(0, 1), (0, 900), (2, 0), (2, 300_000), (5, 40)] {
            self.append(log, 0, epoch, size)?;
            self.compare(log)?;
        }
        self.rule = "read-from-offset";
        for from in 0..=16 {
            compare(log, from, &self.expected)?;
        }
        self.rule = "read-size";
        for max_bytes in [1, 200, 5_000] {
            let found = log.read(Offset::ZERO, max_bytes)?;
            let before_last = found.iter().rev().skip(1).map(|b| b.bytes().len());
            let is_within = before_last.sum::<usize>() <= max_bytes;
            require(!found.is_empty() && is_within, || {
                format!("a read of {max_bytes} bytes returned {}", describe(&found))
            })?;
        }
        Ok(())
    }

    fn syncs(&mut self, mut open: Open<S>) -> io::Result<Open<S>> {
        self.rule = "sync-is-durable";
        for epoch in [5, 6] {
            self.append(&mut open.log, 0, epoch, 70)?;
            open.log.sync()?;
            open = self.restart(open)?;
            self.compare(&mut open.log)?;
        }
        Ok(open)
    }

    fn states(&mut self, mut open: Open<S>) -> io::Result<Open<S>> {
        // The second value is shorter, which reveals an overwrite in place.
        for state in [vec![0xff; 99], vec![0, b'\n', 0xfe, 0]] {
            self.rule = "state";
            open.log.save_state(&state)?;
            self.state = Some(state);
            self.compare_state(&mut open.log)?;
            self.compare(&mut open.log)?;
            self.rule = "state-is-durable";
            open = self.restart(open)?;
            self.compare_state(&mut open.log)?;
        }
        Ok(open)
    }

    fn truncations(&mut self, mut open: Open<S>) -> io::Result<Open<S>> {
        for from in [100, 21, 18, 9] {
            self.rule = "truncate";
            self.truncate(&mut open.log, from)?;
            self.compare(&mut open.log)?;
            self.rule = "truncate-is-durable";
            open = self.restart(open)?;
            self.compare(&mut open.log)?;
        }
        // Other batches replace a synced one and an unsynced one at the same offsets.
        self.rule = "truncate";
        self.append(&mut open.log, 0, 7, 500)?;
        self.truncate(&mut open.log, 6)?;
        self.append(&mut open.log, 0, 8, 11)?;
        self.append(&mut open.log, 0, 8, 12)?;
        self.compare(&mut open.log)?;
        self.rule = "truncate-is-durable";
        open.log.sync()?;
        open = self.restart(open)?;
        self.compare(&mut open.log)?;

        // The first offset does not fit into 32 bits, and the second is lower than the first.
        for first in [1 << 40, 1_000] {
            self.rule = "truncate";
            self.truncate(&mut open.log, 0)?;
            self.compare(&mut open.log)?;
            self.rule = "start-anywhere";
            for size in [5, 6, 7] {
                self.append(&mut open.log, first, 9, size)?;
            }
            compare(&mut open.log, first + 4, &self.expected)?;
            open.log.sync()?;
            open = self.restart(open)?;
            self.compare(&mut open.log)?;
        }
        self.rule = "state";
        self.compare_state(&mut open.log)?;

        self.rule = "discard";
        for before in [1_004, 1_009] {
            open.log.discard_before(offset(before)?)?;
            compare(&mut open.log, before, &self.expected)?;
            open = self.restart(open)?;
            compare(&mut open.log, before, &self.expected)?;
        }
        self.append(&mut open.log, 0, 9, 8)?;
        open.log.sync()?;
        compare(&mut open.log, 1_009, &self.expected)?;
        self.compare_state(&mut open.log)?;
        Ok(open)
    }

    fn partitions(&mut self, mut open: Open<S>) -> io::Result<()> {
        self.rule = "partitions-are-separate";
        let stored = [batch(0, 1, 20)?];
        for partition in OTHERS {
            let mut other = open.store.open(partition)?;
            require_empty(&mut other)?;
            other.append_replicated_batch(&stored[0])?;
            other.sync()?;
            other.save_state(b"other")?;
        }
        open = self.restart(open)?;
        compare(&mut open.log, 1_009, &self.expected)?;
        self.compare_state(&mut open.log)?;

        self.rule = "list";
        let [removed, kept] = OTHERS;
        require_list(&open.store, &[FIRST, removed, kept])?;

        self.rule = "remove";
        open.store.remove(removed)?;
        open.store.remove(removed)?;
        open = self.restart(open)?;
        require_list(&open.store, &[FIRST, kept])?;
        require_empty(&mut open.store.open(removed)?)?;
        compare(&mut open.store.open(kept)?, 0, &stored)
    }
}

fn require(holds: bool, detail: impl FnOnce() -> String) -> io::Result<()> {
    if holds {
        Ok(())
    } else {
        Err(io::Error::other(detail()))
    }
}

fn require_empty(log: &mut impl SimpleLog) -> io::Result<()> {
    compare(log, 0, &[])?;
    let state = log.load_state()?;
    require(state.is_none(), || {
        format!("expected no state value, found {state:?}")
    })
}

fn require_list(store: &impl SimpleLogStore, expected: &[PartitionId]) -> io::Result<()> {
    let mut found = store.list()?;
    found.sort_unstable();
    require(found == expected, || {
        format!("expected the partitions {expected:?}, found {found:?}")
    })
}

/// Reads from `from` to the end of the log, and compares the result with that part of `stored`.
fn compare(log: &mut impl SimpleLog, from: i64, stored: &[RecordBatch]) -> io::Result<()> {
    let expected = &stored[stored.partition_point(|batch| end_of(batch) <= from)..];
    let mut found = Vec::new();
    // The bound stops a log that returns the same batches forever.
    while found.len() <= expected.len() {
        let next = found.last().map_or(from, end_of);
        let batches = log.read(offset(next)?, 4 << 20)?;
        if batches.is_empty() {
            break;
        }
        found.extend(batches);
    }
    require(found == expected, || {
        let (expected, found) = (describe(expected), describe(&found));
        format!("reading from offset {from}: expected {expected}, found {found}")
    })
}

fn describe(batches: &[RecordBatch]) -> String {
    let one = |batch: &RecordBatch| {
        let (header, end) = (batch.header(), end_of(batch));
        let (base, epoch, crc) = (header.base_offset, header.leader_epoch, header.crc);
        format!("{base}..{end} (epoch {epoch}, crc {crc:08x})")
    };
    let all: Vec<String> = batches.iter().map(one).collect();
    format!("[{}]", all.join(", "))
}

fn batch(base: i64, epoch: i32, value_bytes: usize) -> io::Result<RecordBatch> {
    let value: Vec<u8> = (0..=u8::MAX).cycle().take(value_bytes).collect();
    let builder = BatchBuilder::new(1_700_000_000_000)
        .record(1_700_000_000_000, Some(b"key"), Some(&value))
        .record(1_700_000_000_001, None, Some(&base.to_be_bytes()))
        .record(1_700_000_000_002, Some(b""), None);
    let batch = builder.build().map_err(io::Error::other)?;
    Ok(batch.restamped(offset(base)?, LeaderEpoch::new(epoch)))
}

fn end_of(batch: &RecordBatch) -> i64 {
    batch.header().end_offset().map_or(0, Offset::get)
}

fn offset(value: i64) -> io::Result<Offset> {
    Offset::new(value).map_err(io::Error::other)
}
