//! Finds out whether a copy has missed a deletion, after the source has compacted records that it had yet to get.
//!
//! Compaction removes a value only if a later record has its key. So a value that only one side has must be
//! followed by such a record on either side. Only those values are held in memory, so one pass is usually enough.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::transaction::Marker;
use rivven_core_types::{Offset, PartitionId, RecordCodecs};

use super::latest::{self, DELETED, Keyed, MAX_KEYS, Share, keyed_records, undecodable};
use super::reader::Reader;
use crate::partition::batches::{Located, is_stand_in};
use crate::partition::checkpoint::Doubt;
use crate::ports::sink::unreadable;
use crate::ports::{MirrorError, Ports, answer};

/// A log that is cleaned during a pass may seem to lack a tombstone, so a difference must show again.
const PASSES: u32 = 2;

/// Returns whether the copy has all deletions, or `None` if that cannot be decided yet. The log is committed
/// up to `copied`.
pub(crate) async fn check(
    ports: &Ports,
    id: PartitionId,
    doubt: Doubt,
    copied: Offset,
) -> Result<Option<bool>, MirrorError> {
    let mut verdict = Ok(Some(false));
    for _ in 0..PASSES {
        if verdict == Ok(Some(false)) {
            verdict = compare(ports, id, doubt, copied).await;
        }
    }
    match verdict {
        // Without the keys, only the time is left to judge by.
        Err(error) if error == unreadable() || error == undecodable() => Ok(Some(!doubt.was_late)),
        verdict => verdict,
    }
}

async fn compare(
    ports: &Ports,
    id: PartitionId,
    doubt: Doubt,
    copied: Offset,
) -> Result<Option<bool>, MirrorError> {
    let source = answer(&mut ports.source.bounds(vec![id]).await, id)?;
    let log = answer(&mut ports.sink.logs(vec![id]).await, id)?;
    let start = log.start.max(source.start);
    if doubt.until <= start {
        return Ok(Some(true));
    }
    if log.stable < doubt.until {
        // The transaction is open here, and has ended there: its marker was dropped.
        let lacks_marker = doubt.until <= source.stable && source.end <= copied;
        return Ok(lacks_marker.then_some(false));
    }
    let readers = || Reader::of_both(ports, id, source.leader_epoch, start, true);
    let mut needs_all_values = false;
    let mut shares = vec![Share::ALL];
    while let Some(share) = shares.pop() {
        let mut unmatched = Unmatched {
            codecs: ports.codecs,
            share,
            until: doubt.until.get(),
            values: Records::new(),
            open: BTreeMap::new(),
            shared_open: BTreeSet::new(),
            needs_all_values: false,
        };
        if !unmatched.read(readers(), doubt.until).await? {
            shares.extend(share.halves()?);
        } else if !unmatched.values.is_empty() {
            return Ok(Some(false));
        }
        needs_all_values |= unmatched.needs_all_values;
    }
    if needs_all_values {
        // A hole may have come from another replica, or lie on the other side of a reversed link. Only the latest
        // values tell whether it has done harm.
        let difference = latest::difference(&readers, doubt.until, ports.codecs).await?;
        return Ok(Some(difference.is_none()));
    }
    Ok(Some(true))
}

/// For the hash of each key, the offset of a record and whether it is a value that only one side has.
type Records = BTreeMap<u64, (i64, bool)>;

/// The values that only one side has, and that no later record has replaced so far.
struct Unmatched<'a> {
    codecs: Option<&'a dyn RecordCodecs>,
    share: Share,
    /// A record from here on is not in doubt, and can only replace others.
    until: i64,
    values: Records,
    /// The records of each producer's open transaction.
    open: BTreeMap<i64, Records>,
    /// The producers whose open transactions have a batch that both sides have.
    shared_open: BTreeSet<i64>,
    /// Whether one side has a tombstone that the other lacks, or a record that a stand-in has aborted there.
    needs_all_values: bool,
}

impl Unmatched<'_> {
    /// Reads up to `until`, and then to the logs' ends if values are left. Returns `false` if there are too many.
    async fn read(
        &mut self,
        mut readers: [Reader<'_>; 2],
        until: Offset,
    ) -> Result<bool, MirrorError> {
        let mut limits = [until; 2];
        for _ in 0..2 {
            let mut next: [Option<Located>; 2] = [None, None];
            loop {
                for side in 0..2 {
                    if next[side].is_none() {
                        next[side] = readers[side].next_below(limits[side]).await?;
                    }
                }
                let Some(base) = next.iter().flatten().map(|batch| batch.base).min() else {
                    break;
                };
                self.take(
                    next.each_mut()
                        .map(|side| side.take_if(|batch| batch.base == base)),
                )?;
                if self.count() > MAX_KEYS {
                    return Ok(false);
                }
                if until <= base && self.is_settled() && self.shared_open.is_empty() {
                    return Ok(true);
                }
            }
            limits = readers.each_ref().map(|reader| reader.end);
        }
        Ok(true)
    }

    fn count(&self) -> usize {
        self.values.len() + self.open.values().map(Records::len).sum::<usize>()
    }

    fn is_settled(&self) -> bool {
        let mut open = self.open.values().flat_map(Records::values);
        self.values.is_empty() && open.all(|(_, is_unmatched)| !is_unmatched)
    }

    /// Takes the batch that each side has at one offset.
    fn take(&mut self, sides: [Option<Located>; 2]) -> Result<(), MirrorError> {
        let Some(any) = sides.iter().flatten().next() else {
            return Ok(());
        };
        let header = *any.batch.header();
        self.note_stand_ins(&sides)?;
        // The copy's marker counts, because it may be a stand-in with another outcome.
        let ours = sides[1].as_ref().unwrap_or(any);
        if let Some(marker) = Marker::from_batch(&ours.batch).map_err(MirrorError::new)? {
            let ended = self.open.remove(&marker.producer.id.get());
            for (key, record) in ended
                .filter(|_| marker.outcome.is_commit())
                .unwrap_or_default()
            {
                self.commit(key, record);
            }
            return Ok(());
        }
        let is_same = matches!(&sides, [Some(a), Some(b)] if a.is_same(b));
        if is_same && self.is_settled() && !header.is_transactional() {
            return Ok(());
        }
        let mut sides_of = BTreeMap::<Keyed, u8>::new();
        for side in sides.iter().flatten() {
            for record in keyed_records(&side.batch, self.codecs)? {
                *sides_of.entry(record).or_default() += 1;
            }
        }
        for (record, sides) in sides_of {
            if !self.share.has(record.key) {
                continue;
            }
            let is_lone = sides == 1 && record.offset < self.until;
            self.needs_all_values |= is_lone && record.value == DELETED;
            let is_unmatched = is_lone && record.value != DELETED;
            let entry = (record.offset, is_unmatched);
            if header.is_transactional() {
                let open = self.open.entry(header.producer_id).or_default();
                open.insert(record.key, entry);
            } else {
                self.commit(record.key, entry);
            }
        }
        Ok(())
    }

    /// Looks for a stand-in that aborts a batch which both sides have.
    fn note_stand_ins(&mut self, sides: &[Option<Located>; 2]) -> Result<(), MirrorError> {
        let is_shared = sides.iter().all(Option::is_some);
        let mut ended = Vec::new();
        for side in sides.iter().flatten() {
            let header = side.batch.header();
            if let Some(marker) = Marker::from_batch(&side.batch).map_err(MirrorError::new)? {
                let aborts = is_stand_in(header) && !marker.outcome.is_commit();
                self.needs_all_values |= aborts && self.shared_open.contains(&header.producer_id);
                ended.push(header.producer_id);
            } else if is_shared && header.is_transactional() && side.base.get() < self.until {
                self.shared_open.insert(header.producer_id);
            }
        }
        // A transaction whose marker only one side has may get a stand-in on the other side later.
        if let [theirs, ours] = ended[..]
            && theirs == ours
        {
            self.shared_open.remove(&ours);
        }
        Ok(())
    }

    /// A committed record replaces the earlier ones of its key, also those of transactions that are still open.
    fn commit(&mut self, key: u64, record: (i64, bool)) {
        let (offset, is_unmatched) = record;
        for records in self.open.values_mut().chain([&mut self.values]) {
            if records
                .get(&key)
                .is_some_and(|(earlier, _)| *earlier < offset)
            {
                records.remove(&key);
            }
        }
        if is_unmatched {
            self.values.entry(key).or_insert(record);
        }
    }
}
