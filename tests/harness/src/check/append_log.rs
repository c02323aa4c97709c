//! Checks that consumers read what producers appended. The anomalies are those of Jepsen's Kafka
//! workload.
//!
//! The checker takes events as they happen and keeps a few words per record, so a run of hours with
//! millions of records is checked in seconds.

use std::collections::BTreeMap;
use std::fmt;

use super::stamp::{Stamp, StampError};

/// The highest offset that a partition may reach, which bounds the checker's memory.
pub const MAX_OFFSETS: i64 = 1 << 26;
/// How many examples of each anomaly are kept.
pub(super) const MAX_EXAMPLES: usize = 5;
/// How many skipped ranges are kept until the end, when their contents are known.
const MAX_SKIPS: usize = 100_000;

/// What can be wrong with a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// An acknowledged record is not in the log, although later offsets or the whole log were read.
    LostWrite,
    /// A record is in the log more than once.
    Duplicate,
    /// A record was read although its append had definitely failed.
    AbortedRead,
    /// A record was read that was never sent, or was sent to another partition.
    Phantom,
    /// A consumer skipped an offset that holds a record.
    PollSkip,
    /// A consumer received the same or an earlier offset without having seeked to it.
    NonmonotonicPoll,
    /// A producer's records are in a partition in another order than it sent them.
    NonmonotonicSend,
    /// Two records were seen or acknowledged at the same offset.
    InconsistentOffsets,
    /// A record's bytes differ from what was written.
    Torn,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LostWrite => "lost write",
            Self::Duplicate => "duplicate",
            Self::AbortedRead => "aborted read",
            Self::Phantom => "phantom",
            Self::PollSkip => "poll skip",
            Self::NonmonotonicPoll => "non-monotonic poll",
            Self::NonmonotonicSend => "non-monotonic send",
            Self::InconsistentOffsets => "inconsistent offsets",
            Self::Torn => "torn record",
        })
    }
}

/// The anomalies and counts of one check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogReport {
    /// How often each anomaly was found. Anomalies that were not found have no entry.
    pub anomalies: BTreeMap<Anomaly, usize>,
    /// Descriptions of the first few occurrences of each anomaly.
    pub examples: Vec<String>,
    /// Records sent.
    pub sent: usize,
    /// Records acknowledged.
    pub acked: usize,
    /// Records whose append definitely failed.
    pub refused: usize,
    /// Records that all consumers together received.
    pub polled: usize,
    /// Distinct records that were read.
    pub read: usize,
    /// Records that were read although they were never acknowledged. This is allowed, because their
    /// outcome was unknown.
    pub recovered: usize,
}

impl LogReport {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.anomalies.is_empty()
    }

    /// How often an anomaly was found.
    pub fn count(&self, anomaly: Anomaly) -> usize {
        self.anomalies.get(&anomaly).copied().unwrap_or(0)
    }

    fn add(&mut self, anomaly: Anomaly, example: impl FnOnce() -> String) {
        let count = self.anomalies.entry(anomaly).or_default();
        *count += 1;
        if *count <= MAX_EXAMPLES {
            self.examples.push(format!("{anomaly}: {}", example()));
        }
    }
}

/// The outcome of an append, as its producer knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AppendOutcome {
    Unknown,
    Acked,
    Refused,
}

/// No offset.
const NOWHERE: i64 = -1;

/// A record that was sent.
#[derive(Debug, Clone, Copy)]
struct Sent {
    partition: u32,
    outcome: AppendOutcome,
    /// The offset in its acknowledgement.
    acked_at: i64,
    /// The offset at which it was first read.
    read_at: i64,
}

#[derive(Debug, Default)]
struct Partition {
    /// The record at each offset, according to the first read or acknowledgement.
    records: Vec<Option<Stamp>>,
    /// One past the highest offset that was read.
    read_end: i64,
    /// Whether the whole partition was read.
    complete: bool,
}

/// A range that a consumer skipped. It is checked once its contents are known.
#[derive(Debug)]
struct Skip {
    consumer: u32,
    partition: u32,
    from: i64,
    to: i64,
}

/// Collects the sends, acknowledgements and reads of all clients.
#[derive(Debug, Default)]
pub struct AppendLog {
    producers: BTreeMap<u32, Vec<Sent>>,
    partitions: BTreeMap<u32, Partition>,
    /// The next expected offset, by consumer and partition.
    positions: BTreeMap<(u32, u32), i64>,
    skips: Vec<Skip>,
    report: LogReport,
}

impl AppendLog {
    /// Records that a producer sends its next record, and returns the record's stamp. The record
    /// may already be in flight.
    pub fn send(&mut self, producer: u32, partition: u32) -> Stamp {
        let number = self.sent_by(producer);
        self.producers.entry(producer).or_default().push(Sent {
            partition,
            outcome: AppendOutcome::Unknown,
            acked_at: NOWHERE,
            read_at: NOWHERE,
        });
        self.report.sent += 1;
        Stamp { producer, number }
    }

    /// How many records a producer has sent: the number of its next one.
    pub fn sent_by(&self, producer: u32) -> u32 {
        let sent = self.producers.get(&producer).map_or(0, Vec::len);
        u32::try_from(sent).unwrap_or(u32::MAX)
    }

    fn sent(&mut self, stamp: Stamp) -> Option<&mut Sent> {
        let number = usize::try_from(stamp.number).ok()?;
        self.producers.get_mut(&stamp.producer)?.get_mut(number)
    }

    /// A record was acknowledged, at an offset if the broker named one.
    pub fn acked(&mut self, stamp: Stamp, offset: Option<i64>) {
        self.report.acked += 1;
        let at = offset.unwrap_or(NOWHERE);
        let Some(sent) = self.sent(stamp) else {
            self.report.add(Anomaly::Phantom, || {
                format!("{stamp:?} was acknowledged but never sent")
            });
            return;
        };
        sent.outcome = AppendOutcome::Acked;
        let (partition, read_at) = (sent.partition, sent.read_at);
        if at == NOWHERE {
            return;
        }
        sent.acked_at = at;
        if read_at != NOWHERE && read_at != at {
            self.report.add(Anomaly::Duplicate, || {
                format!("{stamp:?} was read in {partition} at {read_at}, acknowledged at {at}")
            });
        }
        self.place(partition, at, stamp, "acknowledged");
    }

    /// A record's append definitely failed, so the record must never be read.
    pub fn refused(&mut self, stamp: Stamp) {
        self.report.refused += 1;
        if let Some(sent) = self.sent(stamp) {
            sent.outcome = AppendOutcome::Refused;
        }
    }

    /// Records which record is at an offset, and checks it against the one known before. Returns
    /// false if the offset is out of range.
    fn place(&mut self, partition: u32, offset: i64, stamp: Stamp, how: &str) -> bool {
        let index = usize::try_from(offset)
            .ok()
            .filter(|_| offset < MAX_OFFSETS);
        let Some(index) = index else {
            self.report.add(Anomaly::InconsistentOffsets, || {
                format!("{stamp:?} was {how} in {partition} at offset {offset}")
            });
            return false;
        };
        let records = &mut self.partitions.entry(partition).or_default().records;
        if records.len() <= index {
            records.resize(index + 1, None);
        }
        match records[index] {
            None => records[index] = Some(stamp),
            Some(known) if known == stamp => {}
            Some(known) => self.report.add(Anomaly::InconsistentOffsets, || {
                format!("{partition} at {offset}: {known:?} before, {stamp:?} {how}")
            }),
        }
        true
    }

    /// A consumer seeks to an offset. This includes its starting position.
    pub fn seek(&mut self, consumer: u32, partition: u32, offset: i64) {
        self.positions.insert((consumer, partition), offset);
    }

    /// A consumer received the record at an offset. `value` is the result of [`Stamp::decode`]. A
    /// consumer that never seeked starts at its first record.
    pub fn polled(
        &mut self,
        consumer: u32,
        partition: u32,
        offset: i64,
        value: Result<Stamp, StampError>,
    ) {
        self.report.polled += 1;
        self.advance(consumer, partition, offset);
        let stamp = match value {
            Ok(stamp) => stamp,
            Err(error) => {
                self.report.add(Anomaly::Torn, || {
                    format!("{partition} at {offset}: {error}")
                });
                return;
            }
        };
        let where_from = || format!("{stamp:?} was read in {partition} at {offset}");
        let Some(sent) = self.sent(stamp) else {
            self.report
                .add(Anomaly::Phantom, || format!("{}, never sent", where_from()));
            return;
        };
        let Sent {
            partition: wanted,
            outcome,
            acked_at,
            read_at,
        } = *sent;
        if wanted != partition {
            self.report.add(Anomaly::Phantom, || {
                format!("{}, sent to {wanted}", where_from())
            });
            return;
        }
        if !self.place(partition, offset, stamp, "read") {
            return;
        }
        let end = &mut self.partitions.entry(partition).or_default().read_end;
        *end = offset.saturating_add(1).max(*end);
        if read_at == NOWHERE {
            if let Some(sent) = self.sent(stamp) {
                sent.read_at = offset;
            }
            self.report.read += 1;
            if outcome == AppendOutcome::Refused {
                self.report.add(Anomaly::AbortedRead, where_from);
            }
            if acked_at != NOWHERE && acked_at != offset {
                self.report.add(Anomaly::Duplicate, || {
                    format!("{}, acknowledged at {acked_at}", where_from())
                });
            }
        } else if read_at != offset {
            self.report.add(Anomaly::Duplicate, || {
                format!("{}, and at {read_at}", where_from())
            });
        }
    }

    fn advance(&mut self, consumer: u32, partition: u32, offset: i64) {
        let due = self
            .positions
            .entry((consumer, partition))
            .or_insert(offset);
        let from = *due;
        if offset < from {
            self.report.add(Anomaly::NonmonotonicPoll, || {
                format!("consumer {consumer} of {partition} was due {from} and got {offset}")
            });
            return;
        }
        *due = offset.saturating_add(1);
        if offset > from && self.skips.len() < MAX_SKIPS {
            self.skips.push(Skip {
                consumer,
                partition,
                from,
                to: offset,
            });
        }
    }

    /// Declares that the whole partition was read, so any acknowledged record that was not read is
    /// lost.
    pub fn complete(&mut self, partition: u32) {
        self.partitions.entry(partition).or_default().complete = true;
    }

    /// Runs the final checks and returns the report.
    pub fn finish(mut self) -> LogReport {
        self.check_skips();
        // The last known offset of each producer in each partition.
        let mut last: BTreeMap<(u32, u32), (u32, i64)> = BTreeMap::new();
        for (producer, all) in &self.producers {
            for (sent, number) in all.iter().zip(0u32..) {
                let stamp = Stamp {
                    producer: *producer,
                    number,
                };
                let partition = sent.partition;
                let state = self.partitions.get(&partition);
                let read_end = state.map_or(0, |state| state.read_end);
                let complete = state.is_some_and(|state| state.complete);
                let is_behind = sent.acked_at != NOWHERE && sent.acked_at < read_end;
                let is_acked = sent.outcome == AppendOutcome::Acked;
                if is_acked && sent.read_at == NOWHERE && (complete || is_behind) {
                    self.report.add(Anomaly::LostWrite, || {
                        let at = sent.acked_at;
                        format!(
                            "{stamp:?} of {partition}, acknowledged at {at}, read to {read_end}"
                        )
                    });
                }
                self.report.recovered += usize::from(!is_acked && sent.read_at != NOWHERE);
                let at = sent.read_at.max(sent.acked_at);
                if at == NOWHERE {
                    continue;
                }
                let before = last.insert((*producer, partition), (number, at));
                if let Some((earlier, there)) = before.filter(|(_, there)| *there > at) {
                    self.report.add(Anomaly::NonmonotonicSend, || {
                        format!(
                            "{stamp:?} of {partition} is at {at}, its number {earlier} at {there}"
                        )
                    });
                }
            }
        }
        self.report
    }

    fn check_skips(&mut self) {
        for skip in std::mem::take(&mut self.skips) {
            let Skip {
                consumer,
                partition,
                from,
                to,
            } = skip;
            let range = usize::try_from(from).ok().zip(usize::try_from(to).ok());
            let records = self.partitions.get(&partition).map(|p| &p.records);
            let skipped = range.and_then(|(from, to)| {
                let there = records?.get(from..to.min(records?.len()))?;
                there.iter().flatten().next()
            });
            if let Some(skipped) = skipped {
                self.report.add(Anomaly::PollSkip, || {
                    format!(
                        "consumer {consumer} of {partition} from {from} to {to}, over {skipped:?}"
                    )
                });
            }
        }
    }
}
