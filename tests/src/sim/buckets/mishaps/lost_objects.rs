//! Objects of a tiered topic are lost or damaged after a backup.

use std::time::Duration;

use rivven_coordinator::bucket::{Bucket, BucketError};
use rivven_core_types::{Offset, PartitionId};
use rivven_isr::{FetchPartition, ReadRequest};
use rivven_tiered_log::Layout;
use tokio::time::{sleep, timeout};

use super::{NODES, POLL, Stage, TIERED, on_any, require, stuck};
use crate::compacted::Broken;
use crate::sim::state::marks::Mark;

const LOCAL: &str = "a lost object hides no other";
const NAMED: &str = "a restore that lacks records says so";

impl Stage<'_> {
    pub(super) async fn lose_objects(&mut self) -> Result<(), Broken> {
        let id = self.create_named("history", &TIERED).await?;
        for _ in 0..6 {
            let offset = self.write(id, self.batch(), None).await?;
            self.until("the record is only in the bucket", |node| {
                let log = node.replication().and_then(|logs| logs.status(id));
                log.is_some_and(|log| log.log_start > offset)
            })
            .await?;
        }
        let backup = self.back_up().await?;
        let mut intact = self.offsets(id).await;
        let lost = self.tamper(id).await?;
        intact.retain(|offset| !lost.contains(offset));
        // A node that restarts forgets what it has read.
        for n in 0..NODES {
            self.restart(n).await?;
            self.await_all_nodes().await?;
        }
        for offset in &intact {
            let read = timeout(Duration::from_secs(10), self.read_one(id, *offset)).await;
            require(read.is_ok(), LOCAL, || {
                format!("offset {offset} waits for {lost:?}")
            })?;
        }
        self.restore_despite_the_loss(backup, &intact, &lost)
            .await?;
        for offset in &lost {
            // One call may give up several objects.
            let _the_read_below_tells = Bucket::of(&self.any()?).skip(id, *offset).await;
        }
        let found = timeout(Duration::from_secs(10), self.offsets(id))
            .await
            .unwrap_or_default();
        require(found == intact, LOCAL, || {
            format!("after skipping {lost:?}, it has {found:?}")
        })?;
        self.delete_topics(&["history", "salvaged"]).await?;
        on_any(&self.cluster, async |node| {
            Bucket::of(node).prune(0).await.ok()
        })
        .await;
        Ok(())
    }

    /// Removes or damages one to three objects. Returns their offsets.
    async fn tamper(&mut self, id: PartitionId) -> Result<Vec<i64>, Broken> {
        let cluster = self
            .any()?
            .cluster_state()
            .cluster_id()
            .ok_or_else(|| stuck("it has no id"))?;
        let mut objects = Layout::of(cluster)
            .objects(&*self.store, id.topic)
            .await
            .map_err(stuck)?;
        let mut lost = Vec::new();
        for _ in 0..1 + self.below(3) {
            let object = objects.remove(self.below(objects.len()));
            let mut bytes = self
                .store
                .objects()
                .get(&object.name())
                .map(|bytes| bytes.to_vec())
                .unwrap_or_default();
            let at = self.below(bytes.len());
            bytes[at] ^= 1;
            let is_removed = self.below(2) == 0;
            self.ctx.log(format!(
                "{:?} is damaged at {at}, or removed: {is_removed}",
                object.id
            ));
            self.store
                .tamper(&object.name(), (!is_removed).then(|| bytes.into()));
            lost.extend(object.id.start.get()..object.id.end.get());
        }
        Ok(lost)
    }

    async fn read_one(&self, partition: PartitionId, offset: i64) {
        let wanted = FetchPartition {
            partition,
            offset: Offset::new(offset).unwrap_or_default(),
            current_leader_epoch: None,
            max_bytes: 1,
        };
        let request = ReadRequest::new(vec![wanted], 1).with_wait(1, POLL * 5);
        on_any(&self.cluster, async |node| {
            let read = node
                .replication()?
                .read_batches(&request, None)
                .await
                .pop()?
                .ok()?;
            (!read.bytes.is_empty()).then_some(())
        })
        .await;
    }

    /// Returns whether a restore has found nothing to be wrong, once it has ended or cannot go on.
    async fn restore_reports_success(&self) -> Result<bool, Broken> {
        loop {
            let status = self.status().await;
            let is_blocked = |problem: &rivven_coordinator::bucket::BucketProblem| {
                problem.message.contains("--accept-loss")
            };
            if status.problems.iter().any(is_blocked) {
                return Ok(false);
            }
            if !status.is_restoring {
                return Ok(self.check_restore().await?.is_empty());
            }
            sleep(POLL).await;
        }
    }

    async fn check_restore(&self) -> Result<Vec<String>, Broken> {
        let mut problems = Vec::new();
        let mut next = Some((0, 0));
        while let Some(position) = next {
            let step = on_any(&self.cluster, async |node| {
                Bucket::of(node).check_restore(position).await.ok()
            })
            .await;
            problems.extend(step.problems);
            next = step.next;
        }
        Ok(problems)
    }

    async fn restore_despite_the_loss(
        &mut self,
        backup: u64,
        intact: &[i64],
        lost: &[i64],
    ) -> Result<(), Broken> {
        let node = self.any()?;
        let mut options = Self::restore_options(backup, "history", "salvaged")?;
        if self.below(2) == 0 {
            options
                .configs
                .insert("remote.storage.enable".to_owned(), "false".to_owned());
        }
        match Bucket::of(&node).restore(options.clone()).await {
            Err(BucketError::Refused(reason)) if reason.contains("missing") => {
                options.accepts_loss = true;
                self.restore(options).await?;
            }
            Err(error) => return Err(stuck(error)),
            Ok(_) => {
                require(!self.restore_reports_success().await?, NAMED, || {
                    format!("it lacks {lost:?}")
                })?;
                Bucket::of(&node).accept_loss().await.map_err(stuck)?;
            }
        }
        while self.status().await.is_restoring {
            sleep(POLL).await;
        }
        self.check_restore().await?;
        let restored = self.partition("salvaged").await?;
        let found = timeout(Duration::from_secs(10), self.offsets(restored))
            .await
            .unwrap_or_default();
        require(found == intact, LOCAL, || {
            format!("without {lost:?}, the restore has {found:?}")
        })?;
        let losses = Bucket::of(&node).losses().await.map_err(stuck)?;
        let mut named = Vec::new();
        for line in &losses {
            let numbers = Vec::from_iter(line.split(' ').flat_map(str::parse::<i64>));
            if let [first, last] = numbers[..] {
                named.extend(first..=last);
            }
        }
        let is_exact = named.iter().all(|offset| lost.contains(offset))
            && lost.iter().all(|offset| named.contains(offset));
        self.ctx.mark(Mark::LossAccepted);
        require(is_exact, NAMED, || {
            format!("it names {losses:?} for {lost:?}")
        })
    }
}
