//! Joins the nodes' reports and the metadata into a [`BucketStatus`].

use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::Arrange as _;
use rivven_metadata::{ClusterState, TopicRecord};
use rivven_tiered_log::ledger::Ledger;
use rivven_tiered_log::planner;
use rivven_tiered_log::schedule::Time;
use serde::{Deserialize, Serialize};

use super::messages::Request;
use super::shared::{Attached, Result, Shared, is_upgraded, named};
use super::{BucketProblem, BucketStatus, ProblemKind, TopicSize, ledger, tiering, watching};
use crate::{ClusterCoordinator, errands};

/// How long the reports are waited for, and how long they are then used.
const REPORT_TIME: Duration = Duration::from_millis(400);
const MAX_LISTED: usize = 100;
const MAX_DAMAGED: usize = 5;

pub(super) type Reports = Vec<Report>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Report {
    has_bucket: bool,
    problems: Vec<BucketProblem>,
    pending_bytes: u64,
    restoring_bytes: u64,
    pub(super) free_bytes: Option<u64>,
    seconds_until_full: Option<u64>,
}

fn problem(node: &ClusterCoordinator, kind: ProblemKind, message: String) -> BucketProblem {
    // Release 0.1.7 cannot read the later kinds.
    let is_known = kind <= ProblemKind::Download || is_upgraded(&node.cluster_state());
    BucketProblem {
        kind: if is_known {
            kind
        } else {
            ProblemKind::Unreachable
        },
        node: node.context().name().to_string(),
        message,
        seconds: None,
    }
}

pub(super) fn report(node: &ClusterCoordinator) -> Report {
    let mut report = Report {
        has_bucket: Shared::of(node).is_attached(),
        ..Report::default()
    };
    let (state, bucket) = match Attached::of(node) {
        Ok(bucket) => (node.cluster_state(), bucket),
        Err(_) if report.has_bucket => return report,
        Err(error) => {
            let message = format!("{error}, or run `bucket give-up` to do without one");
            report
                .problems
                .push(problem(node, ProblemKind::Unreachable, message));
            return report;
        }
    };
    for damage in watching::damaged(bucket, &state)
        .into_iter()
        .take(MAX_DAMAGED)
    {
        let message = format!(
            "{}, from offset {} and before offset {}: {}",
            named(&state, damage.id),
            damage.offsets.start,
            damage.offsets.end,
            damage.error
        );
        report
            .problems
            .push(problem(node, ProblemKind::Damage, message));
    }
    for (id, download) in state
        .bucket()
        .partitions()
        .filter_map(|(id, record)| Some((id, record.download.as_ref()?)))
    {
        if let Some(log) = bucket
            .leads(&state, id)
            .and_then(|_| bucket.logs.status(id))
        {
            let left = download.chains.iter().map(|chain| {
                planner::estimate(
                    chain.start.max(log.log_end)..chain.end,
                    chain.start..chain.end,
                    chain.bytes(),
                )
            });
            report.restoring_bytes += left.sum::<u64>();
        }
    }
    let notes = bucket.notes();
    for (kind, (since, message)) in &notes.faults {
        let mut problem = problem(node, *kind, message.clone());
        if *kind != ProblemKind::Download || !notes.is_download_blocked {
            problem.seconds = Some(node.now().since(*since).as_secs());
        }
        report.problems.push(problem);
    }
    report.pending_bytes = notes.pending_bytes;
    // The trend counts from the reading with the most room, which is when the disk began to fill.
    if let Some(((began, most), (last, free))) = notes
        .free_bytes
        .iter()
        .max_by_key(|(_, free)| *free)
        .zip(notes.free_bytes.back())
    {
        report.free_bytes = Some(*free);
        let seconds = free
            .saturating_mul(last.since(*began).as_secs())
            .checked_div(most - free);
        report.seconds_until_full = if bucket.logs.takes_records() {
            seconds
        } else {
            Some(0)
        };
    }
    report
}

/// The reports of the active brokers that respond.
pub(super) async fn reports(node: &ClusterCoordinator) -> Reports {
    let mut known = Shared::of(node).reports.lock().await;
    if let Some((_, reports)) = known
        .as_ref()
        .filter(|(at, _)| node.now().since(*at) < REPORT_TIME)
    {
        return reports.clone();
    }
    let (state, deadline) = (
        node.cluster_state(),
        node.config().raft.deadline(REPORT_TIME),
    );
    let asked = Vec::from_iter(
        state
            .brokers()
            .filter(|broker| broker.is_active())
            .map(|broker| errands::send(node, broker.id, Request::Report, deadline)),
    );
    let reports = join_all(asked)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    known.insert((node.now(), reports)).1.clone()
}

fn tiered_topics(state: &ClusterState) -> Vec<TopicSize> {
    let size = |topic: &TopicRecord| TopicSize {
        name: topic.name.to_string(),
        partitions: topic.partitions as usize,
        bytes: topic
            .partition_ids()
            .filter_map(|id| state.bucket().partition(id))
            .map(|record| record.remote.bytes())
            .sum(),
    };
    let mut topics = Vec::from_iter(tiering::topics(state).map(size));
    topics.arrange_by(|a, b| (b.bytes, &a.name).cmp(&(a.bytes, &b.name)));
    topics
}

/// Call it on the group coordinator.
/// Tiered records that some node cannot read. The newest backup shares them, and an older one may have the only copy.
pub(super) async fn unreadable_history(node: &ClusterCoordinator) -> Option<String> {
    let reports = reports(node).await;
    let mut problems = reports.into_iter().flat_map(|report| report.problems);
    let found =
        problems.find(|it| matches!(it.kind, ProblemKind::Damage | ProblemKind::Unreadable));
    found.map(|problem| problem.message)
}

/// What is wrong with which backup, the newest first.
fn damaged_backups(ledger: &Ledger, now: Time) -> impl Iterator<Item = (u64, &str)> {
    let objects = ledger.damages().iter();
    let mut all =
        Vec::from_iter(objects.filter_map(|it| Some((it.backup()?, it.message.as_str()))));
    for (id, _) in ledger.damaged_manifests(now) {
        all.push((id, "its manifest is missing or damaged"));
    }
    if let Some(id) = ledger.newest().filter(|_| ledger.needs_check()) {
        all.push((id, "more objects were damaged than can be listed, so nothing is pruned until `bucket verify` passes"));
    }
    all.arrange_by_key(|(id, _)| std::cmp::Reverse(*id));
    all.into_iter()
}

pub(super) async fn status(node: &ClusterCoordinator) -> Result<Option<BucketStatus>> {
    let reports = reports(node).await;
    // The caller may just have begun a restore through another node.
    drop(tokio::time::timeout(REPORT_TIME, node.catch_up_metadata()).await);
    let state = node.cluster_state();
    let ledger = ledger::read(&state)?;
    let now = ledger::time(node, &ledger);
    let topics = tiered_topics(&state);
    let has_bucket =
        Shared::of(node).is_attached() || reports.iter().any(|report| report.has_bucket);
    let has_backups =
        ledger.schedule().is_some() || ledger.is_backup_pending() || ledger.failure().is_some();
    if !has_bucket && !has_backups && topics.is_empty() {
        return Ok(None);
    }
    let mut problems = Vec::from_iter(reports.iter().flat_map(|report| report.problems.clone()));
    let is_stalled = !topics.is_empty()
        && problems
            .iter()
            .any(|problem| problem.kind <= ProblemKind::Upload);
    if let Some(reason) = ledger.failure() {
        problems.push(problem(node, ProblemKind::BackupFailed, reason.to_owned()));
    }
    for (id, damage) in damaged_backups(&ledger, now).take(MAX_DAMAGED) {
        let message = format!("backup {id}: {damage}");
        problems.push(problem(node, ProblemKind::BackupDamaged, message));
    }
    if let Some(waited) = ledger.overdue(now) {
        let message = format!(
            "there has been no backup for {} minutes",
            waited.as_secs() / 60
        );
        problems.push(problem(node, ProblemKind::BackupOverdue, message));
    }
    let (progress, twins, borrowers) = Attached::of(node)
        .map(Attached::notes)
        .map(|notes| (notes.backup, notes.twins.clone(), notes.borrowers.clone()))
        .unwrap_or_default();
    if !twins.is_empty() {
        let message = format!(
            "nothing is deleted, because another copy of this cluster has used its folder, as {}",
            twins.join(" and ")
        );
        problems.push(problem(node, ProblemKind::Twin, message));
    }
    problems.arrange_by_key(|problem| problem.kind);
    let restoring_partitions = state
        .bucket()
        .partitions()
        .filter(|(_, record)| record.download.is_some())
        .count();
    Ok(Some(BucketStatus {
        folder: state
            .cluster_id()
            .map(|id| id.to_string())
            .unwrap_or_default(),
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
