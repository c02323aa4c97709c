//! Records, and sometimes a topic, are deleted while a slow backup runs whose coordinator may be killed.

use rivven_coordinator::bucket::Bucket;
use rivven_core_types::PartitionId;
use rivven_isr::{OffsetRequest, OffsetTarget};
use tokio::time::sleep;

use super::super::audit::WHOLE;
use super::{DEADLINE, NODES, POLL, Stage, TIERED, on_any, require};
use crate::compacted::Broken;
use crate::sim::state::marks::Mark;

impl Stage<'_> {
    pub(super) async fn delete_during_a_backup(&mut self) -> Result<(), Broken> {
        let configs = if self.below(2) == 0 { &TIERED[..] } else { &[] };
        let purged = self.create_named("purged", configs).await?;
        let doomed = self.create_named("doomed", &[]).await?;
        for _ in 0..2 + self.below(6) {
            self.write(purged, self.batch(), None).await?;
            self.write(doomed, self.batch(), None).await?;
        }
        let expected = [
            ("purged", self.offsets(purged).await),
            ("doomed", self.offsets(doomed).await),
        ];
        self.set_delay(400);
        let after = self.request_backup().await;
        let mut status = self.status().await;
        // A scheduled backup may still be running. Its progress says nothing about the cut of the requested one.
        while status.newest_backup.max(status.failed_backup) < Some(after) {
            let running = status.running_backup;
            self.ctx
                .log(format!("the backup {after} has not ended: {running:?}"));
            sleep(POLL / 5).await;
            status = self.status().await;
        }
        while status.running_backup.is_none_or(|run| run.partitions == 0)
            && status.newest_backup <= Some(after)
        {
            sleep(POLL / 5).await;
            status = self.status().await;
        }
        let deletes_topic = self.below(3) == 0;
        if deletes_topic {
            self.delete_topics(&["doomed"]).await?;
        }
        self.delete_all_records(purged).await?;
        let kills = self.below(2) == 0 && self.any()?.cluster_state().bucket().holds_logs();
        if kills {
            let directs = |n: &usize| {
                self.cluster.nodes[*n]
                    .coordinator
                    .as_ref()
                    .is_some_and(|node| node.groups().is_coordinator())
            };
            self.restart((0..NODES).find(directs).unwrap_or(0)).await?;
        }
        self.set_delay(20);
        match self.outcome(after).await {
            Ok(backup) => {
                for (name, offsets) in expected {
                    let options = Self::restore_options(backup, name, "again")?;
                    let restored = self
                        .restore(options)
                        .await
                        .map_err(|(_, error)| (WHOLE, error))?;
                    let found = self.offsets(restored).await;
                    require(found == offsets, WHOLE, || {
                        format!("{name} has {found:?} instead of {offsets:?}")
                    })?;
                    self.delete_topics(&["again"]).await?;
                }
                if kills {
                    self.ctx.mark(Mark::BackupResumed);
                }
            }
            Err(reason) if deletes_topic && reason.contains("doomed-0: its topic was deleted") => {
                self.ctx.mark(Mark::BackupLostItsTopic);
            }
            Err(reason) => return Err(("deleted records do not fail a backup", reason)),
        }
        self.until("the deleted records have left the disks", |node| {
            let log = node.replication().and_then(|logs| logs.status(purged));
            node.cluster_state()
                .bucket()
                .pending_deletion(purged)
                .is_none()
                && log.is_some_and(|log| log.log_start == log.log_end)
        })
        .await?;
        self.delete_topics(&["purged", "doomed"]).await?;
        // This also ends the finding of a failed backup.
        on_any(&self.cluster, async |node| {
            Bucket::of(node).prune(0).await.ok()
        })
        .await;
        Ok(())
    }

    async fn delete_all_records(&self, id: PartitionId) -> Result<(), Broken> {
        let (start, earliest) = on_any(&self.cluster, async |node| {
            let logs = node.replication()?;
            let start = logs.delete_records(id, None, DEADLINE).await.ok()?;
            if node.cluster_state().bucket().pending_deletion(id).is_some() {
                self.ctx.mark(Mark::DeletionDeferred);
            }
            let earliest = logs
                .find_offset(id, OffsetRequest::new(OffsetTarget::Earliest))
                .await;
            Some((start, earliest.ok()??.offset))
        })
        .await;
        let left = self.offsets(id).await;
        require(
            earliest == start && left.is_empty(),
            "no client reads a deleted record",
            || format!("the log starts at {earliest} instead of {start}, and has {left:?}"),
        )
    }
}
