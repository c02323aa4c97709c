//! Stores the dead letters of records that are given up, and then archives them (KIP-1191).

use std::time::Duration;

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BoxFuture, LeaderEpoch, Offset, PartitionId, TopicId};
use tokio::time::sleep;

use super::batches::Batches;
use super::table::Handle;
use super::{Delivery, Shared};
use crate::error::ShareError;
use crate::ports::{LogRead, Position};
use crate::window::{Acquired, ArchiveReason};

/// The most partitions whose dead letters are in memory at once.
pub(super) const MAX_COPIES: usize = 16;
/// How much of a log is read for one call of [`DeadLetters::store`].
const READ_BYTES: usize = 1 << 20;
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Keeps the records that share groups give up. See [`ShareLeader::run_with`](crate::ShareLeader::run_with).
pub trait DeadLetters: Send + Sync + 'static {
    /// Whether the group keeps the records of this topic. This must not block.
    fn is_enabled(&self, group: &str, topic: TopicId) -> bool;

    /// Stores a dead letter for each offset of `records.acquired`, within seconds. The batches lack
    /// the records that the log has deleted. The call is repeated after an error, and may be
    /// repeated by the next leader.
    fn store<'a>(
        &'a self,
        group: &'a str,
        records: Delivery,
        reason: ArchiveReason,
    ) -> BoxFuture<'a, Result<(), String>>;
}

impl Shared {
    /// Runs until no record of the slot waits, or the slot is gone.
    pub(super) async fn archive(&self, handle: &Handle) {
        let (group, partition) = (&*handle.key.0, handle.key.1);
        loop {
            let next = self.with_table(|table| {
                table.change(handle, |slot| {
                    let letters = slot.window()?.next_dead_letters();
                    slot.has_archiver = letters.is_some();
                    Some((slot.epoch, letters?))
                })
            });
            let Some((epoch, (reason, mut letters))) = next.flatten() else {
                return;
            };
            let sink = self.dead_letters_of(group, partition.topic);
            let mut stored = Ok(());
            let mut has_records = false;
            if let Some(sink) = &sink {
                let _turn = self.copies.acquire().await;
                stored = match self.read_records(partition, epoch, &mut letters).await {
                    Ok(records) => {
                        has_records = !records.batches.is_empty();
                        sink.store(group, records, reason).await
                    }
                    Err(error) => Err(error.to_string()),
                };
            }
            self.with_table(|table| {
                table.change(handle, |slot| {
                    // Request a write after a failure too, because the write reveals whether the
                    // claim has ended.
                    slot.is_due = true;
                    let window = slot.window().filter(|_| stored.is_ok());
                    window.map(|window| window.archive(&letters, has_records))
                })
            });
            let topic = self.catalog.topic_name(partition.topic);
            if let Err(error) = stored {
                tracing::warn!(group, %topic, %error, "cannot store the dead letters of a share group");
                sleep(RETRY_PAUSE).await;
            } else if sink.is_some() && !has_records {
                tracing::warn!(group, %topic, "records were deleted before their dead letters were stored");
            }
        }
    }

    /// Reads the first of `letters`, and removes the others from that list.
    async fn read_records(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        letters: &mut Vec<Acquired>,
    ) -> Result<Delivery, ShareError> {
        let first = letters.first().map_or(0, |letter| letter.offsets.start);
        let from = Offset::new(first).map_err(|_| ShareError::OffsetOutOfRange)?;
        let read = self.logs.read(LogRead {
            partitions: vec![(partition, epoch, from)],
            max_bytes: READ_BYTES,
            max_wait: Duration::ZERO,
            isolation: IsolationLevel::ReadUncommitted,
        });
        let (batches, end) = match read.await.pop().ok_or(ShareError::Storage)? {
            Err(ShareError::OffsetOutOfRange) => {
                let start = self.logs.offset(partition, epoch, Position::Start).await?;
                (Batches::default(), start.get())
            }
            read => {
                let batches = Batches::parse(read?, i64::MAX, &*self.logs);
                let batches = batches.ok_or(ShareError::Storage)?;
                let end = batches.parts.last().map_or(0, |last| last.offsets.end);
                (batches, end)
            }
        };
        if end <= first {
            return Err(ShareError::OffsetOutOfRange);
        }
        letters.retain_mut(|letter| {
            letter.offsets.end = letter.offsets.end.min(end);
            !letter.offsets.is_empty()
        });
        Ok(Delivery {
            partition,
            batches: batches.with(letters),
            acquired: letters.clone(),
        })
    }
}
