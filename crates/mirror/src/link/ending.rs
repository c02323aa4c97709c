//! The promotion and the failover.

use std::collections::BTreeSet;

use rivven_core_types::{Gather as _, MonoTime, TopicId};

use super::config::covers;
use super::round::{Round, Subject};
use super::{Link, cuts, groups, kept_offsets};
use crate::notice::{Notice, Refusal};
use crate::ports::cut::CutState;
use crate::ports::fact::Fact;
use crate::ports::sink::Mirrors;
use crate::ports::values::Group;
use crate::ports::{MirrorError, Offsets};

/// The topics to promote. `None` stands for the whole link.
type Patterns<'a> = Option<&'a [String]>;

fn is_meant(patterns: Patterns<'_>, name: &str) -> bool {
    patterns.is_none_or(|all| all.iter().any(|pattern| covers(pattern, name)))
}

fn lacks_only_deletions(reasons: &[Notice]) -> bool {
    let has_all_records = |reason| matches!(reason, &Notice::Behind { offsets: 0, .. });
    !reasons.is_empty() && reasons.iter().all(has_all_records)
}

impl Link {
    /// Runs one round, and ends the link if the sink has all records and offsets. Returns the
    /// cut-over offsets, also if the link had already ended.
    ///
    /// # Errors
    /// All reasons for which a cut-over is not safe yet. Keep the copiers running, and try again.
    pub async fn promote(&mut self) -> Result<Offsets, Refusal> {
        self.promote_some(None).await
    }

    /// Like [`Self::promote`], for the topics that match these patterns. The link goes on with the others,
    /// whose state does not matter. Returns the cut-over offsets of the topics that this call has promoted.
    pub async fn promote_topics(&mut self, patterns: &[String]) -> Result<Offsets, Refusal> {
        self.promote_some(Some(patterns)).await
    }

    async fn promote_some(&mut self, patterns: Patterns<'_>) -> Result<Offsets, Refusal> {
        let began = self.ports.clock.now();
        self.ports.source.forget_configs();
        // A promotion is final, so it does not rely on what happened to be seen in the rounds.
        self.has_watched_policies = false;
        let round = self.round().await;
        if let Some(cut_over) = &self.report.cut_over {
            return Ok(cut_over.clone());
        }
        let named = round.view.names.iter();
        let named = named.filter(|(_, name)| is_meant(patterns, name.as_str()));
        let topics: BTreeSet<TopicId> = named.map(|(id, _)| *id).gather();
        let mut reasons = self.obstacles(&round, patterns, &topics, began);
        // The next cut would release them, but it may wait for other topics, or not come at all.
        if lacks_only_deletions(&reasons) {
            self.cuts.release_deletions(self.ports.clock.now());
        }
        let Some(mut groups) = round.groups.filter(|_| reasons.is_empty()) else {
            return Err(Refusal { reasons });
        };
        if topics.is_empty() && patterns.is_some() {
            return Ok(Offsets::new());
        }
        // The round may have failed to commit them, because of a group that reads other topics.
        for group in &mut groups {
            group.retain(|id| topics.contains(&id.topic));
        }
        groups.retain(|group| !group.offsets.is_empty());
        let sink = &self.ports.sink;
        let failed = || Notice::failed("commit the groups' offsets");
        let local = sink.groups().await.map_err(failed())?;
        let commits = self.groups.commits(groups, &local, false, &mut reasons);
        reasons.retain(Notice::prevents_promotion);
        if patterns.is_none() {
            let checked = self.check_unselected(local, &topics).await;
            reasons.extend(
                checked
                    .err()
                    .map(Notice::failed("promote the topics that are not selected")),
            );
        }
        reasons.extend(groups::unready(&commits, &round.ready));
        if !reasons.is_empty() {
            return Err(Refusal { reasons });
        }
        self.commit(commits).await.map_err(failed())?;
        let mut expected = round.view.ends();
        expected.retain(|id, _| topics.contains(&id.topic));
        if patterns.is_some() {
            // An operator may delete one before the next round. That round undoes this if the promotion fails.
            let facts = topics.iter().map(|id| (Fact::PromotedTopic(*id), Some(0)));
            let remembered = sink.remember(facts.collect()).await;
            remembered.map_err(Notice::failed("note the promoted topics"))?;
        }
        if patterns.is_some() {
            self.drop_cuts()
                .await
                .map_err(Notice::failed("drop the cut"))?;
        }
        let sink = &self.ports.sink;
        let promoted = match patterns {
            Some(_) => sink.promote_topics(Vec::from_iter(topics), expected).await,
            None => sink.promote(expected).await,
        };
        Ok(promoted.map_err(Notice::failed("confirm the promotion"))?)
    }

    /// The topics that the link no longer selects are promoted as they are, so they need the checks of a failover.
    async fn check_unselected(
        &self,
        mut readers: Vec<Group>,
        selected: &BTreeSet<TopicId>,
    ) -> Result<(), MirrorError> {
        let sink = &*self.ports.sink;
        let mirrors = sink.mirrors().await?.topics;
        let others: BTreeSet<TopicId> = mirrors
            .iter()
            .map(|it| it.id)
            .filter(|id| !selected.contains(id))
            .gather();
        for group in &mut readers {
            group.retain(|id| others.contains(&id.topic));
        }
        groups::check_failover(&self.config, sink, &readers)?;
        kept_offsets::check_kept_offsets(sink, &readers).await
    }

    /// Promoted topics do not go back to a cut, so one from before their promotion would tear their transactions.
    async fn drop_cuts(&mut self) -> Result<(), MirrorError> {
        self.cuts.forget();
        if let CutState::Stored(_) = self.ports.sink.cut().await? {
            self.ports.sink.save_cut(CutState::Awaited).await?;
        }
        Ok(())
    }

    /// All that keeps these topics from being complete and at rest.
    fn obstacles(
        &self,
        round: &Round,
        patterns: Patterns<'_>,
        topics: &BTreeSet<TopicId>,
        began: MonoTime,
    ) -> Vec<Notice> {
        let is_named = |notice: &Notice| {
            notice
                .topic()
                .is_none_or(|name| is_meant(patterns, name.as_str()))
        };
        let matters = |(subject, notice): &&(Subject, Notice)| {
            let is_in_scope = match subject {
                Subject::Link => match notice {
                    Notice::Unmatched { pattern } => is_meant(patterns, pattern),
                    _ => true,
                },
                Subject::Topic(name) => is_meant(patterns, name.as_str()),
                Subject::Reader(read) => patterns.is_none() || !read.is_disjoint(topics),
                Subject::Commits => patterns.is_none() || !round.has_reviewed,
                Subject::Promoted => false,
            };
            is_in_scope && notice.prevents_promotion()
        };
        let found = round.notices.iter().filter(matters);
        let mut reasons = Vec::from_iter(found.map(|(_, notice)| notice.clone()));
        reasons.extend(round.view.unfinished().filter(is_named));
        if patterns.is_some() {
            // The output that these groups would skip may be in any topic.
            let left_over = round.only_here.iter().filter_map(groups::report_only_here);
            reasons.extend(left_over.filter(Notice::prevents_promotion));
        }
        // Without the groups, a failed call is among the reasons.
        let Some(groups) = &round.groups else {
            return reasons;
        };
        let readers = groups
            .iter()
            .filter(|group| group.reads(|id| topics.contains(&id)));
        reasons.extend(readers.filter(|group| group.has_members).map(|group| {
            Notice::GroupActive {
                group: group.name.clone(),
            }
        }));
        let is_promoted = |id| topics.contains(&id);
        reasons.extend(
            self.rest
                .unrest(&round.view, is_promoted, began, self.config.quiet_period),
        );
        let known = round
            .view
            .names
            .values()
            .chain(round.promoted.iter().map(|topic| &topic.name));
        let known = Vec::from_iter(known);
        for pattern in patterns.unwrap_or_default() {
            if !known.iter().any(|name| covers(pattern, name.as_str())) {
                reasons.push(Notice::Unmatched {
                    pattern: pattern.clone(),
                });
            }
        }
        let is_empty = known.is_empty() || patterns.is_some_and(<[String]>::is_empty);
        reasons.extend((is_empty && reasons.is_empty()).then_some(Notice::NoTopics));
        reasons
    }

    /// The sink's groups, with their offsets in the topics that are still mirrors.
    async fn readers(&self, mirrors: &Mirrors) -> Result<Vec<Group>, MirrorError> {
        let topics: BTreeSet<TopicId> = mirrors.topics.iter().map(|it| it.id).gather();
        let mut readers = self.ports.sink.groups().await?;
        for group in &mut readers {
            group.retain(|id| topics.contains(&id.topic));
        }
        Ok(readers)
    }

    /// Ends the link without the source. Returns the cut-over offsets, also if it had already ended.
    ///
    /// Later records are lost. Read [`crate::Copier::progress`] and [`Self::sync`] first, to learn what
    /// is known of them. Each log ends where its copy does, so any transaction within the lag may survive
    /// in only some of its partitions, or without its offsets.
    pub async fn fail_over(&mut self) -> Result<Offsets, MirrorError> {
        let mirrors = self.ports.sink.mirrors().await?;
        match mirrors.cut_over.clone() {
            Some(cut_over) => Ok(cut_over),
            None if mirrors.topics.is_empty() => Err(MirrorError::new(Notice::NoTopics)),
            None => {
                let sink = &*self.ports.sink;
                let local = self.readers(&mirrors).await?;
                groups::check_failover(&self.config, sink, &local)?;
                kept_offsets::check_kept_offsets(sink, &local).await?;
                sink.promote(Offsets::new()).await
            }
        }
    }

    /// Like [`Self::fail_over`], but the logs and the offsets first go back to the sink's [`crate::Cut`], at which
    /// each transaction is whole. The sink keeps the later records aside. [`Self::report`] then names the groups
    /// that have lost offsets.
    ///
    /// # Errors
    /// The sink has no cut, or a call has failed. The link then goes on, and repairs the offsets.
    pub async fn fail_over_at_cut(&mut self) -> Result<Offsets, MirrorError> {
        let sink = &self.ports.sink;
        let mirrors = sink.mirrors().await?;
        if let Some(cut_over) = mirrors.cut_over {
            return Ok(cut_over);
        }
        let cut = cuts::stored(sink.cut().await?)?;
        // The offsets come first: one that is too low repeats records, but never skips any.
        let rewinds = cuts::rewinds(&cut, &self.config, &sink.groups().await?)?;
        rewinds.check_deletions(&self.config, sink.recall(&Fact::CutExclusions))?;
        let unchanged = rewinds.unchanged(self.readers(&mirrors).await?);
        groups::check_arrivals(&self.config, &**sink, &unchanged)?;
        self.commit(rewinds.commits).await?;
        // They are named first, because a deletion that fails may have been carried out.
        for group in &rewinds.deletions {
            let group = group.name.clone();
            self.report.notices.push(Notice::OffsetsAfterCut { group });
        }
        if !rewinds.deletions.is_empty() {
            sink.delete_offsets(rewinds.deletions).await?;
        }
        let ends = cut.logs.iter().map(|(id, point)| (*id, point.end));
        sink.promote_at(ends.gather()).await
    }
}
