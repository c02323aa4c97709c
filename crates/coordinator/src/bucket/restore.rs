//! Stores all of a backup but its records, on the group coordinator. Each step may be repeated.

pub(super) mod download;
pub(super) mod planning;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_consumer_groups::OffsetToCommit;
use rivven_core_types::{LeaderEpoch, PartitionId, TopicId};
use rivven_metadata::security::SecurityCommand;
use rivven_metadata::{
    BucketCommand, ClusterState, Command, ConfigChange, ConfigResource, Counters, Download,
    TopicRecord,
};
use rivven_tiered_log::Layout;

use self::planning::Planned;
use super::ProblemKind;
use super::backup::state::SavedState;
use super::catalog::Backup;
use super::ledger::{self, Ledger, Restore};
use super::ownership::{self, Loans};
use super::shared::{Attached, DEADLINE, Result, failed, refused};
use crate::errands::{OFFSETS_PER_COMMIT, commit_offsets};
use crate::jobs::OnEnd;

const CONCURRENT_TOPICS: usize = 8;
const CONCURRENT_GROUPS: usize = 64;
const RULES_PER_COMMAND: usize = 500;
/// Clients of the lost cluster may have seen later leader epochs than its backup has.
const EPOCH_MARGIN: i32 = 1_000;

pub(super) fn current(state: &ClusterState) -> Option<Restore> {
    Ledger::of(state).ok()?.restore
}

/// The id of the restore that has anything left to do.
pub(super) fn unfinished(state: &ClusterState) -> Option<u64> {
    let downloading = || {
        state
            .bucket()
            .partitions()
            .find_map(|(_, record)| Some(record.download.as_ref()?.restore))
    };
    current(state)
        .map(|restore| restore.id)
        .or_else(downloading)
}

pub(super) async fn run(bucket: Attached<'_>) {
    let _resign = OnEnd(|| drop(bucket.notes().faults.remove(&ProblemKind::Restore)));
    loop {
        bucket
            .wait_for(std::time::Duration::MAX, &|state| current(state).is_some())
            .await;
        let result = Box::pin(complete(bucket)).await;
        bucket.note(ProblemKind::Restore, result.as_ref().err());
        if result.is_err() {
            tokio::time::sleep(bucket.intervals(1) / 2).await;
            if current(&bucket.node.cluster_state()).is_none() {
                bucket.note(ProblemKind::Restore, None::<&str>);
            }
        }
    }
}

fn download(state: &ClusterState, id: PartitionId) -> Option<&Download> {
    state.bucket().partition(id)?.download.as_ref()
}

/// Deletes the restored topics to which no client can have written.
async fn delete_closed_topics(bucket: Attached<'_>) -> Result<()> {
    let state = bucket.current().await?;
    let closed = Vec::from_iter(state.topics().filter(|topic| {
        topic
            .partition_ids()
            .all(|id| download(&state, id).is_some())
    }));
    for topic in closed {
        bucket
            .node
            .delete_topic(&topic.name, topic.id, DEADLINE)
            .await?;
    }
    Ok(())
}

pub(super) async fn cancel(bucket: Attached<'_>) -> Result<()> {
    let id =
        unfinished(&*bucket.current().await?).ok_or_else(|| refused("no restore is running"))?;
    let cancel = |ledger: &mut Ledger| {
        ledger.cancelled_restore = Some(id);
        Ok(())
    };
    if ledger::update(bucket, &cancel).await?.restore.is_some() {
        let has_ended = bucket
            .wait_for(DEADLINE, &|state| current(state).is_none())
            .await;
        return has_ended.then_some(()).ok_or_else(|| {
            failed("the restore is cancelled, and will end after its current step")
        });
    }
    delete_closed_topics(bucket).await?;
    let state = bucket.node.cluster_state();
    let left = state.topics().find(|topic| {
        topic
            .partition_ids()
            .any(|id| download(&state, id).is_some())
    });
    left.map_or(Ok(()), |topic| Err(failed(format!("clients may have written to some partitions of {}, so its restore goes on until you delete the topic", topic.name))))
}

async fn complete(bucket: Attached<'_>) -> Result<()> {
    let Some(restore) = current(&*bucket.current().await?) else {
        return Ok(());
    };
    let mut schedule = None;
    let is_cancelled =
        Ledger::of(&bucket.node.cluster_state())?.cancelled_restore == Some(restore.id);
    if is_cancelled {
        delete_closed_topics(bucket).await?;
    } else {
        let mut backup = Backup::load(bucket, restore.cluster, restore.backup).await?;
        let topics = planning::select(&bucket.node.cluster_state(), &mut backup, &restore)?;
        borrow(bucket, &backup).await?;
        store_rules(bucket, &backup.state).await?;
        let created = stream::iter(topics)
            .map(|topic| create(bucket, restore.id, topic))
            .buffer_unordered(CONCURRENT_TOPICS);
        let ids = created.try_collect().await?;
        schedule = backup
            .state
            .rules
            .schedule
            .map(|schedule| (schedule, bucket.wall()));
        store_positions(bucket, backup.state, &ids).await?;
    }
    let end = |ledger: &mut Ledger| {
        if is_cancelled == (ledger.cancelled_restore == Some(restore.id))
            && ledger
                .restore
                .take_if(|current| *current == restore)
                .is_some()
        {
            ledger.schedule = ledger.schedule.or(schedule);
        }
        Ok(())
    };
    ledger::update(bucket, &end).await.map(drop)
}

/// Keeps other clusters from deleting the backup's objects.
async fn borrow(bucket: Attached<'_>, backup: &Backup) -> Result<()> {
    let mut loans = Loans::new();
    for chain in backup
        .manifest
        .chains()
        .filter(|chain| chain.cluster != bucket.cluster)
    {
        loans.entry(chain.cluster).or_default().insert(*chain);
    }
    let note = |ledger: &mut Ledger| {
        ledger.lenders.extend(loans.keys());
        Ok(())
    };
    ledger::update(bucket, &note).await?;
    let state = bucket.node.cluster_state();
    let read = BTreeSet::from_iter(
        state
            .bucket()
            .partitions()
            .flat_map(|(_, record)| record.chains())
            .copied(),
    );
    for (lender, chains) in &loans {
        if !chains.is_subset(&read) {
            ownership::add_loan(bucket, *lender, chains).await?;
        }
    }
    // If the manifest is still there, it has kept the objects until now.
    Ok(bucket
        .store()
        .read(&Layout::of(backup.cluster).backup(backup.id), Some(0..1))
        .await
        .map(drop)?)
}

async fn store_rules(bucket: Attached<'_>, saved: &SavedState) -> Result<()> {
    let (node, rules) = (bucket.node, &saved.rules);
    if node.cluster_state().next_producer_id() < saved.next_producer_id {
        node.proposer()
            .commit(
                &Counters::beyond(saved.next_producer_id, None).into(),
                DEADLINE,
            )
            .await?;
    }
    let mut configs = vec![(ConfigResource::Cluster, saved.defaults.clone())];
    configs.extend(
        rules
            .group_configs
            .iter()
            .map(|(name, configs)| (ConfigResource::Group(name.clone()), configs.clone())),
    );
    for (resource, configs) in configs {
        if !configs.is_empty() {
            node.alter_configs(resource, ConfigChange::setting(configs), DEADLINE)
                .await?;
        }
    }
    let users = rules
        .users(bucket)
        .await?
        .into_iter()
        .filter(|(name, _)| node.security().user(name).is_none());
    let mut commands = Vec::from_iter(users.map(|(name, set)| SecurityCommand::AlterUser {
        name,
        set,
        delete: Vec::new(),
    }));
    commands.extend(
        rules
            .acls
            .chunks(RULES_PER_COMMAND)
            .map(|acls| SecurityCommand::CreateAcls(acls.to_vec())),
    );
    commands.extend(
        rules
            .quotas
            .chunks(RULES_PER_COMMAND)
            .map(|quotas| SecurityCommand::AlterQuotas(quotas.to_vec())),
    );
    for command in commands {
        node.change_security(command).await?;
    }
    Ok(())
}

/// Returns the topic's id in the backup, and its new one.
async fn create(bucket: Attached<'_>, restore: u64, topic: Planned) -> Result<(TopicId, TopicId)> {
    let state = bucket.node.cluster_state();
    let is_own = |found: &TopicRecord| {
        download(&state, PartitionId::new(found.id, 0))
            .is_some_and(|download| download.restore == restore)
    };
    match state.topic(&topic.new.name) {
        Some(found) if is_own(found) => return Ok((topic.saved_id, found.id)),
        Some(found) => {
            return Err(failed(format!(
                "a client has created the topic {} meanwhile; delete it",
                found.name
            )));
        }
        None => {}
    }
    let leader_epoch = LeaderEpoch::new(topic.last_epoch.get().saturating_add(EPOCH_MARGIN));
    let command = |spec| {
        Command::Bucket(BucketCommand::CreateTopic {
            topic: spec,
            configs: topic.configs.clone(),
            leader_epoch,
            partitions: topic.partitions.clone(),
        })
    };
    Ok((
        topic.saved_id,
        bucket.node.create(&topic.new, DEADLINE, &command).await?,
    ))
}

async fn store_positions(
    bucket: Attached<'_>,
    saved: SavedState,
    ids: &BTreeMap<TopicId, TopicId>,
) -> Result<()> {
    let moved = |id: PartitionId| Some(PartitionId::new(*ids.get(&id.topic)?, id.index.get()));
    let fault = |name: &str, error: String| {
        failed(format!(
            "the group {name} must have no members until its offsets are stored ({error})"
        ))
    };
    let group = |(name, offsets): (String, Vec<(PartitionId, i64, String)>)| async move {
        // The downloaded records have other leader epochs.
        let offsets = Vec::from_iter(offsets.into_iter().filter_map(|(id, offset, metadata)| {
            Some(OffsetToCommit {
                partition: moved(id)?,
                offset,
                leader_epoch: -1,
                metadata: metadata.into(),
            })
        }));
        for part in offsets.chunks(OFFSETS_PER_COMMIT) {
            commit_offsets(bucket.node, &name, part)
                .await
                .map_err(|error| fault(&name, error))?;
        }
        Result::Ok(())
    };
    stream::iter(saved.groups)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_GROUPS, group)
        .await?;
    for (name, all) in saved.queues {
        let all = all
            .into_iter()
            .filter_map(|(id, progress)| Some((moved(id)?, progress)))
            .collect();
        let coordinator = bucket
            .node
            .share_groups()
            .coordinator()
            .await
            .map_err(failed)?;
        coordinator
            .restore_progress(&name, all)
            .await
            .map_err(|error| fault(&name, error.to_string()))?;
    }
    Ok(())
}
