//! The faults of this node's failing jobs.

use std::time::Duration;

use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::coordinator::{JobError, Jobs};

use crate::incidents::fault;
use crate::model::{Cause, Severity};

/// Failed attempts are a fault once they have lasted so long. An ordinary election ends sooner.
const LASTING_TIME: Duration = Duration::from_secs(10);

pub(crate) fn faults(jobs: &Jobs) -> Vec<FaultReport> {
    let mut faults = Vec::new();
    for failure in jobs.failures() {
        let what = format!("{} fails", failure.job);
        let detail = failure.error.to_string();
        let mut fault = fault(Cause::JobFailing, Some(Severity::Warning), &what, &detail);
        fault.is_symptom = matches!(failure.error, JobError::Attempt(_));
        if !fault.is_symptom || failure.since.elapsed() >= LASTING_TIME {
            faults.push(fault);
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_a_fault_at_once_and_failed_attempts_when_they_last() {
        let jobs = Jobs::default();
        let shown = || Vec::from_iter(faults(&jobs).into_iter().map(|f| (f.what, f.is_symptom)));
        jobs.report("a", Some(JobError::Panicked));
        jobs.report("b", Some(JobError::Attempt("no leader".to_owned())));
        assert_eq!(shown(), [("a fails".to_owned(), false)]);
        tokio::time::advance(LASTING_TIME).await;
        jobs.report("a", None);
        jobs.report("b", Some(JobError::Attempt("a timeout".to_owned())));
        assert_eq!(shown(), [("b fails".to_owned(), true)]);
    }
}
