//! Joins the nodes' reports and the metadata into a [`BucketStatus`].

use rivven_core_types::Arrange as _;

use super::ports::Metadata;
use super::report::{MAX_DAMAGED, REPORT_TIME};
use super::{Bucket, BucketStatus, ProblemKind, Result, Service, TopicSize};
use crate::TopicId;
use crate::ledger::Ledger;
use crate::schedule::Time;

const MAX_LISTED: usize = 100;

fn tiered_topics(state: &dyn Metadata) -> Vec<TopicSize> {
    let size = |topic: TopicId| TopicSize {
        name: state
            .name(topic)
            .map(ToString::to_string)
            .unwrap_or_default(),
        partitions: state.partitions(topic).count(),
        bytes: state
            .partitions(topic)
            .filter_map(|id| state.record(id))
            .map(|record| record.remote.bytes())
            .sum(),
    };
    let mut topics = Vec::from_iter(state.tiered_topics().map(size));
    topics.arrange_by(|a, b| (b.bytes, &a.name).cmp(&(a.bytes, &b.name)));
    topics
}

/// What is wrong with which backup, the newest first.
fn damaged_backups(ledger: &Ledger, now: Time) -> impl Iterator<Item = (u64, &str)> {
    let objects = ledger.damages().iter();
    let mut all =
        Vec::from_iter(objects.filter_map(|it| Some((it.backup()?, it.message.as_str()))));
    for (id, _) in ledger.damaged_manifests(now) {
        all.push((id, "its manifest is missing or cannot be read"));
    }
    if let Some(id) = ledger.newest().filter(|_| ledger.needs_check()) {
        all.push((id, crate::ledger::UNLISTED_DAMAGE));
    }
    all.arrange_by_key(|(id, _)| std::cmp::Reverse(*id));
    all.into_iter()
}

impl Service<'_> {
    /// What is in the bucket, what runs and what fails. `None` if the cluster uses no bucket. Call it on the coordinator.
    pub async fn status(self) -> Result<Option<BucketStatus>> {
        // The caller may just have begun a restore through another node.
        drop(tokio::time::timeout(REPORT_TIME, self.node.current()).await);
        let reports = self.reports().await;
        let state = self.node.metadata();
        let ledger = self.read(&*state)?;
        let now = self.time(&ledger);
        let topics = tiered_topics(&*state);
        let has_bucket = self.has_bucket() || reports.iter().any(|report| report.has_bucket);
        let has_backups =
            ledger.schedule().is_some() || ledger.is_backup_pending() || ledger.failure().is_some();
        if !has_bucket && !has_backups && topics.is_empty() {
            return Ok(None);
        }
        let mut problems =
            Vec::from_iter(reports.iter().flat_map(|report| report.problems.clone()));

        let is_stalled = !topics.is_empty()
            && problems
                .iter()
                .any(|problem| problem.kind <= ProblemKind::Upload);
        if let Some(reason) = ledger.failure() {
            problems.push(self.problem(ProblemKind::BackupFailed, reason.to_owned()));
        }
        for (id, damage) in damaged_backups(&ledger, now).take(MAX_DAMAGED) {
            let message = format!("backup {id}: {damage}");
            problems.push(self.problem(ProblemKind::BackupDamaged, message));
        }
        if let Some(waited) = ledger.overdue(now) {
            let message = format!(
                "there has been no backup for {} minutes",
                waited.as_secs() / 60
            );
            problems.push(self.problem(ProblemKind::BackupOverdue, message));
        }
        let (progress, twins, borrowers) = self
            .bucket()
            .map(Bucket::notes)
            .map(|notes| (notes.backup, notes.twins.clone(), notes.borrowers.clone()))
            .unwrap_or_default();
        if !twins.is_empty() {
            let message = format!(
                "nothing is deleted, because another copy of this cluster has used its folder, as {}",
                twins.join(" and ")
            );
            problems.push(self.problem(ProblemKind::Twin, message));
        }
        problems.arrange_by_key(|problem| problem.kind);
        let restoring_partitions = state.downloads().count();
        Ok(Some(BucketStatus {
            folder: state.cluster().map(|id| id.to_string()).unwrap_or_default(),
            tiered_bytes: topics.iter().map(|topic| topic.bytes).sum(),
            pending_bytes: reports.iter().map(|report| report.pending_bytes).sum(),
            topics: topics.into_iter().take(MAX_LISTED).collect(),
            problems,
            seconds_until_full: reports
                .iter()
                .filter_map(|report| report.seconds_until_full)
                .min()
                .filter(|_| is_stalled),
            schedule: ledger.schedule(),
            newest_backup: ledger.newest(),
            newest_backup_age_seconds: ledger.age(now).map(|age| age.as_secs()),
            failed_backup: ledger.failed_backup(),
            running_backup: ledger.running().map(|_| progress.unwrap_or_default()),
            is_restoring: ledger.restore().is_some() || restoring_partitions > 0,
            restoring_partitions,
            cancelled_restore: ledger.cancelled_restore(),
            restoring_bytes: reports.iter().map(|report| report.restoring_bytes).sum(),
            twins,
            borrowers,
            lenders: ledger.lenders.iter().map(ToString::to_string).collect(),
        }))
    }
}
