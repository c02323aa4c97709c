//! What each node tells the coordinator.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::LogIndex;
use serde::{Deserialize, Serialize};

use super::ports::Metadata;
use super::{Bucket, BucketProblem, ProblemKind, Service, watching};
use crate::{MonoTime, planner};

/// How long the reports are waited for, and how long they are then used.
pub(super) const REPORT_TIME: Duration = Duration::from_millis(400);
pub(super) const MAX_DAMAGED: usize = 5;

/// One node's part of a [`super::BucketStatus`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    pub(super) has_bucket: bool,
    pub(super) problems: Vec<BucketProblem>,
    pub(super) pending_bytes: u64,
    pub(super) restoring_bytes: u64,
    pub(super) free_bytes: Option<u64>,
    pub(super) seconds_until_full: Option<u64>,
}

/// The last round of reports.
#[derive(Debug)]
pub(super) struct Reports {
    all: Vec<Report>,
    taken_at: MonoTime,
    /// The restore that their faults may concern.
    restore: Option<u64>,
    /// The index of the metadata before the nodes were asked.
    index: LogIndex,
}

impl Reports {
    /// Whether they name damage whose records may have been given up or deleted since.
    fn may_name_past_damage(&self, index: LogIndex) -> bool {
        let mut problems = self.all.iter().flat_map(|report| &report.problems);
        self.index != index && problems.any(is_damage)
    }
}

const fn is_damage(problem: &BucketProblem) -> bool {
    matches!(problem.kind, ProblemKind::Damage | ProblemKind::Unreadable)
}

/// The trend counts from the reading with the most room, which is when the disk began to fill.
fn seconds_until_full(readings: &VecDeque<(MonoTime, u64)>) -> Option<u64> {
    let (began, most) = readings.iter().max_by_key(|(_, free)| *free)?;
    let (last, free) = readings.back()?;
    let seconds = last.since(*began).as_secs();
    free.saturating_mul(seconds).checked_div(most - free)
}

/// An estimate of what the led partitions have yet to download.
fn restoring_bytes(bucket: Bucket<'_>, state: &dyn Metadata) -> u64 {
    let mut bytes = 0;
    for (id, download) in state.downloads() {
        let Some(log) = bucket.leads(state, id).and_then(|_| bucket.logs.local(id)) else {
            continue;
        };
        for chain in &download.chains {
            let left = chain.start.max(log.offsets.end)..chain.end;
            bytes += planner::estimate(left, chain.start..chain.end, chain.bytes());
        }
    }
    bytes
}

fn problems(bucket: Bucket<'_>, state: &dyn Metadata) -> Vec<BucketProblem> {
    let service = bucket.service();
    let mut problems = Vec::new();
    for damage in watching::damaged(bucket, state).iter().take(MAX_DAMAGED) {
        let message = format!(
            "{}, from offset {} and before offset {}: {}",
            state.named(damage.id),
            damage.offsets.start,
            damage.offsets.end,
            damage.error
        );
        problems.push(service.problem(ProblemKind::Damage, message));
    }
    let notes = bucket.notes();
    for (kind, (since, message)) in &notes.faults {
        let mut problem = service.problem(*kind, message.clone());
        problem.seconds = Some(bucket.node.now().since(*since).as_secs());
        if *kind == ProblemKind::Download
            && let Some((id, is_blocked)) = notes.stalled_download
        {
            if state.download(id).is_none() {
                // That restore was cancelled, and the next one must not get its fault.
                continue;
            }
            if is_blocked {
                problem.seconds = None;
            }
        }
        problems.push(problem);
    }
    problems
}

impl Service<'_> {
    /// This node's report.
    pub fn report(self) -> Report {
        let mut report = Report {
            has_bucket: self.has_bucket(),
            ..Report::default()
        };
        let bucket = match self.bucket() {
            Ok(bucket) => bucket,
            Err(_starting) if report.has_bucket => return report,
            Err(error) => {
                let message = format!("{error}, or run `bucket give-up` to do without one");
                report.problems = vec![self.problem(ProblemKind::Unreachable, message)];
                return report;
            }
        };
        let state = self.node.metadata();
        report.problems = problems(bucket, &*state);
        report.restoring_bytes = restoring_bytes(bucket, &*state);
        let notes = bucket.notes();
        report.pending_bytes = notes.pending_bytes;
        report.free_bytes = notes.free_bytes.back().map(|(_, free)| *free);
        report.seconds_until_full = if bucket.logs.takes_records() {
            seconds_until_full(&notes.free_bytes)
        } else {
            Some(0)
        };
        report
    }

    pub(super) fn problem(self, mut kind: ProblemKind, message: String) -> BucketProblem {
        // Release 0.1.7 cannot read the later kinds.
        if kind > ProblemKind::Download && !self.node.metadata().is_upgraded() {
            kind = match kind {
                ProblemKind::BackupDamaged => ProblemKind::BackupFailed,
                _ => ProblemKind::Unreachable,
            };
        }
        BucketProblem {
            kind,
            node: self.node.name(),
            message,
            seconds: None,
        }
    }

    /// The reports of the active nodes that respond.
    pub(super) async fn reports(self) -> Vec<Report> {
        let mut known = self.memory.reports.lock().await;
        let restore = self.unfinished_restore(&*self.node.metadata());
        let index = self.node.metadata().index();
        if let Some(known) = &*known
            && known.restore == restore
            && !known.may_name_past_damage(index)
            && self.node.now().since(known.taken_at) < REPORT_TIME
        {
            return known.all.clone();
        }
        let nodes = self.node.metadata().nodes();
        let asked = nodes
            .into_iter()
            .map(|(id, _)| self.node.report_of(id, REPORT_TIME));
        let reports = Vec::from_iter(join_all(asked).await.into_iter().flatten());
        *known = Some(Reports {
            all: reports.clone(),
            taken_at: self.node.now(),
            restore,
            index,
        });
        reports
    }

    /// Tiered records that some node cannot read. The newest backup shares them, and an older one may have the only copy.
    pub(super) async fn unreadable_history(self) -> Option<String> {
        let reports = self.reports().await;
        let mut problems = reports.into_iter().flat_map(|report| report.problems);
        problems.find(is_damage).map(|problem| problem.message)
    }
}
