//! Which topics' folders to search for objects that nothing needs, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::wire;

use crate::ledger::Ledger;
use crate::schedule::{Time, millis};
use crate::{Chain, LeaderEpoch, MonoTime, Offset, PartitionId, TopicId};

/// The periods, in intervals: until a changed topic is swept once more for uploads that arrived late, and until any
/// topic is.
const LATE: u32 = 24;
const REPEAT: u32 = 17_280;
/// A large topic rests for so many intervals for each further page of its listing, and at most for `MAX_REST`.
const REST_PER_PAGE: u32 = 12;
const MAX_REST: u32 = 720;
const NAMES_PER_PAGE: usize = 1_000;
/// The most deleted topics whose time the ledger has. The grace period of the others begins anew with each coordinator.
const MAX_DATED: usize = 128;

/// For each topic, a hash of all that can turn its objects into garbage.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    live: BTreeSet<TopicId>,
    deleted: BTreeSet<TopicId>,
    sums: BTreeMap<TopicId, u64>,
    /// The history that each restored topic reads in another topic's folder.
    borrowed: BTreeMap<TopicId, Vec<Chain>>,
}

impl Evidence {
    /// Adds a topic that exists.
    pub(crate) fn add_topic(&mut self, id: TopicId) {
        self.live.insert(id);
    }

    /// Adds a deleted topic that may still have objects.
    pub(crate) fn add_deleted_topic(&mut self, id: TopicId) {
        self.deleted.insert(id);
        self.add(id, 1);
    }

    /// Adds a tiered partition. A new leader may leave an upload of the old one behind.
    pub(crate) fn add_partition(
        &mut self,
        id: PartitionId,
        start: Offset,
        epoch: Option<LeaderEpoch>,
    ) {
        self.add(id.topic, wire::hash(1, &(id, start, epoch)));
    }

    /// Adds a chain that some partition reads.
    pub(crate) fn add_chain(&mut self, chain: &Chain) {
        self.add(
            chain.partition.topic,
            wire::hash(2, &(chain.id, chain.start)),
        );
    }

    /// Adds a chain of a topic's history.
    pub(crate) fn add_history(&mut self, topic: TopicId, chain: &Chain) {
        if chain.partition.topic != topic {
            self.borrowed.entry(topic).or_default().push(*chain);
        }
    }

    fn add(&mut self, topic: TopicId, hash: u64) {
        let sum = self.sums.entry(topic).or_default();
        *sum = sum.wrapping_add(hash);
    }
}

#[derive(Debug)]
struct Swept {
    evidence: u64,
    rests_until: MonoTime,
    due_at: MonoTime,
}

/// One coordinator's memory of its sweeps.
#[derive(Debug)]
pub(crate) struct Sweeper {
    interval: Duration,
    grace: Duration,
    swept: BTreeMap<TopicId, Swept>,
    /// The evidence for the topics that were last found due.
    due: BTreeMap<TopicId, u64>,
    /// The uptime at which each deleted topic was first seen, and those whose grace period has ended.
    deleted_at_ms: BTreeMap<TopicId, u64>,
    ripe: BTreeSet<TopicId>,
    /// [`Evidence::borrowed`], also of the deleted topics during their grace period.
    borrowed: BTreeMap<TopicId, Vec<Chain>>,
    /// The topics in their grace period that were deleted before the first round, and may have been restored ones.
    unknown: Option<BTreeSet<TopicId>>,
    /// The state of the backups at the last cleanup, and when the next one is due anyway.
    cleaned: Option<(u64, MonoTime)>,
}

fn backups(ledger: &Ledger) -> u64 {
    let ids = [
        ledger.discarded.last().copied(),
        ledger.newest(),
        ledger.added.draft,
    ];
    wire::hash(3, &ids)
}

impl Sweeper {
    /// The objects of a deleted topic stay for `grace`, by the cluster's uptime.
    pub(crate) const fn new(interval: Duration, grace: Duration) -> Self {
        Self {
            interval,
            grace,
            swept: BTreeMap::new(),
            due: BTreeMap::new(),
            deleted_at_ms: BTreeMap::new(),
            ripe: BTreeSet::new(),
            borrowed: BTreeMap::new(),
            unknown: None,
            cleaned: None,
        }
    }

    /// Whether to look for discarded manifests, drafts and loans.
    pub(crate) fn owes_cleanup(&self, ledger: &Ledger, now: MonoTime) -> bool {
        self.cleaned
            .is_none_or(|(seen, due_at)| seen != backups(ledger) || now >= due_at)
    }

    /// Notes that those were deleted, as far as `ledger` had given them up.
    pub(crate) fn cleaned_up(&mut self, ledger: &Ledger, began: MonoTime) {
        let is_final = self
            .cleaned
            .is_some_and(|(seen, _)| seen == backups(ledger));
        let wait = if is_final { MAX_REST } else { LATE };
        self.cleaned = Some((backups(ledger), began + self.interval * wait));
    }

    /// The topics to sweep. `loans` names the loans in the cluster's folder.
    pub(crate) fn due(
        &mut self,
        evidence: &Evidence,
        ledger: &Ledger,
        loans: &[String],
        now: MonoTime,
        time: Time,
    ) -> Vec<TopicId> {
        self.deleted_at_ms
            .retain(|id, _| evidence.deleted.contains(id));
        self.ripe.clear();
        for id in &evidence.deleted {
            let dated = ledger.added.deleted_at_ms.get(id).copied();
            let first = dated.unwrap_or(time.uptime_ms);
            let since = *self.deleted_at_ms.entry(*id).or_insert(first);
            if time.uptime_ms.saturating_sub(since) >= millis(self.grace) {
                self.ripe.insert(*id);
            }
        }
        self.swept
            .retain(|id, _| evidence.live.contains(id) || evidence.deleted.contains(id));
        self.note_borrowers(evidence, ledger);
        let waiting = Vec::from_iter(
            self.borrowed
                .keys()
                .filter(|id| evidence.deleted.contains(id)),
        );
        let common = wire::hash(
            0,
            &(ledger.discarded.last(), ledger.added.draft, loans, waiting),
        );
        self.due.clear();
        if !self.knows_borrowed() {
            return Vec::new();
        }
        for id in evidence.live.iter().chain(&self.ripe) {
            let hash = common.wrapping_add(evidence.sums.get(id).copied().unwrap_or(0));
            let is_due = |last: &Swept| {
                now >= last.due_at || last.evidence != hash && now >= last.rests_until
            };
            if self.swept.get(id).is_none_or(is_due) {
                self.due.insert(*id, hash);
            }
        }
        self.due.keys().copied().collect()
    }

    fn note_borrowers(&mut self, evidence: &Evidence, ledger: &Ledger) {
        let has_grace = |id: &TopicId| evidence.deleted.contains(id) && !self.ripe.contains(id);
        self.borrowed.retain(|id, _| has_grace(id));
        self.borrowed.extend(evidence.borrowed.clone());
        let has_restored = ledger.last_restore().is_some() || !ledger.lenders.is_empty();
        let unknown = self.unknown.get_or_insert_with(|| evidence.deleted.clone());
        unknown.retain(|id| has_restored && has_grace(id));
    }

    /// The history of restored topics. That of a deleted one stays until its grace period ends.
    pub(crate) fn borrowed(&self) -> impl Iterator<Item = &Chain> {
        self.borrowed.values().flatten()
    }

    /// Whether [`Self::borrowed`] is complete. Until then no topic is due, and no loan may end.
    pub(crate) fn knows_borrowed(&self) -> bool {
        self.unknown.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Stores since when the deleted topics wait, so that a restart does not begin their grace period anew.
    pub(crate) fn note_deletions(&self, ledger: &mut Ledger) {
        let waiting = self.deleted_at_ms.iter().filter(|_| !self.grace.is_zero());
        let mut oldest = Vec::from_iter(waiting.map(|(id, since)| (*since, *id)));
        oldest.sort_unstable();
        oldest.truncate(MAX_DATED);
        ledger.added.deleted_at_ms.clear();
        for (since, id) in oldest {
            ledger.added.deleted_at_ms.insert(id, since);
        }
    }

    /// Whether the objects of a topic that no longer exists may go. It may have been deleted during a sweep.
    pub(crate) fn is_ripe(&self, deleted: TopicId) -> bool {
        self.ripe.contains(&deleted)
    }

    /// Notes that a due topic, whose listing had so many objects, was swept. Returns whether no late upload can
    /// have come after that listing.
    pub(crate) fn swept(&mut self, id: TopicId, objects: usize, listed_at: MonoTime) -> bool {
        let evidence = self.due.remove(&id).unwrap_or(0);
        let is_final = self
            .swept
            .get(&id)
            .is_some_and(|last| last.evidence == evidence);
        let pages = u32::try_from(objects / NAMES_PER_PAGE).unwrap_or(u32::MAX);
        let rest = pages.saturating_mul(REST_PER_PAGE).min(MAX_REST);
        let wait = if is_final { REPEAT } else { LATE.max(rest) };
        let swept = Swept {
            evidence,
            rests_until: listed_at + self.interval * rest,
            due_at: listed_at + self.interval * wait,
        };
        self.swept.insert(id, swept);
        is_final
    }
}
