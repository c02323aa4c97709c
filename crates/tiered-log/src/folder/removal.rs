//! Deletes the folder of a cluster that is gone.

use std::time::Duration;

use super::Folder;
use crate::obstacle::lasting;
use crate::ownership::PROBATION;
use crate::{ClusterId, Layout, MonoTime, Obstacle};

/// The most objects that one step deletes, and how long it lists them.
const OBJECTS_PER_STEP: usize = 1_000;
const LISTING_TIME: Duration = Duration::from_secs(5);

/// The deletion of another cluster's folder. It first removes that cluster's token, and waits whether a new one comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Removal {
    /// The cluster.
    pub(crate) cluster: ClusterId,
    may_begin_at: MonoTime,
}

impl Folder<'_> {
    /// Begins to remove the folder of `cluster`.
    pub(crate) async fn begin_removal(
        self,
        cluster: ClusterId,
        now: MonoTime,
        interval: Duration,
    ) -> Result<Removal, Obstacle> {
        if cluster == self.cluster {
            return Err(lasting("that is this cluster"));
        }
        if !self.clusters().await?.contains(&cluster) {
            return Err(lasting(format!("the bucket has no cluster {cluster}")));
        }
        let other = self.of(cluster);
        other.check_unused().await?;
        let folder = other.layout().owners();
        let tokens = other.tokens().await?;
        // A removal deletes the marker last, so one that was interrupted has left no token.
        let markers = self.list(Layout::CLUSTERS).await?;
        if !tokens.is_empty() && !markers.contains(&cluster.to_string()) {
            return Err(lasting(format!(
                "the bucket lacks {}, so that cluster cannot show whether it runs; if it is gone, delete its folder yourself",
                other.layout().marker()
            )));
        }
        let names = Vec::from_iter(tokens.iter().map(|name| format!("{folder}/{name}")));
        self.delete(&names).await?;
        Ok(Removal {
            cluster,
            may_begin_at: now + interval * PROBATION,
        })
    }

    async fn check_unused(self) -> Result<(), Obstacle> {
        match Self::borrowers(&self.loans().await?).first() {
            Some(borrower) => Err(lasting(format!(
                "the cluster {borrower} was restored from it, and still needs its objects"
            ))),
            None => Ok(()),
        }
    }

    /// Takes a step, which ends within seconds. Returns whether the folder is gone.
    pub(crate) async fn continue_removal(
        self,
        removal: Removal,
        now: MonoTime,
    ) -> Result<bool, Obstacle> {
        let other = self.of(removal.cluster);
        if !other.tokens().await?.is_empty() {
            return Err(lasting("that cluster is running"));
        }
        other.check_unused().await?;
        if now < removal.may_begin_at {
            return Ok(false);
        }
        // The manifests go first, so that no backup is listed that lacks objects.
        let ids = other.manifests().await?;
        if !ids.is_empty() {
            let ids = ids.into_iter().take(OBJECTS_PER_STEP);
            self.delete_many(ids.map(|id| other.layout().backup(id)).collect())
                .await?;
            return Ok(false);
        }
        let folder = removal.cluster.to_string();
        let mut names = Vec::new();
        let mut visit = |name: &str| {
            if names.len() < OBJECTS_PER_STEP {
                names.push(format!("{folder}/{name}"));
            }
        };
        let listing = self.store().list(&folder, &mut visit);
        let listed = tokio::time::timeout(LISTING_TIME, listing).await;
        if listed.ok().transpose()?.is_none() || !names.is_empty() {
            self.delete_many(names).await?;
            return Ok(false);
        }
        for lender in self.clusters().await? {
            self.delete(&other.loans_from(lender).await?).await?;
        }
        self.store().delete(&other.layout().marker()).await?;
        Ok(true)
    }
}
