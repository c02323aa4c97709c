//! Single requests of clients. Each goes to whatever node runs, and is entered in the ledger.

use std::time::Duration;

use rivven_coordinator::consumer_groups::{
    Committer, Epoch, GroupId, OffsetToCommit, Op, Request, Response,
};
use rivven_coordinator::{ClusterCoordinator, NewTopic};
use rivven_core_types::transaction::{Producer, Protocol, TransactionalId};
use rivven_core_types::{BatchBuilder, PartitionId, ProducerEpoch, Rng};
use rivven_isr::{Acks, Produce, ProduceOptions};
use rivven_metadata::{ClusterState, ConfigChange, ConfigResource};
use tokio::time::{Instant, sleep, timeout};

use super::ledger::{EXISTS, Key, Target};
use super::plan::one_of;
use super::run::Run;
use crate::sim::state::context::Node;

/// The group whose offsets are committed.
pub(super) const GROUP: &str = "readers";
/// How long a node works on a request. The client waits twice as long for the response.
pub(super) const DEADLINE: Duration = Duration::from_secs(1);
const BACKOFF: Duration = Duration::from_millis(100);

/// Repeats `attempt` until it has a result, `patience` is over, or an invariant is broken.
pub(super) async fn retry<T>(
    run: &Run,
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Option<T>,
) -> Option<T> {
    let until = Instant::now() + patience;
    loop {
        run.unbroken()?;
        let result = attempt().await;
        if result.is_some() || Instant::now() >= until {
            return result;
        }
        sleep(BACKOFF).await;
    }
}

/// The response of `node`, unless it is late or the node has crashed meanwhile.
pub(super) async fn ask<T>(run: &Run, node: &Node, request: impl Future<Output = T>) -> Option<T> {
    let response = timeout(DEADLINE * 2, request).await.ok();
    response.filter(|_| run.ctx.is_alive(node))
}

/// A random running node that takes itself for `suitable`.
pub(super) fn node_that(
    run: &Run,
    rng: &mut Rng,
    suitable: impl Fn(&ClusterCoordinator) -> bool,
) -> Option<Node> {
    let running = run.ctx.running().into_iter();
    one_of(rng, running.filter(|node| suitable(&node.coordinator)))
}

/// All partitions in `state`.
pub(super) fn targets(state: &ClusterState) -> Vec<Target> {
    let targets = state.partitions().filter_map(|record| {
        Some(Target {
            topic: state.topic_by_id(&record.id.topic)?.name.clone(),
            partition: record.id,
            replicas: record.replicas.clone(),
        })
    });
    targets.collect()
}

/// Sends a change of `key`. `request` returns whether it has succeeded.
async fn change(
    run: &Run,
    node: &Node,
    (key, value): (Key, Option<i64>),
    request: impl Future<Output = bool>,
) -> Option<()> {
    run.ledger().send_change(&key, value);
    let is_acked = ask(run, node, request).await == Some(true);
    let (number, result) = (node.number + 1, if is_acked { "done" } else { "failed" });
    run.ctx.log(format!(
        "{key:?} = {value:?} through node {number}: {result}"
    ));
    run.ctx.count(&format!("changes {result}"));
    is_acked.then(|| run.ledger().ack_change(&key))
}

pub(super) async fn create_topic(run: &Run, node: &Node, topic: &NewTopic) -> Option<()> {
    let coordinator = &node.coordinator;
    let created = coordinator.create_topic_with_configs(topic, [].into(), DEADLINE);
    let entry = (Key::Topic(topic.name.clone()), EXISTS);
    change(run, node, entry, async { created.await.is_ok() }).await
}

pub(super) async fn delete_topic(run: &Run, node: &Node, target: &Target) -> Option<()> {
    let (name, id) = (&target.topic, target.partition.topic);
    let deleted = node.coordinator.delete_topic(name, id, DEADLINE);
    let entry = (Key::Topic(name.clone()), None);
    change(run, node, entry, async { deleted.await.is_ok() }).await
}

/// Sets `retention.bytes` to a new value that no log reaches.
pub(super) async fn alter_topic(run: &Run, node: &Node, target: &Target) -> Option<()> {
    let bytes = (1 << 30) + i64::try_from(run.ledger().tick()).ok()?;
    let setting = ConfigChange::setting([("retention.bytes".into(), bytes.to_string())].into());
    let topic = ConfigResource::Topic(target.partition.topic);
    let altered = node.coordinator.alter_configs(topic, setting, DEADLINE);
    let entry = (Key::Retention(target.topic.clone()), Some(bytes));
    change(run, node, entry, async { altered.await.is_ok() }).await
}

/// Commits a new offset.
pub(super) async fn commit_offset(run: &Run, rng: &mut Rng, partition: PartitionId) -> Option<()> {
    let node = node_that(run, rng, |node| node.groups().is_coordinator())?;
    let offset = i64::try_from(run.ledger().tick()).ok()?;
    let commit = Op::Commit {
        group: GroupId::new(GROUP).ok()?,
        by: Committer {
            member: None,
            instance: None,
            epoch: Epoch::new(-1),
        },
        offsets: vec![OffsetToCommit {
            partition,
            offset,
            leader_epoch: -1,
            metadata: "".into(),
        }],
    };
    let response = node.coordinator.groups().call(Request::Propose(commit));
    let is_done = async { matches!(response.await, Response::Done(Ok(()))) };
    change(run, &node, (Key::Offset(partition), Some(offset)), is_done).await
}

/// A new idempotent producer. The first one after a node's start takes a new block of ids.
pub(super) async fn new_producer(run: &Run, node: &Node) -> Option<Producer> {
    let issued = node.coordinator.next_producer_id(DEADLINE);
    let id = ask(run, node, issued).await?.ok()?;
    run.ledger().on_producer_id(id.get(), None);
    let epoch = ProducerEpoch::new(0);
    Some(Producer::new(id, epoch))
}

/// The origin of a record.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) producer: Producer,
    pub(super) sequence: i32,
    /// With the transaction's number in the ledger.
    pub(super) transaction: Option<(&'a TransactionalId, Protocol, usize)>,
}

/// Writes one record with `acks=all`, and repeats it after retriable errors.
pub(super) async fn produce(
    run: &Run,
    rng: &mut Rng,
    target: &Target,
    sender: Sender<'_>,
    patience: Duration,
) -> Option<()> {
    let (partition, Producer { id, epoch, .. }) = (target.partition, sender.producer);
    let number = sender.transaction.map(|(.., number)| number);
    let value = run.ledger().send_record(target, number);
    let now = run.ctx.cluster().wall()?.0;
    let mut batch = BatchBuilder::new(now).producer(id, epoch, sender.sequence);
    if number.is_some() {
        batch = batch.transactional();
    }
    let request = Produce {
        partition,
        batch: batch
            .record(now, None, Some(value.as_bytes()))
            .build()
            .ok()?,
        acks: Acks::All,
        timeout: DEADLINE,
    };
    let mut options = ProduceOptions::default();
    options.transaction = sender.transaction.map(|(id, protocol, _)| (id, protocol));
    let leads = |node: &ClusterCoordinator| {
        let leader = node
            .cluster_state()
            .partition(&partition)
            .and_then(|p| p.leader);
        node.session()
            .local
            .is_some_and(|own| leader == Some(own.id))
    };
    let response = retry(run, patience, async || {
        let node = node_that(run, rng, leads)?;
        let replication = node.coordinator.replication()?;
        match ask(
            run,
            &node,
            replication.produce_with(request.clone(), options),
        )
        .await?
        {
            Err(error) if error.is_retriable() => None,
            response => Some(response.map(|(produced, _)| produced.base_offset.get())),
        }
    })
    .await;
    run.ctx.log(format!(
        "{value} of producer {id}.{epoch}, transaction {number:?}, to {}/{}: {response:?}",
        target.topic, partition.index
    ));
    let offset = response?.ok()?;
    run.ledger().ack_record(&value, offset);
    Some(())
}
