//! Lists, reads, checks and discards the backups in the bucket.

use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{ClusterId, Offset};
use rivven_tiered_log::backup::{Manifest, SavedLog, SavedTopic};
use rivven_tiered_log::{BlobError, Chain, Layout, load, planner};

use super::backup::state::SavedState;
use super::ledger::{self, Ledger, MAX_DISCARDED};
use super::shared::{Attached, Result, failed, refused};
use super::{BackupCheck, BackupSummary, TopicSize};

/// One step of a check begins no further download after this time.
const CHECK_TIME: Duration = Duration::from_secs(3);
const CONCURRENT_OBJECTS: usize = 8;

pub(super) struct Backup {
    pub(super) id: u64,
    pub(super) cluster: ClusterId,
    pub(super) manifest: Manifest,
    pub(super) state: SavedState,
}

impl Backup {
    pub(super) async fn load(bucket: Attached<'_>, cluster: ClusterId, id: u64) -> Result<Self> {
        let manifest: Manifest = load(bucket.store(), &Layout::of(cluster).backup(id)).await?;
        Ok(Self {
            id,
            cluster,
            state: SavedState::decode(&manifest.state)?,
            manifest,
        })
    }

    pub(super) fn summary(&self) -> BackupSummary {
        let size = |topic: &SavedTopic| TopicSize {
            name: topic.name.to_string(),
            partitions: topic.logs.len(),
            bytes: topic
                .logs
                .iter()
                .flat_map(SavedLog::chains)
                .map(Chain::bytes)
                .sum(),
        };
        BackupSummary {
            id: self.id,
            cluster: self.cluster.to_string(),
            time_ms: self.manifest.time.0,
            topics: self.manifest.topics.iter().map(size).collect(),
            bytes: self.manifest.chains().map(Chain::bytes).sum(),
            added_bytes: self.manifest.added_bytes,
            groups: self.state.groups.len() + self.state.queues.len(),
            users: self.state.rules.user_count,
            acls: self.state.rules.acls.len(),
        }
    }
}

/// The ids of a cluster's manifests, oldest first.
pub(super) async fn stored(bucket: Attached<'_>, cluster: ClusterId) -> Result<Vec<u64>> {
    let mut ids = Vec::from_iter(
        bucket
            .list(&Layout::of(cluster).backups())
            .await?
            .iter()
            .flat_map(|name| name.parse::<u64>()),
    );
    ids.sort_unstable();
    Ok(ids)
}

/// Like [`stored`], without those that this cluster has discarded or not finished.
async fn kept(bucket: Attached<'_>, cluster: ClusterId) -> Result<Vec<u64>> {
    let mut ids = stored(bucket, cluster).await?;
    if cluster == bucket.cluster {
        let ledger = Ledger::of(&*bucket.current().await?)?;
        ids.retain(|id| {
            !ledger.discarded.contains(id)
                && (ledger.running.is_none() || *id != ledger.last_attempt)
        });
    }
    Ok(ids)
}

pub(super) async fn list(bucket: Attached<'_>) -> Result<Vec<(u64, ClusterId)>> {
    super::ownership::read_marker(bucket).await?;
    let mut all = Vec::new();
    for name in bucket.list(Layout::CLUSTERS).await? {
        if let Ok(cluster) = name.parse() {
            all.extend(
                kept(bucket, cluster)
                    .await?
                    .into_iter()
                    .map(|id| (id, cluster)),
            );
        }
    }
    all.sort_unstable();
    Ok(all)
}

/// The cluster that has taken a backup.
async fn owner(bucket: Attached<'_>, id: u64) -> Result<ClusterId> {
    let all = list(bucket).await?;
    match Vec::from_iter(all.into_iter().filter(|(its, _)| *its == id))[..] {
        [] => Err(refused(format!("the bucket has no backup {id}"))),
        [(_, cluster)] => Ok(cluster),
        ref several if several.contains(&(id, bucket.cluster)) => Ok(bucket.cluster),
        _ => Err(refused(format!(
            "two clusters have a backup {id}; take another one"
        ))),
    }
}

pub(super) async fn find(bucket: Attached<'_>, id: u64) -> Result<Backup> {
    Backup::load(bucket, owner(bucket, id).await?, id).await
}

pub(super) async fn prune(bucket: Attached<'_>, keep: usize) -> Result<Vec<u64>> {
    let mut ids = kept(bucket, bucket.cluster).await?;
    ids.truncate(ids.len().saturating_sub(keep).min(MAX_DISCARDED / 2));
    let discard = |ledger: &mut Ledger| {
        if ledger.running.is_some() && keep == 0
            || ledger
                .restore
                .as_ref()
                .is_some_and(|restore| ids.contains(&restore.backup))
        {
            return Err(failed(
                "a backup or a restore uses one of these backups; wait for its end",
            ));
        }
        ids.iter().for_each(|id| ledger.discard(*id));
        ledger.failure.take_if(|_| keep == 0);
        Ok(())
    };
    ledger::update(bucket, &discard).await?;
    Ok(ids)
}

/// Notes damage, and passes on an outage.
fn judge<T>(
    check: &mut BackupCheck,
    place: &str,
    result: std::result::Result<T, BlobError>,
) -> Result<Option<T>> {
    match result {
        Err(error @ BlobError::Unavailable(_)) => Err(error.into()),
        result => Ok(result
            .map_err(|error| check.problems.push(format!("{place}: {error}")))
            .ok()),
    }
}

pub(super) async fn verify(
    bucket: Attached<'_>,
    id: u64,
    (mut index, offset): (usize, i64),
) -> Result<BackupCheck> {
    let (name, mut check) = (
        Layout::of(owner(bucket, id).await?).backup(id),
        BackupCheck::default(),
    );
    let Some(manifest) = judge::<Manifest>(
        &mut check,
        "the manifest",
        load(bucket.store(), &name).await,
    )?
    else {
        return Ok(check);
    };
    if (index, offset) == (0, 0)
        && let Err(error) = SavedState::decode(&manifest.state)?
            .rules
            .users(bucket)
            .await
    {
        check.problems.push(error.to_string());
    }
    let chains = Vec::from_iter(manifest.topics.iter().flat_map(|topic| {
        topic
            .logs
            .iter()
            .flat_map(SavedLog::chains)
            .map(|chain| (topic.name.as_str(), chain))
    }));
    let (reader, end, mut offset) = (
        &bucket.local.reader,
        bucket.node.now() + CHECK_TIME,
        Offset::new(offset).map_err(refused)?,
    );
    while index < chains.len() && bucket.node.now() < end {
        let mut downloads = Vec::new();
        while downloads.len() < CONCURRENT_OBJECTS
            && let Some(&(topic, chain)) = chains.get(index)
        {
            let object = judge(&mut check, topic, reader.locate(chain, offset).await)?;
            (index, offset) = object
                .filter(|object| object.id.end < chain.end)
                .map_or((index + 1, Offset::ZERO), |object| (index, object.id.end));
            downloads.extend(object.map(|object| async move {
                let _memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
                (topic, reader.verify(object).await)
            }));
        }
        for (topic, verified) in join_all(downloads).await {
            check.bytes += judge(&mut check, topic, verified)?.unwrap_or(0);
        }
    }
    check.next = (index < chains.len()).then_some((index, offset.get()));
    Ok(check)
}
