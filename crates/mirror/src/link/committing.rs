//! The part of a round that copies the groups' offsets.

use std::time::Duration;

use rivven_core_types::UnixMillis;

use super::deletions::Deletions;
use super::offsets::Snapshot;
use super::round::{Round, Subject, remember};
use super::{Link, arrivals, groups};
use crate::notice::Notice;
use crate::ports::MirrorError;
use crate::ports::fact::Facts;
use crate::ports::values::{Group, Topic};

/// Unchanged offsets are committed again after this time, so that they do not expire.
const RENEWAL: Duration = Duration::from_secs(10 * 60);

impl Link {
    pub(super) async fn expect_offsets(
        &self,
        source: &[Group],
        local: &[Group],
        topics: &[Topic],
    ) -> Result<(), MirrorError> {
        let topics = topics.iter().map(|topic| topic.id).collect();
        self.store_facts(arrivals::expected(
            &self.config,
            &*self.ports.sink,
            source,
            local,
            &topics,
        ))
        .await
    }

    pub(super) async fn sync_offsets(
        &mut self,
        at: UnixMillis,
        mut groups: Vec<Group>,
        round: &mut Round,
    ) -> Result<(), MirrorError> {
        let now = self.ports.clock.now();
        let mut notices = Vec::new();
        groups.retain(|group| self.config.selects_group(&group.name));
        round.view.confine(&mut groups, &mut notices);
        groups.retain_mut(|group| {
            let mut found = Vec::new();
            let is_taken = groups::check(group, &*self.ports.sink, &mut found);
            // A group that cannot be read may use any topic.
            let subject = match group.error {
                Some(_) => Subject::Link,
                None => Subject::Reader(group.topics().collect()),
            };
            round.note(&subject, found);
            is_taken
        });
        round.has_changed = self.rest.observe(&round.view, &groups, now);
        if round.has_changed {
            self.cuts.note_change();
        }
        self.snapshots
            .observe(&round.view, &self.failing, now, self.config.stuck_after);
        notices.extend(self.stuck_notices(&round.view));
        round.note(&Subject::Link, notices);
        round.groups = Some(groups.clone());
        self.report.groups = groups.len();

        // This list is fresh, so that little time is left for a client to commit in between.
        let local = self.ports.sink.groups().await?;
        round.only_here = groups::only_here(&self.config, &groups, &local, &round.view);
        let mut notices =
            Vec::from_iter(round.only_here.iter().filter_map(groups::report_only_here));
        notices.extend(groups::not_replaced(&self.config, &local, true));
        let mut deletions = Deletions::new(&*self.ports.sink);
        deletions.note_moves(&groups, &local);
        deletions.sift_offsets(&mut groups, &local);
        remember(&self.ports, deletions, round).await?;
        round.groups = Some(groups.clone());
        let ends = round.view.ends();
        let mut ready = self
            .snapshots
            .add(Snapshot { at, groups, ends }, &round.view);
        // An older snapshot may have waited for its records while the offsets were deleted.
        Deletions::new(&*self.ports.sink).sift_offsets(&mut ready.groups, &local);
        round.ready.clone_from(&ready.groups);
        self.review_arrivals(&local, round).await?;
        round.has_reviewed = true;
        self.report.offsets_wait_for = ready.waits_for;
        let renews = ready.as_of.is_some() && self.renew_at <= now;
        let has_read_all = ready.groups.iter().all(|group| group.error.is_none());
        let commits = self
            .groups
            .commits(ready.groups, &local, renews, &mut notices);

        // A group that has started early keeps its offsets too, and is reported already.
        notices.retain(
            |it| !matches!(it, Notice::OffsetsKept { group } if round.has_started_early(group)),
        );
        round.note(&Subject::Commits, notices);
        let stored = self.commit(commits).await;
        self.report_returning(round);
        let source = round.groups.as_deref().unwrap_or_default();
        let waiting =
            arrivals::first_offsets_waiting(&*self.ports.sink, source, &local, &round.view);
        round.note(&Subject::Commits, waiting);
        stored?;
        if renews {
            self.renew_at = now + RENEWAL;
        }
        if ready.as_of.is_some() && has_read_all {
            self.report.offsets_as_of = ready.as_of;
        }
        Ok(())
    }

    async fn review_arrivals(
        &mut self,
        local: &[Group],
        round: &mut Round,
    ) -> Result<(), MirrorError> {
        let sink = &*self.ports.sink;
        let sides = arrivals::Sides {
            source: round.groups.as_deref().unwrap_or_default(),
            ready: &round.ready,
            local,
        };
        let review = self
            .arrivals
            .review(&self.config, sink, &sides, &round.view);
        round.notices.extend(review.notices);
        let stranded = groups::stranded(&self.config, sink, local, &round.unselected);
        round.note(&Subject::Link, stranded);
        self.store_facts(review.facts).await
    }

    fn report_returning(&self, round: &mut Round) {
        let mut notices = Vec::new();
        for group in round.groups.iter().flatten() {
            if arrivals::is_returning(&*self.ports.sink, group) {
                notices.push(Notice::OffsetsAwaited {
                    group: group.name.clone(),
                });
            }
        }
        round.note(&Subject::Link, notices);
    }

    /// Gives the sink offsets of the source.
    pub(super) async fn commit(&self, commits: Vec<Group>) -> Result<(), MirrorError> {
        let arrived = arrivals::arrived(&*self.ports.sink, &commits);
        if !commits.is_empty() {
            self.ports.sink.commit(commits).await?;
        }
        self.store_facts(arrived).await
    }

    async fn store_facts(&self, facts: Facts) -> Result<(), MirrorError> {
        if facts.is_empty() {
            return Ok(());
        }
        self.ports.sink.remember(facts).await
    }
}
