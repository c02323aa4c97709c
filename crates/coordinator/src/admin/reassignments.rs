//! Requests that reassign partitions, elect their preferred leaders, or add partitions to a topic.

use std::time::Duration;

use rivven_core_types::{BrokerId, FencedState, NodeName, PartitionId, TopicName, limits};
use rivven_metadata::{ClusterState, PlacementCommand, Rejection, ReplicaTarget, TopicRecord};

use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
use crate::topics;

/// Pause before a command is rebuilt from newer metadata.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The requested replicas of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReassignTo {
    /// The partition.
    pub partition: PartitionId,
    /// The target brokers, preferred leader first. `None` cancels the reassignment in progress and
    /// restores the original replicas.
    pub target: Option<Vec<BrokerId>>,
    /// Whether the number of replicas may change (KIP-860).
    pub may_change_count: bool,
}

impl ClusterCoordinator {
    /// Starts moving a partition's replicas to the named nodes, preferred leader first. The number
    /// of replicas may change. `None` cancels a reassignment in progress. The reassignment
    /// completes once all target replicas are in sync (KIP-455).
    ///
    /// # Errors
    /// [`CoordinatorError::InvalidRequest`] and [`CoordinatorError::Rejected`] changed nothing.
    pub async fn reassign(
        &self,
        topic: &TopicName,
        partition: u32,
        target: Option<&[NodeName]>,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let topic = record(&self.cluster_state(), topic)?.id;
        let target: Option<Vec<BrokerId>> = target
            .map(|names| names.iter().map(|name| self.broker_named(name)).collect())
            .transpose()?;
        let change = ReassignTo {
            partition: PartitionId::new(topic, partition),
            target,
            may_change_count: true,
        };
        let before = self.cluster_state();
        self.reassign_one(&before, &change, deadline).await
    }

    /// Like [`Self::reassign`], for many partitions. Returns one result per change, in order. The
    /// changes are committed as one command if all are valid, and otherwise one by one.
    pub async fn reassign_partitions(
        &self,
        changes: &[ReassignTo],
        deadline: Duration,
    ) -> Vec<Result<(), CoordinatorError>> {
        let end = self.now() + deadline;
        let state = self.cluster_state();
        let targets: Result<Vec<ReplicaTarget>, Rejection> = changes
            .iter()
            .map(|change| target(&state, change))
            .collect();
        if changes.len() > 1
            && let Ok(changes) = targets
        {
            let count = changes.len();
            let command = PlacementCommand::Reassign { changes };
            if self.place(command, deadline).await.is_ok() {
                return std::iter::repeat_with(|| Ok(())).take(count).collect();
            }
        }
        let mut outcomes = Vec::with_capacity(changes.len());
        for change in changes {
            let left = end.since(self.now());
            outcomes.push(self.reassign_one(&state, change, left).await);
        }
        outcomes
    }

    /// Reassigns one partition, and retries if its partition epoch is stale: the caller gives no
    /// epoch, so a concurrent ISR change must not fail the request. `before` is the metadata at the
    /// time of the request.
    async fn reassign_one(
        &self,
        before: &ClusterState,
        change: &ReassignTo,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let end = self.now() + deadline;
        loop {
            let changes = vec![target(&self.cluster_state(), change)?];
            let left = end.since(self.now());
            // A command proposed with no time left would be reported as failed but might still be
            // applied.
            if left.is_zero() {
                return Err(CoordinatorError::NotYet);
            }
            let placed = self.place(PlacementCommand::Reassign { changes }, left);
            match placed.await {
                Err(CoordinatorError::Rejected(Rejection::StalePartitionEpoch { .. })) => {
                    if end.since(self.now()) <= RETRY_PAUSE {
                        return Err(CoordinatorError::NotYet);
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                // An earlier attempt of this cancellation succeeded, and its response was lost.
                Err(CoordinatorError::Rejected(Rejection::NoReassignment { .. }))
                    if cancelled_since(before, &self.cluster_state(), change) =>
                {
                    return Ok(());
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Elects the preferred (first) replica of each partition. Returns one result per partition, in
    /// order.
    ///
    /// # Errors
    /// - [`Rejection::ElectionNotNeeded`]: the preferred replica is already the leader. Nothing
    ///   changed.
    /// - [`CoordinatorError::PreferredLeaderNotAvailable`]: it is not in sync or not active.
    ///   Nothing changed.
    /// - [`CoordinatorError::NotYet`]: the election may still happen. Retrying is safe.
    pub async fn elect_preferred_of(
        &self,
        partitions: &[PartitionId],
        deadline: Duration,
    ) -> Vec<Result<(), CoordinatorError>> {
        let state = self.cluster_state();
        let due = |id: &&PartitionId| electable(&state, id).is_ok();
        let wanted: Vec<PartitionId> = partitions.iter().filter(due).copied().collect();
        for chunk in wanted.chunks(limits::MAX_PARTITIONS_PER_REQUEST) {
            let partitions = chunk.to_vec();
            let elected = self.place(PlacementCommand::ElectPreferred { partitions }, deadline);
            if let Err(error) = elected.await {
                tracing::debug!(%error, "preferred leaders were not elected");
            }
        }
        let after = self.cluster_state();
        let outcome = |id: &PartitionId| {
            electable(&state, id)?;
            match electable(&after, id) {
                // The preferred replica is now the leader.
                Err(CoordinatorError::Rejected(Rejection::ElectionNotNeeded { .. })) => Ok(()),
                Err(error) => Err(error),
                // The preferred replica is electable, but the command was not committed.
                Ok(()) => Err(CoordinatorError::NotYet),
            }
        };
        partitions.iter().map(outcome).collect()
    }

    /// Adds partitions to a topic until it has `total`. `assignment` optionally gives the replicas
    /// of each new partition. It waits until the new partitions' leaders accept records, as
    /// [`Self::create_topic_with_configs`] does.
    ///
    /// # Errors
    /// [`CoordinatorError::InvalidRequest`], [`CoordinatorError::InvalidAssignment`] or
    /// [`CoordinatorError::Rejected`] if the topic already has that many partitions or the
    /// assignment is invalid. [`CoordinatorError::Placement`] if the partitions cannot be placed.
    /// In these cases nothing changed.
    pub async fn add_partitions(
        &self,
        topic: &TopicName,
        total: u32,
        assignment: Option<Vec<Vec<BrokerId>>>,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let attempt = |left| self.try_add_partitions(topic, total, assignment.clone(), left);
        super::topic_creation::place_until_accepted(assignment.is_none(), deadline, attempt).await
    }

    async fn try_add_partitions(
        &self,
        topic: &TopicName,
        total: u32,
        assignment: Option<Vec<Vec<BrokerId>>>,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let end = self.now() + deadline;
        let (id, partitions_now) =
            record(&self.cluster_state(), topic).map(|record| (record.id, record.partitions))?;
        let insisted = assignment.clone();
        let replicas = self
            .validate_partitions(topic.clone(), total, assignment)
            .await?;
        let reserved = self.reserve_partitions(replicas.len())?;
        let command = PlacementCommand::AddPartitions {
            topic: topic.clone(),
            partitions_now,
            replicas,
        };
        match self.place(command, deadline).await {
            // This node's first attempt succeeded and its response was lost, or another caller made
            // the same change.
            Err(CoordinatorError::Rejected(Rejection::InvalidPartitionCount { .. }))
                if is_grown(&self.cluster_state(), topic, total, insisted.as_deref()) =>
            {
                Ok(())
            }
            outcome => outcome.map(drop),
        }?;
        drop(reserved);
        let left = end.since(self.now());
        self.wait_for_leaders(id, partitions_now, left).await;
        Ok(())
    }

    /// Returns the replicas that [`Self::add_partitions`] would choose now, or its error. Changes
    /// nothing.
    pub async fn validate_partitions(
        &self,
        topic: TopicName,
        total: u32,
        assignment: Option<Vec<Vec<BrokerId>>>,
    ) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
        let check = move |this: &Self| this.place_partitions(&topic, total, assignment);
        self.run_placement(total as usize, check).await
    }

    pub(crate) fn place_partitions(
        &self,
        topic: &TopicName,
        total: u32,
        assignment: Option<Vec<Vec<BrokerId>>>,
    ) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
        let state = self.cluster_state();
        let record = record(&state, topic)?;
        let (now, max) = (record.partitions, limits::MAX_PARTITIONS_PER_TOPIC);
        if total <= now {
            return Err(CoordinatorError::InvalidRequest(format!(
                "topic {topic} has {now} partitions, and {total} would be no more; they are never taken away"
            )));
        }
        if total > max {
            return Err(Rejection::InvalidPartitionCount { found: total, max }.into());
        }
        drop(self.reserve_partitions((total - now) as usize)?);
        let Some(assignment) = assignment else {
            return topics::place_more(record, total, &self.config().placement, &state);
        };
        check_assignment(&state, record, total, &assignment)?;
        Ok(assignment)
    }
}

fn record<'a>(state: &'a ClusterState, name: &TopicName) -> Result<&'a TopicRecord, Rejection> {
    let unknown = || Rejection::UnknownTopic { name: name.clone() };
    state.topic(name).ok_or_else(unknown)
}

/// Validates a change against the current metadata, and adds the current partition epoch. A removed
/// broker is refused as a target: it never catches up, so the reassignment would never complete.
/// The replica count is checked against the state at that epoch, so the controller rejects the
/// command as stale if the count changes later.
pub(crate) fn target(
    state: &ClusterState,
    change: &ReassignTo,
) -> Result<ReplicaTarget, Rejection> {
    let (id, brokers) = (&change.partition, &change.target);
    let unknown = Rejection::UnknownPartition { partition: *id };
    let current = state.partition(id).ok_or(unknown)?;
    let expected = state.settled_replicas(current).len();
    let found = brokers.as_ref().map_or(expected, Vec::len);
    if found != expected && !change.may_change_count {
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        return Err(Rejection::InvalidReplicationFactor {
            index: id.index.get(),
            found: number(found),
            expected: number(expected),
            max: number(limits::MAX_REPLICATION_FACTOR),
        });
    }
    let removed = |b: &BrokerId| {
        let record = state.broker(*b);
        record.is_some_and(|record| record.state == FencedState::Removed)
    };
    if brokers.iter().flatten().any(removed) {
        return Err(Rejection::InvalidTarget { partition: *id });
    }
    Ok(ReplicaTarget {
        partition: *id,
        partition_epoch: current.partition_epoch,
        target: brokers.clone(),
    })
}

/// Whether `change` is a cancellation, and the reassignment that was in progress in `before` has
/// been cancelled since. A reassignment that has completed does not count.
pub(crate) fn cancelled_since(
    before: &ClusterState,
    now: &ClusterState,
    change: &ReassignTo,
) -> bool {
    let (id, target) = (&change.partition, &change.target);
    let in_progress = before.reassignment(id);
    let as_before = in_progress.is_some_and(|in_progress| {
        let partition = now.partition(id);
        partition.is_some_and(|partition| partition.replicas == in_progress.original)
    });
    target.is_none() && now.reassignment(id).is_none() && as_before
}

/// Whether the topic has `total` partitions, and its last partitions have the replicas in
/// `assignment`.
pub(crate) fn is_grown(
    state: &ClusterState,
    topic: &TopicName,
    total: u32,
    assignment: Option<&[Vec<BrokerId>]>,
) -> bool {
    let Some(record) = state.topic(topic).filter(|t| t.partitions == total) else {
        return false;
    };
    let assignment = assignment.unwrap_or_default();
    let of_last = (0..total).rev().zip(assignment.iter().rev());
    of_last.into_iter().all(|(index, replicas)| {
        let partition = state.partition(&PartitionId::new(record.id, index));
        partition.is_some_and(|partition| partition.replicas == *replicas)
    })
}

/// Checks that the preferred replica can be elected and is not already the leader.
fn electable(state: &ClusterState, id: &PartitionId) -> Result<(), CoordinatorError> {
    let unknown = Rejection::UnknownPartition { partition: *id };
    let partition = state.partition(id).ok_or(unknown)?;
    let Some(first) = partition.replicas.first().copied() else {
        return Err(CoordinatorError::NotYet);
    };
    if partition.leader == Some(first) {
        return Err(Rejection::ElectionNotNeeded { leader: first }.into());
    }
    if !partition.isr.contains(&first) || !state.is_active(first) {
        return Err(CoordinatorError::PreferredLeaderNotAvailable {
            partition: *id,
            broker: first,
        });
    }
    Ok(())
}

/// Checks an assignment for new partitions. It needs one entry per new partition, each with as many
/// distinct, known brokers as the topic's first partition has replicas.
fn check_assignment(
    state: &ClusterState,
    topic: &TopicRecord,
    total: u32,
    assignment: &[Vec<BrokerId>],
) -> Result<(), CoordinatorError> {
    let (name, added) = (&topic.name, total - topic.partitions);
    if usize::try_from(added).ok() != Some(assignment.len()) {
        return Err(CoordinatorError::InvalidAssignment(format!(
            "{added} partitions are added to topic {name}, but replicas are named for {}",
            assignment.len()
        )));
    }
    let factor = usize::try_from(state.replication_factor(topic)).unwrap_or(usize::MAX);
    for (index, brokers) in (topic.partitions..).zip(assignment) {
        if brokers.len() != factor {
            return Err(CoordinatorError::InvalidAssignment(format!(
                "the first partition of topic {name} has {factor} replicas, but partition {index} is given {}",
                brokers.len()
            )));
        }
        for (place, broker) in brokers.iter().enumerate() {
            let broker = *broker;
            if state.broker(broker).is_none() {
                return Err(Rejection::UnknownBroker { broker }.into());
            }
            if brokers.iter().take(place).any(|other| *other == broker) {
                return Err(Rejection::DuplicateReplica { index, broker }.into());
            }
        }
        if !brokers.iter().any(|broker| state.is_active(*broker)) {
            return Err(Rejection::NoActiveReplica { index }.into());
        }
    }
    Ok(())
}
