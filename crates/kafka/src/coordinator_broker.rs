//! The [`Broker`] implementation for a [`ClusterCoordinator`].

mod configs;
mod listing;
mod offset_lookup;
mod offsets_topic;
mod records;
mod snapshots;
pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::{
    Group, GroupError, GroupPhase, GroupsState, Request, Response,
};
use rivven_coordinator::metadata::{
    ConfigChange, ConfigResource, Configs, TopicChange, TopicOption, TopicOptions,
};
use rivven_coordinator::replication::{
    ProduceOptions, ReplicationError, ReplicationManager, WriteTurn,
};
use rivven_coordinator::{ClusterCoordinator, CoordinatorError, ReassignTo};
use rivven_core_types::{
    BoxFuture, BrokerId, EpochEnd, Gather as _, LeaderEpoch, Offset, PartitionId, ProducerEpoch,
    ProducerId, RecordBatch, TopicId, TopicName,
};

use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure, replication_error};
use crate::broker::groups::GroupBroker;
use crate::broker::reader::PartitionReader;
use crate::broker::snapshot::ClusterSnapshot;
use crate::broker::transactions::TransactionBroker;
use crate::broker::{
    Acks, Broker, CreateTopics, CreatedTopic, MorePartitions, Produced, Reassigning, ReplicaChange,
    TopicFailure,
};

use offsets_topic::OffsetsTopic;
use snapshots::Snapshots;
use traffic::Traffic;

/// The deadline for allocating a producer id.
const PRODUCER_ID_DEADLINE: Duration = Duration::from_secs(5);
/// Minimum timeout of an admin operation, regardless of the client's request.
const MIN_ADMIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The [`Broker`] that serves Kafka clients from a [`ClusterCoordinator`].
#[derive(Debug)]
pub struct CoordinatorBroker {
    coordinator: ClusterCoordinator,
    snapshots: Arc<Snapshots>,
    offsets_topic: Arc<OffsetsTopic>,
    traffic: Option<Traffic>,
    lookups: offset_lookup::Lookups,
}

impl CoordinatorBroker {
    /// Serves clients from `coordinator`.
    pub fn new(coordinator: ClusterCoordinator) -> Self {
        let snapshots = Arc::new(Snapshots::new(coordinator.clone()));
        Self {
            offsets_topic: OffsetsTopic::new(coordinator.clone(), Arc::clone(&snapshots)),
            coordinator,
            snapshots,
            traffic: None,
            lookups: offset_lookup::Lookups::default(),
        }
    }

    /// Counts produces and fetches in `traffic`.
    #[must_use]
    pub fn with_traffic(mut self, traffic: Traffic) -> Self {
        self.traffic = Some(traffic);
        self
    }

    fn replication(&self) -> Result<ReplicationManager, BrokerError> {
        self.coordinator
            .replication()
            .ok_or(BrokerError::Unavailable)
    }
}

impl Broker for CoordinatorBroker {
    fn cluster(&self) -> Arc<ClusterSnapshot> {
        self.snapshots.recent()
    }

    fn latest_cluster(&self) -> Arc<ClusterSnapshot> {
        self.snapshots.latest()
    }

    fn locate_offsets_topic(&self) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.offsets_topic).locate())
    }

    fn node(&self) -> Option<&ClusterCoordinator> {
        Some(&self.coordinator)
    }

    fn is_isolated_leader(&self, partition: PartitionId) -> bool {
        self.coordinator.is_isolated_leader(partition)
    }

    fn produce_backpressure(
        &self,
        partition: PartitionId,
        timeout: Duration,
    ) -> Option<BoxFuture<'static, ()>> {
        let pause = self.replication().ok()?.backpressure(partition, timeout)?;
        let coordinator = self.coordinator.clone();
        Some(Box::pin(async move {
            tokio::select! {
                biased;
                () = pause => {}
                // This leader has lost the controller and its followers will not catch up. End the
                // pause, so that the client receives its produce error.
                () = coordinator.wait_until_isolated_leader(partition) => {}
            }
        }))
    }

    fn produce(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        let mut options = ProduceOptions::default();
        options.starts_at_zero = batch.header().producer().is_some();
        self.append(partition, batch, (acks, timeout), options)
    }

    fn produce_resuming(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        let mut options = ProduceOptions::default();
        options.may_resume = true;
        self.append(partition, batch, (acks, timeout), options)
    }

    fn produce_in_turn(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        wait: (Acks, Duration),
        turn: &WriteTurn,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        let mut options = ProduceOptions::default();
        options.turn = Some(turn);
        self.append(partition, batch, wait, options)
    }

    fn reader(&self) -> Option<&dyn PartitionReader> {
        Some(self)
    }

    fn epoch_end(
        &self,
        partition: PartitionId,
        asked: LeaderEpoch,
        current_leader_epoch: Option<LeaderEpoch>,
    ) -> BoxFuture<'static, Result<Option<EpochEnd>, BrokerError>> {
        if offsets_topic::has(partition) {
            return Box::pin(async { Ok(None) });
        }
        let replication = self.replication();
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let found = replication?
                .epoch_end(partition, asked, current_leader_epoch)
                .await;
            found.map_err(|e| partition_error(&e, partition, &coordinator))
        })
    }

    fn init_producer_id(
        &self,
    ) -> BoxFuture<'static, Result<(ProducerId, ProducerEpoch), BrokerError>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            match coordinator.next_producer_id(PRODUCER_ID_DEADLINE).await {
                Ok(id) => Ok((id, ProducerEpoch::new(0))),
                Err(error) => {
                    tracing::warn!(%error, "cannot allocate a producer id");
                    Err(BrokerError::Unavailable)
                }
            }
        })
    }

    fn create_topics(
        &self,
        request: CreateTopics,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        let configs = vec![Configs::new(); request.topics.len()];
        Box::pin(configs::create_topics(
            self.coordinator.clone(),
            request,
            configs,
        ))
    }

    fn create_topics_with_options(
        &self,
        request: CreateTopics,
        options: Vec<TopicOptions>,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        let configs = options
            .iter()
            .map(TopicOptions::timestamp_configs)
            .collect();
        Box::pin(configs::create_topics(
            self.coordinator.clone(),
            request,
            configs,
        ))
    }

    fn create_topics_with_configs(
        &self,
        request: CreateTopics,
        configs: Vec<Configs>,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        let node = self.coordinator.clone();
        Box::pin(configs::create_topics_at_level_4(node, request, configs))
    }

    fn alter_configs(
        &self,
        resource: ConfigResource,
        change: ConfigChange,
        validate_only: bool,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        let node = self.coordinator.clone();
        Box::pin(configs::alter(
            node,
            resource,
            change,
            validate_only,
            timeout,
        ))
    }

    fn static_configs(&self) -> Configs {
        configs::static_configs(&self.coordinator)
    }

    fn delete_topic(
        &self,
        name: TopicName,
        id: TopicId,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let deadline = timeout.max(MIN_ADMIN_TIMEOUT);
            let deleted = coordinator.delete_topic(&name, id, deadline).await;
            deleted.map_err(|e| admin_failure(&e, Operation::Change))
        })
    }

    #[expect(deprecated, reason = "adapts the deprecated forms")]
    fn alter_topic(
        &self,
        name: TopicName,
        id: TopicId,
        change: TopicChange,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        self.configure_topic(name, id, (change, Vec::new()), timeout)
    }

    #[expect(deprecated, reason = "adapts the deprecated forms")]
    fn configure_topic(
        &self,
        name: TopicName,
        id: TopicId,
        change: (TopicChange, Vec<TopicOption>),
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let altered = coordinator
                .configure_topic(&name, id, change, timeout)
                .await;
            altered.map_err(|e| admin_failure(&e, Operation::Change))
        })
    }

    fn delete_records(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Offset, BrokerError>> {
        let replication = self.replication();
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let replication = replication?;
            let deleted = replication.delete_records(partition, before, timeout);
            let deleted = deleted.await;
            deleted.map_err(|e| partition_error(&e, partition, &coordinator))
        })
    }

    fn create_partitions(
        &self,
        topics: Vec<MorePartitions>,
        validate_only: bool,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let deadline = coordinator.now() + timeout.max(MIN_ADMIN_TIMEOUT);
            let left = || deadline.since(coordinator.now());
            let results = in_sequence(topics, left, |more, left| {
                add(coordinator.clone(), more, validate_only, left)
            });
            let results = results.await.into_iter();
            let admin_results =
                results.map(|added| added.map_err(|e| admin_failure(&e, Operation::Create)));
            admin_results.collect()
        })
    }

    fn reassign(
        &self,
        changes: Vec<ReplicaChange>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let deadline = timeout.max(MIN_ADMIN_TIMEOUT);
            let change = |c: ReplicaChange| ReassignTo {
                partition: c.partition,
                target: c.target,
                may_change_count: c.may_change_count,
            };
            let changes: Vec<ReassignTo> = changes.into_iter().map(change).collect();
            admin_results(coordinator.reassign_partitions(&changes, deadline).await)
        })
    }

    fn reassignments(&self) -> BTreeMap<PartitionId, Reassigning> {
        let state = self.coordinator.cluster_state();
        let in_progress = state.reassignments().filter_map(|(id, in_progress)| {
            let replicas = state.partition(id)?.replicas.clone();
            let missing = |of: &[BrokerId], all: &[BrokerId]| {
                let missing = all.iter().filter(|broker| !of.contains(broker));
                missing.copied().collect()
            };
            let reassigning = Reassigning {
                adding: missing(&in_progress.original, &in_progress.target),
                removing: missing(&in_progress.target, &replicas),
                replicas,
            };
            Some((*id, reassigning))
        });
        in_progress.gather()
    }

    fn elect_preferred(
        &self,
        partitions: Vec<PartitionId>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let deadline = timeout.max(MIN_ADMIN_TIMEOUT);
            let elected = coordinator.elect_preferred_of(&partitions, deadline);
            admin_results(elected.await)
        })
    }

    fn elect_unclean(
        &self,
        partition: PartitionId,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let deadline = timeout.max(MIN_ADMIN_TIMEOUT);
            let elected = coordinator.elect_unclean(partition, deadline).await;
            elected
                .map(|_record| ())
                .map_err(|e| admin_failure(&e, Operation::Change))
        })
    }

    fn default_min_isr(&self) -> u32 {
        self.coordinator.config().replication.min_isr
    }

    fn groups(&self) -> Arc<dyn GroupBroker> {
        Arc::new(CoordinatorGroups(self.coordinator.clone()))
    }

    fn transactions(&self) -> Option<&dyn TransactionBroker> {
        Some(self)
    }

    fn auto_create_topics(&self) -> bool {
        self.coordinator.config().topic_defaults.auto_create
    }
}

fn partition_error(
    error: &ReplicationError,
    partition: PartitionId,
    coordinator: &ClusterCoordinator,
) -> BrokerError {
    replication_error(error, coordinator.cluster_state().partition(&partition))
}

async fn add(
    coordinator: ClusterCoordinator,
    more: MorePartitions,
    validate_only: bool,
    deadline: Duration,
) -> Result<(), CoordinatorError> {
    let (topic, total, assignments) = (more.topic, more.total, more.assignments);
    if validate_only {
        let checked = coordinator.validate_partitions(topic, total, assignments);
        return within(deadline, checked).await.map(drop);
    }
    let added = coordinator.add_partitions(&topic, total, assignments, deadline);
    added.await
}

async fn within<T>(
    deadline: Duration,
    work: impl Future<Output = Result<T, CoordinatorError>>,
) -> Result<T, CoordinatorError> {
    let done = tokio::time::timeout(deadline, work).await;
    done.unwrap_or(Err(CoordinatorError::NotYet))
}

/// Processes `items` in sequence, giving each the remaining time. Items are not started once the
/// time has run out.
async fn in_sequence<T, R, F: Future<Output = Result<R, CoordinatorError>>>(
    items: Vec<T>,
    left: impl Fn() -> Duration,
    mut one: impl FnMut(T, Duration) -> F,
) -> Vec<Result<R, CoordinatorError>> {
    let mut results = Vec::with_capacity(items.len());
    for item in items {
        let left = left();
        if left.is_zero() {
            results.push(Err(CoordinatorError::NotYet));
            continue;
        }
        results.push(one(item, left).await);
        // Yield, because items that never wait would monopolize the thread and keep this future
        // from being canceled.
        tokio::task::yield_now().await;
    }
    results
}

fn admin_results(results: Vec<Result<(), CoordinatorError>>) -> Vec<Result<(), TopicFailure>> {
    let reply = |result: Result<(), CoordinatorError>| {
        result.map_err(|e| admin_failure(&e, Operation::Change))
    };
    results.into_iter().map(reply).collect()
}

/// The `GroupBroker` implementation for a cluster node.
struct CoordinatorGroups(ClusterCoordinator);

impl GroupBroker for CoordinatorGroups {
    fn coordinator(&self) -> BoxFuture<'static, Option<BrokerId>> {
        let coordinator = self.0.clone();
        Box::pin(async move { coordinator.group_coordinator().await })
    }

    fn call(&self, request: Request) -> BoxFuture<'static, Response> {
        self.0.groups().call(request)
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<GroupsState>, GroupError>> {
        let groups = self.0.groups().clone();
        Box::pin(async move { groups.read().await })
    }

    fn read_on_voter(&self) -> BoxFuture<'static, Result<Arc<GroupsState>, GroupError>> {
        let node = self.0.clone();
        Box::pin(async move { node.read_groups().await })
    }

    fn phase(&self, group: &Group) -> GroupPhase {
        self.0.groups().phase(group)
    }

    fn random_id(&self) -> [u8; 16] {
        self.0.groups().random_id()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::sync::Mutex;

    use super::*;

    /// Each item sees the effects of the earlier ones, gets the remaining time, and lets other tasks
    /// run.
    #[tokio::test]
    async fn sequential_work_yields_and_stops_at_the_deadline() {
        let (left, seen) = (Cell::new(3), RefCell::new(Vec::new()));
        let others = Arc::new(Mutex::new(0));
        let counter = Arc::clone(&others);
        tokio::spawn(async move {
            loop {
                *counter.lock().unwrap() += 1;
                tokio::task::yield_now().await;
            }
        });
        let results = in_sequence(
            vec!["a", "b", "c", "d", "e"],
            || Duration::from_secs(left.get()),
            |name, given| {
                assert_eq!(given, Duration::from_secs(left.get()));
                seen.borrow_mut().push((name, *others.lock().unwrap()));
                left.set(left.get() - 1);
                std::future::ready(Ok(()))
            },
        );
        let results = results.await;
        let done: Vec<bool> = results.iter().map(Result::is_ok).collect();
        assert_eq!(done, [true, true, true, false, false]);
        let late = admin_failure(results[3].as_ref().unwrap_err(), Operation::Create);
        assert_eq!(late.error, BrokerError::TimedOut);
        let seen = seen.into_inner();
        let names: Vec<&str> = seen.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["a", "b", "c"]);
        assert!(
            seen.windows(2).all(|pair| pair[0].1 < pair[1].1),
            "{seen:?}"
        );
    }
}
