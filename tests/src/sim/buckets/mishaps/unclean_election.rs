//! A transaction's record is tiered, and an unclean election loses its marker. Its producer then ends the next
//! transaction in the other way.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::transaction::{Marker, Outcome, Producer, Protocol, TransactionalId};
use rivven_core_types::{Offset, PartitionId, split_stored_batches};
use rivven_isr::{FetchPartition, ReadRequest};

use super::{DEADLINE, NODES, Stage, TIERED, boot, on_any, require, stuck};
use crate::compacted::Broken;
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::SimCluster;

const STAYS: &str = "a tiered transaction keeps its outcome in every copy";

/// A transaction with one record.
struct Open {
    id: TransactionalId,
    producer: Producer,
    offset: Offset,
}

impl Stage<'_> {
    async fn begin(&self, name: &str, partition: PartitionId) -> Result<Open, Broken> {
        let id = TransactionalId::new(name).map_err(stuck)?;
        let producer = on_any(&self.cluster, async |node| {
            node.transactions()
                .init_producer(&id, Duration::from_secs(60), None)
                .await
                .ok()
        })
        .await;
        let batch = self
            .batch()
            .producer(producer.id, producer.epoch, 0)
            .transactional();
        let offset = self.write(partition, batch, Some(&id)).await?;
        Ok(Open {
            id,
            producer,
            offset,
        })
    }

    async fn end(&self, open: &Open, outcome: Outcome) {
        on_any(&self.cluster, async |node| {
            node.transactions()
                .end(&open.id, open.producer, Protocol::V2, outcome)
                .await
                .ok()
        })
        .await;
    }

    /// The committed offsets in a copy that goes only by the markers, as a mirror does.
    async fn committed_by_markers(
        &self,
        partition: PartitionId,
        end: Offset,
    ) -> Result<Vec<i64>, Broken> {
        let mut open = BTreeMap::<i64, Vec<i64>>::new();
        let mut committed = Vec::new();
        let mut offset = Offset::ZERO;
        while offset < end {
            let wanted = FetchPartition {
                partition,
                offset,
                current_leader_epoch: None,
                max_bytes: 1 << 20,
            };
            let request = ReadRequest::new(vec![wanted], 1 << 20).with_wait(1, DEADLINE);
            let read = on_any(&self.cluster, async |node| {
                node.replication()?
                    .read_batches(&request, None)
                    .await
                    .pop()?
                    .ok()
            });
            for batch in split_stored_batches(read.await.bytes).map_err(stuck)? {
                let header = batch.header();
                let records = open.entry(header.producer_id).or_default();
                match Marker::from_batch(&batch).map_err(stuck)? {
                    Some(marker) if marker.outcome.is_commit() => committed.append(records),
                    Some(_) => records.clear(),
                    None => records.push(header.base_offset),
                }
                offset = header.end_offset().unwrap_or(end);
            }
        }
        committed.sort_unstable();
        Ok(committed)
    }

    pub(super) async fn elect_uncleanly(&mut self) -> Result<(), Broken> {
        let leader = self.below(NODES);
        let follower = (leader + 1) % NODES;
        let broker = |n: usize| {
            Some(
                self.cluster.nodes[n]
                    .coordinator
                    .as_ref()?
                    .session()
                    .local?
                    .id,
            )
        };
        let mut topic = SimCluster::topic("unclean", 1).map_err(stuck)?;
        topic.assignment = Some(vec![
            [leader, follower].into_iter().filter_map(broker).collect(),
        ]);
        topic.replication_factor = Some(2);
        topic.min_isr = Some(1);
        let id = self.create(&topic, &TIERED).await?;
        self.cluster.kill(follower);
        let is_alone = |node: &rivven_coordinator::ClusterCoordinator| {
            node.cluster_state()
                .partition(&id)
                .is_some_and(|it| it.isr.len() == 1)
        };
        self.until("the follower has left the ISR", is_alone)
            .await?;

        let mut outcomes = [Outcome::Abort, Outcome::Commit];
        outcomes.rotate_left(self.below(2));
        let tiered = self.begin("first", id).await?;
        // This one keeps the upload from reaching the marker.
        let blocking = self.begin("blocking", id).await?;
        self.end(&tiered, outcomes[0]).await;
        self.until("the record is tiered", |node| {
            node.cluster_state()
                .bucket()
                .partition(id)
                .is_some_and(|it| it.remote.end() > tiered.offset)
        })
        .await?;
        self.ctx.log(format!(
            "an unclean election loses the marker of {:?}",
            outcomes[0]
        ));
        self.cluster.kill(leader);
        boot(&mut self.cluster, follower, &self.store).await?;
        let old = self.any()?.cluster_state().last_unclean_election(&id);
        on_any(&self.cluster, async |node| {
            let _the_metadata_tells = node.elect_unclean(id, DEADLINE).await;
            (node.cluster_state().last_unclean_election(&id) > old).then_some(())
        })
        .await;
        boot(&mut self.cluster, leader, &self.store).await?;
        self.ctx.mark(Mark::TieredMarkerLost);

        self.end(&blocking, Outcome::Abort).await;
        let next = self.begin("first", id).await?;
        self.end(&next, outcomes[1]).await;
        let last = self.begin("first", id).await?;
        self.end(&last, Outcome::Commit).await;
        let committed = if outcomes[0].is_commit() {
            &tiered
        } else {
            &next
        };
        let expected = [committed.offset.get(), last.offset.get()];
        let in_topic = self.offsets(id).await;
        let end = last.offset.checked_add(2).unwrap_or_default();
        let in_mirror = self.committed_by_markers(id, end).await?;
        let mut options = Self::restore_options(self.back_up().await?, "unclean", "copy")?;
        options
            .configs
            .insert("remote.storage.enable".to_owned(), "false".to_owned());
        let in_restore = self.offsets(self.restore(options).await?).await;
        for (place, found) in [
            ("the topic", in_topic),
            ("a mirror", in_mirror),
            ("a restore", in_restore),
        ] {
            require(found == expected, STAYS, || {
                format!("{place} has {found:?} instead of {expected:?}")
            })?;
        }
        self.delete_topics(&["unclean", "copy"]).await
    }
}
