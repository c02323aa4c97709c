//! Syncs all that is not a record, and ends a link. Only `preview` and `resync` call the ports.

mod config;
mod offsets;
mod preview;
mod resync;
mod rules;
mod topics;
mod view;

use std::time::Duration;

use rivven_core_types::{MonoTime, Offset, PartitionId, UnixMillis};

use crate::notice::{Notice, Refusal};
use crate::partition::checkpoint::Checkpoint;
use crate::ports::sink::Mirrors;
use crate::ports::source::Catalog;
use crate::ports::values::{Group, Topic};
use crate::ports::{MirrorError, Offsets, Ports, answer};
use crate::survey::survey;
pub use config::LinkConfig;
use offsets::{Snapshot, Snapshots};
pub use preview::Preview;
use rules::Change;
use view::View;

/// Unchanged offsets are committed again after this time, so that they do not expire.
const RENEWAL: Duration = Duration::from_secs(10 * 60);

/// The state of a link after a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The topics for [`crate::Copier::assign`]. While the source is unreachable, they are those that
    /// this link has last seen.
    pub topics: Vec<Topic>,
    /// What is left out or has stopped, and why. A failed fetch or append is not among them, but in
    /// [`crate::Progress::error`].
    pub notices: Vec<Notice>,
    /// The number of groups whose offsets are copied.
    pub groups: usize,
    /// The sink has the offsets that the source's groups had at this time.
    pub offsets_as_of: Option<UnixMillis>,
    /// A partition for whose records newer offsets wait.
    pub offsets_wait_for: Option<PartitionId>,
    /// The end of each log when the link ended, if it has.
    pub cut_over: Option<Offsets>,
}

/// Copies topics, configs, group offsets, ACLs and quotas, and carries out the cut-over.
///
/// Only one may run for a sink at a time. Keep it between rounds, because it remembers the offsets
/// that wait for their records. Each of its futures may be dropped at any time.
#[derive(Debug)]
#[non_exhaustive]
pub struct Link {
    config: LinkConfig,
    ports: Ports,
    report: Report,
    snapshots: Snapshots,
    renew_at: MonoTime,
}

impl Link {
    /// Creates a link, which continues from what the sink has.
    pub fn new(config: LinkConfig, ports: Ports) -> Self {
        Self {
            config,
            ports,
            report: Report::default(),
            snapshots: Snapshots::default(),
            renew_at: MonoTime::default(),
        }
    }

    /// Says what the link would copy, and checks that it may read each topic. It changes nothing.
    ///
    /// # Errors
    /// A listing has failed.
    pub async fn preview(&self) -> Result<Preview, Notice> {
        preview::preview(&self.config, &self.ports).await
    }

    /// Runs one round. Call it every few seconds. After the cut-over it only reports what the source
    /// has beyond it.
    pub async fn sync(&mut self) -> &Report {
        self.round().await;
        &self.report
    }

    /// Runs one round, and ends the link if the sink has all records and offsets. Returns the
    /// cut-over offsets, also if the link had already ended.
    ///
    /// # Errors
    /// All reasons for which a cut-over is not safe yet. Keep the copiers running, and try again.
    pub async fn promote(&mut self) -> Result<Offsets, Refusal> {
        let began = self.ports.clock.now();
        let view = self.round().await;
        if let Some(cut_over) = &self.report.cut_over {
            return Ok(cut_over.clone());
        }
        let mut reasons = self.report.notices.clone();
        reasons.retain(Notice::prevents_promotion);
        reasons.extend(view.unfinished());
        // Without a snapshot from this round, a failed call is among the reasons.
        let Some((latest, since)) = self.snapshots.latest() else {
            return Err(Refusal { reasons });
        };
        for group in latest.groups.iter().filter(|group| group.has_members) {
            reasons.push(Notice::GroupActive {
                group: group.name.clone(),
            });
        }
        reasons
            .extend((began.since(*since) < self.config.quiet_period).then_some(Notice::NotQuiet));
        reasons.extend((latest.ends.is_empty() && reasons.is_empty()).then_some(Notice::NoTopics));
        if !reasons.is_empty() {
            return Err(Refusal { reasons });
        }
        let promoted = self.ports.sink.promote(latest.ends.clone()).await;
        Ok(promoted.map_err(Notice::failed("confirm the promotion"))?)
    }

    /// Ends the link without the source. Returns the cut-over offsets, also if it had already ended.
    ///
    /// Later records are lost. Read [`crate::Copier::progress`] and [`Self::sync`] first, to learn what
    /// is known of them. A transaction that was in flight may survive in only some of its partitions.
    pub async fn fail_over(&mut self) -> Result<Offsets, MirrorError> {
        let mirrors = self.ports.sink.mirrors().await?;
        match mirrors.cut_over {
            Some(cut_over) => Ok(cut_over),
            None if mirrors.topics.is_empty() => Err(MirrorError::new(Notice::NoTopics)),
            None => self.ports.sink.promote(Offsets::new()).await,
        }
    }

    /// Removes the records that a diverged or stale partition must copy again, and rewinds its groups.
    /// The sink keeps those records aside. A partition whose checkpoint is unreadable starts anew too.
    ///
    /// Returns the new log end. Returns `None` if the partition has not stopped. The link may report
    /// a divergence before the copier has noticed it, so try again after the copier's next round.
    pub async fn resync(
        &mut self,
        topic: &str,
        partition: u32,
    ) -> Result<Option<Offset>, MirrorError> {
        self.snapshots = Snapshots::default();
        resync::resync(&self.ports, topic, partition).await
    }

    async fn round(&mut self) -> View {
        self.report.notices.clear();
        self.try_round().await.unwrap_or_else(|notice| {
            self.report.notices.push(notice);
            View::default()
        })
    }

    async fn try_round(&mut self) -> Result<View, Notice> {
        let mirrors = self.ports.sink.mirrors().await;
        let mut mirrors = mirrors.map_err(Notice::failed("list the mirror topics"))?;
        mirrors
            .topics
            .retain(|topic| self.config.selects(topic.name.as_str()));
        self.report.cut_over.clone_from(&mirrors.cut_over);
        if let Some(cut_over) = &mirrors.cut_over {
            (self.report.topics, self.report.offsets_wait_for) = (Vec::new(), None);
            self.watch(&mirrors, cut_over).await?;
            return Ok(View::default());
        }
        // The groups come first, so that the catalog has every topic in which they have left output.
        let (at, groups) = (self.ports.clock.wall(), self.ports.source.groups().await);
        let catalog = self.catalog(&mirrors).await?;
        if self.config.copies_rules {
            let failure = self.sync_rules().await.err();
            self.report
                .notices
                .extend(failure.map(Notice::failed("copy the ACLs and quotas")));
        }
        self.sync_topics(catalog, &mirrors).await;

        let topics = &self.report.topics;
        let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
        let view = View::new(
            topics,
            survey(&self.ports, partitions, &Offsets::new()).await,
        );
        self.report.notices.extend(view.notices());
        for (topic, partition) in view.strays() {
            let failed = Notice::failed(format!(
                "set aside the stray records of {topic}-{partition}"
            ));
            let resynced = self.resync(topic.as_str(), partition).await;
            self.report.notices.extend(resynced.err().map(failed));
        }
        let groups = groups.map_err(Notice::failed("list the source's groups"))?;
        let synced = self.sync_offsets(at, groups, &view).await;
        synced.map_err(Notice::failed("commit the groups' offsets"))?;
        Ok(view)
    }

    /// The selected topics of the source.
    async fn catalog(&mut self, mirrors: &Mirrors) -> Result<Catalog, Notice> {
        let catalog = self.ports.source.catalog().await;
        if catalog.is_err() {
            self.recall_defects(&mirrors.topics).await;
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
        self.report
            .notices
            .extend(self.config.unmatched(&catalog.topics));
        catalog
            .topics
            .retain(|topic| self.config.selects(topic.name.as_str()));
        Ok(catalog)
    }

    /// Reports what the sink alone knows to be wrong, for an operator who must decide on a failover.
    async fn recall_defects(&mut self, topics: &[Topic]) {
        let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
        let mut logs = self.ports.sink.logs(partitions).await;
        for topic in topics {
            for id in topic.partition_ids() {
                let (topic, partition) = (topic.name.clone(), id.index.get());
                let stored = answer(&mut logs, id).and_then(|log| Checkpoint::of(&log));
                self.report.notices.extend(match stored {
                    Ok(stored) => view::defect(topic, partition, &stored, stored.halt),
                    Err(error) => Some(Notice::failed(format!("read {topic}-{partition}"))(error)),
                });
            }
        }
    }

    async fn sync_topics(&mut self, catalog: Catalog, mirrors: &Mirrors) {
        let (sink, notices) = (&self.ports.sink, &mut self.report.notices);
        let plan = topics::plan(
            catalog.topics,
            mirrors,
            |key, value| sink.check_config(key, value),
            notices,
        );
        for topic in plan.puts {
            let failed = Notice::failed(format!("create or change {}", topic.name));
            let put = sink.put_topic(catalog.cluster_id.clone(), topic).await;
            notices.extend(put.err().map(failed));
        }
        self.report.topics = plan.copied;
    }

    async fn sync_rules(&mut self) -> Result<(), MirrorError> {
        let Ports { source, sink, .. } = &self.ports;
        let (wanted, local) = (source.rules().await?, sink.rules().await?);
        for change in rules::plan(wanted, local, &mut self.report.notices) {
            match change {
                Change::Put(rule) => sink.put_rule(rule).await?,
                Change::Remove(rule) => sink.remove_rule(rule).await?,
            }
        }
        Ok(())
    }

    async fn sync_offsets(
        &mut self,
        at: UnixMillis,
        mut groups: Vec<Group>,
        view: &View,
    ) -> Result<(), MirrorError> {
        let (now, report) = (self.ports.clock.now(), &mut self.report);
        groups.retain(|group| self.config.selects_group(&group.name));
        view.confine(&mut groups, &mut report.notices);
        offsets::check_configs(
            &mut groups,
            |key, value| self.ports.sink.check_group_config(key, value),
            &mut report.notices,
        );
        report.groups = groups.len();
        let ready = view
            .ends()
            .and_then(|ends| self.snapshots.add(Snapshot { at, groups, ends }, now, view));
        report.offsets_wait_for = ready.as_ref().err().copied();
        let Ok(ready) = ready else {
            return Ok(());
        };
        let (local, renews) = (self.ports.sink.groups().await?, self.renew_at <= now);
        let commits = offsets::commits(ready.groups, &local, renews, &mut report.notices);
        if !commits.is_empty() {
            self.ports.sink.commit(commits).await?;
        }
        if renews {
            self.renew_at = now + RENEWAL;
        }
        report.offsets_as_of = Some(ready.at);
        Ok(())
    }

    /// Reports the records that the source has and the sink lacks.
    async fn watch(&mut self, mirrors: &Mirrors, cut_over: &Offsets) -> Result<(), Notice> {
        let mut topics = self.catalog(mirrors).await?.topics;
        // Another link may copy those.
        topics.retain(|topic| !mirrors.other_topics.contains(&topic.name));
        let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
        let copied = partitions.iter().filter(|id| cut_over.contains_key(id));
        let copies = survey(&self.ports, copied.copied().collect(), cut_over).await;
        self.report
            .notices
            .extend(View::new(&topics, copies).notices());
        let mut bounds = self.ports.source.bounds(partitions).await;
        for (topic, id) in topics
            .iter()
            .flat_map(|t| t.partition_ids().map(move |id| (t, id)))
        {
            let (topic, partition) = (topic.name.clone(), id.index.get());
            let copied = cut_over.get(&id).copied().unwrap_or_default();
            let notice = match answer(&mut bounds, id).map(|source| source.end.since(copied)) {
                Ok(0) => continue,
                Ok(offsets) => Notice::LeftBehind {
                    topic,
                    partition,
                    offsets,
                },
                Err(error) => Notice::failed(format!("watch {topic}-{partition}"))(error),
            };
            self.report.notices.push(notice);
        }
        Ok(())
    }
}
