//! The producer table as a checkpoint stores it. The format is in docs/internals/formats.md.

use rivven_core_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::promotion::NEVER_CLEARED;
use super::transactions::Transactions;
use super::{EMPTY, NO_PRODUCER, Producer, ProducerTable, RecentBatch};

/// The first byte of an encoded table says whether any producer was evicted. `EVICTED_UP_TO` is
/// followed by the greatest evicted id. `EVICTED_UNKNOWN` lacks that id, and is read but no longer
/// written.
const EVICTED_NONE: u8 = 0;
pub(super) const EVICTED_UNKNOWN: u8 = 1;
pub(super) const EVICTED_UP_TO: u8 = 2;
/// A first byte which says that the encoded transactions come next, followed by the table.
const WITH_TRANSACTIONS: u8 = 3;
/// A first byte which says that the leader epoch of a promotion comes next, followed by all the rest.
const CLEARED_FOR: u8 = 4;
/// A first byte which says that the end of the last salvaged gap comes next, followed by all the rest.
const SALVAGED_TO: u8 = 5;

impl ProducerTable {
    /// Encodes the table for a checkpoint of the log.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let salvaged_to = self.transactions().salvaged_to;
        if salvaged_to > Offset::ZERO {
            out.push(SALVAGED_TO);
            out.extend(salvaged_to.get().to_be_bytes());
        }
        if self.cleared_for != NEVER_CLEARED {
            out.push(CLEARED_FOR);
            out.extend(self.cleared_for.get().to_be_bytes());
        }
        if let Some(transactions) = &self.known().transactions {
            out.push(WITH_TRANSACTIONS);
            transactions.encode(&mut out);
        }
        match self.known().forgot {
            NO_PRODUCER => out.push(EVICTED_NONE),
            forgot => {
                out.push(EVICTED_UP_TO);
                out.extend_from_slice(&forgot.get().to_be_bytes());
            }
        }
        for (id, producer) in self.known().producers.iter() {
            out.extend_from_slice(&id.get().to_be_bytes());
            out.extend_from_slice(&producer.epoch.get().to_be_bytes());
            out.push(u8::try_from(producer.batches.len()).unwrap_or(u8::MAX));
            for recent in &producer.batches {
                out.extend_from_slice(&recent.first.to_be_bytes());
                out.extend_from_slice(&recent.last.to_be_bytes());
                out.extend_from_slice(&recent.base.get().to_be_bytes());
                out.extend_from_slice(&recent.end().get().to_be_bytes());
            }
        }
        out
    }

    #[cfg(test)]
    pub(super) fn decode(max: usize, bytes: &[u8]) -> Option<Self> {
        Self::decode_with(max, bytes, false)
    }

    /// Returns `None` if the bytes are not a valid table.
    pub(super) fn decode_with(max: usize, mut bytes: &[u8], have_ended: bool) -> Option<Self> {
        let mut table = EMPTY.clone();
        let mut cleared_for = NEVER_CLEARED;
        let mut salvaged_to = Offset::ZERO;
        if let [SALVAGED_TO, rest @ ..] = bytes {
            bytes = rest;
            salvaged_to = Offset::new(i64::from_be_bytes(take(&mut bytes)?)).ok()?;
        }
        if let [CLEARED_FOR, rest @ ..] = bytes {
            bytes = rest;
            cleared_for = LeaderEpoch::new(i32::from_be_bytes(take(&mut bytes)?));
        }
        if let [WITH_TRANSACTIONS, rest @ ..] = bytes {
            bytes = rest;
            *table.transactions_mut() = Transactions::decode(&mut bytes)?;
            table.transactions_mut().salvaged_to = salvaged_to;
            if have_ended {
                table.transactions_mut().close_all();
            }
        }
        let [forgot] = take(&mut bytes)?;
        let forgot = match forgot {
            EVICTED_NONE => None,
            EVICTED_UNKNOWN => Some(ProducerId::new(i64::MAX)),
            EVICTED_UP_TO => Some(ProducerId::new(i64::from_be_bytes(take(&mut bytes)?))),
            _ => return None,
        };
        table.forgot = forgot.unwrap_or(NO_PRODUCER);
        let mut by_age = Vec::new();
        while !bytes.is_empty() {
            let id = ProducerId::new(i64::from_be_bytes(take(&mut bytes)?));
            let epoch = ProducerEpoch::new(i16::from_be_bytes(take(&mut bytes)?));
            let [count] = take(&mut bytes)?;
            let mut batches = Vec::with_capacity(usize::from(count));
            for _ in 0..count {
                batches.push(RecentBatch {
                    first: i32::from_be_bytes(take(&mut bytes)?),
                    last: i32::from_be_bytes(take(&mut bytes)?),
                    base: Offset::new(i64::from_be_bytes(take(&mut bytes)?)).ok()?,
                });
                if i64::from_be_bytes(take(&mut bytes)?) != batches.last()?.end().get() {
                    return None;
                }
            }
            let batches = batches.into();
            table.producers.insert(id, Producer { epoch, batches });
            let end = table.end_of(id)?;
            if table.transactions().open_of(id).is_none() {
                by_age.push((end, id));
            }
        }
        // Inserting in ascending order moves no entries.
        by_age.sort_unstable();
        for (end, id) in by_age {
            table.by_age.insert(end, id);
        }
        table.keep_within(max);
        let has_forgotten = table.forgot != NO_PRODUCER || salvaged_to > Offset::ZERO;
        let knows_any = has_forgotten || table.producers.len() > 0;
        let known = knows_any.then(|| Box::new(table));
        Some(Self {
            cleared_for,
            known,
            ..Self::new(max)
        })
    }
}

pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}
