//! Events that the workload's checkers could not tell from a loss. They meet a quiet cluster of three nodes, in a
//! random order, and each has an exact expectation.

mod clock_steps;
mod deletions;
mod lost_objects;
mod unclean_election;

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::bucket::{Bucket, BucketStatus, RestoreOptions};
use rivven_coordinator::{ClusterCoordinator, NewTopic};
use rivven_core_types::transaction::{Protocol, TransactionalId};
use rivven_core_types::{BatchBuilder, Offset, PartitionId, Rng, TopicName};
use rivven_isr::{Acks, Produce, ProduceOptions};
use rivven_metadata::Configs;
use rivven_tiered_log::sim::{Faults, MemoryStore};
use tokio::time::{sleep, timeout};

use super::audit::{on_any, read};
use super::restoring::boot;
use crate::compacted::Broken;
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::world::cluster::SimCluster;

const NODES: usize = 3;
const DEADLINE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
const ENDS: &str = "the cluster gets over a mishap";
const TIERED: [(&str, &str); 3] = [
    ("remote.storage.enable", "true"),
    ("segment.ms", "1000"),
    ("local.retention.ms", "500"),
];

struct Stage<'a> {
    ctx: &'a RunContext,
    cluster: SimCluster,
    store: Arc<MemoryStore>,
    rng: Rng,
}

fn stuck(error: impl ToString) -> Broken {
    (ENDS, error.to_string())
}

fn require(
    holds: bool,
    invariant: &'static str,
    detail: impl FnOnce() -> String,
) -> Result<(), Broken> {
    if holds {
        return Ok(());
    }
    Err((invariant, detail()))
}

pub(super) async fn run(ctx: &RunContext, mut rng: Rng) -> Result<(), Broken> {
    let mut stage = Stage {
        ctx,
        cluster: SimCluster::stopped(3, rng.next_u64() >> 16),
        store: Arc::new(MemoryStore::new(rng.next_u64())),
        rng,
    };
    stage.cluster.synchronise_wall_clocks();
    let played = timeout(RECOVERY_LIMIT * 8, stage.play()).await;
    (0..NODES).for_each(|n| stage.cluster.kill(n));
    played.unwrap_or_else(|_| Err(stuck("the story has the last step")))
}

impl Stage<'_> {
    async fn play(&mut self) -> Result<(), Broken> {
        for n in 0..NODES {
            boot(&mut self.cluster, n, &self.store).await?;
        }
        self.back_up().await?;
        let mut order = [0, 1, 2, 3];
        order.sort_by_cached_key(|_| self.rng.next_u64());
        for mishap in order {
            self.await_all_nodes().await?;
            self.set_delay(20);
            match mishap {
                0 => self.step_clocks().await?,
                1 => self.delete_during_a_backup().await?,
                2 => self.lose_objects().await?,
                _ => self.elect_uncleanly().await?,
            }
        }
        Ok(())
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.rng.below(limit as u64)).unwrap_or(0)
    }

    fn set_delay(&self, millis: u64) {
        let mut faults = Faults::default();
        faults.max_delay_millis = millis;
        self.store.set_faults(faults);
    }

    fn any(&self) -> Result<ClusterCoordinator, Broken> {
        self.cluster
            .running()
            .next()
            .cloned()
            .ok_or_else(|| stuck("no node runs"))
    }

    /// Waits until the metadata of all running nodes meets a condition.
    async fn until(
        &self,
        what: &str,
        holds: impl Fn(&ClusterCoordinator) -> bool,
    ) -> Result<(), Broken> {
        let is_met = self
            .cluster
            .wait(RECOVERY_LIMIT, |all| all.running().all(&holds))
            .await;
        require(is_met, ENDS, || format!("it waits until {what}"))
    }

    async fn await_all_nodes(&self) -> Result<(), Broken> {
        self.until("all nodes are active, and in sync", |node| {
            let state = node.cluster_state();
            // A node that has just booted still sees its last registration, and refuses calls until its next.
            node.replication().is_some()
                && state.brokers().filter(|broker| broker.is_active()).count() == NODES
                && state
                    .partitions()
                    .all(|it| it.isr.len() == it.replicas.len())
        })
        .await
    }

    async fn restart(&mut self, n: usize) -> Result<(), Broken> {
        self.ctx
            .log(format!("node {} of the quiet cluster restarts", n + 1));
        self.cluster.kill(n);
        boot(&mut self.cluster, n, &self.store).await
    }

    async fn create(
        &self,
        topic: &NewTopic,
        configs: &[(&str, &str)],
    ) -> Result<PartitionId, Broken> {
        let configs = Configs::from_iter(
            configs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );
        on_any(&self.cluster, async |node| {
            let _a_lost_response_does_not_matter = node
                .create_topic_with_configs(topic, configs.clone(), DEADLINE)
                .await;
            node.cluster_state().topic(&topic.name).map(drop)
        })
        .await;
        self.partition(topic.name.as_str()).await
    }

    async fn create_named(
        &self,
        name: &str,
        configs: &[(&str, &str)],
    ) -> Result<PartitionId, Broken> {
        self.create(&SimCluster::topic(name, 1).map_err(stuck)?, configs)
            .await
    }

    async fn partition(&self, name: &str) -> Result<PartitionId, Broken> {
        let name = TopicName::new(name).map_err(stuck)?;
        let find = async |node: &ClusterCoordinator| Some(node.cluster_state().topic(&name)?.id);
        Ok(PartitionId::new(on_any(&self.cluster, find).await, 0))
    }

    /// Writes one record, and returns its offset. A retry may write it twice, unless `batch` has a producer.
    async fn write(
        &self,
        partition: PartitionId,
        batch: BatchBuilder,
        transaction: Option<&TransactionalId>,
    ) -> Result<Offset, Broken> {
        let now = self.cluster.wall().unwrap_or_default().0;
        let batch = batch
            .record(now, None, Some(&[b'x'; 100]))
            .build()
            .map_err(stuck)?;
        let mut options = ProduceOptions::default();
        options.transaction = transaction.map(|id| (id, Protocol::V2));
        let written = on_any(&self.cluster, async |node| {
            let produce = Produce {
                partition,
                batch: batch.clone(),
                acks: Acks::All,
                timeout: DEADLINE,
            };
            node.replication()?
                .produce_with(produce, options)
                .await
                .ok()
        });
        Ok(written.await.0.base_offset)
    }

    fn batch(&self) -> BatchBuilder {
        BatchBuilder::new(self.cluster.wall().unwrap_or_default().0)
    }

    /// The offsets of the records that a `read_committed` consumer gets.
    async fn offsets(&self, id: PartitionId) -> Vec<i64> {
        let found = on_any(&self.cluster, async |node| read(node, id).await).await;
        found.records.into_keys().collect()
    }

    async fn status(&self) -> BucketStatus {
        on_any(&self.cluster, async |node| {
            Bucket::of(node).status().await.ok()?
        })
        .await
    }

    async fn request_backup(&self) -> u64 {
        on_any(&self.cluster, async |node| {
            Bucket::of(node).request_backup(false).await.ok()
        })
        .await
    }

    /// The id of the first backup above `after`, or why that has failed.
    async fn outcome(&self, after: u64) -> Result<u64, String> {
        loop {
            let status = self.status().await;
            match status.newest_backup {
                Some(id) if id > after => return Ok(id),
                _ if status.failed_backup > Some(after) => {
                    return Err(format!("{:?}", status.problems));
                }
                _ => sleep(POLL).await,
            }
        }
    }

    async fn back_up(&self) -> Result<u64, Broken> {
        self.outcome(self.request_backup().await)
            .await
            .map_err(stuck)
    }

    fn restore_options(backup: u64, topic: &str, new_name: &str) -> Result<RestoreOptions, Broken> {
        let mut options = RestoreOptions::default();
        options.backup = Some(backup);
        options.topic = Some(TopicName::new(topic).map_err(stuck)?);
        options.new_name = Some(TopicName::new(new_name).map_err(stuck)?);
        Ok(options)
    }

    /// Restores a topic, and returns its partition once that is open.
    async fn restore(&self, options: RestoreOptions) -> Result<PartitionId, Broken> {
        let name = options
            .new_name
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default();
        // A node that has just booted refuses the call until it has registered.
        self.until("all nodes have registered", |node| {
            node.replication().is_some()
        })
        .await?;
        Bucket::of(&self.any()?)
            .restore(options)
            .await
            .map_err(stuck)?;
        while self.status().await.is_restoring {
            sleep(POLL).await;
        }
        self.partition(&name).await
    }

    /// Deletes topics, so that later mishaps do not meet their damage.
    async fn delete_topics(&self, names: &[&str]) -> Result<(), Broken> {
        for name in names {
            let name = TopicName::new(name).map_err(stuck)?;
            on_any(&self.cluster, async |node| {
                node.wait_for_metadata().await;
                match node.cluster_state().topic(&name) {
                    Some(topic) => node.delete_topic(&name, topic.id, DEADLINE).await.ok(),
                    None => Some(()),
                }
            })
            .await;
        }
        Ok(())
    }
}
