//! Stores all of a backup but its records, on the group coordinator. Each step may be repeated.

pub(super) mod download;
pub(super) mod history;
pub(super) mod planning;
mod selection;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_consumer_groups::OffsetToCommit;
use rivven_core_types::remote::restored_topic_id;
use rivven_core_types::{LeaderEpoch, PartitionId, TopicId};
use rivven_metadata::security::SecurityCommand;
use rivven_metadata::{
    BucketCommand, ClusterState, Command, ConfigChange, ConfigResource, Counters, Download,
    TopicRecord,
};
use rivven_tiered_log::Layout;
use rivven_tiered_log::folder::Loans;
use rivven_tiered_log::ledger::Restore;

use self::selection::Planned;
use super::ProblemKind;
use super::backup::state::SavedState;
use super::catalog::Backup;
use super::ledger;
use super::shared::{Attached, DEADLINE, Result, current, failed, refused};
use crate::errands::{OFFSETS_PER_COMMIT, commit_offsets};
use crate::jobs::OnEnd;

const CONCURRENT_TOPICS: usize = 8;
const CONCURRENT_GROUPS: usize = 64;
const RULES_PER_COMMAND: usize = 500;
/// Clients of the lost cluster may have seen later leader epochs than its backup has.
const EPOCH_MARGIN: i32 = 1_000;

/// The restore that has yet to store all but the records.
fn unopened(state: &ClusterState) -> Option<Restore> {
    ledger::read(state).ok()?.restore().cloned()
}

/// The id of the restore that has anything left to do.
pub(super) fn unfinished(state: &ClusterState) -> Option<u64> {
    let downloading = || {
        state
            .bucket()
            .partitions()
            .find_map(|(_, record)| Some(record.download.as_ref()?.restore))
    };
    unopened(state)
        .map(|restore| restore.id)
        .or_else(downloading)
}

pub(super) async fn run(bucket: Attached<'_>) {
    let _resign = OnEnd(|| drop(bucket.notes().faults.remove(&ProblemKind::Restore)));
    loop {
        bucket
            .wait_for(std::time::Duration::MAX, &|state| unopened(state).is_some())
            .await;
        let result = Box::pin(complete(bucket)).await;
        bucket.note(ProblemKind::Restore, result.as_ref().err());
        if result.is_err() {
            tokio::time::sleep(bucket.intervals(1) / 2).await;
            if unopened(&bucket.node.cluster_state()).is_none() {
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
    let state = current(bucket.node).await?;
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
    let id = unfinished(&*current(bucket.node).await?)
        .ok_or_else(|| refused("no restore is running"))?;
    let ledger = ledger::apply(bucket.node, |ledger, _| ledger.cancel_restore(id)).await?;
    if ledger.restore().is_some() {
        let has_ended = bucket
            .wait_for(DEADLINE, &|state| unopened(state).is_none())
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
    let node = bucket.node;
    let ledger = ledger::read(&*current(node).await?)?;
    let Some(restore) = ledger.restore() else {
        return Ok(());
    };
    if ledger.cancelled_restore() == Some(restore.id) {
        delete_closed_topics(bucket).await?;
        ledger::apply(node, |ledger, _| ledger.drop_restore(restore.id)).await?;
        return Ok(());
    }
    let mut backup = Backup::load(bucket, restore.cluster, restore.backup).await?;
    let topics = selection::select(&node.cluster_state(), &mut backup, restore)?;
    // A cluster that cannot write to its bucket reads no history in place.
    if ledger.is_marked {
        borrow(bucket, &backup).await?;
        if restore.options.topic.is_none() && restore.cluster != bucket.cluster {
            let is_drill = ledger.last_restore().is_some_and(|last| last.is_drill);
            bucket
                .folder()
                .note_origin(restore.cluster, is_drill)
                .await?;
        }
    }
    store_rules(bucket, &backup.state).await?;
    let created = stream::iter(topics)
        .map(|topic| create(bucket, restore, topic))
        .buffer_unordered(CONCURRENT_TOPICS);
    let ids = created.try_collect().await?;
    let schedule = backup.state.rules.schedule;
    store_positions(bucket, backup.state, &ids).await?;
    ledger::apply(node, |ledger, now| {
        ledger.complete_restore(restore.id, schedule, now)
    })
    .await?;
    Ok(())
}

/// Keeps other clusters from deleting the backup's objects.
async fn borrow(bucket: Attached<'_>, backup: &Backup) -> Result<()> {
    let mut loans = Loans::new();
    for chain in backup.manifest.chains() {
        if chain.cluster != bucket.cluster && !chain.is_hollow() {
            loans.entry(chain.cluster).or_default().insert(*chain);
        }
    }
    ledger::apply(bucket.node, |ledger, _| ledger.lenders.extend(loans.keys())).await?;
    let state = bucket.node.cluster_state();
    let records = state.bucket().partitions();
    let read = BTreeSet::from_iter(records.flat_map(|(_, record)| record.chains()).copied());
    for (lender, chains) in &loans {
        if !chains.is_subset(&read) {
            bucket
                .folder()
                .borrow(*lender, chains, bucket.entropy())
                .await?;
        }
    }
    // If the manifest is still there, it has kept the objects until now.
    let manifest = Layout::of(backup.cluster).backup(backup.id);
    bucket.store().read(&manifest, Some(0..1)).await?;
    Ok(())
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
async fn create(
    bucket: Attached<'_>,
    restore: &Restore,
    topic: Planned,
) -> Result<(TopicId, TopicId)> {
    let state = bucket.node.cluster_state();
    let is_own = |found: &TopicRecord| {
        download(&state, PartitionId::new(found.id, 0))
            .is_some_and(|download| download.restore == restore.id)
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
    // The dead letters of a running cluster may name offsets that a single restored topic reuses.
    let id = match restore.options.topic {
        Some(_) => TopicId::random(bucket.entropy()),
        None => restored_topic_id(topic.saved_id, bucket.entropy()),
    };
    bucket
        .node
        .create_as(id, &topic.new, DEADLINE, &command)
        .await?;
    Ok((topic.saved_id, id))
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
