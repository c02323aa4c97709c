//! Reconciles the logs on disk with the metadata
//! (`docs/decisions/0021-records-are-destroyed-only-on-evidence.md`).
//!
//! Replication removes a log when it sees the topic or the replica go. This task handles the rest:
//! what was deleted or moved while the node was down, removals that failed, and logs that the
//! metadata does not know. It also deletes old copies of truncated records, and corrupt logs that
//! have been replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{
    BrokerId, Bytes, Clock, Gather as _, LeaderEpoch, LogError, NodeEpoch, Offset, PartitionId,
    PeerRpc, SharedIoExecutor,
};
use rivven_isr::ReplicationManager;
use rivven_metadata::ClusterState;
use rivven_segment_log::{KeptLog, KeptReason};
use tokio::time::Instant;

use super::logs::NodeLogs;
use super::metadata_feed::FedState;
use super::partition_events::Topic;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::messages::{ClaimsRequest, LOG_CLAIMS};
use crate::sync::lock;

/// The pause between two passes, as a multiple of the time that listing the logs took, and its
/// bounds.
const PAUSE_FACTOR: u32 = 1_000;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How often the first pass checks whether replication has the metadata.
const START_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of logs that are handled while metadata updates wait. Each costs a few syncs.
const LOGS_PER_STEP: usize = 4;
/// Timeout of the question whether a leader runs.
const ASK_DEADLINE: Duration = Duration::from_secs(5);
/// How long a copy of truncated records is kept, unless the disk is full.
const TRUNCATED_RETENTION_MS: i64 = 7 * 24 * 60 * 60 * 1_000;

/// What the last pass has left on the disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leftovers {
    pub(crate) kept: Vec<KeptLog>,
    /// Why the pass could not finish its work.
    pub(crate) failure: Option<String>,
    /// The ends of the logs of moved replicas that stay until their partitions have a leader. `None` before the first pass.
    pub(crate) former_logs: Option<Arc<LogEnds>>,
}

type LogEnds = BTreeMap<PartitionId, Offset>;

/// The registrations of the leaders whose processes have responded.
type Running = BTreeSet<(BrokerId, NodeEpoch)>;

/// Whether a moved replica's log may be the last one. After a restore, the metadata names leaders from the time of the
/// backups, which may turn out to have no log.
fn may_be_needed(id: PartitionId, me: BrokerId, state: &ClusterState, running: &Running) -> bool {
    state.partition(&id).is_some_and(|partition| {
        let leader = partition.leader.and_then(|leader| state.broker(leader));
        !partition.is_replica(me)
            && leader.is_none_or(|it| !running.contains(&(it.id, it.node_epoch)))
    })
}

/// What to do with a log on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stay,
    Delete,
    SetAside,
    /// The topic is unknown. If the metadata was replaced by mistake, a later start knows it again.
    SetAsideUntilRestart,
}

/// Deletes only what the metadata records as deleted or moved. `last_epoch` reads the log.
fn fate(
    id: PartitionId,
    me: BrokerId,
    state: &ClusterState,
    last_epoch: impl FnOnce() -> Result<Option<LeaderEpoch>, LogError>,
) -> Result<Fate, LogError> {
    let Some(partition) = state.partition(&id) else {
        return Ok(match state.topic_by_id(&id.topic) {
            Some(_) => Fate::SetAside,
            None if state.is_deleted_topic(&id.topic) => Fate::Delete,
            None => Fate::SetAsideUntilRestart,
        });
    };
    // Keep the log while the partition has no leader, because the other replicas may be lost.
    if partition.is_replica(me) || partition.leader.is_none() {
        return Ok(Fate::Stay);
    }
    // Delete the log only if it is certainly obsolete. It may hold records that a later unclean
    // election has lost. If the metadata was restored from a backup, it may also hold records that
    // were written after that backup.
    let removed_in = state.replica_removed_in(&id, me);
    let is_obsolete = state.last_unclean_election(&id) < removed_in && last_epoch()? < removed_in;
    Ok(if is_obsolete {
        Fate::Delete
    } else {
        Fate::SetAside
    })
}

/// How much of the corrupt log that a repair has kept is no longer needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replaced {
    Nothing,
    /// The records that the new log has so far. The leader may yet fail to read the others.
    Copied,
    All,
}

fn replaced(id: PartitionId, me: BrokerId, state: &ClusterState, is_expired: bool) -> Replaced {
    let Some(partition) = state.partition(&id).filter(|p| p.leader.is_some()) else {
        return Replaced::Nothing;
    };
    if state.last_unclean_election(&id).is_some() && !is_expired {
        Replaced::Nothing
    } else if partition.isr.contains(&me) || !partition.is_replica(me) {
        Replaced::All
    } else {
        Replaced::Copied
    }
}

#[derive(Clone)]
pub(super) struct Reconciler {
    pub(super) logs: NodeLogs,
    pub(super) replication: ReplicationManager,
    pub(super) fed: FedState,
    pub(super) rpc: Arc<dyn PeerRpc>,
    pub(super) io: SharedIoExecutor,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) leftovers: Arc<Mutex<Leftovers>>,
}

impl Reconciler {
    /// Never returns.
    pub(super) async fn run(self) {
        while self.fed.lock().await.is_none() {
            tokio::time::sleep(START_PAUSE).await;
        }
        loop {
            let began = Instant::now();
            let found = self.blocking(Self::unassigned).await;
            let pause = (began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            let outcome = match found {
                Ok(found) => self.pass(found).await,
                Err(error) => Err(error),
            };
            let kept = self.expire_kept().await;
            let noted = kept.map(|kept| lock(&self.leftovers).kept = kept);
            let deleted = self.blocking(Self::delete_removed).await;
            let outcome = outcome.and(noted).and(deleted);
            let failure = outcome.err().map(|error| error.to_string());
            if let Some(error) = &failure {
                tracing::warn!(
                    error,
                    "cannot remove the logs that this broker no longer holds; retrying"
                );
            }
            lock(&self.leftovers).failure = failure;
            // A repair may be waiting for the space of the log that it replaces.
            let is_corrupt = |log: &KeptLog| log.reason == KeptReason::Corrupt;
            let repairs = lock(&self.leftovers).kept.iter().any(is_corrupt);
            tokio::time::sleep(if repairs { MIN_PAUSE } else { pause }).await;
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, CoordinatorError> {
        let this = self.clone();
        Ok(blocking::run(&self.io, "rivven-reconcile", move || work(&this)).await??)
    }

    /// The logs on disk that replication does not have.
    fn unassigned(&self) -> Result<Vec<PartitionId>, LogError> {
        let mut found = self.logs.store().list()?;
        found.retain(|id| self.replication.status(*id).is_none());
        Ok(found)
    }

    /// The store does not list a removed log, so only this shows that its files cannot be deleted.
    fn delete_removed(&self) -> Result<(), LogError> {
        self.logs.store().removal_job().map_or(Ok(()), |job| job())
    }

    /// Goes on after a failure, and returns the first error.
    async fn pass(&self, found: Vec<PartitionId>) -> Result<(), CoordinatorError> {
        let running = Arc::new(self.running_leaders(&found).await);
        let mut outcome = Ok(());
        let mut former_logs = LogEnds::new();
        for some in found.chunks(LOGS_PER_STEP) {
            for result in self.step(some.to_vec(), Arc::clone(&running)).await? {
                let noted = result.map(|former| former_logs.extend(former));
                outcome = outcome.and(noted);
            }
        }
        lock(&self.leftovers).former_logs = Some(Arc::new(former_logs));
        Ok(outcome?)
    }

    async fn running_leaders(&self, partitions: &[PartitionId]) -> Running {
        let state = self.fed.lock().await.clone().unwrap_or_default();
        let moved = partitions
            .iter()
            .filter_map(|id| state.partition(id))
            .filter(|it| !it.is_replica(self.replication.node_id()));
        let leaders: BTreeSet<BrokerId> = moved.filter_map(|it| it.leader).gather();
        let request = (
            ClaimsRequest {
                partitions: Vec::new(),
            },
            Bytes::new(),
        );
        let ask = async |leader| {
            let name = &state.broker(leader)?.info.name;
            let reply = LOG_CLAIMS.call(&*self.rpc, name, &request, ASK_DEADLINE);
            Some((leader, reply.await.ok()?.node_epoch))
        };
        join_all(leaders.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .gather()
    }

    /// Reconciles these logs, and returns the end of each that [may be needed](may_be_needed). Metadata updates wait
    /// meanwhile, so that replication opens none of them.
    async fn step(
        &self,
        partitions: Vec<PartitionId>,
        running: Arc<Running>,
    ) -> Result<Vec<Result<Option<(PartitionId, Offset)>, LogError>>, CoordinatorError> {
        let fed = Arc::clone(&self.fed).lock_owned().await;
        self.blocking(move |this| {
            let Some(state) = &*fed else {
                return Ok(Vec::new());
            };
            let closed = partitions.into_iter();
            let closed = closed.filter(|id| this.replication.status(*id).is_none());
            let one = |id| {
                if may_be_needed(id, this.replication.node_id(), state, &running) {
                    return Ok(Some((id, this.end_of(id)?)));
                }
                this.reconcile(id, state).map(|()| None)
            };
            Ok(closed.map(one).collect())
        })
        .await
    }

    /// A closed log does not change, so it is read only once.
    fn end_of(&self, id: PartitionId) -> Result<Offset, LogError> {
        let known = lock(&self.leftovers).former_logs.clone();
        if let Some(end) = known.unwrap_or_default().get(&id) {
            return Ok(*end);
        }
        match self.logs.store().open(id) {
            Ok(opened) => Ok(opened.log.log_end()),
            Err(LogError::Corrupt { .. }) => Ok(Offset::ZERO),
            Err(error) => Err(error),
        }
    }

    fn reconcile(&self, id: PartitionId, state: &ClusterState) -> Result<(), LogError> {
        let last_epoch = || match self.logs.store().open(id) {
            Ok(opened) => Ok(opened.log.last_epoch()),
            Err(LogError::Corrupt { .. }) => Ok(None),
            Err(error) => Err(error),
        };
        let (topic, partition) = (Topic(state, &id), id.index.get());
        let since = match fate(id, self.replication.node_id(), state, last_epoch)? {
            Fate::Stay => return Ok(()),
            Fate::Delete => {
                self.logs.store().remove(id)?;
                tracing::info!(%topic, partition, "removed the log of a deleted topic or a moved replica");
                return Ok(());
            }
            Fate::SetAside => Some(self.clock.wall()),
            Fate::SetAsideUntilRestart => None,
        };
        if let Some(path) = self.logs.set_aside(id, since)? {
            tracing::warn!(%topic, partition, path = %path.display(), "set aside a log that the metadata does not account for");
        }
        Ok(())
    }

    /// Deletes the kept records that are no longer needed, and returns the rest.
    async fn expire_kept(&self) -> Result<Vec<KeptLog>, CoordinatorError> {
        let kept = self.blocking(|this| this.logs.kept().list()).await?;
        if kept.is_empty() {
            return Ok(kept);
        }
        // Read the metadata after listing the logs. Earlier metadata could still show a corrupt
        // replica as in sync.
        let state = self.fed.lock().await.clone().unwrap_or_default();
        self.blocking(move |this| this.delete_due(kept, &state))
            .await
    }

    fn delete_due(
        &self,
        mut kept: Vec<KeptLog>,
        state: &ClusterState,
    ) -> Result<Vec<KeptLog>, LogError> {
        let oldest = self.clock.wall().0.saturating_sub(TRUNCATED_RETENTION_MS);
        let is_disk_full = !self.replication.takes_records();
        let is_expired =
            |log: &KeptLog| is_disk_full || log.since.is_some_and(|since| since.0 < oldest);
        let me = self.replication.node_id();
        let replaced = |log: &KeptLog| match log.reason {
            KeptReason::Corrupt => replaced(log.partition, me, state, is_expired(log)),
            _ => Replaced::Nothing,
        };
        let is_due = |log: &mut KeptLog| {
            state.is_deleted_topic(&log.partition.topic)
                || log.reason == KeptReason::Truncated && is_expired(log)
                || replaced(log) == Replaced::All
        };
        for log in kept.extract_if(.., is_due) {
            self.logs.kept().delete(&log)?;
            tracing::warn!(path = %log.path.display(), is_disk_full, "deleted records that were kept for an operator");
        }
        for log in kept.iter().filter(|log| replaced(log) == Replaced::Copied) {
            // Ignore an offline status, which may still be that of the corrupt log and not of its
            // replacement.
            let status = self.replication.status(log.partition);
            if let Some(new) = status.filter(|status| status.offline_reason.is_none()) {
                self.logs
                    .kept()
                    .make_room(log, new.durable_end.min(new.high_watermark))?;
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{TopicId, TopicName};
    use rivven_metadata::{Command, PlacementCommand, ReplicaTarget, TopicSpec};

    use super::*;
    use crate::tests::builds::Builds;

    const ME: BrokerId = BrokerId::new(2);
    const OTHER: BrokerId = BrokerId::new(1);

    fn set_active(builds: &mut Builds, broker: BrokerId, is_active: bool) {
        let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
        builds.apply(&match is_active {
            true => Command::UnfenceBroker { broker, node_epoch },
            false => Command::FenceBroker { broker, node_epoch },
        });
    }

    /// A cluster with one partition on both brokers.
    fn cluster(level: u16) -> (Builds, PartitionId) {
        let mut builds = Builds::new();
        for broker in [1, 2, 3] {
            builds.register(broker, 1, level);
            set_active(&mut builds, BrokerId::new(broker.into()), true);
        }
        builds.raise(1, level);
        let mut spec = TopicSpec::new(TopicName::new("t").unwrap(), vec![vec![OTHER, ME]]);
        spec.min_isr = 1;
        let id = PartitionId::new(spec.id, 0);
        builds.apply(&spec.into_command(Vec::new()));
        (builds, id)
    }

    fn reassign(builds: &mut Builds, partition: PartitionId, target: &[BrokerId]) {
        let changes = vec![ReplicaTarget {
            partition,
            partition_epoch: builds
                .state()
                .partition(&partition)
                .unwrap()
                .partition_epoch,
            target: Some(target.to_vec()),
        }];
        builds.apply(&Command::Place(PlacementCommand::Reassign { changes }));
    }

    fn fate_of(builds: &Builds, id: PartitionId, last_epoch: i32) -> Fate {
        let last_epoch = || Ok(Some(LeaderEpoch::new(last_epoch)));
        fate(id, ME, builds.state(), last_epoch).unwrap()
    }

    #[test]
    fn a_log_is_deleted_only_if_the_metadata_records_its_deletion() {
        for (level, expected) in [(6, Fate::Delete), (5, Fate::SetAsideUntilRestart)] {
            let (mut builds, id) = cluster(level);
            let foreign = PartitionId::new(TopicId::from_bytes([9; 16]), 0);
            assert_eq!(fate_of(&builds, id, 0), Fate::Stay);
            assert_eq!(fate_of(&builds, foreign, 0), Fate::SetAsideUntilRestart);
            let added_later = PartitionId::new(id.topic, 1);
            assert_eq!(fate_of(&builds, added_later, 0), Fate::SetAside);
            let name = TopicName::new("t").unwrap();
            builds.apply(&Command::DeleteTopic { name });
            assert_eq!(fate_of(&builds, id, 0), expected);
        }
    }

    #[test]
    fn a_corrupt_log_stays_while_it_may_have_the_last_copy_of_a_record() {
        use Replaced::{All, Copied, Nothing};
        let (mut builds, id) = cluster(6);
        let goes = |builds: &Builds| {
            [false, true].map(|is_expired| replaced(id, ME, builds.state(), is_expired))
        };
        assert_eq!(goes(&builds), [All, All], "in sync");
        set_active(&mut builds, ME, false);
        assert_eq!(goes(&builds), [Copied, Copied], "still copying");
        set_active(&mut builds, OTHER, false);
        assert_eq!(goes(&builds), [Nothing, Nothing], "no leader");
        set_active(&mut builds, ME, true);
        builds.apply(&Command::ElectUnclean { partition: id });
        assert_eq!(goes(&builds), [Nothing, All], "records were lost");
    }

    #[test]
    fn a_moved_log_is_deleted_only_while_the_other_replicas_have_its_records() {
        let (mut builds, id) = cluster(5);
        reassign(&mut builds, id, &[OTHER]);
        assert_eq!(fate_of(&builds, id, 0), Fate::SetAside, "not recorded");

        let (mut builds, id) = cluster(6);
        reassign(&mut builds, id, &[OTHER]);
        assert_eq!(fate_of(&builds, id, 0), Fate::Delete);
        assert_eq!(fate_of(&builds, id, 1), Fate::SetAside, "written since");
        reassign(&mut builds, id, &[OTHER, BrokerId::new(3)]);
        set_active(&mut builds, OTHER, false);
        assert_eq!(fate_of(&builds, id, 0), Fate::Stay, "no leader");
        builds.apply(&Command::ElectUnclean { partition: id });
        assert_eq!(fate_of(&builds, id, 0), Fate::SetAside, "records were lost");
    }
}
