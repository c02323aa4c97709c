//! What the members of one share group have seen, and the rules that it must obey. The simulator and
//! the chaos run share it.

use std::collections::BTreeMap;

use rivven_core_types::PartitionId;

use crate::compacted::Broken;

/// A partition and an offset.
pub(crate) type Place = (PartitionId, i64);

#[derive(Debug, Default)]
struct Record {
    /// `None` for a tombstone, and for an offset without a record.
    value: Option<String>,
    /// When each delivery count was first seen.
    deliveries: BTreeMap<i16, u64>,
    /// When the end of each delivery was confirmed.
    endings: BTreeMap<i16, u64>,
    /// When it was confirmed as accepted or rejected.
    finished_at: Option<u64>,
    /// Whether a request to accept or reject it has succeeded, or has had an unknown outcome.
    may_be_finished: bool,
}

#[derive(Debug, Default)]
pub(crate) struct QueueHistory {
    records: BTreeMap<Place, Record>,
    clock: u64,
}

impl QueueHistory {
    /// A time that is after all earlier events. Take it before each request.
    pub(crate) const fn now(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// A fetch that `began` then has delivered a record for the `count`th time.
    pub(crate) fn delivered(
        &mut self,
        began: u64,
        place: Place,
        count: i16,
        value: Option<String>,
    ) -> Result<(), Broken> {
        let (now, record) = (self.now(), self.records.entry(place).or_default());
        let rule = if record.finished_at.is_some_and(|at| at < began) {
            "no record returns after a confirmed acknowledgement"
        } else if record.endings.range(count..).any(|(_, at)| *at < began) {
            "a confirmed release raises the delivery count"
        } else {
            record.deliveries.entry(count).or_insert(now);
            record.value = record.value.take().or(value);
            return Ok(());
        };
        Err((
            rule,
            format!("delivery {count} of {place:?} from {began}: {record:?}"),
        ))
    }

    /// A request that `began` then has ended the `count`th delivery, or may have unless it `is_confirmed`.
    /// It `finishes` the record unless it has released it.
    pub(crate) fn acknowledged(
        &mut self,
        began: u64,
        place: Place,
        count: i16,
        finishes: bool,
        is_confirmed: bool,
    ) -> Result<(), Broken> {
        let (now, record) = (self.now(), self.records.entry(place).or_default());
        record.may_be_finished |= finishes;
        if !is_confirmed {
            return Ok(());
        }
        let is_passed_on = record
            .deliveries
            .range(count + 1..)
            .any(|(_, at)| *at < began);
        let is_repeated = record.endings.insert(count, now).is_some()
            || finishes && record.finished_at.replace(now).is_some();
        if is_passed_on || is_repeated {
            let detail = format!("delivery {count} of {place:?} from {began}: {record:?}");
            return Err(("a record has one holder", detail));
        }
        Ok(())
    }

    /// Checks a record of the final log that the group's start offset has passed.
    pub(crate) fn check_passed(&self, place: Place, value: &str, limit: i16) -> Result<(), Broken> {
        let record = self.records.get(&place);
        let has_reason = record.is_some_and(|record| {
            let last = record.deliveries.keys().next_back().copied().unwrap_or(0);
            record.value.as_deref() == Some(value)
                && (last == limit || last < limit && record.may_be_finished)
        });
        let rule = "every record is accepted, rejected or archived at the delivery limit";
        has_reason
            .then_some(())
            .ok_or_else(|| (rule, format!("{place:?} is {value:?}: {record:?}")))
    }

    /// The offsets at which a value was delivered.
    pub(crate) fn offsets(&self, partition: PartitionId) -> impl Iterator<Item = i64> {
        let records = self.records.range((partition, 0)..(partition, i64::MAX));
        records.filter_map(|(place, record)| record.value.as_ref().map(|_| place.1))
    }

    /// How many records are confirmed as finished, and how many were delivered with several counts.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let count = |is: fn(&&Record) -> bool| self.records.values().filter(is).count();
        (
            count(|r| r.finished_at.is_some()),
            count(|r| r.deliveries.len() > 1),
        )
    }
}
