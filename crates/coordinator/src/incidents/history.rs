//! The incidents that a node keeps: the latest of each kind.

use std::collections::VecDeque;
use std::mem::discriminant;

use rivven_core_types::{Arrange as _, UnixMillis};

use super::incident::{Incident, IncidentRecord};

/// Maximum number of records of each kind. A flood of one kind does not crowd out another.
pub(super) const MAX_PER_KIND: usize = 1_000;
/// After this long without an incident of a kind, [`IncidentRecord::count`] starts again.
const QUIET_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// One queue for each kind that has occurred, oldest first.
    kinds: Vec<VecDeque<IncidentRecord>>,
    last_number: u64,
    is_closed: bool,
}

impl History {
    /// Continues from saved records, whose numbers ascend.
    pub(super) fn of(records: Vec<IncidentRecord>) -> Self {
        let mut history = Self::default();
        for record in records {
            history.keep(record);
        }
        history
    }

    pub(super) fn add(&mut self, incident: Incident, at: UnixMillis) {
        let latest = self.queue_of(&incident).back();
        let latest = latest.filter(|latest| at.0.abs_diff(latest.at.0) < QUIET_MS);
        let count = latest.map_or(1, |latest| latest.count.saturating_add(1));
        let number = self.last_number.saturating_add(1);
        self.keep(IncidentRecord {
            number,
            at,
            count,
            incident,
        });
    }

    fn keep(&mut self, record: IncidentRecord) {
        self.last_number = record.number;
        let queue = self.queue_of(&record.incident);
        if queue.len() == MAX_PER_KIND {
            queue.pop_front();
        }
        queue.push_back(record);
    }

    fn queue_of(&mut self, incident: &Incident) -> &mut VecDeque<IncidentRecord> {
        let kind = discriminant(incident);
        let fits = |queue: &VecDeque<IncidentRecord>| {
            let latest = queue.back();
            latest.is_none_or(|latest| discriminant(&latest.incident) == kind)
        };
        let index = self.kinds.iter().position(fits).unwrap_or(self.kinds.len());
        if index == self.kinds.len() {
            self.kinds.push(VecDeque::new());
        }
        &mut self.kinds[index]
    }

    /// The number of the latest incident, or 0.
    pub(super) const fn last_number(&self) -> u64 {
        self.last_number
    }

    /// All records, oldest first.
    pub(super) fn records(&self) -> Vec<IncidentRecord> {
        let mut records: Vec<_> = self.kinds.iter().flatten().cloned().collect();
        records.arrange_by_key(|record| record.number);
        records
    }

    /// The oldest record with a number above `number`.
    pub(super) fn first_after(&self, number: u64) -> Option<&IncidentRecord> {
        self.kinds
            .iter()
            .filter_map(|queue| queue.get(queue.partition_point(|r| r.number <= number)))
            .min_by_key(|record| record.number)
    }

    /// Notes that the node has stopped.
    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }
}
