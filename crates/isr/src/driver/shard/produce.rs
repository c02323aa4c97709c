//! Client writes. Writes that the shard takes from its queue together are appended together,
//! partition by partition. Those that flow control delays, because the followers are too far
//! behind, wait in `held`. Those that need the transaction coordinator wait in `enlisting` first.

use std::sync::atomic::Ordering;

use rivven_core_types::transaction::{TransactionError, TransactionNumber};
use rivven_core_types::{Offset, PartitionId, ProducerId};

use super::replicas::{Replicas, Write};
use crate::core::Acks;
use crate::driver::command::{MarkerWrite, TransactionalWrite, WriteOptions};
use crate::error::ReplicationError;
use enlisting::Enlisting;
use held::HeldWrites;

mod enlisting;
mod held;

/// The writes that have arrived and are not appended yet.
#[derive(Default)]
pub(super) struct Writes {
    /// The writes from the current batch of commands.
    queued: Vec<Write>,
    /// The markers from the current batch of commands. Flow control does not delay them.
    markers: Vec<Write>,
    held: HeldWrites,
    enlisting: Enlisting,
}

impl Writes {
    pub(super) const fn held(&mut self) -> &mut HeldWrites {
        &mut self.held
    }

    /// Queues a write. It is appended, or held back by flow control, before the shard runs any
    /// other kind of command.
    pub(super) fn queue(&mut self, replicas: &mut Replicas, write: Write) {
        let queued_bytes = &replicas.context().mailbox.queued_bytes;
        let _before = queued_bytes.fetch_sub(write.batch.bytes().len(), Ordering::Relaxed);
        if write.options.is_disk_full && !is_committed(replicas, &write) {
            replicas
                .acks()
                .complete(write.id, Err(ReplicationError::DiskFull));
        } else if write.options.transaction.is_none() {
            self.queued.push(write);
        } else {
            self.queued.extend(self.enlisting.admit(replicas, write));
        }
    }

    /// Queues the writes that have waited for this answer of the coordinator.
    pub(super) fn enlisted(
        &mut self,
        replicas: &mut Replicas,
        key: (PartitionId, ProducerId),
        result: Result<TransactionNumber, TransactionError>,
    ) {
        self.enlisting
            .answered(replicas, key, result, &mut self.queued);
    }

    pub(super) fn queue_marker(&mut self, replicas: &mut Replicas, marker: MarkerWrite) {
        let kind = marker.kind;
        self.markers.push(Write {
            id: replicas.acks().register(marker.reply),
            partition: marker.partition,
            batch: marker.batch,
            acks: Acks::All,
            deadline: marker.deadline,
            options: WriteOptions {
                transaction: Some(Box::new(TransactionalWrite { kind, id: None })),
                ..WriteOptions::default()
            },
        });
    }

    /// Appends the queued writes and markers, and holds back the writes that exceed the followers'
    /// flow-control windows.
    pub(super) fn append_queued(&mut self, replicas: &mut Replicas) {
        self.append_batches(replicas);
        if self.markers.is_empty() {
            return;
        }
        self.markers.sort_by_key(|write| write.partition);
        prepare_new_logs(replicas, &self.markers);
        for group in self.markers.chunk_by(|a, b| a.partition == b.partition) {
            replicas.append(group);
        }
        self.markers.clear();
    }

    fn append_batches(&mut self, replicas: &mut Replicas) {
        if self.queued.is_empty() {
            return;
        }
        // The sort is stable, so each partition's writes keep their order.
        self.queued.sort_by_key(|write| write.partition);
        prepare_new_logs(replicas, &self.queued);
        let mut writes = self.queued.drain(..);
        while let Some(partition) = writes.as_slice().first().map(|write| write.partition) {
            let all = writes.as_slice();
            let group = &all[..all.partition_point(|write| write.partition == partition)];
            let (length, admitted) = (
                group.len(),
                self.held.admissible(replicas, partition, group),
            );
            replicas.append(&group[..admitted]);
            for write in writes.by_ref().take(length).skip(admitted) {
                self.held.hold(replicas, write);
            }
        }
    }

    /// Whether appending a write that flow control has held back may block on the disk.
    pub(super) fn held_may_block(&self, replicas: &Replicas) -> bool {
        self.held.partitions().any(|p| may_block(replicas, *p))
    }
}

fn is_committed(replicas: &Replicas, write: &Write) -> bool {
    let replica = replicas.logs().get(write.partition);
    replica.is_some_and(|replica| replica.core.is_committed(&write.batch))
}

fn prepare_new_logs(replicas: &Replicas, writes: &[Write]) {
    let partitions = writes.iter().map(|write| (write.partition, ()));
    replicas.prepare_new_logs(partitions, |core, ()| {
        let leads = core.check_leader(None).is_ok() && !core.is_under_min_isr();
        leads.then(|| core.record().leader_epoch)
    });
}

/// Whether an append may block on the disk. The first batch of a log syncs its new files, and the
/// first after an idle period opens them.
pub(super) fn may_block(replicas: &Replicas, partition: PartitionId) -> bool {
    let replica = replicas.logs().get(partition);
    replica.is_some_and(|r| r.log.append_may_block() || r.log.log_end() == Offset::ZERO)
}
