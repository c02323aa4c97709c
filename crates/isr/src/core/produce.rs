//! The leader's handling of client writes. Writes that arrive together are appended together.

use rivven_core_types::{LogError, MonoTime, Offset, ProducerId, RecordBatch, ReplicaLog};

use super::leader::ack;
use super::partition::{PartitionReplica, Role};
use super::producers::SequenceCheck;
use super::purgatory::Waiting;
use super::transactions::WriteKind;
use super::types::{Acks, ClusterView, Output, ProduceIn};
use crate::error::ReplicationError;

/// An accepted write and its offsets.
struct Admitted<'a> {
    write: &'a ProduceIn<'a>,
    kind: &'a WriteKind,
    base: Offset,
    end: Offset,
    /// Whether the write still has to be appended; `false` for a duplicate.
    is_fresh: bool,
}

impl PartitionReplica {
    /// Appends client writes in order. Each result is delivered as an [`Output::Ack`].
    pub fn produce(
        &mut self,
        now: MonoTime,
        writes: &[ProduceIn<'_>],
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        self.produce_kinds(now, (writes, &[]), view, log, out);
    }

    /// Like [`Self::produce`], with the kind of each write. `kinds` is empty if all are plain.
    pub(crate) fn produce_kinds(
        &mut self,
        now: MonoTime,
        (mut writes, mut kinds): (&[ProduceIn<'_>], &[WriteKind]),
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        while !writes.is_empty() {
            let (group, rest) = writes.split_at(group_length(writes));
            writes = rest;
            let own = kinds.split_off(..group.len()).unwrap_or_default();
            if let Some(error) = self.append_group(now, group, own, log, out) {
                // A producer's later write must not overtake one that has to be retried.
                out.extend(writes.iter().map(|write| Output::Ack {
                    id: write.id,
                    result: Err(ReplicationError::from_log(&error)),
                }));
                break;
            }
        }
        self.advance_high_watermark(now, view, log, out);
    }

    /// Appends writes from distinct producers with one call to the log. Returns the error if the
    /// log did not store all of them.
    fn append_group(
        &mut self,
        now: MonoTime,
        writes: &[ProduceIn<'_>],
        kinds: &[WriteKind],
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Option<LogError> {
        let mut admitted = Vec::with_capacity(writes.len());
        let mut batches: Vec<RecordBatch> = Vec::with_capacity(writes.len());
        let mut end = log.log_end();
        let mut opening = 0;
        for (index, write) in writes.iter().enumerate() {
            let kind = kinds.get(index).unwrap_or(&WriteKind::Plain);
            match self.admit((write, kind), admitted.len(), &mut opening, end, log) {
                Ok(one) => {
                    if one.is_fresh {
                        end = one.end;
                        batches.push(write.batch.clone());
                    }
                    admitted.push(one);
                }
                Err(error) => out.push(Output::Ack {
                    id: write.id,
                    result: Err(error),
                }),
            }
        }
        let mut failure = None;
        if !batches.is_empty() {
            let appended = log.append_batches_as_leader(self.state.leader_epoch, &batches);
            failure = appended.err();
            out.push(Output::Appended);
        }
        let stored = log.log_end();
        for one in admitted {
            let write = one.write;
            if one.is_fresh {
                if let Some(error) = failure.as_ref().filter(|_| one.end > stored) {
                    out.push(Output::Ack {
                        id: write.id,
                        result: Err(ReplicationError::from_log(error)),
                    });
                    continue;
                }
                self.record_write(write.batch, *one.kind, one.base);
            }
            let waiting = Waiting {
                id: write.id,
                required: one.end,
                base: one.base,
                since: now,
                deadline: write.deadline,
            };
            if matches!(
                one.kind,
                WriteKind::Plain | WriteKind::Resuming | WriteKind::FromZero
            ) {
                self.await_ack(write.acks, waiting, log, out);
            } else if let Role::Leader(leader) = &mut self.role {
                leader.waiting.committed.insert_unsynced(waiting);
            }
        }
        if !batches.is_empty() {
            out.push(self.flush_request(log));
        }
        if let Some(error) = &failure {
            let _reported = self.on_log_error(error, out);
        }
        failure
    }

    /// Validates a write and determines its offsets. `ahead` is the number of accepted writes
    /// before it in its group. Its base offset is `log_end`, unless it is a duplicate.
    fn admit<'a>(
        &self,
        (write, kind): (&'a ProduceIn<'a>, &'a WriteKind),
        ahead: usize,
        opening: &mut usize,
        log_end: Offset,
        log: &dyn ReplicaLog,
    ) -> Result<Admitted<'a>, ReplicationError> {
        let leader = self.check_leader(None)?;
        if !write.batch.header().is_dense() {
            return Err(ReplicationError::InvalidRequest(
                "a producer's batch needs a record at each of its offsets",
            ));
        }
        if write.acks != Acks::All && !write.contact {
            return Err(ReplicationError::ControllerContactLost);
        }
        if write.acks == Acks::All && self.is_under_min_isr() && !self.is_committed(write.batch) {
            return Err(ReplicationError::NotEnoughReplicas {
                in_sync: self.state.isr.len(),
                required: self.min_isr(),
            });
        }
        let waiting = leader.waiting.durable.len() + leader.waiting.committed.len() + ahead;
        if write.acks != Acks::None && waiting >= self.settings.max_pending_acks {
            return Err(ReplicationError::Overloaded {
                queue: "pending acknowledgements",
            });
        }
        let check = self.check_write(write.batch.header(), *kind, opening, log)?;
        let (base, end, is_fresh) = match check {
            SequenceCheck::Duplicate { base, end } => (base, end, false),
            SequenceCheck::Fresh => {
                let end = log_end.checked_add(write.batch.record_count());
                (
                    log_end,
                    end.ok_or(ReplicationError::OffsetsExhausted)?,
                    true,
                )
            }
        };
        Ok(Admitted {
            write,
            kind,
            base,
            end,
            is_fresh,
        })
    }

    /// Whether a batch is the retry of a committed one. Such a retry needs no replica and no space, and must not
    /// wait for the end of an outage: the original may be deleted by then, and the producer forgotten.
    /// A transactional batch does wait, because its acknowledgement also promises a sync.
    pub(crate) fn is_committed(&self, batch: &RecordBatch) -> bool {
        let header = batch.header();
        if header.is_transactional() || self.has_copied_producers() {
            return false;
        }
        matches!(
            self.producers.check(header, false),
            Ok(SequenceCheck::Duplicate { end, .. }) if end <= self.high_watermark
        )
    }

    /// Acknowledges a write now if its condition is met, and queues it otherwise. A duplicate waits
    /// for the same offset as the original, which may not be committed yet.
    pub(super) fn await_ack(
        &mut self,
        acks: Acks,
        waiting: Waiting,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let reached = match acks {
            Acks::None => Offset::MAX,
            Acks::Leader => self.counted_end(log),
            Acks::All => self.high_watermark,
        };
        if waiting.required <= reached {
            out.push(ack(&waiting, log));
            return;
        }
        if let Role::Leader(leader) = &mut self.role {
            match acks {
                Acks::None => {}
                Acks::Leader => leader.waiting.durable.insert(waiting),
                Acks::All => leader.waiting.committed.insert(waiting),
            }
        }
    }

    /// Acknowledges the acks=1 writes that the leader has stored.
    pub(crate) fn complete_durable(&mut self, log: &dyn ReplicaLog, out: &mut Vec<Output>) {
        let reached = self.counted_end(log);
        if let Role::Leader(leader) = &mut self.role {
            while let Some(w) = leader.waiting.durable.pop_reached(reached) {
                out.push(ack(&w, log));
            }
        }
    }
}

/// How many of the leading writes can be validated before any is appended. That group ends before a
/// producer's second write, whose sequence check depends on the first.
fn group_length(writes: &[ProduceIn<'_>]) -> usize {
    let mut producers: Vec<ProducerId> = Vec::new();
    let repeats = |write: &ProduceIn<'_>| {
        let Some((id, ..)) = write.batch.header().producer() else {
            return false;
        };
        let known = producers.contains(&id);
        producers.push(id);
        known
    };
    writes.iter().position(repeats).unwrap_or(writes.len())
}
