//! Deletes the objects that nothing needs.
//!
//! A chain passes from the metadata to a manifest, and from there to a loan. So list the objects first, and then
//! read those three in that order.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{Folder, Loans};
use crate::backup::Manifest;
use crate::ledger::Ledger;
use crate::obstacle::passing;
use crate::planner::{Cuts, Pins, Verdict};
use crate::{BlobError, Chain, ClusterId, Entropy, Obstacle, StoredObject, TopicId};

/// A listing takes no further topic once it has so many objects, or topics.
const MAX_OBJECTS: usize = 100_000;
const MAX_TOPICS: usize = 5_000;
const CONCURRENT_DELETIONS: usize = 16;

/// The objects of some topics, and the cluster's own loans.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// The objects of each topic, sorted.
    pub(crate) topics: BTreeMap<TopicId, Vec<StoredObject>>,
    loans: BTreeMap<ClusterId, Vec<String>>,
}

impl Listings {
    /// Whether one of the lenders lacks a copy of this cluster's loan.
    pub(crate) fn lacks_loan(&self) -> bool {
        self.loans.values().any(|names| !has_both_copies(names))
    }
}

/// Whether one loan is twice among these full names.
fn has_both_copies(names: &[String]) -> bool {
    let mut seen = BTreeSet::new();
    names
        .iter()
        .any(|name| !seen.insert(name.rsplit('/').next()))
}

/// What the manifests need.
#[derive(Debug, Default)]
struct Saved {
    ids: Vec<u64>,
    chains: BTreeSet<Chain>,
    damaged: Vec<u64>,
    /// The cuts before and after each run of damaged manifests.
    unknown: Vec<[Cuts; 2]>,
}

/// What one coordinator remembers between its deletions.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    saved: Saved,
    /// What this cluster reads elsewhere, and what its loans say.
    needed: Loans,
    lent: Option<Loans>,
}

fn cuts(manifest: Option<&Manifest>) -> Cuts {
    let mut cuts = Cuts::new();
    cuts.extend(
        manifest
            .into_iter()
            .flat_map(Manifest::logs)
            .map(|(id, log)| (id, log.cut)),
    );
    cuts
}

impl Folder<'_> {
    /// Deletes the manifests that the ledger has discarded, and the drafts that it no longer names. No backup may run.
    pub(crate) async fn delete_discarded(
        self,
        ledger: &Ledger,
        drafts: &[String],
    ) -> Result<(), BlobError> {
        let mut ids = self.manifests().await?;
        ids.retain(|id| ledger.discarded.contains(id));
        let mut names = Vec::from_iter(ids.into_iter().map(|id| self.layout().backup(id)));
        let kept = ledger.added.draft.map(|draft| self.draft_name(draft));
        names.extend(
            drafts
                .iter()
                .filter(|name| Some(*name) != kept.as_ref())
                .cloned(),
        );
        self.delete(&names).await
    }

    /// The full names of the drafts. List them before the ledger for [`Self::delete_discarded`] is read.
    pub(crate) async fn drafts(self) -> Result<Vec<String>, BlobError> {
        let folder = self.layout().drafts();
        let names = self.list(&folder).await?;
        Ok(names
            .iter()
            .map(|name| format!("{folder}/{name}"))
            .collect())
    }

    /// Lists as many of the topics as fit into one sweep, and the loans from the ledger's lenders.
    pub(crate) async fn listings(
        self,
        topics: &[TopicId],
        ledger: &Ledger,
    ) -> Result<Listings, BlobError> {
        let mut listings = Listings::default();
        let mut count = 0;
        for topic in topics.iter().take(MAX_TOPICS) {
            let objects = self.layout().objects(self.store(), *topic).await?;
            count += objects.len();
            listings.topics.insert(*topic, objects);
            if count >= MAX_OBJECTS {
                break;
            }
        }
        for lender in &ledger.lenders {
            listings
                .loans
                .insert(*lender, self.loans_from(*lender).await?);
        }
        Ok(listings)
    }

    async fn saved(self, ids: Vec<u64>) -> Result<Saved, BlobError> {
        let mut saved = Saved::default();
        let mut earlier = None;
        let mut has_gap = false;
        for &id in &ids {
            let Ok(manifest) = self.served_manifest(self.cluster, id).await? else {
                saved.damaged.push(id);
                has_gap = true;
                continue;
            };
            if std::mem::take(&mut has_gap) {
                saved
                    .unknown
                    .push([cuts(earlier.as_ref()), cuts(Some(&manifest))]);
            }
            saved.chains.extend(manifest.chains());
            earlier = Some(manifest);
        }
        if has_gap {
            saved.unknown.push([cuts(earlier.as_ref()), Cuts::new()]);
        }
        saved.ids = ids;
        Ok(saved)
    }

    async fn is_garbage(self, object: &StoredObject, verdict: Verdict) -> bool {
        let Verdict::Contested(chains) = verdict else {
            return verdict == Verdict::Delete;
        };
        for chain in chains {
            let winner = self.reader.locate(&chain, object.id.start).await;
            if !winner.is_ok_and(|winner| winner != *object) {
                return false;
            }
        }
        true
    }

    /// Deletes those of a topic's sorted objects that the pins give up.
    pub(crate) async fn delete_garbage(
        self,
        pins: &Pins,
        objects: &[StoredObject],
    ) -> Result<(), BlobError> {
        let mut garbage = Vec::new();
        for (object, verdict) in objects.iter().zip(pins.judge(objects)) {
            if self.is_garbage(object, verdict).await {
                garbage.push(object.name());
            }
        }
        self.delete_many(garbage).await
    }

    pub(super) async fn delete_many(self, names: Vec<String>) -> Result<(), BlobError> {
        let delete = |name: String| async move { self.store().delete(&name).await };
        stream::iter(names)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_DELETIONS, delete)
            .await
    }
}

impl Collector {
    /// Adds all that needs listed objects to `pins`. The `chains` of the partitions, and the ledger, must have been
    /// read after the listings, with no backup or restore running.
    pub(crate) async fn pin(
        &mut self,
        folder: Folder<'_>,
        listings: &Listings,
        mut chains: Vec<Chain>,
        ledger: &Ledger,
        pins: &mut Pins,
    ) -> Result<(), Obstacle> {
        self.needed.clear();
        if listings.topics.values().all(Vec::is_empty) && listings.loans.is_empty() {
            return Ok(());
        }
        if let Some(draft) = ledger.added.draft {
            let draft = folder.load_draft(draft).await?;
            chains.extend(draft.iter().flat_map(|draft| draft.chains()));
        }
        let ids = ledger.with_missing(&folder.manifests().await?);
        // A manifest never changes, but a damaged one may be put back.
        if ids != self.saved.ids || !self.saved.damaged.is_empty() {
            self.saved = folder.saved(ids).await?;
        }
        for [earlier, later] in &self.saved.unknown {
            pins.keep_between(earlier.clone(), later.clone());
        }
        for chain in chains.iter().chain(&self.saved.chains) {
            if chain.cluster != folder.cluster && !chain.is_hollow() {
                self.needed.entry(chain.cluster).or_default().insert(*chain);
            } else if listings.topics.contains_key(&chain.partition.topic) {
                pins.keep(*chain);
            }
        }
        for name in folder.loans().await? {
            let lent = folder.loan(&name).await.map_err(|error| {
                let borrower = super::borrower(&name);
                passing(format!("nothing is deleted until the loan of the cluster {borrower} can be read: {error}"))
            })?;
            lent.into_iter().for_each(|chain| pins.keep(chain));
        }
        Ok(())
    }

    /// The backups whose manifests [`Self::pin`] has last found damaged.
    pub(crate) fn damaged_backups(&self) -> &[u64] {
        &self.saved.damaged
    }

    /// Gives back what the cluster no longer reads, after [`Self::pin`]. Returns the lenders that it no longer needs.
    pub(crate) async fn replace_loans(
        &mut self,
        folder: Folder<'_>,
        listings: &Listings,
        had_all_chains: bool,
        entropy: &dyn Entropy,
    ) -> Result<Vec<ClusterId>, BlobError> {
        let mut settled = Vec::new();
        if !had_all_chains || !self.saved.damaged.is_empty() {
            // The cluster may need more than it knows, so no loan ends.
            for (lender, chains) in &self.needed {
                if listings
                    .loans
                    .get(lender)
                    .is_some_and(|it| !has_both_copies(it))
                {
                    folder.borrow(*lender, chains, entropy).await?;
                }
            }
            return Ok(settled);
        }
        for (lender, names) in &listings.loans {
            let needed = self.needed.get(lender);
            let is_known = self
                .lent
                .as_ref()
                .is_some_and(|lent| lent.get(lender) == needed);
            match needed {
                Some(_) if is_known && names.len() == 2 && has_both_copies(names) => continue,
                Some(chains) => folder.borrow(*lender, chains, entropy).await?,
                None => settled.push(*lender),
            }
            folder.delete(names).await?;
        }
        self.lent = Some(self.needed.clone());
        Ok(settled)
    }
}
