//! An administrator that creates, reassigns and deletes topics, and requests leader and controller
//! changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_coordinator::NewTopic;
use rivven_core_types::{NodeName, PartitionId, Rng, TopicId, TopicName};
use rivven_metadata::{ConfigChange, ConfigOperation, ConfigResource, Configs};
use tokio::time::timeout;

use crate::sim::checks::observer::OBSERVE_INTERVAL;
use crate::sim::state::context::{Node, RECOVERY_LIMIT, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::SimCluster;

/// The timeout of one request.
const DEADLINE: Duration = Duration::from_secs(2);
/// The maximum number of topics created in a run.
const MAX_TOPICS: u64 = 40;

/// The names of `count` random nodes out of the three.
pub(super) fn some_nodes(rng: &mut Rng, count: usize) -> Vec<NodeName> {
    let mut names: Vec<NodeName> = (1..=3)
        .filter_map(|n| NodeName::new(format!("node-{n}")).ok())
        .collect();
    rng.shuffle(&mut names);
    names.truncate(count);
    names
}

/// Pauses, then picks a random node. Returns `None` if that node is unreachable.
async fn next_node(ctx: &RunContext, rng: &mut Rng) -> Option<Node> {
    let pause = 200 + rng.below(1_500);
    tokio::time::sleep(Duration::from_millis(pause)).await;
    let running = ctx.running();
    let count = u64::try_from(running.len()).unwrap_or(0);
    let at = usize::try_from(rng.below(count)).unwrap_or(0);
    let node = running.into_iter().nth(at)?;
    timeout(DEADLINE, node.reached()).await.ok()?;
    Some(node)
}

/// Until the faults end, reassigns partitions that clients write to two or three nodes, and cancels
/// some of the reassignments (KIP-455).
pub(crate) async fn move_replicas(ctx: Arc<RunContext>, mut partitions: Vec<PartitionId>) {
    let mut rng = ctx.fork_rng();
    while !ctx.healing.load(Ordering::Relaxed) {
        let Some(node) = next_node(&ctx, &mut rng).await else {
            continue;
        };
        rng.shuffle(&mut partitions);
        let state = node.coordinator.cluster_state();
        let first = partitions.first();
        let Some((topic, id)) = first.and_then(|id| Some((state.topic_by_id(&id.topic)?, id)))
        else {
            continue;
        };
        let count = 2 + usize::from(rng.below(2) == 0);
        let names = some_nodes(&mut rng, count);
        let target = (rng.below(4) > 0).then_some(&*names);
        let (name, index) = (&topic.name, id.index.get());
        let asked = node.coordinator.reassign(name, index, target, DEADLINE);
        if asked.await.is_ok() {
            ctx.mark(Mark::RecordsMoved);
            ctx.log(format!("{} is to be on {target:?}", ctx.label(*id)));
        }
    }
}

pub(crate) struct Administrator {
    ctx: Arc<RunContext>,
    rng: Rng,
    /// How many topics it has tried to create.
    created: u64,
}

impl Administrator {
    pub(crate) fn new(ctx: Arc<RunContext>) -> Self {
        Self {
            rng: ctx.fork_rng(),
            ctx,
            created: 0,
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        loop {
            let Some(node) = &next_node(&self.ctx, &mut self.rng).await else {
                continue;
            };
            match self.rng.below(16) {
                0 | 1 => self.create(node).await,
                2 => self.delete(node).await,
                3 => self.reassign(node).await,
                4 => self.prefer(node).await,
                5 => self.transfer(node).await,
                _ => self.take_producer_id(node).await,
            }
        }
    }

    fn count(&self, what: &str, ok: bool) {
        let outcome = if ok { "done" } else { "refused" };
        self.ctx.count(&format!("{what}: {outcome}"));
    }

    async fn create(&mut self, node: &Node) {
        if self.created >= MAX_TOPICS {
            return;
        }
        self.created += 1;
        let Ok(mut topic) = SimCluster::topic(&format!("more-{}", self.created), 1) else {
            return;
        };
        topic.durability = self.ctx.durability;
        topic.replication_factor = Some(2 + u32::try_from(self.rng.below(2)).unwrap_or(0));
        let created = node
            .coordinator
            .create_topic_with_configs(&topic, [].into(), DEADLINE)
            .await;
        self.count("topic created", created.is_ok());
    }

    /// One of the topics that it may have created.
    fn some_topic(&mut self) -> Option<TopicName> {
        let n = 1 + self.rng.below(self.created);
        TopicName::new(format!("more-{n}")).ok()
    }

    async fn delete(&mut self, node: &Node) {
        let state = node.coordinator.cluster_state();
        let topic = self.some_topic().and_then(|name| state.topic(&name));
        if let Some(topic) = topic {
            let (name, id) = (topic.name.clone(), topic.id);
            let deleted = node.coordinator.delete_topic(&name, id, DEADLINE).await;
            if deleted.is_ok() {
                self.ctx.mark(Mark::TopicDeleted);
            }
            self.count("topic deleted", deleted.is_ok());
        }
    }

    /// Reassigns a topic to two of the three nodes, or cancels its reassignment (KIP-455).
    async fn reassign(&mut self, node: &Node) {
        let Some(topic) = self.some_topic() else {
            return;
        };
        let names = some_nodes(&mut self.rng, 2);
        let target = (self.rng.below(5) > 0).then_some(&*names);
        let asked = node.coordinator.reassign(&topic, 0, target, DEADLINE).await;
        if asked.is_ok() {
            self.ctx.mark(Mark::Reassigned);
        }
        self.count("reassignment", asked.is_ok());
    }

    async fn prefer(&mut self, node: &Node) {
        let elected = node.coordinator.elect_preferred(DEADLINE).await;
        if elected.as_ref().is_ok_and(|leaders| *leaders > 0) {
            self.ctx.mark(Mark::PreferredLeader);
        }
        self.count("preferred leaders", elected.is_ok());
    }

    async fn transfer(&mut self, node: &Node) {
        let Ok(name) = NodeName::new(format!("node-{}", 1 + self.rng.below(3))) else {
            return;
        };
        let asked = node.coordinator.transfer_controller(&name).await;
        self.count("transfer of the controller", asked.is_ok());
    }

    async fn take_producer_id(&mut self, node: &Node) {
        if let Ok(id) = node.coordinator.next_producer_id(DEADLINE).await
            && self.ctx.is_alive(node)
            && let Err(detail) = self.ctx.history().on_producer_id(id.get())
        {
            self.ctx.violate("producer ids are unique", detail);
        }
    }
}

/// Creates a topic, with retries. The node that handles the request may crash before or after the
/// topic is created.
pub(crate) async fn create_topic(ctx: &RunContext, topic: &NewTopic) -> Option<TopicId> {
    create_topic_with(ctx, topic, None).await
}

/// Like [`create_topic`], with config overrides.
pub(crate) async fn create_topic_with(
    ctx: &RunContext,
    topic: &NewTopic,
    configs: Option<&Configs>,
) -> Option<TopicId> {
    let until = ctx.millis() + u64::try_from(RECOVERY_LIMIT.as_millis()).unwrap_or(0);
    let mut last = "no node is running".to_owned();
    while ctx.millis() < until && ctx.violation().is_none() {
        if let Some(node) = ctx.running().into_iter().next() {
            let state = node.coordinator.cluster_state();
            if let Some(found) = state.topic(&topic.name) {
                return Some(found.id);
            }
            let time_limit = Duration::from_secs(10);
            let configs = configs.cloned().unwrap_or_default();
            let created = node
                .coordinator
                .create_topic_with_configs(topic, configs, time_limit);
            match created.await {
                Ok(id) if ctx.is_alive(&node) => return Some(id),
                Ok(_) => last = "the node that was asked has died".to_owned(),
                Err(error) => last = error.to_string(),
            }
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
    ctx.violate("a topic can be created", last);
    None
}

/// Sets configs, with retries.
pub(crate) async fn set_configs(ctx: &RunContext, resource: ConfigResource, configs: Configs) {
    let mut change = ConfigChange::default();
    for (key, value) in configs {
        change = change.with(key, ConfigOperation::Set(value));
    }
    let until = tokio::time::Instant::now() + RECOVERY_LIMIT;
    let mut last = "no node is running".to_owned();
    while tokio::time::Instant::now() < until {
        if let Some(node) = ctx.running().into_iter().next() {
            match node
                .coordinator
                .alter_configs(resource.clone(), change.clone(), DEADLINE)
                .await
            {
                Ok(()) => return,
                Err(error) => last = error.to_string(),
            }
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
    ctx.violate("configs can be set", last);
}
