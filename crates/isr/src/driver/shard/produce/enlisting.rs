//! Transactional writes that wait for the coordinator to enlist their partition.
//!
//! The shard does not wait for the answer. A producer's later writes to the partition queue up
//! behind the first, so that they keep their order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use rivven_core_types::transaction::{Enlistment, Producer, TransactionError, TransactionNumber};
use rivven_core_types::{PartitionId, ProducerId};

use crate::core::transactions::{AskedAt, Enlisted, WriteKind};
use crate::driver::command::Question;
use crate::driver::shard::replicas::{Replicas, Write};
use crate::error::ReplicationError;

/// Memory of a waiting write besides its batch and its transactional id, in bytes. It includes the
/// call to the coordinator.
const OVERHEAD_BYTES: usize = 2048;
const FULL: ReplicationError = ReplicationError::Overloaded {
    queue: "enlistments",
};

/// One producer's waiting writes to one partition. One question about them is in flight.
struct Lane {
    producer: Producer,
    asked: AskedAt,
    writes: Vec<Write>,
}

/// The waiting writes of one shard. They may use [`crate::ReplicationConfig::shard_queue_bytes`] of
/// memory, and one more write.
#[derive(Default)]
pub(super) struct Enlisting {
    lanes: BTreeMap<(PartitionId, ProducerId), Lane>,
    bytes: usize,
}

fn memory(write: &Write) -> usize {
    let transaction = write.options.transaction.as_ref();
    let id = transaction.and_then(|t| t.id.as_ref());
    write.batch.bytes().len() + id.map_or(0, |id| id.as_str().len()) + OVERHEAD_BYTES
}

impl Enlisting {
    /// Returns the write if it need not wait.
    pub(super) fn admit(&mut self, replicas: &mut Replicas, write: Write) -> Option<Write> {
        let (partition, header) = (write.partition, write.batch.header());
        let Some(transaction) = &write.options.transaction else {
            return Some(write);
        };
        let (Some(id), WriteKind::Transactional { protocol, .. }, Some((producer, epoch, _))) =
            (&transaction.id, transaction.kind, header.producer())
        else {
            return Some(write);
        };
        let (key, producer) = ((partition, producer), Producer::new(producer, epoch));
        let has_room = self.bytes < replicas.context().config.shard_queue_bytes;
        if let Entry::Vacant(vacant) = self.lanes.entry(key) {
            let replica = replicas.logs().get(partition);
            let asked = replica.and_then(|r| r.core.needs_enlistment(header, protocol, &*r.log));
            let Some(asked) = asked else {
                return Some(write);
            };
            let open = replica.and_then(|replica| replica.core.open_transaction(producer.id));
            let question = if let Some(open) = open.filter(|open| open.producer == producer) {
                Question::Continue(partition, open)
            } else {
                let mut enlistment =
                    Enlistment::new(id.clone(), producer, vec![partition], protocol);
                let _none = enlistment.log_ends.insert(partition, asked.point());
                let needs_anchor =
                    replica.is_some_and(|r| r.core.needs_anchor(producer.id, protocol, &*r.log));
                Question::Enlist {
                    enlistment,
                    needs_anchor,
                }
            };
            if has_room && replicas.context().questions.try_send(question).is_ok() {
                let lane = Lane {
                    producer,
                    asked,
                    writes: Vec::new(),
                };
                vacant.insert(lane);
            }
        }
        match self.lanes.get_mut(&key).filter(|_| has_room) {
            Some(lane) => {
                self.bytes += memory(&write);
                lane.writes.push(write);
            }
            None => replicas.acks().complete(write.id, Err(FULL)),
        }
        None
    }

    /// Handles the coordinator's answer, and adds the writes that may go on to `ready`.
    pub(super) fn answered(
        &mut self,
        replicas: &mut Replicas,
        key: (PartitionId, ProducerId),
        mut result: Result<TransactionNumber, TransactionError>,
        ready: &mut Vec<Write>,
    ) {
        let Some(lane) = self.lanes.remove(&key) else {
            return;
        };
        self.bytes -= lane.writes.iter().map(memory).sum::<usize>();
        let (asked, now) = (lane.asked, replicas.context().now());
        let mut writes = lane.writes.into_iter().peekable();
        let is_answered = |w: &Write| w.batch.header().producer_epoch == lane.producer.epoch.get();
        while let Some(mut write) = writes.next_if(is_answered) {
            // Neither a write that has timed out nor those behind it are appended.
            if now >= write.deadline {
                result = result.and(Err(TransactionError::Unavailable));
            }
            match result {
                Ok(number) => {
                    if let Some(transaction) = &mut write.options.transaction
                        && let WriteKind::Transactional { enlisted, .. } = &mut transaction.kind
                    {
                        *enlisted = Some(Enlisted { number, asked });
                    }
                    ready.push(write);
                }
                Err(error) => replicas.acks().complete(write.id, Err(error.into())),
            }
        }
        // The writes of another epoch need their own answer.
        for write in writes {
            ready.extend(self.admit(replicas, write));
        }
    }
}
