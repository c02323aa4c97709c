//! The logs that wait for the cleaner, and what the operator is told about them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{CleaningProgress, Gather as _, PartitionId};
use tokio::time::Instant;

use crate::driver::api::cleaner::CleanerFault;

/// The cleaner is behind once a log has been due for this long.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Since when each log has been due.
    due: BTreeMap<PartitionId, Instant>,
    /// The same entries, oldest first.
    by_time: BTreeSet<(Instant, PartitionId)>,
    /// The due logs whose latest cleaning has failed, with the reason.
    failing: BTreeMap<PartitionId, String>,
}

impl Backlog {
    /// Records the result of a search. Logs that are no longer due, or are gone, are forgotten.
    pub(super) fn found(&mut self, due: impl Iterator<Item = PartitionId>) {
        let now = Instant::now();
        let since = |partition| (partition, self.due.get(&partition).copied().unwrap_or(now));
        self.due = due.map(since).gather();
        self.by_time = self.due.iter().map(|(id, since)| (*since, *id)).gather();
        self.failing
            .retain(|partition, _| self.due.contains_key(partition));
    }

    pub(super) fn cleaned(&mut self, partition: PartitionId, progress: &CleaningProgress) {
        self.failing.remove(&partition);
        match progress {
            CleaningProgress::Failed(reason) => {
                self.failing.insert(partition, reason.clone());
            }
            CleaningProgress::Done => {
                if let Some(since) = self.due.remove(&partition) {
                    self.by_time.remove(&(since, partition));
                }
            }
            _ => {}
        }
    }

    pub(super) fn has_failure(&self) -> bool {
        !self.failing.is_empty()
    }

    /// Updates the metrics, and returns the fault, if any.
    pub(super) fn report(&self) -> Option<CleanerFault> {
        let oldest = self
            .by_time
            .first()
            .map(|(since, id)| (since.elapsed(), *id));
        let (logs, waited) = (
            self.failing.len(),
            oldest.map_or(Duration::ZERO, |oldest| oldest.0),
        );
        crate::metrics::CLEANER_FAILING_LOGS.get().set(logs as f64);
        crate::metrics::CLEANER_DELAY_SECONDS
            .get()
            .set(waited.as_secs_f64());
        if let Some((&partition, reason)) = self.failing.first_key_value() {
            let others = if logs > 1 {
                format!(" (one of {logs})")
            } else {
                String::new()
            };
            return Some((partition, format!("cannot be compacted{others}: {reason}")));
        }
        let (_, partition) = oldest.filter(|_| waited > MAX_WAIT)?;
        let minutes = waited.as_secs() / 60;
        Some((
            partition,
            format!("has been due for compaction for {minutes} minutes"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_cleaner_is_behind_until_the_log_that_has_waited_too_long_is_clean_or_gone() {
        let [a, b] = [0, 1].map(|index| PartitionId::new(TopicId::from_bytes([1; 16]), index));
        let mut backlog = Backlog::default();
        backlog.found([a, b].into_iter());
        tokio::time::advance(MAX_WAIT).await;
        assert_eq!(backlog.report(), None);
        backlog.cleaned(a, &CleaningProgress::KeyMapFull);
        backlog.found([a, b].into_iter());
        tokio::time::advance(Duration::from_secs(60)).await;
        let text = "has been due for compaction for 61 minutes".to_owned();
        assert_eq!(backlog.report(), Some((a, text.clone())));
        backlog.cleaned(a, &CleaningProgress::Done);
        assert_eq!(backlog.report(), Some((b, text)));
        backlog.found([a].into_iter());
        assert_eq!(backlog.report(), None);
    }
}
