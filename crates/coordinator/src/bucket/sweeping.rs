//! Deletes the objects that nothing needs, on the group coordinator.
//!
//! It looks only into the folders of topics that the metadata has, or knows to be deleted. It lists them first,
//! and then reads the metadata, the manifests and the loans, in the order in which a chain passes through those.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_core_types::{Arrange as _, ClusterId, MonoTime, TopicId, wire};
use rivven_metadata::{BucketCommand, ClusterState, TieringMode};
use rivven_tiered_log::backup::Manifest;
use rivven_tiered_log::planner::{Pins, Verdict};
use rivven_tiered_log::{Chain, Layout, StoredObject, load};

use super::ledger::{self, Ledger};
use super::ownership::{self, Loans};
use super::shared::{Attached, PARTITIONS_PER_CALL, Result};
use super::{ProblemKind, catalog};
use crate::broker::remote_tier::remote_log;
use crate::jobs::OnEnd;

/// The periods, in intervals: of the look at tokens and loans, of a token's life, until a changed topic is
/// swept once more for uploads that arrived late, and until any topic is.
const LOOK: u32 = 12;
const RENEWAL: u32 = 120;
const GRACE: u32 = 24;
const REPEAT: u32 = 17_280;
/// A round takes no further topic once it has listed so many objects.
const MAX_OBJECTS: usize = 100_000;
const CONCURRENT_DELETIONS: usize = 16;
/// The pause after a round is so many times what its listings and manifests took.
const PAUSE_FACTOR: u32 = 10;

#[derive(Default)]
struct Sweeper {
    /// What the evidence for each topic was when it was last swept, and when it is due anyway.
    topics: BTreeMap<TopicId, (u64, MonoTime)>,
    loans_to_others: Vec<String>,
    own_loans: Option<Loans>,
    discarded: Option<u64>,
    next_look: MonoTime,
    next_renewal: MonoTime,
    pause: std::time::Duration,
}

type Listings = BTreeMap<TopicId, Vec<StoredObject>>;

pub(super) async fn run(bucket: Attached<'_>) {
    let _resign = OnEnd(|| {
        let mut notes = bucket.notes();
        notes.faults.remove(&ProblemKind::Deletion);
        notes.twins.clear();
        notes.borrowers.clear();
    });
    let mut sweeper = Sweeper::default();
    loop {
        let swept = sweeper.round(bucket).await;
        bucket.note(ProblemKind::Deletion, swept.err());
        tokio::time::sleep(
            std::mem::take(&mut sweeper.pause).clamp(bucket.intervals(1), bucket.intervals(LOOK)),
        )
        .await;
    }
}

impl Sweeper {
    /// The topics to sweep, each with a hash of all that can turn its objects into garbage.
    fn due(&mut self, state: &ClusterState, now: MonoTime) -> BTreeMap<TopicId, u64> {
        let common = wire::hash(0, &(self.discarded, &self.loans_to_others));
        let deleted = state.bucket().deleted_topics().map(|id| (id, !common));
        let mut evidence = BTreeMap::from_iter(
            state
                .topics()
                .map(|topic| (topic.id, common))
                .chain(deleted),
        );
        for (id, record) in state.bucket().partitions() {
            let own = (
                id.topic,
                wire::hash(
                    1,
                    &(
                        id,
                        record.remote.start,
                        state.partition(&id).map(|partition| partition.leader_epoch),
                    ),
                ),
            );
            for (topic, hash) in record
                .chains()
                .map(|chain| {
                    (
                        chain.partition.topic,
                        wire::hash(2, &(chain.id, chain.start)),
                    )
                })
                .chain([own])
            {
                evidence
                    .entry(topic)
                    .and_modify(|sum| *sum = sum.wrapping_add(hash));
            }
        }
        self.topics.retain(|id, _| evidence.contains_key(id));
        evidence.retain(|id, hash| {
            self.topics
                .get(id)
                .is_none_or(|(swept, due)| swept != hash || now >= *due)
        });
        evidence
    }

    async fn round(&mut self, bucket: Attached<'_>) -> Result<()> {
        let (state, now) = (bucket.node.cluster_state(), bucket.node.now());
        let ledger = Ledger::of(&state)?;
        if !ledger.is_marked {
            ownership::mark(bucket).await?;
        }
        if std::mem::replace(&mut self.discarded, ledger.discarded.last().copied())
            != self.discarded
        {
            (self.next_look, self.own_loans) = (now, None);
        }
        let due = self.due(&state, now);
        if due.is_empty() && now < self.next_look || ownership::check_marker(bucket).await.is_err()
        {
            return Ok(());
        }
        let is_alone = ownership::is_sole_owner(bucket, now >= self.next_renewal).await?;
        if now >= self.next_renewal {
            self.next_renewal = now + bucket.intervals(RENEWAL);
        }
        self.list_loans(bucket).await?;
        if !is_alone || ledger.running.is_some() {
            return Ok(());
        }
        for id in catalog::stored(bucket, bucket.cluster).await? {
            if ledger.discarded.contains(&id) {
                bucket.store().delete(&bucket.layout().backup(id)).await?;
            }
        }
        if !due.is_empty() || self.own_loans.is_none() {
            self.sweep(bucket, &ledger, due).await?;
        }
        self.next_look = now + bucket.intervals(LOOK);
        Ok(())
    }

    async fn list_loans(&mut self, bucket: Attached<'_>) -> Result<()> {
        self.loans_to_others = bucket.list(&bucket.layout().loans()).await?;
        let mut borrowers = Vec::from_iter(
            self.loans_to_others
                .iter()
                .map(|name| ownership::borrower(name).to_owned()),
        );
        borrowers.dedup();
        bucket.notes().borrowers = borrowers;
        Ok(())
    }

    async fn sweep(
        &mut self,
        bucket: Attached<'_>,
        before: &Ledger,
        due: BTreeMap<TopicId, u64>,
    ) -> Result<()> {
        let (began, mut listings, mut count) = (bucket.node.now(), Listings::new(), 0);
        // In a random order, so that large topics that change all the time starve no others.
        let mut topics = Vec::from_iter(due.keys().copied());
        topics.arrange_by_key(|_| bucket.random());
        while count < MAX_OBJECTS
            && listings.len() < PARTITIONS_PER_CALL
            && let Some(topic) = topics.pop()
        {
            let objects = bucket.layout().objects(bucket.store(), topic).await?;
            count += objects.len();
            listings.insert(topic, objects);
        }
        let mut old_loans = BTreeMap::new();
        for lender in &before.lenders {
            old_loans.insert(
                *lender,
                ownership::names_of(
                    bucket,
                    Layout::of(*lender).loans(),
                    &bucket.cluster.to_string(),
                )
                .await?,
            );
        }
        let state = bucket.current().await?;
        let ledger = Ledger::of(&state)?;
        if ledger.running.is_some() || ledger.restore.is_some() {
            return Ok(());
        }
        let (pins, loans) = if count > 0 || !old_loans.is_empty() {
            self.pins(bucket, &state, &listings).await?
        } else {
            Default::default()
        };
        self.pause = bucket.node.now().since(began) * PAUSE_FACTOR;
        let mut emptied = Vec::new();
        for (topic, objects) in listings {
            let garbage = garbage(bucket, &pins, &objects).await;
            let delete =
                |object: StoredObject| async move { bucket.store().delete(&object.name()).await };
            stream::iter(garbage)
                .map(Ok)
                .try_for_each_concurrent(CONCURRENT_DELETIONS, delete)
                .await?;
            let is_final = self
                .topics
                .get(&topic)
                .is_some_and(|(swept, _)| *swept == due[&topic]);
            self.topics.insert(
                topic,
                (
                    due[&topic],
                    began + bucket.intervals(if is_final { REPEAT } else { GRACE }),
                ),
            );
            emptied.extend(
                (is_final && objects.is_empty() && state.topic_by_id(&topic).is_none())
                    .then_some(topic),
            );
        }
        if !emptied.is_empty() {
            bucket.commit(BucketCommand::Swept(emptied)).await?;
        }
        self.replace_loans(bucket, old_loans, loans).await
    }

    /// Collects all that needs objects of the listed topics, or of other clusters.
    async fn pins(
        &mut self,
        bucket: Attached<'_>,
        state: &ClusterState,
        listings: &Listings,
    ) -> Result<(Pins, Loans)> {
        let (mut pins, mut loans) = (Pins::default(), Loans::new());
        for topic in listings
            .keys()
            .filter(|id| state.configs().tiering(**id) == TieringMode::On)
        {
            state.partitions_of_topic(*topic).for_each(|partition| {
                pins.keep_uploads(partition.id, remote_log(state, partition.id).end())
            });
        }
        let mut keep = |chain: &Chain| {
            if chain.cluster != bucket.cluster {
                loans.entry(chain.cluster).or_default().insert(*chain);
            } else if listings.contains_key(&chain.partition.topic) {
                pins.keep(*chain);
            }
        };
        state
            .bucket()
            .partitions()
            .flat_map(|(_, record)| record.chains())
            .for_each(&mut keep);
        for id in catalog::stored(bucket, bucket.cluster).await? {
            let manifest: Manifest = load(bucket.store(), &bucket.layout().backup(id)).await?;
            manifest.chains().for_each(&mut keep);
        }
        self.list_loans(bucket).await?;
        for name in &self.loans_to_others {
            let chains: Vec<Chain> = load(
                bucket.store(),
                &format!("{}/{name}", bucket.layout().loans()),
            )
            .await?;
            chains.iter().for_each(&mut keep);
        }
        Ok((pins, loans))
    }

    /// Gives back what this cluster no longer reads.
    async fn replace_loans(
        &mut self,
        bucket: Attached<'_>,
        old: BTreeMap<ClusterId, Vec<String>>,
        new: Loans,
    ) -> Result<()> {
        for (lender, names) in old {
            let is_written = names.len() == 1
                && self
                    .own_loans
                    .as_ref()
                    .is_some_and(|known| known.get(&lender) == new.get(&lender));
            match new.get(&lender) {
                Some(_) if is_written => continue,
                Some(chains) => ownership::add_loan(bucket, lender, chains).await?,
                None => {}
            }
            for name in names {
                bucket.store().delete(&name).await?;
            }
            let settle = |ledger: &mut Ledger| {
                let state = bucket.node.cluster_state();
                let is_read = state
                    .bucket()
                    .partitions()
                    .any(|(_, record)| record.chains().any(|chain| chain.cluster == lender));
                if !new.contains_key(&lender) && ledger.restore.is_none() && !is_read {
                    ledger.lenders.remove(&lender);
                }
                Ok(())
            };
            ledger::update(bucket, &settle).await?;
        }
        self.own_loans = Some(new);
        Ok(())
    }
}

async fn garbage(bucket: Attached<'_>, pins: &Pins, objects: &[StoredObject]) -> Vec<StoredObject> {
    let mut garbage = Vec::new();
    for (object, verdict) in objects.iter().zip(pins.judge(objects)) {
        let mut is_garbage = verdict == Verdict::Delete;
        if let Verdict::Contested(chains) = verdict {
            is_garbage = true;
            for chain in chains {
                is_garbage = is_garbage
                    && bucket
                        .local
                        .reader
                        .locate(&chain, object.id.start)
                        .await
                        .is_ok_and(|winner| winner != *object);
            }
        }
        garbage.extend(is_garbage.then_some(*object));
    }
    garbage
}
