//! One round of a link: it reads both sides, and makes the changes that the other modules decide on.

use std::collections::BTreeSet;

use rivven_core_types::{PartitionId, TopicId, TopicName};

use super::cuts::{self, Next};
use super::deletions::Deletions;

use super::rules::{self, Change, Names};
use super::view::View;
use super::watching::{left_behind, recall_defects};
use super::{Link, group_configs, groups, thinning, topics};
use crate::completeness::Completeness;
use crate::notice::Notice;
use crate::ports::cut::CutState;
use crate::ports::fact::Fact;
use crate::ports::sink::Mirrors;
use crate::ports::source::Catalog;
use crate::ports::values::{Group, Topic};
use crate::ports::{Answers, MirrorError, Offsets, Ports, answer};
use crate::survey::survey;

/// What a notice concerns. A promotion of some topics ignores the notices of the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Subject {
    Link,
    Topic(TopicName),
    /// A group that reads these topics.
    Reader(BTreeSet<TopicId>),
    /// The commits of a round. A promotion makes its own.
    Commits,
    /// Topics that take writes already.
    Promoted,
}

/// What a round has found.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) view: View,
    /// The source's groups that read the link's topics. `None` if the round has failed before it had them.
    pub(super) groups: Option<Vec<Group>>,
    /// The offsets whose earlier records are copied.
    pub(super) ready: Vec<Group>,
    /// The offsets that only the sink has.
    pub(super) only_here: Vec<Group>,
    pub(super) promoted: Vec<Topic>,
    pub(super) notices: Vec<(Subject, Notice)>,
    /// The mirror topics that the link no longer selects.
    pub(super) unselected: Vec<Topic>,
    /// Whether it has looked for the groups that could skip input.
    pub(super) has_reviewed: bool,
    pub(super) has_changed: bool,
}

impl Round {
    /// Adds notices that concern `subject`, unless they name a topic.
    pub(super) fn note(&mut self, subject: &Subject, notices: impl IntoIterator<Item = Notice>) {
        for notice in notices {
            let named = notice
                .topic()
                .cloned()
                .filter(|_| *subject != Subject::Promoted);
            self.notices.push((
                named.map_or_else(|| subject.clone(), Subject::Topic),
                notice,
            ));
        }
    }

    /// The notices that only the source can end.
    fn findings(&self) -> Vec<Notice> {
        let lasts = |(subject, notice): &&(Subject, Notice)| {
            matches!(
                subject,
                Subject::Link | Subject::Commits | Subject::Reader(_)
            ) || matches!(
                notice,
                Notice::NameTaken { .. }
                    | Notice::TopicGone { .. }
                    | Notice::Thinned { .. }
                    | Notice::LeftBehind { .. }
            )
        };
        let notices = self.notices.iter().filter(lasts);
        notices.map(|(_, notice)| notice.clone()).collect()
    }

    pub(super) fn has_started_early(&self, name: &str) -> bool {
        self.notices
            .iter()
            .any(|(_, it)| matches!(it, Notice::StartedEarly { group, .. } if group == name))
    }

    fn note_for_topics(&mut self, notices: impl IntoIterator<Item = (TopicName, Notice)>) {
        let notices = notices.into_iter();
        self.notices
            .extend(notices.map(|(topic, notice)| (Subject::Topic(topic), notice)));
    }
}

pub(super) fn undescribed(catalog: &Catalog) -> impl Iterator<Item = (TopicName, Notice)> {
    catalog.topics.iter().filter_map(|Topic { name, .. }| {
        let error = catalog.undescribed.get(name)?.clone();
        Some((
            name.clone(),
            Notice::failed(format!("read the configs of {name}"))(error),
        ))
    })
}

pub(super) fn names<'a>(
    copied: &'a [Topic],
    mirrors: &'a Mirrors,
    local: &'a [Group],
) -> Names<'a> {
    let mut names = Names::default();
    names
        .mirror_topics
        .extend(copied.iter().map(|topic| topic.name.as_str()));
    let moved = mirrors.moved_topics.iter().map(TopicName::as_str);
    names
        .moved_topics
        .extend(moved.filter(|name| !names.mirror_topics.contains(name)));
    for group in local {
        if group.has_moved || group.has_moved_elsewhere {
            names.moved_groups.push(&group.name);
        } else if !group.offsets.is_empty() {
            names.mirror_groups.push(&group.name);
        }
    }
    names
}

impl Link {
    pub(super) async fn round(&mut self) -> Round {
        let mut round = Round::default();
        self.report.completeness = Completeness::Incomplete;
        let failure = self.try_round(&mut round).await.err();
        if failure.is_none() {
            self.last_findings = round.findings();
            self.report.has_reached_source = true;
        } else if self.report.cut_over.is_none() {
            // An operator who must decide on a failover needs them most when the source is gone.
            let found = round.findings();
            let earlier = self.last_findings.iter().filter(|it| !found.contains(it));
            round.note(&Subject::Link, earlier.cloned());
        }
        round.note(&Subject::Link, failure);
        let of_mirrors = round
            .notices
            .iter()
            .filter(|(subject, _)| *subject != Subject::Promoted);
        let lags = Vec::from_iter(round.view.unfinished());
        let found = of_mirrors.map(|(_, notice)| notice).chain(&lags);
        self.report.completeness = Completeness::of(found, self.report.offsets_as_of.is_some());
        self.report.is_idle = self.report.completeness == Completeness::Complete
            && !round.has_changed
            && self.cuts.is_idle();
        self.report.notices =
            Vec::from_iter(round.notices.iter().map(|(_, notice)| notice.clone()));
        round
    }

    async fn try_round(&mut self, round: &mut Round) -> Result<(), Notice> {
        let has_watched = std::mem::take(&mut self.has_watched_policies);
        let mirrors = self.ports.sink.mirrors().await;
        let mut mirrors = mirrors.map_err(Notice::failed("list the mirror topics"))?;
        let is_unselected = |topic: &mut Topic| !self.config.selects(topic.name.as_str());
        round
            .unselected
            .extend(mirrors.topics.extract_if(.., is_unselected));
        self.report.cut_over.clone_from(&mirrors.cut_over);
        round.promoted.clone_from(&mirrors.promoted);
        if let Some(cut_over) = &mirrors.cut_over {
            self.report.topics.clear();
            self.report.offsets_wait_for = None;
            let mut deletions = Deletions::new(&*self.ports.sink);
            deletions.note_promotions(&mirrors.topics);
            let remembered = remember(&self.ports, deletions, round).await;
            remembered.map_err(Notice::failed("note the promoted topics"))?;
            let mut topics = self.catalog(&mirrors, round).await?.topics;
            let is_deleted = |id| {
                self.ports.sink.recall(&Fact::PromotedTopic(id)).is_some()
                    && mirrors.topics.iter().all(|topic| topic.id != id)
            };
            topics.retain(|topic| !is_deleted(topic.id));
            // Another link may copy those.
            topics.retain(|topic| !mirrors.other_topics.contains(&topic.name));
            topics.retain(|topic| {
                !topic
                    .partition_ids()
                    .any(|id| mirrors.unsettled.contains(&id))
            });
            round.note(
                &Subject::Promoted,
                left_behind(&self.ports, &topics, cut_over).await,
            );
            return Ok(());
        }
        // The cut and the groups come first, so that the catalog has every topic in which they have left output.
        self.ask_for_cut().await;
        let at = self.ports.clock.wall();
        let groups = self.ports.source.groups().await;
        let mut catalog = self.catalog(&mirrors, round).await?;
        let mut deletions = Deletions::new(&*self.ports.sink);
        deletions.sift_topics(&mut catalog, &mirrors);
        let remembered = remember(&self.ports, deletions, round).await;
        remembered.map_err(Notice::failed("note the promoted topics"))?;
        let local = self.ports.sink.groups().await;
        let mut notices = Vec::new();
        let mut plan = topics::plan(&catalog, &mirrors, &*self.ports.sink, &mut notices);
        if self.config.copies_rules {
            let synced = match &local {
                Ok(local) => {
                    self.sync_rules(&names(&plan.copied, &mirrors, local), round)
                        .await
                }
                Err(error) => Err(error.clone()),
            };
            round.note(
                &Subject::Link,
                synced.err().map(Notice::failed("copy the ACLs and quotas")),
            );
        }
        round.note(&Subject::Link, notices);
        round.note_for_topics(undescribed(&catalog));
        let thinned =
            thinning::check(&self.ports, &plan.copied, &mirrors.topics, has_watched).await;
        let mut waiting = thinned.map_err(Notice::failed("note the compacted topics"))?;
        self.has_watched_policies = true;
        let held = super::resync::hold_configs(&self.ports, &mut plan.puts, &mirrors.topics).await;
        waiting.extend(held);

        if let (Ok(source), Ok(local)) = (&groups, &local) {
            let noted = self.expect_offsets(source, local, &plan.copied).await;
            noted.map_err(Notice::failed("note the offsets that are on their way"))?;
        }
        self.put_topics(&catalog.cluster_id, plan, round).await;
        self.survey_and_resync(round).await;
        // A partition may have settled since, but a promotion must still wait for its configs and its checks.
        for (topic, notice) in waiting {
            if round.notices.iter().all(|(_, known)| *known != notice) {
                round.notices.push((Subject::Topic(topic), notice));
            }
        }

        let has_copy = |id: &_| {
            round.view.names.contains_key(id) || mirrors.promoted.iter().any(|it| it.id == *id)
        };
        let uncopied = catalog
            .topics
            .iter()
            .map(|topic| topic.id)
            .filter(|id| !has_copy(id));
        round.view.uncopied = uncopied.collect();

        let mut promoted = catalog.topics;
        promoted.retain(|topic| {
            let has_end = |id| mirrors.promoted_ends.contains_key(&id);
            let mut moved = mirrors.promoted.iter();
            // All records of a topic that the source has created again are left behind.
            moved.any(|moved| moved.name == topic.name && moved.partition_ids().all(has_end))
        });
        round.note(
            &Subject::Promoted,
            left_behind(&self.ports, &promoted, &mirrors.promoted_ends).await,
        );

        let groups = groups.map_err(Notice::failed("list the source's groups"))?;
        let configured = match local {
            Ok(local) => self.sync_group_configs(&groups, &local, round).await,
            Err(error) => Err(error),
        };
        round.note(
            &Subject::Link,
            configured
                .err()
                .map(Notice::failed("copy the groups' configs")),
        );
        let synced = self.sync_offsets(at, groups, round).await;
        round.note(
            &Subject::Commits,
            synced
                .err()
                .map(Notice::failed("commit the groups' offsets")),
        );
        let failure = self
            .store_cut(round)
            .await
            .err()
            .or_else(|| self.cuts.error.clone());
        round.note(
            &Subject::Link,
            failure.map(|error| Notice::CutFailed { error }),
        );
        Ok(())
    }

    /// The selected topics of the source.
    async fn catalog(&mut self, mirrors: &Mirrors, round: &mut Round) -> Result<Catalog, Notice> {
        let catalog = self.ports.source.catalog().await;
        if catalog.is_err() {
            round.note(&Subject::Link, self.known_faults(mirrors).await);
        }
        let mut catalog = catalog.map_err(Notice::failed("list the source's topics"))?;
        if let Some(expected) = mirrors
            .cluster_id
            .clone()
            .filter(|id| *id != catalog.cluster_id)
        {
            self.report.topics.clear();
            return Err(Notice::OtherCluster {
                expected,
                found: catalog.cluster_id,
            });
        }
        // A topic that has moved may be deleted at the source.
        let known = [&catalog.topics[..], &mirrors.promoted].concat();
        round.note(&Subject::Link, self.config.unmatched(&known));
        topics::select(&self.config, &mut catalog, mirrors);
        Ok(catalog)
    }

    /// What matters to a failover, and is known without the source.
    pub(super) async fn known_faults(&self, mirrors: &Mirrors) -> Vec<Notice> {
        let mut topics = mirrors.topics.clone();
        topics.retain(|topic| self.config.selects(topic.name.as_str()));
        let mut notices = self.stuck_notices(&View::new(&topics, Answers::new()));
        let local = self.ports.sink.groups().await.unwrap_or_default();
        notices.extend(groups::not_replaced(&self.config, &local, false));
        for Topic { id, name, .. } in &self.report.topics {
            let was_promoted = self.ports.sink.recall(&Fact::PromotedTopic(*id)).is_some();
            let mut copies = topics.iter().chain(&mirrors.promoted);
            if !was_promoted && copies.all(|copy| copy.id != *id) {
                notices.push(Notice::NoCopy {
                    topic: name.clone(),
                });
            }
        }
        notices.extend(recall_defects(&self.ports, &topics).await);
        notices
    }

    pub(super) fn stuck_notices(&self, view: &View) -> Vec<Notice> {
        let stuck = self.snapshots.ignored().filter_map(|id| view.name(id));
        stuck
            .map(|(topic, partition)| Notice::Stuck { topic, partition })
            .collect()
    }

    async fn put_topics(&mut self, cluster_id: &str, plan: topics::Plan, round: &mut Round) {
        for topic in plan.puts {
            let name = topic.name.clone();
            let put = self
                .ports
                .sink
                .put_topic(cluster_id.to_owned(), topic)
                .await;
            let failure = put
                .err()
                .map(Notice::failed(format!("create or change {name}")));
            round.note(&Subject::Topic(name), failure);
        }
        self.report.topics = plan.copied;
    }

    async fn survey_and_resync(&mut self, round: &mut Round) {
        let topics = &self.report.topics;
        let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
        let mut view = View::new(
            topics,
            survey(&self.ports, partitions, &Offsets::new()).await,
        );
        let failed = view
            .partitions
            .iter()
            .filter(|(_, standing)| standing.is_err());
        view.offline.extend(failed.map(|(id, _)| *id));
        if !view.offline.is_empty() {
            let mut bounds = self
                .ports
                .source
                .bounds(Vec::from_iter(view.offline.clone()))
                .await;
            view.offline.retain(|id| answer(&mut bounds, *id).is_err());
        }
        round.note_for_topics(view.defects());
        round.note_for_topics(super::kept_offsets::follow_losses(&self.ports, &view).await);
        for (topic, partition) in view.to_resync() {
            let failed = Notice::failed(format!("set aside the records of {topic}-{partition}"));
            let resynced = self.resync(topic.as_str(), partition).await;
            round.note(&Subject::Topic(topic), resynced.err().map(failed));
        }
        round.view = view;
    }

    async fn sync_rules(&self, names: &Names<'_>, round: &mut Round) -> Result<(), MirrorError> {
        let Ports { source, sink, .. } = &self.ports;
        let mut wanted = source.rules().await?;
        let local = sink.rules().await?;
        let mut deletions = Deletions::new(&**sink);
        deletions.sift_rules(&mut wanted, &local);
        remember(&self.ports, deletions, round).await?;
        let mut notices = Vec::new();
        let changes = rules::plan(wanted, local, self.config.is_reverse, names, &mut notices);
        round.note(&Subject::Link, notices);
        for change in changes {
            match change {
                Change::Put(rule) => sink.put_rule(rule).await?,
                Change::Remove(rule) => sink.remove_rule(rule).await?,
            }
        }
        Ok(())
    }

    async fn sync_group_configs(
        &self,
        source: &[Group],
        local: &[Group],
        round: &mut Round,
    ) -> Result<(), MirrorError> {
        let sink = &*self.ports.sink;
        let local_configs = &sink.group_configs().await?;
        let sides = group_configs::Sides {
            source,
            local,
            local_configs,
        };
        let plan = group_configs::plan(&self.config, sink, &sides, |id| {
            round.view.names.contains_key(&id)
        });
        round.note(&Subject::Link, plan.notices);
        if !plan.facts.is_empty() {
            sink.remember(plan.facts).await?;
        }
        for change in plan.changes {
            let name = change.group.name.clone();
            if let Err(error) = configure(&self.ports, change).await {
                let topics = BTreeSet::from_iter(
                    source
                        .iter()
                        .filter(|it| it.name == name)
                        .flat_map(Group::topics),
                );
                // A group that has read nothing may be meant for any topic.
                let subject = if topics.is_empty() {
                    Subject::Link
                } else {
                    Subject::Reader(topics)
                };
                let error = MirrorError::new(format!(
                    "{error}; if this lasts, change its configs here, or exclude the group"
                ));
                let notice = Notice::failed(format!("copy the configs of the group {name}"))(error);
                round.note(&subject, [notice]);
            }
        }
        Ok(())
    }

    async fn ask_for_cut(&mut self) {
        let now = self.ports.clock.now();
        if self.cuts.is_due(now) {
            let at = self.ports.clock.wall();
            let mut answer = self.ports.source.cut().await;
            if let Ok(Some(cut)) = &mut answer {
                cut.at = at;
            }
            self.cuts.take(answer, now);
        }
    }

    async fn store_cut(&mut self, round: &Round) -> Result<(), MirrorError> {
        let view = &round.view;
        let sink = &self.ports.sink;
        let is_stuck = self.snapshots.has_lasting_fault();
        match self.cuts.next(view, is_stuck, self.ports.clock.now()) {
            Next::Cut(mut cut) => {
                cuts::keep_hidden(&mut cut, &round.only_here);
                Deletions::new(&**sink).sift_offsets(&mut cut.groups, &sink.groups().await?);
                let mut cut = cuts::confine(cut, &self.config, view);
                cut.groups.retain(|group| sink.check_group(group).is_ok());
                let exclusions = Some(cuts::exclusions(&self.config));
                let is_changed = sink.recall(&Fact::CutExclusions) != exclusions;
                if sink.save_cut(CutState::Stored(cut)).await? {
                    if is_changed {
                        sink.remember(vec![(Fact::CutExclusions, exclusions)])
                            .await?;
                    }
                    self.cuts.stored();
                } else if sink.cut().await? == CutState::Unavailable {
                    // Otherwise the sink's compaction could stay ahead of every cut.
                    sink.save_cut(CutState::Awaited).await?;
                }
            }
            Next::Awaited if sink.cut().await? == CutState::Unavailable => {
                sink.save_cut(CutState::Awaited).await?;
            }
            Next::Unavailable if sink.cut().await? != CutState::Unavailable => {
                sink.save_cut(CutState::Unavailable).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

pub(super) async fn remember(
    ports: &Ports,
    found: Deletions<'_>,
    round: &mut Round,
) -> Result<(), MirrorError> {
    round.note(&Subject::Link, found.notices);
    if !found.facts.is_empty() {
        ports.sink.remember(found.facts).await?;
    }
    Ok(())
}

async fn configure(ports: &Ports, change: group_configs::Change) -> Result<(), MirrorError> {
    let name = &change.group.name;
    if !change.removed.is_empty() {
        ports
            .sink
            .remove_group_configs(name.clone(), change.removed)
            .await?;
    }
    if !change.group.configs.is_empty() {
        ports.sink.commit(vec![change.group]).await?;
    }
    if !change.facts.is_empty() {
        ports.sink.remember(change.facts).await?;
    }
    Ok(())
}
