//! The responses to pipelined polls that a follower has not confirmed.
//!
//! From them the leader predicts where each of the follower's logs will end, and reads on from there. A prediction never
//! counts as progress. Each response states its [`Premise`], so a wrong prediction only wastes bytes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rivven_core_types::{BatchHeader, PartitionId};

use crate::core::FetchPosition;
use crate::driver::fetch::protocol::{Outcome, Premise, ResponseEntry};

/// One response takes at most this share of the window, because the follower can confirm only whole responses.
const SHARES_PER_WINDOW: usize = 3;

#[derive(Debug, Default)]
pub(super) struct InTransit(VecDeque<Response>);

#[derive(Debug)]
struct Response {
    sequence: u64,
    record_bytes: usize,
    parts: BTreeMap<PartitionId, Part>,
}

#[derive(Debug)]
pub(super) struct Part {
    before: FetchPosition,
    after: Prediction,
    pub(super) is_refusal: bool,
}

/// Where a follower's log will end once the responses in transit have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Prediction {
    /// Where the follower has last reported it.
    Unchanged,
    At(FetchPosition),
    /// A response reports a divergence or an error.
    Unknown,
}

impl InTransit {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// The record bytes that the next response may have, if all in transit may have `window`.
    pub(super) fn room(&self, window: usize) -> usize {
        let used = self.0.iter().map(|response| response.record_bytes).sum();
        let share = window.div_ceil(SHARES_PER_WINDOW);
        window.saturating_sub(used).min(share)
    }

    pub(super) fn add(&mut self, sequence: u64, entries: &[(ResponseEntry, Bytes)]) {
        let mut parts = BTreeMap::new();
        for (entry, records) in entries {
            let Some(Premise { position, .. }) = entry.premise else {
                continue;
            };
            let after = match entry.outcome {
                Outcome::Data { .. } => position_after(position, records),
                Outcome::Diverging { .. } | Outcome::OutOfRange { .. } | Outcome::Refused(_) => {
                    None
                }
            };
            // A second entry of a partition has no records.
            parts.entry(entry.partition).or_insert_with(|| Part {
                before: position,
                after: after.map_or(Prediction::Unknown, Prediction::At),
                is_refusal: matches!(entry.outcome, Outcome::Refused(_)),
            });
        }
        self.0.push_back(Response {
            sequence,
            record_bytes: entries.iter().map(|(_, records)| records.len()).sum(),
            parts,
        });
    }

    /// Removes the responses up to this sequence number, and returns their parts.
    pub(super) fn confirm(&mut self, sequence: u64) -> impl Iterator<Item = (PartitionId, Part)> {
        let arrived = self.0.partition_point(|it| it.sequence <= sequence);
        self.0.drain(..arrived).flat_map(|response| response.parts)
    }

    /// Drops a partition's predictions unless they continue the position that the follower has just reported.
    pub(super) fn check(&mut self, partition: PartitionId, reported: &FetchPosition) {
        let oldest = self.predicting(partition).next();
        if oldest.is_none_or(|part| part.before.is_at(reported)) {
            return;
        }
        for response in &mut self.0 {
            if let Some(part) = response.parts.get_mut(&partition) {
                part.after = Prediction::Unchanged;
            }
        }
    }

    pub(super) fn predict(&self, partition: PartitionId) -> Prediction {
        let newest = self.predicting(partition).next_back();
        newest.map_or(Prediction::Unchanged, |part| part.after)
    }

    fn predicting(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &Part> {
        let parts = self.0.iter().filter_map(move |it| it.parts.get(&partition));
        parts.filter(|part| part.after != Prediction::Unchanged)
    }
}

/// The position of a follower that has appended these batches.
fn position_after(mut position: FetchPosition, mut batches: &[u8]) -> Option<FetchPosition> {
    while !batches.is_empty() {
        let header = BatchHeader::parse(batches).ok()?;
        position.fetch_offset = header.end_offset()?;
        position.last_fetched_epoch = header.epoch();
        batches = batches.get(header.total_bytes..)?;
    }
    Some(position)
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{LeaderEpoch, Offset, TopicId};

    use super::*;
    use crate::driver::tests::support::{at, batch};

    const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    const EPOCH: LeaderEpoch = LeaderEpoch::new(3);

    fn position(offset: i64) -> FetchPosition {
        FetchPosition {
            leader_epoch: EPOCH,
            fetch_offset: at(offset),
            durable_end: Offset::ZERO,
            last_fetched_epoch: Some(EPOCH),
            log_start: Offset::ZERO,
        }
    }

    fn one_record(offset: i64) -> (ResponseEntry, Bytes) {
        let records = batch("x").restamped(at(offset), EPOCH).bytes().clone();
        let entry = ResponseEntry {
            partition: ID,
            outcome: Outcome::Data {
                high_watermark: Offset::ZERO,
                log_start: Offset::ZERO,
                bytes: records.len().try_into().unwrap(),
            },
            premise: Some(Premise {
                position: position(offset),
                horizon: Offset::ZERO,
            }),
        };
        (entry, records)
    }

    #[test]
    fn a_prediction_holds_while_the_follower_appends_what_arrives() {
        let mut sent = InTransit::default();
        for (sequence, offset) in [(1, 10), (2, 11), (3, 12)] {
            sent.add(sequence, &[one_record(offset)]);
        }
        assert_eq!(sent.confirm(1).count(), 1);
        sent.check(ID, &position(11));
        assert_eq!(sent.predict(ID), Prediction::At(position(13)));

        assert_eq!(sent.confirm(2).count(), 1);
        sent.check(ID, &position(11));
        assert_eq!(sent.predict(ID), Prediction::Unchanged);

        // The wasted response does not make the leader go back a second time.
        sent.add(4, &[one_record(11)]);
        sent.check(ID, &position(11));
        assert_eq!(sent.predict(ID), Prediction::At(position(12)));
    }

    #[test]
    fn nothing_follows_an_error_until_it_has_arrived() {
        let mut sent = InTransit::default();
        let refusal = ResponseEntry {
            outcome: Outcome::Refused(6),
            ..one_record(10).0
        };
        sent.add(1, &[(refusal, Bytes::new())]);
        sent.check(ID, &position(10));
        assert_eq!(sent.predict(ID), Prediction::Unknown);
        assert!(sent.confirm(1).next().unwrap().1.is_refusal);
        assert_eq!(sent.predict(ID), Prediction::Unchanged);
    }

    #[test]
    fn the_responses_in_transit_share_the_window() {
        let mut sent = InTransit::default();
        let bytes = one_record(0).1.len();
        sent.add(1, &[one_record(0)]);
        assert_eq!(sent.room(3000), 1000);
        assert_eq!(sent.room(bytes + 5), 5);
        assert_eq!(sent.room(bytes - 1), 0);
    }
}
