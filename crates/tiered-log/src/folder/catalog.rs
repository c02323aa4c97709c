//! Finds and reads the backups of all clusters in a bucket.

use super::{Folder, intact};
use crate::backup::Manifest;
use crate::ledger::Ledger;
use crate::obstacle::lasting;
use crate::restore::{self, Candidate, Origin, RestoreOptions};
use crate::{BlobError, ClusterId, Layout, Obstacle, load, save};

impl Folder<'_> {
    /// The ids of the cluster's manifests, oldest first. Some may be pruned or unfinished.
    pub(crate) async fn manifests(self) -> Result<Vec<u64>, BlobError> {
        let names = self.list(&self.layout().backups()).await?;
        let mut ids = Vec::from_iter(names.iter().flat_map(|name| name.parse::<u64>()));
        ids.sort_unstable();
        Ok(ids)
    }

    /// Reads a manifest of any cluster.
    pub(crate) async fn manifest(self, cluster: ClusterId, id: u64) -> Result<Manifest, BlobError> {
        load(self.store(), &Layout::of(cluster).backup(id)).await
    }

    /// Reads a manifest of this cluster, unless it is lost.
    pub(crate) async fn intact_manifest(self, id: u64) -> Result<Option<Manifest>, BlobError> {
        intact(self.manifest(self.cluster, id).await)
    }

    /// Reads a manifest of any cluster. The inner error concerns only that object, which the store may also refuse.
    pub(crate) async fn served_manifest(
        self,
        cluster: ClusterId,
        id: u64,
    ) -> Result<Result<Manifest, BlobError>, BlobError> {
        self.insist(|| self.manifest(cluster, id)).await
    }

    pub(super) async fn clusters(self) -> Result<Vec<ClusterId>, BlobError> {
        let mut names = self.list(Layout::CLUSTERS).await?;
        names.extend(self.store().folders().await?);
        names.sort_unstable();
        names.dedup();
        Ok(names.iter().flat_map(|name| name.parse()).collect())
    }

    /// The manifests of all clusters, oldest first. Pass them to [`Self::complete`].
    pub(crate) async fn all_manifests(self) -> Result<Vec<(u64, ClusterId)>, BlobError> {
        let mut all = Vec::new();
        for cluster in self.clusters().await? {
            let ids = self.of(cluster).manifests().await?;
            all.extend(ids.into_iter().map(|id| (id, cluster)));
        }
        all.sort_unstable();
        Ok(all)
    }

    /// Leaves out what this cluster has pruned or not finished, by a ledger that was read after the listing. Adds
    /// the backups that it has lost, so that no older one is taken for the newest.
    pub(crate) fn complete(
        self,
        mut all: Vec<(u64, ClusterId)>,
        ledger: &Ledger,
    ) -> Vec<(u64, ClusterId)> {
        all.extend(
            ledger
                .with_missing(&[])
                .into_iter()
                .map(|id| (id, self.cluster)),
        );
        all.sort_unstable();
        all.dedup();
        all.retain(|(id, cluster)| *cluster != self.cluster || ledger.keeps(*id));
        all
    }

    /// The cluster among `all` backups that has taken this one.
    pub(crate) fn owner(self, all: &[(u64, ClusterId)], id: u64) -> Result<ClusterId, Obstacle> {
        match Vec::from_iter(all.iter().filter(|(its, _)| *its == id))[..] {
            [] => Err(lasting(format!("the bucket has no backup {id}"))),
            [(_, cluster)] => Ok(*cluster),
            _ if all.contains(&(id, self.cluster)) => Ok(self.cluster),
            _ => Err(lasting(format!(
                "two clusters have a backup {id}; take another one"
            ))),
        }
    }

    /// Notes that this cluster is restored from `cluster`, for the choice of later restores.
    pub(crate) async fn note_origin(
        self,
        cluster: ClusterId,
        is_drill: bool,
    ) -> Result<(), BlobError> {
        let name = self.layout().origin();
        let origin = Origin { cluster, is_drill };
        if self.origin().await? != Some(origin) {
            // An earlier restore was cancelled.
            self.store().delete(&name).await?;
            save(self.store(), &name, &origin).await?;
        }
        Ok(())
    }

    async fn origin(self) -> Result<Option<Origin>, BlobError> {
        intact(load(self.store(), &self.layout().origin()).await)
    }

    /// This cluster's newest backup that fits the options.
    async fn candidate(
        self,
        all: &[(u64, ClusterId)],
        options: &RestoreOptions,
        origin: Option<Origin>,
    ) -> Result<Option<Candidate>, Obstacle> {
        for &(backup, cluster) in all.iter().rev().filter(|(_, its)| *its == self.cluster) {
            let Some(Manifest { topics, .. }) = self.intact_manifest(backup).await? else {
                return Err(lasting(format!(
                    "the manifest of backup {backup} is damaged or missing; put it back, or name another backup from `backup list` with --id"
                )));
            };
            let has = |name: &crate::TopicName| topics.iter().any(|topic| topic.name == *name);
            if options.topic.as_ref().is_none_or(has) {
                return Ok(Some(Candidate {
                    cluster,
                    backup,
                    has_topics: !topics.is_empty(),
                    origin,
                }));
            }
        }
        Ok(None)
    }

    /// Refuses the result of [`Self::choose`] if a twin may have taken that backup, and nobody has named it.
    pub(crate) async fn check_choice(
        self,
        ledger: &Ledger,
        id: u64,
        cluster: ClusterId,
    ) -> Result<(), Obstacle> {
        let tokens = self.of(cluster).tokens().await?;
        let is_doubtful = if cluster == self.cluster {
            ledger.is_foreign(id) || ledger.check_alone(&tokens).is_err()
        } else {
            self.of(cluster).shows_twins(&tokens).await?
        };
        if is_doubtful {
            return Err(lasting(format!(
                "two copies of the cluster {cluster} have used its folder, so the backup {id} may be of either; name \
                 one from `backup list` with --id"
            )));
        }
        Ok(())
    }

    /// Chooses among `all` backups the one that a restore into this cluster takes.
    pub(crate) async fn choose(
        self,
        all: &[(u64, ClusterId)],
        options: &RestoreOptions,
    ) -> Result<(u64, ClusterId), Obstacle> {
        let mut all = all.to_vec();
        if let Some(id) = options.backup {
            all = vec![(id, self.owner(&all, id)?)];
        }
        if options.topic.is_some()
            && let Some(own) = self.candidate(&all, options, None).await?
        {
            return Ok((own.backup, own.cluster));
        }
        let mut clusters = Vec::from_iter(all.iter().map(|(_, cluster)| *cluster));
        clusters.sort_unstable();
        clusters.dedup();
        let mut candidates = Vec::new();
        for folder in clusters.into_iter().map(|cluster| self.of(cluster)) {
            let origin = folder.origin().await?;
            if options.backup.is_some() || !origin.is_some_and(|origin| origin.is_drill) {
                let candidate = folder.candidate(&all, options, origin).await?;
                // Another cluster may have lost its topics just before its last backup, and still be the one meant.
                candidates.extend(candidate.map(|it| Candidate {
                    has_topics: it.has_topics || it.cluster != self.cluster,
                    ..it
                }));
            }
        }
        if let Some(chosen) = restore::choose(candidates)? {
            return Ok((chosen.backup, chosen.cluster));
        }
        let id = options.backup.map(|id| format!(" {id}"));
        let rest = match &options.topic {
            Some(name) => format!(" with the topic {name}"),
            None if all.is_empty() => String::new(),
            None => " but those of drills; name one from `backup list` with --id".to_owned(),
        };
        Err(lasting(format!(
            "the bucket has no backup{}{rest}",
            id.unwrap_or_default()
        )))
    }
}
