//! The workload: one request at a time, of an administrator, a consumer, and idempotent and
//! transactional producers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::NewTopic;
use rivven_core_types::transaction::{Outcome, Producer, Protocol};
use rivven_core_types::{BrokerId, PartitionId, Rng, TopicName};
use tokio::time::sleep;

use super::ledger::Target;
use super::plan::{one_in, one_of};
use super::requests::{
    Sender, alter_topic, commit_offset, create_topic, delete_topic, new_producer, node_that,
    produce, retry, targets,
};
use super::run::Run;
use super::writer::{SOON, Writer};
use crate::sim::faults::operational::up_to;
use crate::sim::state::context::{Node, RECOVERY_LIMIT};
use crate::sim::world::cluster::SimCluster;

/// How long the workload repeats a request.
pub(super) const PATIENCE: Duration = Duration::from_millis(300);
/// The prefix of the topics that the workload creates and deletes.
const TRANSIENT: &str = "more";
/// With this many partitions, the workload creates no further topic.
const MAX_PARTITIONS: usize = 12;
/// The transactional ids. They stay the same across restores.
const WRITERS: [&str; 3] = ["writer-1", "writer-2", "writer-3"];

pub(super) struct Clients {
    run: Arc<Run>,
    rng: Rng,
    /// The idempotent producer, and its next sequence number in each partition.
    producer: Option<(Producer, BTreeMap<PartitionId, i32>)>,
    writers: BTreeMap<&'static str, Writer>,
    /// The transactional ids whose last producer has failed, and may have left a transaction open.
    failed: Vec<&'static str>,
}

impl Clients {
    pub(super) fn new(run: &Arc<Run>) -> Self {
        Self {
            run: Arc::clone(run),
            rng: run.ctx.fork_rng(),
            producer: None,
            writers: BTreeMap::new(),
            failed: Vec::new(),
        }
    }

    fn any_node(&mut self) -> Option<Node> {
        node_that(&self.run, &mut self.rng, |_| true)
    }

    /// The partitions that a random node knows.
    pub(super) fn targets(&mut self) -> Vec<Target> {
        let state = self.any_node().map(|node| node.coordinator.cluster_state());
        state.map(|state| targets(&state)).unwrap_or_default()
    }

    pub(super) fn protocol(&mut self) -> Protocol {
        one_of(&mut self.rng, [Protocol::V1, Protocol::V2]).unwrap_or(Protocol::V1)
    }

    /// A topic whose name has never been used.
    fn new_topic(&mut self, prefix: &str, replicas: u32) -> Option<NewTopic> {
        let name = format!("{prefix}-{}", self.run.ledger().tick());
        Some(NewTopic {
            replication_factor: Some(replicas),
            min_isr: Some(replicas.min(1 + u32::from(one_in(&mut self.rng, 2)))),
            ..SimCluster::topic(&name, 1).ok()?
        })
    }

    /// Creates a topic that the workload never deletes, with a partition for each list of replicas.
    pub(super) async fn create(
        &mut self,
        prefix: &str,
        assignment: Vec<Vec<BrokerId>>,
        min_isr: u32,
    ) -> Option<Target> {
        let topic = NewTopic {
            partitions: None,
            replication_factor: None,
            assignment: Some(assignment),
            min_isr: Some(min_isr),
            ..self.new_topic(prefix, 1)?
        };
        let run = Arc::clone(&self.run);
        let created = retry(&run, RECOVERY_LIMIT, async || {
            if let Some(target) = self.find(&topic.name) {
                return Some(target);
            }
            create_topic(&run, &self.any_node()?, &topic).await?;
            self.find(&topic.name)
        });
        run.require(
            created
                .await
                .ok_or_else(|| ("a topic can be created", format!("{topic:?}"))),
        )
    }

    fn find(&mut self, topic: &TopicName) -> Option<Target> {
        let mut targets = self.targets().into_iter();
        targets.find(|target| target.topic == *topic)
    }

    /// Deletes the topic of `target`.
    pub(super) async fn delete(&mut self, target: &Target) -> Option<()> {
        let run = Arc::clone(&self.run);
        let deleted = retry(&run, RECOVERY_LIMIT, async || {
            let deleted = delete_topic(&run, &self.any_node()?, target).await;
            deleted.or_else(|| self.find(&target.topic).is_none().then_some(()))
        });
        run.require(
            deleted
                .await
                .ok_or_else(|| ("a topic can be deleted", format!("{target:?}"))),
        )
    }

    /// Sends `count` random requests.
    pub(super) async fn work(&mut self, count: u64) {
        for _ in 0..count {
            sleep(up_to(&mut self.rng, 40)).await;
            let _is_acked = self.step().await;
        }
    }

    async fn step(&mut self) -> Option<()> {
        self.run.unbroken()?;
        let node = self.any_node()?;
        let known = targets(&node.coordinator.cluster_state());
        let target = one_of(&mut self.rng, &known)?;
        match self.rng.below(16) {
            0 | 1 if known.len() < MAX_PARTITIONS => {
                let most = u32::try_from(self.run.nodes().len().min(3)).ok()?;
                let replicas = one_of(&mut self.rng, 1..=most)?;
                let topic = self.new_topic(TRANSIENT, replicas)?;
                create_topic(&self.run, &node, &topic).await
            }
            0..=2 => {
                let transient = known
                    .iter()
                    .filter(|t| t.topic.as_str().starts_with(TRANSIENT));
                delete_topic(&self.run, &node, one_of(&mut self.rng, transient)?).await
            }
            3 => alter_topic(&self.run, &node, target).await,
            4 | 5 => commit_offset(&self.run, &mut self.rng, target.partition).await,
            6..=10 => self.write(target).await,
            _ => self.transact(target).await,
        }
    }

    /// Writes a record, half of the time with a new producer.
    pub(super) async fn write(&mut self, target: &Target) -> Option<()> {
        let kept = self.producer.take().filter(|_| one_in(&mut self.rng, 2));
        let (producer, mut sequences) = match kept {
            Some(kept) => kept,
            None => {
                let node = self.any_node()?;
                (new_producer(&self.run, &node).await?, BTreeMap::new())
            }
        };
        let next = sequences.entry(target.partition).or_default();
        let sender = Sender {
            producer,
            sequence: *next,
            transaction: None,
        };
        *next += 1;
        produce(&self.run, &mut self.rng, target, sender, PATIENCE).await?;
        self.producer = Some((producer, sequences));
        Some(())
    }

    /// Writes until a record is acknowledged.
    pub(super) async fn must_write(&mut self, target: &Target) -> Option<()> {
        let run = Arc::clone(&self.run);
        let written = retry(&run, RECOVERY_LIMIT, async || self.write(target).await).await;
        run.require(written.ok_or_else(|| ("every partition is writable", format!("{target:?}"))))
    }

    /// Ends the idempotent producer, as the manual demands for a restore of all nodes. Transactional
    /// producers continue until they are fenced.
    pub(super) fn restart_producer(&mut self) {
        self.producer = None;
    }

    /// Takes the next step of a random transactional producer.
    async fn transact(&mut self, target: &Target) -> Option<()> {
        let name = one_of(&mut self.rng, WRITERS)?;
        let mut writer = self.take_writer(name, PATIENCE).await?;
        if writer.is_open() && one_in(&mut self.rng, 2) {
            let outcome = one_of(&mut self.rng, [Outcome::Commit, Outcome::Abort])?;
            writer.end(&self.run, outcome, PATIENCE).await?;
        } else {
            writer.write(&self.run, target, PATIENCE).await?;
        }
        self.put_back(name, writer);
        Some(())
    }

    /// The producer of `name`, or a new one. It counts as failed until it is put back.
    async fn take_writer(&mut self, name: &'static str, patience: Duration) -> Option<Writer> {
        if !self.failed.contains(&name) {
            self.failed.push(name);
        }
        if let Some(writer) = self.writers.remove(name) {
            return Some(writer);
        }
        let settings = (self.protocol(), SOON);
        Writer::init(&self.run, name, settings, patience).await
    }

    fn put_back(&mut self, name: &'static str, writer: Writer) {
        self.failed.retain(|failed| *failed != name);
        self.writers.insert(name, writer);
    }

    /// Commits one more record with each transactional id that is in a transaction or has failed. A
    /// fenced producer starts again.
    pub(super) async fn end_transactions(&mut self, target: &Target) -> Option<()> {
        let run = Arc::clone(&self.run);
        for name in WRITERS {
            let is_open = self.writers.get(name).is_some_and(Writer::is_open);
            if !is_open && !self.failed.contains(&name) {
                continue;
            }
            let committed = retry(&run, RECOVERY_LIMIT, async || {
                let mut writer = self.take_writer(name, RECOVERY_LIMIT).await?;
                writer.write(&run, target, RECOVERY_LIMIT).await?;
                writer.end(&run, Outcome::Commit, RECOVERY_LIMIT).await?;
                Some(writer)
            });
            let failed = || ("every transactional id commits again", name.to_owned());
            let writer = run.require(committed.await.ok_or_else(failed))?;
            self.put_back(name, writer);
        }
        Some(())
    }
}
