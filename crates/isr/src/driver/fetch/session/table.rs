//! The partitions of a fetch session, and which of them the leader may read.

use bytes::Bytes;
use rivven_core_types::{MonoTime, Offset, PartitionId, PartitionMap};
use rustc_hash::FxHashSet;

use super::in_transit::{InTransit, Prediction};
use super::{MAX_SESSION_PARTITIONS, ReportedPosition, Session, SessionError};
use crate::core::FetchPosition;
use crate::driver::fetch::protocol::{FetchEntry, FetchHeader, MAX_PIPELINED, ResponseEntry};

/// The position that the follower last reported for each partition of a fetch session.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(super) slots: PartitionMap<Slot>,
    /// The sequence number of the last fetch that got a response. `unconfirmed` lists the
    /// partitions in that response.
    last_responded: u64,
    unconfirmed: Vec<PartitionId>,
    /// The sequence number of the last pipelined poll that has had its turn.
    last_turn: u64,
    in_transit: InTransit,
    /// The partitions being read. If the fetch is cancelled, they become ready again.
    reading: Vec<PartitionId>,
    /// When the partitions of which only the high watermark changed are next added to a response.
    next_deferred: MonoTime,
}

/// A [`ReportedPosition`] without its partition, which is the slot's key.
#[derive(Debug)]
pub(super) struct Slot {
    position: FetchPosition,
    high_watermark: Offset,
    horizon: Offset,
    session_epoch: u64,
    state: SlotState,
    /// Whether a response has carried records, and with them a high watermark, since [`Table::deferred_and_quiet`] last met it.
    is_busy: bool,
}

impl Slot {
    const fn reported(
        &self,
        partition: PartitionId,
        ahead: Option<FetchPosition>,
    ) -> ReportedPosition {
        let entry = FetchEntry {
            partition,
            position: self.position,
            high_watermark: self.high_watermark,
            horizon: self.horizon,
        };
        ReportedPosition {
            entry,
            session_epoch: self.session_epoch,
            ahead,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    /// The leader reads the partition once it enters the ready queue.
    Waiting,
    /// Included in a response; the follower will send its position again.
    Sent,
    /// The leader returned an error for the partition. It leaves the session once the follower has
    /// received that response.
    Refused,
}

impl Table {
    /// Whether the poll before this pipelined one has got its response. Fails for a poll that has had its turn.
    pub(super) const fn take_turn(&mut self, sequence: u64) -> Result<bool, SessionError> {
        if sequence <= self.last_responded || sequence <= self.last_turn {
            return Err(SessionError::OutOfTurn);
        }
        let is_next = sequence - 1 == self.last_responded;
        if is_next {
            self.last_turn = sequence;
        }
        Ok(is_next)
    }

    /// Stops reading the partitions of the pipelined responses that have arrived, until the follower includes them.
    fn confirm_in_transit(&mut self, header: &FetchHeader) -> Result<(), SessionError> {
        for (partition, part) in self.in_transit.confirm(header.last_received) {
            if part.is_refusal {
                self.slots.remove(&partition);
            } else if let Some(slot) = self.slots.get_mut(&partition) {
                slot.state = SlotState::Sent;
            }
        }
        // The response to an ordinary poll states no premise, so it must not rest on a prediction.
        let allowed = if header.is_pipelined {
            MAX_PIPELINED - 1
        } else {
            0
        };
        if self.in_transit.count() > allowed {
            return Err(SessionError::OutOfTurn);
        }
        Ok(())
    }

    /// Records the positions in a fetch. Returns its partitions in request order.
    pub(crate) fn take(
        &mut self,
        session: &Session,
        header: &FetchHeader,
        entries: Vec<FetchEntry>,
    ) -> Result<Vec<PartitionId>, SessionError> {
        self.confirm_in_transit(header)?;
        for partition in std::mem::take(&mut self.reading) {
            let _ready = session.queue(partition);
        }
        let is_received = header.last_received >= self.last_responded;
        for partition in std::mem::take(&mut self.unconfirmed) {
            let Some(slot) = self.slots.get_mut(&partition) else {
                continue;
            };
            if !is_received {
                slot.state = SlotState::Waiting;
                let _ready = session.queue(partition);
            } else if slot.state == SlotState::Refused {
                let _gone = self.slots.remove(&partition);
            }
        }
        if self.slots.len() + entries.len() > MAX_SESSION_PARTITIONS {
            let new = entries
                .iter()
                .filter(|entry| !self.slots.contains_key(&entry.partition));
            if self.slots.len() + new.count() > MAX_SESSION_PARTITIONS {
                return Err(SessionError::TooLarge);
            }
        }
        let mut named = Vec::with_capacity(entries.len());
        for entry in entries {
            self.in_transit.check(entry.partition, &entry.position);
            let known = self.slots.get(&entry.partition);
            let slot = Slot {
                is_busy: known.is_some_and(|slot| slot.is_busy),
                position: entry.position,
                high_watermark: entry.high_watermark,
                horizon: entry.horizon,
                session_epoch: header.session_epoch,
                state: SlotState::Waiting,
            };
            named.push(entry.partition);
            let _before = self.slots.insert(entry.partition, slot);
        }
        Ok(named)
    }

    /// The positions of the partitions to read now: first up to `limit` from the ready queue, then
    /// those that the current fetch lists (`named`). It skips a partition that was in a response
    /// and that the follower has not listed since.
    pub(crate) fn take_due(
        &mut self,
        session: &Session,
        named: &mut Vec<PartitionId>,
        limit: usize,
    ) -> Vec<ReportedPosition> {
        let mut order = session.take_ready(limit);
        if !named.is_empty() {
            let first: FxHashSet<PartitionId> = order.iter().copied().collect();
            named.retain(|partition| !first.contains(partition));
            order.append(named);
        }
        self.waiting(order)
    }

    /// The positions of up to `limit` partitions that were left for a later response, usually
    /// because only their high watermark changed.
    pub(crate) fn deferred(&mut self, session: &Session, limit: usize) -> Vec<ReportedPosition> {
        self.waiting(session.take_deferred(limit))
    }

    /// Like [`Self::deferred`], but a partition that had records since the last call waits for the next one. Its next
    /// records will probably carry the high watermark before that.
    pub(crate) fn deferred_and_quiet(
        &mut self,
        session: &Session,
        limit: usize,
    ) -> Vec<ReportedPosition> {
        let mut quiet = session.take_deferred(usize::MAX);
        let mut room = limit;
        quiet.retain(|partition| {
            let slot = self.slots.get_mut(partition);
            let is_busy = slot.is_some_and(|slot| std::mem::take(&mut slot.is_busy));
            if is_busy || room == 0 {
                session.defer(*partition);
                return false;
            }
            room -= 1;
            true
        });
        self.waiting(quiet)
    }

    fn waiting(&mut self, partitions: Vec<PartitionId>) -> Vec<ReportedPosition> {
        let slots = partitions
            .iter()
            .filter_map(|p| Some((*p, self.slots.get(p)?)));
        let waiting = slots.filter(|(_, slot)| slot.state == SlotState::Waiting);
        let readable = waiting.filter_map(|(p, slot)| match self.in_transit.predict(p) {
            Prediction::Unchanged => Some(slot.reported(p, None)),
            Prediction::At(ahead) => Some(slot.reported(p, Some(ahead))),
            Prediction::Unknown => None,
        });
        let positions = readable.collect();
        self.reading.extend(partitions);
        positions
    }

    /// Whether it is time to add the partitions of which only the high watermark changed to a
    /// response.
    pub(crate) fn is_deferred_due(&self, now: MonoTime) -> bool {
        now >= self.next_deferred
    }

    /// Sets when the partitions of which only the high watermark changed are next added to a
    /// response.
    pub(crate) const fn deferred_sent(&mut self, next: MonoTime) {
        self.next_deferred = next;
    }

    /// Records that the partitions returned by `take_due` and `deferred` have been read.
    pub(crate) fn has_read(&mut self) {
        self.reading = Vec::new();
    }

    /// Records that a partition is in the upcoming response.
    pub(crate) fn mark_sent(&mut self, partition: PartitionId, refused: bool) {
        if let Some(slot) = self.slots.get_mut(&partition) {
            slot.state = if refused {
                SlotState::Refused
            } else {
                SlotState::Sent
            };
            self.unconfirmed.push(partition);
        }
    }

    /// Records that the upcoming response has records of a partition.
    pub(crate) fn mark_busy(&mut self, partition: PartitionId) {
        if let Some(slot) = self.slots.get_mut(&partition) {
            slot.is_busy = true;
        }
    }

    /// The record bytes that the response to a pipelined poll may have.
    pub(crate) fn room(&self, window: usize) -> usize {
        self.in_transit.room(window)
    }

    /// Records the response to a pipelined poll, and gives the next one its turn.
    pub(crate) fn finish_pipelined(
        &mut self,
        session: &Session,
        sequence: u64,
        entries: &[(ResponseEntry, Bytes)],
    ) {
        self.in_transit.add(sequence, entries);
        for (entry, records) in entries {
            if !records.is_empty() {
                session.queue_remainder(entry.partition);
            }
        }
        self.finish(sequence);
        session.responded.notify_waiters();
    }

    /// Records that the response to a fetch is complete.
    pub(crate) const fn finish(&mut self, sequence: u64) {
        self.last_responded = sequence;
    }
}
