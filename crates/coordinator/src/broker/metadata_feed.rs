//! Passes metadata changes to this node's replication manager, and its proposed ISR changes to the
//! controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::watch;
use rivven_core_types::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, BoxFuture, BrokerId,
    FencedState, Gather as _, LogIndex, NodeEpoch, NodeName, Offset, PartitionId, PartitionState,
    RecoveryState, TopicId,
};
use rivven_isr::{
    ControllerError, Demotions, LocalBroker, MetadataUpdate, MirrorRole, PartitionController,
    ReplicationManager, UncleanElections,
};
use rivven_metadata::{
    ClusterState, Command, CommandResult, LinkCut, MetadataLevel, MirrorState, Rejection,
};

use super::dynamic_configs::DynamicConfigs;
use super::partition_events::Topic;
use crate::error::CoordinatorError;
use crate::incidents::{Incident, IncidentLog};
use crate::load::admission::Copies;
use crate::load::{Shared, starvation};
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;

/// Timeout of one batch of ISR proposals. The batch is retried afterwards.
const ALTER_DEADLINE: Duration = Duration::from_secs(5);
/// Pause before retrying a metadata update that the replication manager refused.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of new partitions in one metadata update to the replication manager. Its shards
/// (the tasks that serve partitions) serve no records while they apply an update, and followers
/// list each new partition in their next fetch. A very large topic is therefore applied in steps.
const NEW_PARTITIONS_PER_STEP: usize = 1_000;
/// The pause between two updates that add the partitions of a large topic, as a multiple of the
/// time that the first update took.
const STEP_PAUSE_FACTOR: u32 = 3;

/// Sends ISR proposals to the controller, with this broker's id and epoch.
pub(crate) struct AlterPartitions {
    pub(super) segments: rivven_segment_log::SegmentLogStore,
    pub(super) clock: Arc<dyn rivven_core_types::Clock>,
    pub(crate) proposer: MetadataProposer,
    pub(super) load: Arc<Shared>,
    pub(crate) state: StateWatch,
    pub(crate) local: watch::Receiver<Option<LocalBroker>>,
}

/// Compaction stays behind the cut of a mirror's link. Any record may belong to a cut that is still awaited.
fn cleans_below(mirrors: &MirrorState, partition: PartitionId) -> Option<Offset> {
    let link = mirrors.topic(partition.topic)?.link;
    if mirrors.is_read_only(partition.topic) && mirrors.cut(link) == Some(LinkCut::Awaited) {
        return Some(Offset::ZERO);
    }
    mirrors.cut_log(partition).map(|log| log.stable)
}

impl PartitionController for AlterPartitions {
    /// Keeps the corrupt log. The reconciler deletes it once the metadata shows that it is not
    /// needed.
    fn before_repair(&self, partition: PartitionId) -> Result<(), rivven_core_types::LogError> {
        let kept = self.segments.kept();
        kept.keep_corrupt(partition, self.clock.wall()).map(drop)
    }

    fn mirror_role(&self, partition: PartitionId) -> Option<MirrorRole> {
        let (state, mut role) = (self.state.current(), MirrorRole::default());
        let Some(record) = state.mirrors().partition(partition) else {
            let restored = state.bucket().partition(partition)?;
            (role.is_restore, role.promoted_in) = (true, restored.restored_in);
            return (restored.download.is_some() || restored.restored_in.is_some()).then_some(role);
        };
        (role.promoted_in, role.rewind_to) = (record.promoted_in, record.rewind_to);
        role.cleans_below = cleans_below(state.mirrors(), partition);
        Some(role)
    }

    fn unclean_elections(&self, partition: PartitionId) -> UncleanElections {
        let state = self.state.current();
        let local = *self.local.borrow();
        match local.and_then(|local| state.unclean_election_ahead_of(&partition, local.id)) {
            Some(epoch) => UncleanElections::Last(epoch),
            None if state.level() >= MetadataLevel::SIXTH => UncleanElections::Never,
            None => UncleanElections::Unknown,
        }
    }

    fn alter_partitions(
        &self,
        proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>> {
        let proposer = self.proposer.clone();
        let load = Arc::clone(&self.load);
        let starved = starvation::starved(&self.state.current(), &proposals);
        let local = *self.local.borrow();
        Box::pin(async move {
            let unavailable = |reason: String| ControllerError { reason };
            let local = local.ok_or_else(|| unavailable("not registered yet".to_owned()))?;
            // If this leader gives way meanwhile, the controller refuses its proposals.
            load.starvation.hold(starved).await;
            let partitions: Vec<_> = proposals.iter().map(|p| p.partition).collect();
            let (broker, node_epoch) = (local.id, local.node_epoch);
            let command = Command::AlterPartitions {
                broker,
                node_epoch,
                proposals,
            };
            match proposer
                .commit(&command, ALTER_DEADLINE)
                .await
                .map(|c| c.result)
            {
                Ok(CommandResult::PartitionsAltered { outcomes }) => Ok(outcomes),
                Ok(other) => Err(unavailable(format!("unexpected result {other:?}"))),
                Err(CoordinatorError::Rejected(
                    Rejection::StaleNodeEpoch { .. } | Rejection::UnknownBroker { .. },
                )) => Ok(all_stale(&partitions)),
                Err(error) => Err(unavailable(error.to_string())),
            }
        })
    }
}

fn all_stale(partitions: &[PartitionId]) -> Vec<AlterPartitionOutcome> {
    let result = || Err(AlterPartitionError::StaleNodeEpoch);
    let outcome = |partition: &PartitionId| AlterPartitionOutcome {
        partition: *partition,
        result: result(),
    };
    partitions.iter().map(outcome).collect()
}

/// How much of the metadata [`feed`] has passed to the replication manager.
#[derive(Debug, Default)]
pub(crate) struct FeedProgress {
    applied: Option<LogIndex>,
    /// The topics with new partitions that have not been passed to the replication manager yet.
    incomplete: BTreeSet<TopicId>,
    /// Whether that metadata lets this broker lead partitions.
    may_lead: bool,
}

impl FeedProgress {
    /// The log index of the replicas' metadata, unless that shows this broker as fenced.
    pub(super) fn unfenced_at(&self) -> Option<LogIndex> {
        self.applied.filter(|_| self.may_lead)
    }

    /// Whether the replication manager has been given all local replicas of `topic` as of the
    /// metadata log index `index`.
    pub(crate) fn covers(&self, topic: TopicId, index: LogIndex) -> bool {
        self.applied >= Some(index) && !self.incomplete.contains(&topic)
    }
}

/// The metadata that the replication manager has; `None` before its first update. It is at least as
/// new as this process's registration. No update is applied while it is locked.
pub(super) type FedState = Arc<tokio::sync::Mutex<Option<Arc<ClusterState>>>>;

/// The slow brokers. A leader must admit one to an ISR exactly if the controller would.
fn demotions(state: &ClusterState) -> Demotions {
    let mut demotions = Demotions::default();
    for (broker, _) in state.slow_brokers() {
        let partitions = state.partitions_of(broker);
        // A leader knows its min ISR, and may learn of a change of its ISR before this metadata has it.
        let needy = partitions.filter(|p| {
            !p.isr.contains(&broker) && !p.is_under_min_isr() && state.needs_slow(p, broker)
        });
        demotions.add(broker, needy.map(|p| p.id).gather());
    }
    demotions
}

/// Passes each metadata change to the replication manager, until the metadata channel closes.
pub(super) async fn feed(
    state: StateWatch,
    mut local: watch::Receiver<Option<LocalBroker>>,
    replication: ReplicationManager,
    fed: FedState,
    progress: watch::Sender<FeedProgress>,
    incidents: IncidentLog,
    copies: Arc<Copies>,
) {
    let mut states = state.subscribe();
    let mut applied: Option<(LocalBroker, Arc<ClusterState>)> = None;
    // New partitions that have not been passed to replication yet.
    let mut deferred = BTreeSet::new();
    loop {
        let mut pause = None;
        let current = Arc::clone(&states.borrow_and_update());
        let registered = *local.borrow_and_update();
        // A broker must not act on metadata before its own registration is applied. Until then the
        // metadata describes its previous node epoch.
        let ready = registered.filter(|l| is_current(*l, &current));
        if let Some(local) = ready {
            let update = match &applied {
                Some((before, earlier)) if *before == local => {
                    changes(local, earlier, &current, &mut deferred)
                }
                earlier => {
                    deferred.clear();
                    let earlier = earlier.as_ref().map(|(_, state)| state.as_ref());
                    everything(local, &current, earlier)
                }
            };
            let earlier = applied.as_ref().map(|(_, state)| state.as_ref());
            report_unclean_elections(&update, &current, earlier, &incidents);
            let given: Vec<PartitionId> = update.changed.iter().map(|record| record.id).collect();
            let configs = DynamicConfigs::of(&update, &current, earlier);
            configs.before_update(&replication);
            copies.enforce(&state, &replication);
            demotions(&current).apply_to(&replication);
            let started = tokio::time::Instant::now();
            let mut fed = fed.lock().await;
            match replication.apply(update).await {
                Ok(()) => {
                    *fed = Some(Arc::clone(&current));
                    configs.after_update(&replication);
                    for id in &given {
                        deferred.remove(id);
                    }
                    progress.send_replace(FeedProgress {
                        applied: Some(current.applied()),
                        incomplete: deferred.iter().map(|id| id.topic).gather(),
                        may_lead: may_lead(local.id, &current),
                    });
                    applied = Some((local, current));
                    pause = (!deferred.is_empty()).then(|| started.elapsed() * STEP_PAUSE_FACTOR);
                }
                Err(error) => {
                    drop(fed);
                    tracing::warn!(%error, "replication could not apply the metadata; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
        }
        let changed = tokio::select! {
            biased;
            changed = states.changed() => changed.is_ok(),
            changed = local.changed() => changed.is_ok(),
            () = async { tokio::time::sleep(pause.unwrap_or_default()).await }, if pause.is_some() => true,
        };
        if !changed {
            return;
        }
    }
}

/// Reports the unclean elections that made this broker a leader. The node that requested an
/// election may never receive the result, but the new leader always sees it: the partition stays
/// `Recovering` in the metadata until that leader reports otherwise.
fn report_unclean_elections(
    update: &MetadataUpdate,
    current: &ClusterState,
    earlier: Option<&ClusterState>,
    incidents: &IncidentLog,
) {
    let recovers_here = |p: &PartitionState| {
        p.recovery == RecoveryState::Recovering && p.leader == Some(update.local.id)
    };
    for record in update.changed.iter().filter(|p| recovers_here(p)) {
        let before = earlier.and_then(|state| state.partition(&record.id));
        if !before.is_some_and(recovers_here) {
            crate::metrics::UNCLEAN_ELECTIONS.get().increment(1);
            incidents.raise(Incident::UncleanElection {
                partition: record.id,
                leader_epoch: record.leader_epoch,
            });
            tracing::warn!(
                topic = %Topic(current, &record.id), partition = %record.id, leader_epoch = %record.leader_epoch,
                "unclean election: committed records that this leader lacks are lost"
            );
        }
    }
}

fn may_lead(broker: BrokerId, state: &ClusterState) -> bool {
    let record = state.broker(broker);
    record.is_some_and(|it| matches!(it.state, FencedState::Active | FencedState::ShuttingDown))
}

fn is_current(local: LocalBroker, state: &ClusterState) -> bool {
    state
        .broker(local.id)
        .is_some_and(|record| record.node_epoch == local.node_epoch)
}

/// Builds the update that lists all of this broker's partitions, for use after each registration.
/// `earlier` is the last applied metadata.
fn everything(
    local: LocalBroker,
    state: &ClusterState,
    earlier: Option<&ClusterState>,
) -> MetadataUpdate {
    let mine = state.partitions_of(local.id);
    let changed = mine.filter_map(|p| state.shared_partition(&p.id)).collect();
    let gone = |id: &PartitionId| state.partition(id).is_none_or(|p| !p.is_replica(local.id));
    let held = earlier.into_iter().flat_map(|s| s.partitions_of(local.id));
    let removed = held.map(|p| p.id).filter(gone).collect();
    update(local, state, changed, removed)
}

/// Builds the update with the changes since `earlier`. New partitions first go into the backlog
/// `deferred`, from which each update takes at most `NEW_PARTITIONS_PER_STEP`. The caller removes
/// them from the backlog once the update is applied.
pub(super) fn changes(
    local: LocalBroker,
    earlier: &ClusterState,
    state: &ClusterState,
    deferred: &mut BTreeSet<PartitionId>,
) -> MetadataUpdate {
    let mut changed = Vec::new();
    let mut removed = Vec::new();
    for id in state.changed_since(earlier) {
        let Some(partition) = state.shared_partition(&id) else {
            deferred.remove(&id);
            removed.push(id);
            continue;
        };
        let is_held = partition.is_replica(local.id);
        if is_held && (earlier.partition(&id).is_none() || deferred.contains(&id)) {
            deferred.insert(id);
        } else if is_held || is_replica(earlier, &id, local.id) {
            // If the partition was reassigned away, its new state makes the replication manager
            // delete the local replica.
            changed.push(partition);
        }
    }
    let step = deferred.iter().take(NEW_PARTITIONS_PER_STEP);
    changed.extend(step.filter_map(|id| state.shared_partition(id)));
    update(local, state, changed, removed)
}

fn is_replica(state: &ClusterState, id: &PartitionId, broker: BrokerId) -> bool {
    state.partition(id).is_some_and(|p| p.is_replica(broker))
}

fn update(
    local: LocalBroker,
    state: &ClusterState,
    changed: Vec<Arc<PartitionState>>,
    removed: Vec<PartitionId>,
) -> MetadataUpdate {
    let brokers: BTreeMap<BrokerId, (NodeName, NodeEpoch)> = state
        .brokers()
        .map(|b| (b.id, (b.info.name.clone(), b.node_epoch)))
        .gather();
    let ineligible: BTreeSet<BrokerId> = state
        .brokers()
        .filter(|b| !b.is_active())
        .map(|b| b.id)
        .gather();
    let topics = BTreeSet::from_iter(changed.iter().map(|p| p.id.topic)).into_iter();
    let log_configs = topics
        .filter_map(|id| Some((id, state.topic_config(state.topic_by_id(&id)?).local_log())))
        .gather();
    MetadataUpdate {
        local,
        brokers,
        ineligible,
        log_configs,
        changed,
        removed,
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{Durability, LogConfig, TopicName};

    use super::*;
    use crate::tests::builds::Builds;

    fn one_broker() -> (Builds, LocalBroker) {
        let mut builds = Builds::new();
        builds.register(1, 1, 1);
        let broker = builds.state().brokers().next().unwrap();
        let local = LocalBroker {
            id: broker.id,
            node_epoch: broker.node_epoch,
        };
        builds.apply(&Command::UnfenceBroker {
            broker: local.id,
            node_epoch: local.node_epoch,
        });
        (builds, local)
    }

    fn create(
        builds: &mut Builds,
        local: LocalBroker,
        n: u8,
        partitions: usize,
    ) -> (TopicName, TopicId) {
        let (name, id) = (
            TopicName::new(format!("t{n}")).unwrap(),
            TopicId::from_bytes([n; 16]),
        );
        builds.apply(&Command::CreateTopic {
            name: name.clone(),
            id,
            replicas: vec![vec![local.id]; partitions],
            min_isr: 1,
            durability: Durability::Fsync,
            log: LogConfig::default(),
            placement: None,
        });
        (name, id)
    }

    #[test]
    fn a_huge_topic_is_handed_over_in_steps_and_other_changes_do_not_wait_for_it() {
        let (mut builds, local) = one_broker();
        let (name, small) = create(&mut builds, local, 9, 1);
        let mut earlier = builds.state().clone();
        let (_, huge) = create(&mut builds, local, 1, NEW_PARTITIONS_PER_STEP * 5 / 2);
        let (mut deferred, mut given) = (BTreeSet::new(), Vec::new());
        let mut step = |state: &ClusterState| {
            let update = changes(local, &earlier, state, &mut deferred);
            earlier = state.clone();
            given.extend(update.changed.iter().map(|record| record.id));
            deferred.retain(|id| given.binary_search(id).is_err());
            (update.changed.len(), update.removed)
        };
        assert_eq!(step(builds.state()), (NEW_PARTITIONS_PER_STEP, vec![]));
        builds.apply(&Command::DeleteTopic { name });
        let removed = vec![PartitionId::new(small, 0)];
        assert_eq!(step(builds.state()), (NEW_PARTITIONS_PER_STEP, removed));
        assert_eq!(step(builds.state()), (NEW_PARTITIONS_PER_STEP / 2, vec![]));
        assert_eq!(step(builds.state()), (0, vec![]));
        let all = builds.state().topic_by_id(&huge).unwrap().partition_ids();
        assert!(all.eq(given));
    }

    #[test]
    fn what_was_deleted_before_a_new_registration_is_removed() {
        let (mut builds, local) = one_broker();
        let (name, id) = create(&mut builds, local, 7, 1);
        let before = builds.state().clone();
        builds.apply(&Command::DeleteTopic { name });
        builds.register(1, 1, 1);
        let reported = everything(local, builds.state(), Some(&before));
        assert_eq!(reported.removed, [PartitionId::new(id, 0)]);
        assert!(reported.changed.is_empty());
    }
}
