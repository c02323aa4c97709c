//! Deletes the objects that nothing needs, on the coordinator. It looks only into the folders of topics that
//! the metadata has, or knows to be deleted.

use std::time::Duration;

use futures_util::future::join;
use rivven_core_types::Arrange as _;
use tokio::sync::Mutex;

use super::ports::Metadata;
use super::{Bucket, OnEnd, ProblemKind, Result, damage, ownership};
use crate::folder::{Collector, Folder};
use crate::ledger::Ledger;
use crate::ownership::Ownership;
use crate::planner::Pins;
use crate::sweeping::{Evidence, Sweeper};
use crate::{MonoTime, TopicId};

/// The time between two listings of the loans, in intervals. It is also the longest pause after a round.
const LOOK: u32 = 12;
/// The pause after a round is so many times what its listings and manifests took.
const PAUSE_FACTOR: u32 = 10;

/// The tokens, and the outcome of the last look at them.
struct Watch(Mutex<(Ownership, Result<()>)>);

struct Rounds<'a> {
    bucket: Bucket<'a>,
    sweeper: Sweeper,
    collector: Collector,
    loans: Vec<String>,
    /// Whether a sweep must write one of this cluster's own loans again.
    lacks_loan: bool,
    next_look: MonoTime,
    pause: Duration,
}

pub(super) async fn run(bucket: Bucket<'_>) {
    let _resign = OnEnd(|| {
        let mut notes = bucket.notes();
        notes.faults.remove(&ProblemKind::Deletion);
        notes.twins.clear();
        notes.borrowers.clear();
    });
    let interval = bucket.intervals(1);
    let is_founder = bucket.memory.is_founder.get().is_some();
    let ownership = Ownership::new(interval, is_founder);
    let period = ownership.period();
    let watch = Watch(Mutex::new((ownership, Ok(()))));
    // A long sweep must not delay the answer to a twin.
    let looking = async {
        loop {
            let pause = if watch.look(bucket).await.is_ok() {
                period
            } else {
                interval
            };
            tokio::time::sleep(pause).await;
        }
    };
    let mut rounds = Rounds {
        bucket,
        sweeper: Sweeper::new(interval, bucket.local.options.deleted_topic_grace),
        collector: Collector::default(),
        loans: Vec::new(),
        lacks_loan: false,
        next_look: MonoTime::default(),
        pause: interval,
    };
    let sweeping = async {
        loop {
            let swept = Box::pin(rounds.round(&watch)).await;
            bucket.note(ProblemKind::Deletion, swept.err());
            let pause = std::mem::take(&mut rounds.pause);
            tokio::time::sleep(pause.clamp(interval, interval * LOOK)).await;
        }
    };
    join(looking, sweeping).await;
}

impl Watch {
    /// Returns whether the cluster may delete.
    async fn look(&self, bucket: Bucket<'_>) -> Result<bool> {
        let (ownership, outcome) = &mut *self.0.lock().await;
        let mut reached = Ok(());
        if !bucket.service().ledger()?.is_marked {
            reached = ownership::mark(bucket).await;
        }
        // The node reports these two failures as its own.
        reached = ownership::check_marker(bucket).await.and(reached);
        *outcome = match reached {
            Ok(()) => Box::pin(ownership::look(bucket, ownership)).await,
            Err(_) => Ok(()),
        };
        let looked = reached.and_then(|()| outcome.clone());
        if looked.is_err() {
            ownership.failed();
        }
        looked.map(|()| ownership.may_delete())
    }

    /// What the last look has found.
    async fn may_delete(&self) -> Result<bool> {
        let (ownership, outcome) = &*self.0.lock().await;
        outcome.clone().map(|()| ownership.may_delete())
    }
}

fn evidence(state: &dyn Metadata) -> Evidence {
    let mut evidence = Evidence::default();
    state.topics().for_each(|id| evidence.add_topic(id));
    for id in state.deleted_topics() {
        evidence.add_deleted_topic(id);
    }
    for (id, record) in state.records() {
        let epoch = state.leadership(id).map(|(_, epoch)| epoch);
        evidence.add_partition(id, record.remote.start, epoch);
        record.chains().for_each(|chain| evidence.add_chain(chain));
        for chain in &record.remote.chains {
            evidence.add_history(id.topic, chain);
        }
    }
    evidence
}

impl Rounds<'_> {
    async fn round(&mut self, watch: &Watch) -> Result<()> {
        let bucket = self.bucket;
        let now = bucket.node.now();
        let may_delete = watch.may_delete().await?;
        let state = bucket.node.metadata();
        let ledger = bucket.service().read(&*state)?;
        if now >= self.next_look && ownership::check_marker(bucket).await.is_ok() {
            self.loans = bucket.folder().loans().await?;
            self.lacks_loan = bucket.folder().listings(&[], &ledger).await?.lacks_loan();
            self.next_look = now + bucket.intervals(LOOK);
            bucket.notes().borrowers = Folder::borrowers(&self.loans);
        }
        let time = bucket.service().time(&ledger);
        let due = self
            .sweeper
            .due(&evidence(&*state), &ledger, &self.loans, now, time);
        let mut dated = ledger.clone();
        self.sweeper.note_deletions(&mut dated);
        if state.is_upgraded() && (dated != ledger || ledger.needs_time(time)) {
            bucket
                .service()
                .apply(|ledger, _| self.sweeper.note_deletions(ledger))
                .await?;
        }
        drop(state);
        let owes_cleanup = self.sweeper.owes_cleanup(&ledger, now);
        let has_work = owes_cleanup || self.lacks_loan || !due.is_empty();
        if !has_work || !may_delete || ledger.running().is_some() {
            return Ok(());
        }
        // The next round reports a failure.
        if watch.look(bucket).await != Ok(true) {
            return Ok(());
        }
        if owes_cleanup {
            let drafts = bucket.folder().drafts().await?;
            let ledger = bucket.service().current_ledger().await?;
            if ledger.running().is_some() {
                return Ok(());
            }
            bucket.folder().delete_discarded(&ledger, &drafts).await?;
        }
        if self.sweep(&ledger, due).await? && owes_cleanup {
            self.sweeper.cleaned_up(&ledger, now);
        }
        Ok(())
    }

    /// Returns `false` if a backup or a restore has come in between.
    async fn sweep(&mut self, before: &Ledger, mut due: Vec<TopicId>) -> Result<bool> {
        let bucket = self.bucket;
        let folder = bucket.folder();
        let began = bucket.node.now();
        // In a random order, so that large topics that change all the time starve no others.
        due.arrange_by_key(|_| bucket.random());
        let mut listings = folder.listings(&due, before).await?;
        let state = bucket.node.current().await?;
        let ledger = bucket.service().read(&*state)?;
        if ledger.running().is_some() || ledger.restore().is_some() {
            return Ok(false);
        }
        let exists = |id: &TopicId| state.topic(*id).is_some();
        listings
            .topics
            .retain(|id, _| exists(id) || self.sweeper.is_ripe(*id));
        let mut pins = Pins::default();
        for topic in listings.topics.keys() {
            if state.policy(*topic).is_some_and(|it| it.is_uploading) {
                for id in state.partitions(*topic) {
                    pins.keep_uploads(id, state.remote(id).end());
                }
            }
        }
        let chains = state
            .chains()
            .chain(self.sweeper.borrowed())
            .copied()
            .collect();
        self.collector
            .pin(folder, &listings, chains, &ledger, &mut pins)
            .await?;
        for id in self.collector.damaged_backups() {
            damage::note_manifest(bucket, *id).await?;
        }
        self.pause = bucket.node.now().since(began) * PAUSE_FACTOR;
        let mut emptied = Vec::new();
        for (topic, objects) in &listings.topics {
            folder.delete_garbage(&pins, objects).await?;
            let is_final = self.sweeper.swept(*topic, objects.len(), began);
            if is_final && objects.is_empty() && !exists(topic) {
                emptied.push(*topic);
            }
        }
        if !emptied.is_empty() {
            bucket.node.forget_topics(emptied).await?;
        }
        let settled = self
            .collector
            .replace_loans(
                folder,
                &listings,
                self.sweeper.knows_borrowed(),
                bucket.entropy(),
            )
            .await?;
        self.lacks_loan = false;
        for lender in settled {
            bucket
                .service()
                .apply(|ledger, _| {
                    // A restore may have borrowed from it again.
                    let state = bucket.node.metadata();
                    let mut chains = state.chains();
                    let is_read = chains.any(|chain| chain.cluster == lender && !chain.is_hollow());
                    if ledger.restore().is_none() && !is_read {
                        ledger.lenders.remove(&lender);
                    }
                })
                .await?;
        }
        Ok(true)
    }
}
