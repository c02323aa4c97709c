//! Client writes. The writes of one round are appended together, partition by partition.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use rivven_core_types::{BrokerId, MonoTime, NodeEpoch, PartitionId, RecordBatch};

use super::Shard;
use crate::core::{AckId, Acks, ProduceIn};
use crate::driver::api::Produced;
use crate::driver::command::Responder;
use crate::error::ReplicationError;

/// A write that has arrived and is not appended yet.
pub(super) struct QueuedWrite {
    id: AckId,
    pub(super) partition: PartitionId,
    pub(super) batch: RecordBatch,
    pub(super) acks: Acks,
    pub(super) deadline: MonoTime,
}

impl QueuedWrite {
    pub(super) fn bytes(&self) -> u64 {
        self.batch.bytes().len() as u64
    }
}

impl Shard {
    /// Queues a write. It is appended or held before the shard runs any other kind of command.
    pub(super) fn queue_write(
        &mut self,
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        deadline: MonoTime,
        reply: Responder<Produced>,
    ) {
        let queued_bytes = &self.parts.mailbox.queued_bytes;
        let _before = queued_bytes.fetch_sub(batch.bytes().len(), Ordering::Relaxed);
        let id = self.next_ack;
        self.next_ack += 1;
        let _previous = self.acks.insert(id, reply);
        self.writes.push(QueuedWrite {
            id,
            partition,
            batch,
            acks,
            deadline,
        });
    }

    /// Appends the queued writes, and holds those that exceed the followers' windows.
    pub(super) fn write_queued(&mut self) {
        if self.writes.is_empty() {
            return;
        }
        let mut writes = std::mem::take(&mut self.writes);
        // The sort is stable, so each partition's writes keep their order.
        writes.sort_by_key(|write| write.partition);
        let mut rest = writes.drain(..);
        while let Some(partition) = rest.as_slice().first().map(|write| write.partition) {
            let all = rest.as_slice();
            let row = &all[..all.partition_point(|write| write.partition == partition)];
            let (length, admitted) = (row.len(), self.admissible(partition, row));
            self.write_row(&row[..admitted]);
            for write in rest.by_ref().take(length).skip(admitted) {
                self.hold(write);
            }
        }
        drop(rest);
        self.writes = writes;
    }

    /// Fails a write that was not appended.
    pub(super) fn refuse(&mut self, write: &QueuedWrite, error: ReplicationError) {
        if let Some(reply) = self.acks.remove(&write.id) {
            let _gone = reply.send(Err(error));
        }
    }

    /// Appends writes to one partition.
    pub(super) fn write_row(&mut self, row: &[QueuedWrite]) {
        let Some(partition) = row.first().map(|write| write.partition) else {
            return;
        };
        let contact = self.contact();
        // Apply the followers' waiting polls first: their positions were unchanged, so they were
        // caught up until this write.
        let polls = self.polls(partition);
        let done = self.drive(partition, |core, log, view, now, out| {
            for (broker, node_epoch, at) in polls {
                core.polled(broker, node_epoch, at, log);
            }
            let writes = row.iter().map(|write| ProduceIn {
                id: write.id,
                batch: &write.batch,
                acks: write.acks,
                deadline: write.deadline,
                contact,
            });
            let writes: Vec<_> = writes.collect();
            let (base, size) = (log.log_end(), log.size_bytes());
            core.produce(now, &writes, view, log, out);
            // If a write was rejected or was a duplicate, only the log knows the offsets of the
            // others.
            let records = row.iter().map(|write| write.batch.record_count()).sum();
            let is_whole = base.checked_add(records) == Some(log.log_end()) && !core.is_offline();
            let is_awaited = core.high_watermark() < log.log_end();
            let place = (is_whole && is_awaited).then(|| (base, core.record().leader_epoch));
            (now, place, log.size_bytes().saturating_sub(size))
        });
        let (now, place, bytes) = match done {
            Ok(done) => done,
            Err(error) => {
                for write in row {
                    self.refuse(write, error.clone());
                }
                return;
            }
        };
        if let Some(place) = place {
            let batches = row.iter().map(|write| &write.batch);
            self.tails.keep(now, partition, place, batches);
        }
        if bytes > 0
            && let Some(entry) = self.partitions.get(&partition)
        {
            let end = entry.log.log_end();
            self.pacer.appended(now, &entry.core, end, bytes);
        }
    }

    /// When each follower of a partition last fetched.
    fn polls(&self, partition: PartitionId) -> Vec<(BrokerId, NodeEpoch, MonoTime)> {
        let watchers = self.partitions.get(&partition).map(|e| &e.watchers);
        let sessions = watchers.into_iter().flatten().filter_map(Weak::upgrade);
        sessions
            .map(|s| (s.broker, s.node_epoch, s.polled_at()))
            .collect()
    }
}
