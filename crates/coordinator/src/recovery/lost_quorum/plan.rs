//! The offline part of a recovery: reports what may be lost, and changes the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{
    BrokerId, Durability, FencedState, Gather as _, NodeName, PartitionId, PartitionState,
    RaftGroupId, RaftNodeId, TopicName, UnixMillis, Vfs,
};
use rivven_metadata::ClusterState;
use rivven_raft_store::Member;
use rivven_raft_store::offline::{self, LogPosition, StoreReport};
use rivven_segment_log::PartitionReport;

use crate::error::CoordinatorError;
use crate::raft::registry::{GROUPS, index_of};
use crate::raft::state_watch::StateWatch;
use crate::recovery::forks::ForkFile;
use crate::recovery::generation::RecordFile;
use crate::recovery::quorum_record::{Cohort, Record, Stage};
use crate::recovery::restore::Mark;

/// A survivor's copy of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOutlook {
    /// The group.
    pub group: RaftGroupId,
    /// The last entry of the local log. `None` if this node has never been a member.
    pub last: Option<LogPosition>,
    /// The group's voters according to this log.
    pub voters: Vec<NodeName>,
    /// Whether this node is a member according to this log. If not, the log is out of date.
    pub is_member: bool,
}

/// How much of a partition has survived, according to this node's metadata. Ordered from best to
/// worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PartitionOutlook {
    /// A survivor is in the ISR or the ELR, and so holds every committed record.
    InSync,
    /// Like `InSync`, but with `durability=replicated`: records may be missing if the survivor lost
    /// power.
    InSyncUnlessPowerLost,
    /// A survivor was in sync, but its log is torn, corrupt or restored from a backup.
    Incomplete,
    /// The surviving replicas were behind.
    Behind,
    /// No survivor has a replica.
    NoReplica,
}

/// How a stopped node would recover from the loss of all nodes but the named survivors.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// The owner of the data directory.
    pub node: NodeName,
    /// The surviving nodes, including this one.
    pub survivors: Vec<Member>,
    /// The brokers that the recovery excludes permanently.
    pub lost: Vec<NodeName>,
    /// The latest time at which this node can have had contact with a peer, if known.
    pub last_contact: Option<UnixMillis>,
    /// The metadata Raft group, then the Raft group that stores the consumer groups.
    pub groups: Vec<GroupOutlook>,
    /// The indexes of all partitions, grouped by how much of them has survived, then by topic.
    pub partitions: BTreeMap<PartitionOutlook, BTreeMap<TopicName, Vec<u32>>>,
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    record: Record,
}

impl RecoveryPlan {
    /// Reads the data directory of a stopped node and changes nothing. `survivors` names the other
    /// surviving nodes, and may include this one. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`CoordinatorError::RaftStore`] if the node is running or a Raft store is corrupt.
    /// [`CoordinatorError::InvalidRequest`] if a survivor is not a member of the cluster.
    pub fn new(
        vfs: &Arc<dyn Vfs>,
        data_dir: &Path,
        survivors: &[NodeName],
    ) -> Result<Self, CoordinatorError> {
        let inspect = |(group, _)| offline::inspect_before_forcing(vfs, data_dir, group);
        let reports: Vec<StoreReport> =
            GROUPS.into_iter().map(inspect).collect::<Result<_, _>>()?;
        let metadata = &reports[index_of(RaftGroupId::METADATA)];
        let state = read_metadata(vfs, data_dir)?;
        let earlier = Record::load(&**vfs, data_dir)?;
        let names: BTreeSet<&NodeName> = survivors.iter().chain([&metadata.node]).gather();
        let resolve = |name| find_survivor(name, metadata, &state, &earlier);
        let survivors: Vec<Member> = names.into_iter().map(resolve).collect::<Result<_, _>>()?;
        let ids: BTreeSet<RaftNodeId> = survivors.iter().map(|s| s.raft_id).gather();
        let lost = state
            .brokers()
            .filter(|b| b.state != FencedState::Removed && !ids.contains(&b.raft_id));
        let lost = lost.map(|broker| broker.info.name.clone()).collect();
        let brokers = state.brokers().map(|broker| broker.raft_id);
        let known = reports.iter().flat_map(member_ids);
        let record = next_record(earlier, known.chain(brokers), ids);
        let generations = RecordFile::load(Arc::clone(vfs), data_dir);
        let generations = generations.map_err(CoordinatorError::DataDir)?;
        let is_marked = Mark::load(&**vfs, data_dir)?.is_some_and(|mark| mark.is_waiting());
        let own = (metadata.raft_id, generations.is_stale() || is_marked);
        let partitions = classify_all(vfs, data_dir, &state, own, &survivors)?;
        Ok(Self {
            groups: reports.iter().map(outlook).collect(),
            node: metadata.node.clone(),
            survivors,
            lost,
            last_contact: generations.modified(),
            partitions,
            vfs: Arc::clone(vfs),
            data_dir: data_dir.to_owned(),
            record,
        })
    }

    /// Makes the survivors the only voters of both Raft groups. With `accept_loss`, the node also
    /// holds an unclean election after its start for each partition that has a replica but no
    /// leader. Blocks on disk I/O.
    ///
    /// # Errors
    /// Disk errors. The node then refuses to start until a plan has been applied completely.
    pub fn apply(&self, accept_loss: bool) -> Result<(), CoordinatorError> {
        let (vfs, dir) = (&self.vfs, self.data_dir.as_path());
        let force = |group| offline::force_voters(vfs, dir, group, &self.survivors);
        let record = Record {
            accept_loss,
            ..self.record.clone()
        };
        let forced = record_around(vfs, dir, record, || {
            // Skip a group whose log is empty here: another survivor replicates it to this node. If
            // it is empty on all survivors, the controller initializes the group.
            for outlook in &self.groups {
                if outlook.group != RaftGroupId::METADATA && outlook.last.is_some() {
                    force(outlook.group)?;
                }
            }
            Ok(force(RaftGroupId::METADATA)?)
        });
        forced.map(drop)
    }
}

/// Like [`offline::force_single`], for the data directory of a cluster node. For the metadata
/// group, this also records a quorum recovery with this node as the only survivor. The other Raft
/// group is not changed. Blocks on disk I/O.
///
/// # Errors
/// Those of [`offline::force_single`].
pub fn force_single(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    group: RaftGroupId,
) -> Result<LogPosition, CoordinatorError> {
    let force = || Ok(offline::force_single(vfs, data_dir, group)?);
    if group != RaftGroupId::METADATA {
        return force();
    }
    let report = offline::inspect_before_forcing(vfs, data_dir, group)?;
    if !outlook(&report).is_member {
        // This node is not a member, so the Raft store refuses, with an error that gives the
        // reason.
        return force();
    }
    let earlier = Record::load(&**vfs, data_dir)?;
    let record = next_record(earlier, member_ids(&report), [report.raft_id].into());
    record_around(vfs, data_dir, record, force)
}

/// Runs `force` between two writes of the `RECOVERY` file, so that the node cannot start until
/// `force` has succeeded. `force` returns the position of the log entry that overwrote the metadata
/// group's voters.
fn record_around(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    mut record: Record,
    force: impl FnOnce() -> Result<LogPosition, CoordinatorError>,
) -> Result<LogPosition, CoordinatorError> {
    let forks = ForkFile::load(Arc::clone(vfs), data_dir)?;
    record.store(&**vfs, data_dir)?;
    take_over_restore(vfs, data_dir)?;
    let forced = force()?;
    record.stage = Stage::Forced;
    record.cohort.times_forced = offline::times_forced(forced.term);
    // The survivors make the fork when they have met.
    forks.forget(record.cohort.times_forced);
    forks.save()?;
    record.store(&**vfs, data_dir)?;
    Ok(forced)
}

/// Replaces a restored node's pending restore with the operator's recovery. The operator has named
/// the survivors, so the node waits for no others. Its replicas still count as having lost records.
fn take_over_restore(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<(), CoordinatorError> {
    let Some(mark) = Mark::load(&**vfs, data_dir)? else {
        return Ok(());
    };
    if mark.is_waiting() {
        let generations = RecordFile::load(Arc::clone(vfs), data_dir);
        let generations = generations.map_err(CoordinatorError::DataDir)?;
        generations.set_stale();
        generations.save().map_err(CoordinatorError::DataDir)?;
    }
    mark.without_plan().store(&**vfs, data_dir)
}

fn next_record(
    earlier: Record,
    known: impl Iterator<Item = RaftNodeId>,
    survivors: BTreeSet<RaftNodeId>,
) -> Record {
    let known = known.chain(earlier.lost).chain(earlier.cohort.survivors);
    Record {
        stage: Stage::Forcing,
        lost: known.filter(|id| !survivors.contains(id)).gather(),
        cohort: Cohort {
            times_forced: 0,
            survivors,
        },
        accept_loss: false,
    }
}

fn member_ids(report: &StoreReport) -> impl Iterator<Item = RaftNodeId> {
    let members = report.voters.iter().chain(&report.learners);
    members.map(|member| member.raft_id)
}

fn outlook(report: &StoreReport) -> GroupOutlook {
    GroupOutlook {
        group: report.group,
        last: report.last,
        voters: report.voters.iter().map(|v| v.name.clone()).collect(),
        is_member: member_ids(report).any(|id| id == report.raft_id),
    }
}

/// The metadata in the Raft store of a stopped node. It may be outdated, and includes entries that
/// are not known to be committed. Blocks on disk I/O.
///
/// # Errors
/// [`CoordinatorError::RaftStore`] if the node is running or the store is corrupt.
pub fn read_metadata(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
) -> Result<Arc<ClusterState>, CoordinatorError> {
    let state = StateWatch::default();
    offline::apply_log(vfs, data_dir, RaftGroupId::METADATA, state.state_machine())?;
    Ok(state.current())
}

fn find_survivor(
    name: &NodeName,
    metadata: &StoreReport,
    state: &ClusterState,
    earlier: &Record,
) -> Result<Member, CoordinatorError> {
    let invalid = |why: &str| Err(CoordinatorError::InvalidRequest(format!("{name} {why}")));
    let broker = state.broker_by_name(name);
    let registered = broker.filter(|b| b.state != FencedState::Removed);
    // Prefer the broker registration to the Raft membership: it has the newer address, and an
    // earlier recovery has not overwritten it.
    let registered = registered.map(|broker| Member {
        raft_id: broker.raft_id,
        name: name.clone(),
        address: broker.info.cluster_addr.clone(),
    });
    let mut members = metadata.voters.iter().chain(&metadata.learners);
    let is_unregistered =
        |m: &&Member| m.name == *name && broker.is_none_or(|b| b.raft_id != m.raft_id);
    match registered.or_else(|| members.find(is_unregistered).cloned()) {
        None => invalid("is not a member of the cluster"),
        Some(found) if *name == metadata.node && found.raft_id != metadata.raft_id => {
            invalid("is a member of the cluster with another data directory")
        }
        Some(found) if earlier.stage == Stage::Running && earlier.lost.contains(&found.raft_id) => {
            invalid("was given up by an earlier recovery; it can only join as a new node")
        }
        Some(found) => Ok(found),
    }
}

fn classify_all(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    state: &ClusterState,
    (own, is_stale): (RaftNodeId, bool),
    survivors: &[Member],
) -> Result<BTreeMap<PartitionOutlook, BTreeMap<TopicName, Vec<u32>>>, CoordinatorError> {
    // An application's store is not inspected. Its losses are reported when the node registers.
    let dir = crate::broker::logs::segments_dir(&**vfs, data_dir);
    let dir = dir.map_err(CoordinatorError::DataDir)?;
    let logs = rivven_segment_log::inspect(&**vfs, &dir, false)?;
    let incomplete = logs.iter().filter(|log| is_incomplete(log));
    let incomplete: BTreeSet<PartitionId> = incomplete.map(|log| log.partition).gather();
    let broker = |id| state.broker_by_raft_id(id).map(|broker| broker.id);
    let own = broker(own);
    let survivors: Vec<BrokerId> = survivors.iter().filter_map(|s| broker(s.raft_id)).collect();
    let mut all = BTreeMap::<_, BTreeMap<_, Vec<u32>>>::new();
    for topic in state.topics() {
        for partition in state.partitions_of_topic(topic.id) {
            let suspect = own.filter(|_| is_stale || incomplete.contains(&partition.id));
            let topics = all.entry(classify(partition, &survivors, suspect));
            let indexes = topics.or_default().entry(topic.name.clone()).or_default();
            indexes.push(partition.id.index.get());
        }
    }
    Ok(all)
}

fn is_incomplete(log: &PartitionReport) -> bool {
    let is_torn = log.segments.iter().any(|s| s.bytes < s.file_bytes);
    is_torn || log.cut_bytes > 0 || log.problem.is_some()
}

/// Decides how much of a partition has survived. `suspect` is a survivor whose log may have lost
/// records.
fn classify(
    partition: &PartitionState,
    survivors: &[BrokerId],
    suspect: Option<BrokerId>,
) -> PartitionOutlook {
    let electable = || partition.isr.iter().chain(&partition.elr);
    let survives = |broker: &BrokerId| survivors.contains(broker);
    if electable().any(|broker| survives(broker) && Some(*broker) != suspect) {
        match partition.durability {
            Durability::Fsync => PartitionOutlook::InSync,
            Durability::Replicated => PartitionOutlook::InSyncUnlessPowerLost,
        }
    } else if electable().chain(&partition.last_known_isr).any(survives) {
        PartitionOutlook::Incomplete
    } else if partition.replicas.iter().any(survives) {
        PartitionOutlook::Behind
    } else {
        PartitionOutlook::NoReplica
    }
}
