//! Lists, reads, checks and discards the backups in the bucket.

use super::{BackupCheck, BackupSummary, Bucket, Result, TopicSize, damage, ownership};
use crate::backup::{Manifest, SavedLog, SavedTopic};
use crate::folder::Checked;
use crate::ledger::Damage;
use crate::obstacle::lasting;
use crate::{Chain, ClusterId, Offset, planner};

const MAX_CONCURRENT_OBJECTS: usize = 8;

impl BackupSummary {
    pub(super) fn of(id: u64, cluster: ClusterId, manifest: &Manifest) -> Self {
        let size = |topic: &SavedTopic| {
            let chains = topic.logs.iter().flat_map(SavedLog::chains);
            TopicSize {
                name: topic.name.to_string(),
                partitions: topic.logs.len(),
                bytes: chains.map(Chain::bytes).sum(),
            }
        };
        Self {
            id,
            cluster: cluster.to_string(),
            time_ms: manifest.time.0,
            topics: manifest.topics.iter().map(size).collect(),
            bytes: manifest.chains().map(Chain::bytes).sum(),
            added_bytes: manifest.added_bytes,
            groups: 0,
            users: 0,
            acls: 0,
            damage: Vec::new(),
        }
    }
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

impl Bucket<'_> {
    /// The backups of all clusters in the bucket, oldest first. They include this cluster's lost ones.
    pub async fn backups(self) -> Result<Vec<(u64, ClusterId)>> {
        // A cluster that has never written to its bucket may have one that it can only read.
        if self.service().ledger().is_ok_and(|ledger| ledger.is_marked) {
            ownership::read_marker(self).await?;
        }
        let all = self.folder().all_manifests().await?;
        let ledger = self.service().current_ledger().await?;
        Ok(self.folder().complete(all, &ledger))
    }

    /// What a backup holds.
    pub async fn describe(self, id: u64) -> Result<BackupSummary> {
        let cluster = self.folder().owner(&self.backups().await?, id)?;
        let manifest = damage::manifest(self, cluster, id).await??;
        let mut summary = BackupSummary::of(id, cluster, &manifest);
        summary.damage = self.service().ledger()?.damage_in(id, &manifest);
        self.node.describe(&manifest, &mut summary)?;
        Ok(summary)
    }

    /// Discards all but this cluster's `keep` newest backups, and returns their ids. Their objects go later.
    pub async fn prune(self, keep: usize) -> Result<Vec<u64>> {
        let service = self.service();
        let stored = damage::manifests(self).await?;
        let tokens = self.folder().tokens().await?;
        let ledger = service.current_ledger().await?;
        ledger.check_alone(&tokens)?;
        let ids = ledger.surplus(&stored, keep);
        if keep > 0 && !ids.is_empty() {
            if let Some(reason) = service.unreadable_history().await {
                return Err(lasting(format!(
                    "the newest backup shares records that cannot be read, so the older ones stay: {reason}"
                )));
            }
            // The ledger refuses the change below if this finds damage.
            if let Some(newest) = ledger.newest()
                && let Ok(manifest) = damage::manifest(self, self.cluster, newest).await?
            {
                let found = damage::missing(self, &manifest).await?;
                damage::note(self, found).await?;
            }
        }
        service
            .update(&mut |ledger, _| ledger.prune(&ids, keep))
            .await?;
        Ok(ids)
    }

    /// Checks a backup's objects for a few seconds. Start at the default position, and go on at [`BackupCheck::next`].
    pub async fn verify(self, id: u64, position: (usize, i64)) -> Result<BackupCheck> {
        let service = self.service();
        let cluster = self.folder().owner(&self.backups().await?, id)?;
        let manifest = match damage::manifest(self, cluster, id).await? {
            Ok(manifest) => manifest,
            Err(error) => {
                let problems = vec![format!("the manifest: {error}")];
                return Ok(BackupCheck::of(&Checked::default(), problems));
            }
        };
        let mut problems = Vec::new();
        let needs_check = service.ledger()?.needs_check();
        if position == (0, 0) {
            if let Err(error) = self.node.verify(&manifest).await {
                problems.push(error.reason);
            }
            if needs_check {
                service.apply(|ledger, _| ledger.begin_check(id)).await?;
            }
        }
        let logs = Vec::from_iter(manifest.chains().map(std::slice::from_ref));
        let checked = self.check(&logs, position).await?;
        let mut found = Vec::new();
        for (index, hole) in &checked.holes {
            let chain = logs[*index][0];
            let message = format!("{}, {hole}", manifest.partition_with(&chain));
            let mut damage = Damage::new(chain, hole.offsets.clone(), &message);
            if cluster == self.cluster {
                damage.add_backup(id);
            }
            found.push(damage);
            problems.push(message);
        }
        let is_intact = found.is_empty();
        if needs_check && (!is_intact || checked.next.is_none()) {
            service
                .apply(|ledger, _| ledger.end_check(id, is_intact))
                .await?;
        }
        damage::note(self, found).await?;
        Ok(BackupCheck::of(&checked, problems))
    }

    /// One step of a check, with half of the memory for uploads.
    pub(super) async fn check(self, logs: &[&[Chain]], position: (usize, i64)) -> Result<Checked> {
        let position = (position.0, Offset::new(position.1).map_err(lasting)?);
        let fitting = self.local.options.memory_bytes / 4 / planner::OBJECT_BYTES;
        let concurrency = fitting.clamp(1, MAX_CONCURRENT_OBJECTS);
        let _memory = self.reserve(concurrency * planner::OBJECT_BYTES / 2).await;
        Ok(self.folder().verify(logs, position, concurrency).await?)
    }
}
