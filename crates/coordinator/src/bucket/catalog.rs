//! Lists, reads, checks and discards the backups in the bucket.

use rivven_core_types::{ClusterId, Offset};
use rivven_tiered_log::backup::{Manifest, SavedLog, SavedTopic};
use rivven_tiered_log::folder::Checked;
use rivven_tiered_log::ledger::Damage;
use rivven_tiered_log::{BlobError, Chain, planner};

use super::backup::state::SavedState;
use super::shared::{Attached, Result, current, refused};
use super::{BackupCheck, BackupSummary, TopicSize, damage, ledger, ownership, summary};

const MAX_CONCURRENT_OBJECTS: usize = 8;

pub(super) struct Backup {
    pub(super) id: u64,
    pub(super) cluster: ClusterId,
    pub(super) manifest: Manifest,
    pub(super) state: SavedState,
}

impl Backup {
    pub(super) async fn load(bucket: Attached<'_>, cluster: ClusterId, id: u64) -> Result<Self> {
        let manifest = bucket.folder().manifest(cluster, id).await?;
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

pub(super) async fn list(bucket: Attached<'_>) -> Result<Vec<(u64, ClusterId)>> {
    // A cluster that has never written to its bucket may have one that it can only read.
    if ledger::read(&bucket.node.cluster_state()).is_ok_and(|ledger| ledger.is_marked) {
        ownership::read_marker(bucket).await?;
    }
    let all = bucket.folder().all_manifests().await?;
    let ledger = ledger::read(&*current(bucket.node).await?)?;
    Ok(bucket.folder().complete(all, &ledger))
}

pub(super) async fn find(bucket: Attached<'_>, id: u64) -> Result<Backup> {
    let cluster = bucket.folder().owner(&list(bucket).await?, id)?;
    Backup::load(bucket, cluster, id).await
}

pub(super) async fn prune(bucket: Attached<'_>, keep: usize) -> Result<Vec<u64>> {
    let stored = bucket.folder().manifests().await?;
    let tokens = bucket.folder().tokens().await?;
    let ledger = ledger::read(&*current(bucket.node).await?)?;
    ledger.check_alone(&tokens)?;
    let ids = ledger.surplus(&stored, keep);
    if let Some(newest) = ledger.newest().filter(|_| keep > 0 && !ids.is_empty()) {
        if let Some(reason) = summary::unreadable_history(bucket.node).await {
            return Err(refused(format!(
                "the newest backup shares records that cannot be read, so the older ones stay: {reason}"
            )));
        }
        let is_whole = match bucket.folder().intact_manifest(newest).await? {
            Some(manifest) => {
                let chains = manifest.chains().copied().collect();
                bucket.folder().missing(chains).await?.is_empty()
            }
            None => false,
        };
        if !is_whole {
            return Err(refused(format!(
                "the newest backup {newest} cannot be read, so the older ones stay; take a backup first"
            )));
        }
    }
    ledger::update(bucket.node, &mut |ledger, _| Ok(ledger.prune(&ids, keep)?)).await?;
    Ok(ids)
}

/// One step of a check, with half of the memory for uploads.
pub(super) async fn check(
    bucket: Attached<'_>,
    logs: &[&[Chain]],
    position: (usize, i64),
) -> Result<Checked> {
    let position = (position.0, Offset::new(position.1).map_err(refused)?);
    let fitting = bucket.local.options.memory_bytes / 4 / planner::OBJECT_BYTES;
    let concurrency = fitting.clamp(1, MAX_CONCURRENT_OBJECTS);
    let _memory = bucket
        .reserve(concurrency * planner::OBJECT_BYTES / 2)
        .await;
    Ok(bucket.folder().verify(logs, position, concurrency).await?)
}

impl BackupCheck {
    pub(super) fn of(checked: &Checked, problems: Vec<String>) -> Self {
        Self {
            bytes: checked.bytes,
            problems,
            next: checked.next.map(|(index, offset)| (index, offset.get())),
        }
    }
}

pub(super) async fn verify(
    bucket: Attached<'_>,
    id: u64,
    position: (usize, i64),
) -> Result<BackupCheck> {
    let mut all = list(bucket).await?;
    let known = ledger::read(&bucket.node.cluster_state())?.with_missing(&[]);
    if known.contains(&id) {
        all = vec![(id, bucket.cluster)];
    }
    let cluster = bucket.folder().owner(&all, id)?;
    let manifest = match bucket.folder().manifest(cluster, id).await {
        Err(error @ (BlobError::Damaged(_) | BlobError::NotFound(_))) => {
            if cluster == bucket.cluster {
                damage::note_manifest(bucket, id).await?;
            }
            let problems = vec![format!("the manifest: {error}")];
            return Ok(BackupCheck::of(&Checked::default(), problems));
        }
        loaded => loaded?,
    };
    let mut problems = Vec::new();
    if position == (0, 0) {
        let users = SavedState::decode(&manifest.state)?
            .rules
            .users(bucket)
            .await;
        problems.extend(users.err().map(|error| error.to_string()));
    }
    let mut names = Vec::new();
    let mut logs = Vec::new();
    for topic in &manifest.topics {
        for chain in topic.logs.iter().flat_map(SavedLog::chains) {
            names.push(&topic.name);
            logs.push(std::slice::from_ref(chain));
        }
    }
    let needs_check = ledger::read(&bucket.node.cluster_state())?.needs_check();
    if needs_check && position == (0, 0) {
        ledger::apply(bucket.node, |ledger, _| ledger.begin_check(id)).await?;
    }
    let checked = check(bucket, &logs, position).await?;
    let mut found = Vec::new();
    for (index, hole) in &checked.holes {
        let chain = logs[*index][0];
        let message = format!("{}-{}, {hole}", names[*index], chain.partition.index);
        let mut damage = Damage::new(chain, hole.offsets.clone(), &message);
        if cluster == bucket.cluster {
            damage.add_backup(id);
        }
        found.push(damage);
        problems.push(message);
    }
    let is_intact = found.is_empty();
    if needs_check && (!is_intact || checked.next.is_none()) {
        ledger::apply(bucket.node, |ledger, _| ledger.end_check(id, is_intact)).await?;
    }
    damage::note(bucket, found).await?;
    Ok(BackupCheck::of(&checked, problems))
}
