//! Applies commands. All validation happens here, so no decision rests on a stale state.

use bytes::Bytes;
use rivven_core_types::transaction::{
    Inquiry, LogPoint, Outcome, Participant, Producer, Protocol, Resolution, TransactionError,
    TransactionNumber, TransactionalId,
};
use rivven_core_types::{
    ApplyStop, CommittedEntry, PartitionId, ProducerEpoch, ProducerId, UnixMillis, wire,
};

use super::TransactionsState;
use super::transitions::Step;
use crate::command::{Action, Command, Op, OpResult, Reply, VERSION};
use crate::record::{MEMBER_BYTES, Members, OpenTransaction, ProducerRecord, Starts};

/// The maximum size of one transaction: 100,000 partitions.
const MAX_TRANSACTION_BYTES: usize = 100_000 * MEMBER_BYTES;
/// New ids must leave 1/N of the size limit free, so that existing producers can go on.
const TRANSACTION_SHARE: usize = 8;

impl TransactionsState {
    /// Whether a command is meant for this state, and not for another one in the same Raft log.
    pub fn owns(command: &[u8]) -> bool {
        command.first() == Some(&VERSION)
    }

    /// Checks that this build can apply a command.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn check(command: &[u8]) -> Result<(), String> {
        Command::decode(command)
            .map(drop)
            .map_err(|e| e.to_string())
    }

    /// Applies an entry, and returns its result. The participant stages and resolves its data in the
    /// same call.
    ///
    /// # Errors
    /// This build cannot decode the command. Nothing has changed.
    pub fn apply(
        &mut self,
        entry: &CommittedEntry,
        participant: &mut dyn Participant,
    ) -> Result<Bytes, ApplyStop> {
        let command = Command::decode(&entry.command).map_err(|error| ApplyStop {
            index: entry.index,
            reason: error.to_string(),
        })?;
        let mut step = Step {
            now: command.at,
            max_bytes: usize::try_from(command.max_bytes).unwrap_or(usize::MAX),
            participant,
        };
        let ops = command.ops.into_iter();
        let results: Vec<OpResult> = ops.map(|op| self.execute(op, &mut step)).collect();
        self.applied = entry.index;
        Ok(wire::encode(VERSION, &results, usize::MAX).unwrap_or_default())
    }

    fn execute(&mut self, op: Op, step: &mut Step<'_>) -> OpResult {
        match op {
            Op::Barrier => {}
            Op::Init {
                id,
                timeout_ms,
                current,
                spare,
            } => return self.init(id, timeout_ms, current, spare, step),
            Op::Act {
                id,
                producer,
                action,
            } => return self.act(&id, producer, action, step),
            Op::Resolve(inquiry) => return Ok(self.resolve(inquiry, step)),
            Op::ResolveFrom(mut inquiry, first_record) => {
                inquiry.first_record = Some(first_record);
                return Ok(self.resolve(inquiry, step));
            }
            Op::Anchor {
                mut inquiry,
                first_record,
                log_end,
            } => {
                inquiry.first_record = first_record;
                let reply = self.resolve(inquiry, step);
                if let Reply::Resolved(Some(id), Resolution::Open { .. }) = &reply {
                    self.anchor(id, (inquiry.partition, log_end));
                }
                return Ok(reply);
            }
            Op::TrackStarts => self.tracks_starts = true,
            Op::TimeOut(id, key) => {
                let record = self.records.get(&id);
                if let Some(mut record) = record.filter(|r| r.open_key() == Some(key)).cloned() {
                    let previous = record.producer;
                    record.fence(step);
                    // The producer is still the only one, and may recover (KIP-588).
                    record.previous = Some(previous);
                    self.update(record, step);
                    return Ok(Reply::Aborted);
                }
            }
            Op::Abort(id) => {
                let record = self.records.get(&id).cloned();
                let mut record = record.ok_or(TransactionError::UnknownProducer)?;
                if record.open.is_some() {
                    record.fence(step);
                    self.update(record, step);
                    return Ok(Reply::Aborted);
                }
            }
            Op::Complete(id, key) => {
                if let Some(mut record) = self.records.get(&id).cloned()
                    && let Some(last) = record.decided.iter().position(|d| d.key() == key)
                {
                    record.decided.drain(..=last);
                    self.update(record, step);
                }
            }
            Op::Expire(id, since) => {
                let record = self.records.get(&id);
                if record.is_some_and(|r| !r.is_active() && r.updated_at <= since) {
                    self.remove(&id);
                }
            }
            Op::Remove {
                id,
                since,
                expiration_ms,
            } => return self.remove_early(&id, since, expiration_ms),
            Op::Renew(generation) if generation > self.generation => {
                self.generation = generation;
                let before = self.clone();
                for mut record in before.records().cloned() {
                    record.retire(step);
                    self.put(record);
                }
            }
            Op::Renew(_) => {}
        }
        Ok(Reply::Done)
    }

    fn anchor(&mut self, id: &TransactionalId, place: (PartitionId, LogPoint)) {
        if let Some(mut record) = self.records.get(id).cloned()
            && let Some(open) = &mut record.open
        {
            open.anchors.insert(place);
            self.put(record);
        }
    }

    fn remove_early(
        &mut self,
        id: &TransactionalId,
        since: UnixMillis,
        expiration_ms: i64,
    ) -> OpResult {
        let record = self.records.get(id);
        let record = record.ok_or(TransactionError::UnknownProducer)?;
        if record.is_active() || record.updated_at > since {
            return Err(TransactionError::Concurrent);
        }
        let expires = UnixMillis(record.updated_at.0.saturating_add(expiration_ms));
        self.fenced_until = self.fenced_until.max(Some(expires));
        self.remove(id);
        Ok(Reply::Done)
    }

    fn update(&mut self, mut record: ProducerRecord, step: &Step<'_>) {
        record.updated_at = step.now;
        self.put(record);
    }

    /// Returns the spare id, unless a record has it.
    fn unused(&self, spare: Option<ProducerId>) -> Option<ProducerId> {
        spare.filter(|id| !self.by_producer.contains_key(id))
    }

    fn init(
        &mut self,
        id: TransactionalId,
        timeout_ms: u32,
        current: Option<Producer>,
        spare: Option<ProducerId>,
        step: &mut Step<'_>,
    ) -> OpResult {
        let spare = self.unused(spare);
        let Some(mut record) = self.records.get(&id).cloned() else {
            if current.is_some() && self.fenced_until >= Some(step.now) {
                return Err(TransactionError::Fenced);
            }
            let Some(spare) = spare else {
                return Ok(Reply::NeedsProducerId);
            };
            let producer = Producer::new(spare, ProducerEpoch::new(0));
            let record = ProducerRecord {
                id,
                producer,
                previous: current,
                number: TransactionNumber::new(0),
                timeout_ms,
                updated_at: step.now,
                last_outcome: None,
                open: None,
                decided: Vec::new(),
                aborted_by: None,
            };
            if self.bytes + record.bytes() > step.max_bytes - step.max_bytes / TRANSACTION_SHARE {
                return Err(TransactionError::OverBudget);
            }
            self.put(record);
            return Ok(Reply::Producer(producer));
        };
        let is_retry = current.is_some() && current == record.previous;
        if !is_retry && current.is_some_and(|current| record.check(current).is_err()) {
            return Err(TransactionError::Fenced);
        }
        // As in Kafka, one epoch goes to the abort, and one to the new producer.
        let steps = i16::from(record.open.is_some()) + i16::from(!is_retry);
        let needs_id = record.is_exhausted_after(steps);
        if needs_id && spare.is_none() {
            return Ok(Reply::NeedsProducerId);
        }
        (0..steps).for_each(|_| record.fence(step));
        if let Some(spare) = spare.filter(|_| needs_id) {
            record.restart_as(spare);
        }
        record.previous = current;
        record.last_outcome = None;
        record.timeout_ms = timeout_ms;
        let producer = record.producer;
        self.update(record, step);
        Ok(Reply::Producer(producer))
    }

    fn act(
        &mut self,
        id: &TransactionalId,
        producer: Producer,
        action: Action,
        step: &mut Step<'_>,
    ) -> OpResult {
        let record = self.records.get(id).cloned();
        let record = record.ok_or(TransactionError::UnknownProducer)?;
        match action {
            Action::AddPartitions(partitions) => self.extend(record, producer, step, |open| {
                let partitions = partitions.into_iter();
                partitions.for_each(|partition| open.partitions.insert(partition));
            }),
            Action::AddTo(number, partitions) => {
                if record.verify(producer, &[])? != number {
                    return Err(TransactionError::InvalidState);
                }
                self.act(id, producer, Action::AddPartitions(partitions), step)
            }
            Action::AddGroup(group) => {
                self.extend(record, producer, step, |open| open.groups.insert(group))
            }
            Action::Verify(partitions) => record.verify(producer, &partitions).map(Reply::Open),
            Action::Enlist {
                partitions,
                log_ends,
                protocol,
            } => {
                if protocol == Protocol::V1 {
                    let number = record.verify(producer, &partitions)?;
                    if record.covers(&partitions, &log_ends) {
                        return Ok(Reply::Open(number));
                    }
                }
                self.extend(record, producer, step, |open| {
                    for (partition, log_end) in partitions.into_iter().zip(log_ends) {
                        open.partitions.insert(partition);
                        open.starts.extend_to(partition, log_end);
                    }
                })
            }
            Action::Stage {
                group,
                data,
                protocol,
            } => {
                record.check(producer)?;
                let open = record.open.as_ref();
                if !open.is_some_and(|open| open.groups.contains(&group)) {
                    if protocol == Protocol::V1 {
                        return Err(TransactionError::InvalidState);
                    }
                    let name = group.clone();
                    self.extend(record, producer, step, |open| open.groups.insert(name))?;
                }
                let result = step.participant.stage(producer.id, &group, &data, step.now);
                Ok(Reply::Staged(result))
            }
            Action::End {
                outcome,
                protocol,
                spare,
            } => self.end(record, producer, outcome, protocol, spare, step),
        }
    }

    /// Adds to the open transaction, and begins one if there is none.
    fn extend(
        &mut self,
        mut record: ProducerRecord,
        producer: Producer,
        step: &Step<'_>,
        add: impl FnOnce(&mut OpenTransaction),
    ) -> OpResult {
        record.check(producer)?;
        let before = record.bytes();
        let open = record.begin(step.now)?;
        add(open);
        if open.bytes() > MAX_TRANSACTION_BYTES {
            return Err(TransactionError::TooLarge);
        }
        let growth = record.bytes() - before;
        if growth > 0 && self.bytes + growth > step.max_bytes {
            return Err(TransactionError::OverBudget);
        }
        let number = record.number;
        self.update(record, step);
        Ok(Reply::Open(number))
    }

    fn end(
        &mut self,
        mut record: ProducerRecord,
        producer: Producer,
        outcome: Outcome,
        protocol: Protocol,
        spare: Option<ProducerId>,
        step: &mut Step<'_>,
    ) -> OpResult {
        let is_v2 = protocol != Protocol::V1;
        let repeats = record.last_outcome == Some(outcome);
        let is_retry = record.previous == Some(producer) && record.last_outcome.is_some();
        if !is_v2 {
            // A process that finishes another's commit may use V1 although the first used V2.
            if is_retry && repeats && outcome.is_commit() {
                return Ok(Reply::Producer(producer));
            }
            record.check(producer)?;
            if record.open.is_some() {
                record.decide(outcome, producer, step);
                if self.tracks_starts && !outcome.is_commit() {
                    record.aborted_by = Some(producer);
                }
                self.update(record, step);
            } else if !repeats {
                return Err(TransactionError::InvalidState);
            }
            return Ok(Reply::Producer(producer));
        }
        // As in Kafka, a commit that comes after an abort or a timeout is fenced.
        if !is_retry || outcome.is_commit() && !repeats {
            record.check(producer)?;
        }
        let is_valid = if is_retry {
            repeats
        } else {
            record.open.is_some() || !outcome.is_commit()
        };
        if !is_valid {
            return Err(TransactionError::InvalidState);
        }
        // A retry needs an id too, if a timeout has used the last epoch.
        let needs_id = record.is_exhausted_after(i16::from(!is_retry));
        let spare = self.unused(spare).filter(|_| needs_id);
        if needs_id && spare.is_none() {
            return Ok(Reply::NeedsProducerId);
        }
        if !is_retry {
            record.decide(outcome, producer.next_epoch(), step);
            record.previous = Some(producer);
        }
        if let Some(spare) = spare {
            record.restart_as(spare);
        }
        let next = record.producer;
        self.update(record, step);
        Ok(Reply::Producer(next))
    }

    fn resolve(&mut self, inquiry: Inquiry, step: &mut Step<'_>) -> Reply {
        let Some(mut record) = self.by_producer_id(inquiry.producer.id).cloned() else {
            return Reply::Resolved(None, Resolution::Unknown);
        };
        let id = Some(record.id.clone());
        let is_meant = |partitions: &Members<PartitionId>, starts: &Starts| {
            let (partition, first) = (inquiry.partition, inquiry.first_record);
            partitions.contains(&partition) && first.is_none_or(|at| starts.covers(partition, at))
        };
        let decided = |record: &ProducerRecord| {
            let mut decided = record.decided.iter();
            decided
                .find(|d| d.writer() == inquiry.producer && is_meant(&d.partitions, &d.starts))
                .map(|d| Resolution::Decided(d.marker))
        };
        if let Some(resolution) = decided(&record) {
            return Reply::Resolved(id, resolution);
        }
        let mut resolution = None;
        if record.producer.id == inquiry.producer.id && record.producer < inquiry.producer {
            // A partition knows an epoch that this state never issued, so the state was restored
            // from an older backup than that partition.
            let held = record.producer;
            record.retire(step);
            record.previous = Some(held);
            self.update(record, step);
        } else if record.producer == inquiry.producer {
            if inquiry.abort {
                record.fence(step);
                resolution = decided(&record);
                self.update(record, step);
            } else if let Some(open) = &record.open
                && is_meant(&open.partitions, &open.starts)
            {
                let (number, timeout) = (record.number, record.timeout());
                resolution = Some(Resolution::Open { number, timeout });
            }
        }
        Reply::Resolved(id, resolution.unwrap_or(Resolution::Unknown))
    }
}
