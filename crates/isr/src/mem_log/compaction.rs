//! Compaction of a [`MemLog`](super::MemLog). Each batch counts as one closed segment.

use std::any::Any;

use rivven_core_types::transaction::AbortedTransaction;
use rivven_core_types::{
    CleanableRange, Cleaning, CleaningJob, CleaningProgress, CleaningRequest, Offset, RecordBatch,
    UnixMillis,
};

use super::Data;

#[derive(Debug)]
struct Job {
    cleaning: Cleaning,
    /// The log's generation and start when the job began.
    began_in: (u64, Offset),
    end: Offset,
    batches: Vec<RecordBatch>,
    is_cleaned: bool,
}

impl CleaningJob for Job {
    fn step(&mut self, _max_bytes: usize) -> Option<u64> {
        if std::mem::replace(&mut self.is_cleaned, true) {
            return None;
        }
        let input = std::mem::take(&mut self.batches);
        let _all_fit = input.iter().all(|batch| self.cleaning.map(batch));
        for batch in &input {
            let _has_changed = self.cleaning.filter(batch, &mut self.batches);
        }
        self.cleaning.close_gap(&mut self.batches);
        Some(input.iter().map(|batch| batch.bytes().len() as u64).sum())
    }
}

impl Data {
    /// The dirty ratio and the end of the cleanable range, if a cleaning is due.
    pub(super) fn cleaning_due(&self, request: &CleaningRequest) -> Option<(f64, Offset)> {
        let (config, mut range) = (&request.config, CleanableRange::default());
        for header in self.batches.values().map(RecordBatch::header) {
            let end = header.end_offset()?;
            let is_dirty = end > self.compaction.cleaned_to();
            let age = request.now.0.saturating_sub(header.max_timestamp);
            let age = u64::try_from(age).unwrap_or(0);
            let is_young = is_dirty && age < config.min_compaction_lag_ms;
            if end > request.committed.min(self.durable) || is_young {
                break;
            }
            range.end = end;
            range.bytes += header.total_bytes as u64;
            if is_dirty {
                range.dirty_bytes += header.total_bytes as u64;
                range.is_overdue |= age > config.max_compaction_lag_ms;
            }
        }
        Some((self.compaction.due(request, &range)?, range.end))
    }

    pub(super) fn begin_cleaning(
        &self,
        request: &CleaningRequest,
        end: Offset,
        aborted: Vec<AbortedTransaction>,
    ) -> Box<dyn CleaningJob> {
        let cleaning = Cleaning::new(&self.compaction, request, self.start, end);
        Box::new(Job {
            cleaning: cleaning.with_aborted(aborted),
            began_in: (self.generation, self.start),
            end,
            batches: self.batches.range(..end).map(|(_, b)| b.clone()).collect(),
            is_cleaned: false,
        })
    }

    pub(super) fn install(
        &mut self,
        job: &mut dyn CleaningJob,
        now: UnixMillis,
    ) -> CleaningProgress {
        let job = (job as &mut dyn Any).downcast_mut::<Job>();
        let Some(job) = job.filter(|job| job.began_in == (self.generation, self.start)) else {
            return CleaningProgress::Outdated;
        };
        if !job.is_cleaned {
            return CleaningProgress::Running;
        }
        self.batches = self.batches.split_off(&job.end);
        let keyed = |batch: &RecordBatch| Some((batch.header().base()?, batch.clone()));
        self.batches.extend(job.batches.iter().filter_map(keyed));
        job.cleaning.finish(&mut self.compaction, now)
    }
}
