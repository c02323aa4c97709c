//! The runner of a node's background jobs, and their failures.
//!
//! A job that panics starts again after a pause. If it may have left shared state half changed, it
//! runs as a *vital* job instead, whose panic stops the node.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use rivven_core_types::{BoxFuture, Term, watch};
use rivven_raft_store::{RaftHandle, RaftState, RaftStatus};
use tokio::time::{Instant, timeout};

use crate::backoff::Backoff;
use crate::error::CoordinatorError;
use crate::sync::lock;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// For a job whose attempts commit a command.
pub(crate) const PROPOSAL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(1));
/// A job that has panicked has recovered once it has run for so long.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

/// Why a job does not do its work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// An attempt has failed, and the job tries again. An election may be the cause.
    #[error("{0}")]
    Attempt(String),
    /// Something outside the cluster, such as a file, is unusable.
    #[error("{0}")]
    Input(String),
    /// The job has panicked. Only the log has the message, because it may hold any data.
    #[error("it has panicked")]
    Panicked,
}

impl From<CoordinatorError> for JobError {
    fn from(error: CoordinatorError) -> Self {
        Self::Attempt(error.to_string())
    }
}

/// A job that has failed, and has not recovered since.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobFailure {
    /// The job's name, a phrase such as "the reload of the secrets".
    pub job: &'static str,
    /// Its latest error.
    pub error: JobError,
    /// When it began to fail.
    pub since: Instant,
}

/// When a job runs.
pub(crate) enum Scope {
    Node,
    /// In each term in which this node leads the Raft group.
    Leader(RaftHandle),
    /// In each term that the channel holds.
    #[cfg_attr(
        not(any(feature = "mirror", feature = "tiered-log")),
        allow(dead_code, reason = "only these features have such jobs")
    )]
    Terms(watch::Receiver<Option<Term>>),
}

impl Scope {
    /// Waits until the term in which the job may run meets a condition, and returns that term.
    async fn wait_for(&self, holds: impl Fn(Option<Term>) -> bool) -> Option<Term> {
        let led = |status: &RaftStatus| (status.state == RaftState::Leader).then_some(status.term);
        match self {
            Self::Node => None,
            Self::Leader(raft) => {
                let mut status = raft.watch_status();
                led(&status.wait_for(|now| holds(led(now))).await.ok()?)
            }
            Self::Terms(terms) => {
                let mut terms = terms.clone();
                loop {
                    let term = *terms.borrow_and_update();
                    if holds(term) {
                        return term;
                    }
                    terms.changed().await.ok()?;
                }
            }
        }
    }
}

pub(crate) struct Job {
    pub(crate) name: &'static str,
    pub(crate) scope: Scope,
    pub(crate) backoff: Backoff,
}

impl Job {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self {
            name,
            scope: Scope::Node,
            backoff: BACKOFF,
        }
    }

    pub(crate) fn during(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }
}

/// Calls a function at the end of a block, also if the job is cancelled there or panics.
pub(crate) struct OnEnd<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for OnEnd<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

type Attempts<'a, 'f> = &'a mut (dyn FnMut() -> BoxFuture<'f, Result<(), JobError>> + Send);

/// The jobs of one node. Clones refer to the same jobs.
#[derive(Debug, Clone, Default)]
pub struct Jobs(Arc<Mutex<BTreeMap<&'static str, JobFailure>>>);

impl Jobs {
    /// The jobs that fail now.
    pub fn failures(&self) -> Vec<JobFailure> {
        lock(&self.0).values().cloned().collect()
    }

    /// Records why a job that goes on running fails, or with `None` that it works.
    pub fn report(&self, job: &'static str, error: Option<JobError>) {
        let mut failures = lock(&self.0);
        let earlier = failures.remove(job);
        if let Some(error) = error {
            let since = earlier.map_or_else(Instant::now, |earlier| earlier.since);
            failures.insert(job, JobFailure { job, error, since });
        }
    }

    /// Runs a job of the application, and starts it again after each panic. Dropping the future
    /// ends the job.
    pub fn run<F: Future<Output = ()> + Send + 'static>(
        self,
        name: &'static str,
        mut start: impl FnMut() -> F + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.supervise(Job::new(name), Box::new(move || Box::pin(start())))
    }

    /// Runs a job within its scope. Takes boxes, so that it is compiled once for all jobs.
    pub(crate) fn supervise(
        self,
        mut job: Job,
        mut start: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut attempt = || start().map(Ok).boxed();
            if matches!(job.scope, Scope::Node) {
                return self.retry(job.name, job.backoff, &mut attempt).await;
            }
            while let Some(term) = job.scope.wait_for(|now| now.is_some()).await {
                tokio::select! {
                    biased;
                    _ = job.scope.wait_for(|now| now != Some(term)) => {}
                    // The job has seen an end of the term that this task has missed.
                    () = self.retry(job.name, job.backoff, &mut attempt) => { job.backoff.wait().await }
                }
            }
        })
    }

    /// Repeats an attempt until it succeeds. Its failure is reported until then.
    pub(crate) async fn retry(
        &self,
        job: &'static str,
        mut backoff: Backoff,
        attempt: Attempts<'_, '_>,
    ) {
        let _forget = OnEnd(|| self.report(job, None));
        let mut failures = 0_u32;
        let mut has_panicked = false;
        loop {
            let mut running = pin!(AssertUnwindSafe(async { attempt().await }).catch_unwind());
            let ended = match timeout(RECOVERY_TIME, &mut running).await {
                Ok(ended) => ended,
                Err(_runs_on) => {
                    if has_panicked {
                        failures = 0;
                        self.report(job, None);
                        backoff.reset();
                    }
                    running.await
                }
            };
            let Err(error) = ended.unwrap_or(Err(JobError::Panicked)) else {
                return;
            };
            has_panicked = error == JobError::Panicked;
            failures = failures.saturating_add(1);
            if failures.is_power_of_two() {
                tracing::warn!(job, %error, failures, "a job has failed, and starts again");
            }
            self.report(job, Some(error));
            backoff.wait().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_job_that_panics_starts_again_and_is_reported_until_it_has_recovered() {
        let jobs = Jobs::default();
        let (started, mut starts) = mpsc::unbounded_channel();
        let began = Instant::now();
        tokio::spawn(jobs.clone().run("a job", move || {
            started.send(began.elapsed().as_secs()).unwrap();
            assert!(began.elapsed().as_secs() >= 7, "the test's panic");
            pending()
        }));
        for expected in [0, 1, 3, 7] {
            assert_eq!(starts.recv().await, Some(expected));
        }
        let just_before = RECOVERY_TIME - Duration::from_secs(1);
        assert!(timeout(just_before, starts.recv()).await.is_err());
        let failure = jobs.failures().remove(0);
        assert_eq!((failure.error, failure.since), (JobError::Panicked, began));
        assert!(timeout(RECOVERY_TIME, starts.recv()).await.is_err());
        assert!(jobs.failures().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_hangs_is_no_recovery_from_an_error() {
        let jobs = Jobs::default();
        let mut first = Some(JobError::Attempt("no leader".to_owned()));
        let mut attempt = || match first.take() {
            Some(error) => std::future::ready(Err(error)).boxed(),
            None => pending().boxed(),
        };
        let mut retrying = pin!(jobs.retry("a job", BACKOFF, &mut attempt));
        assert!(timeout(RECOVERY_TIME * 2, &mut retrying).await.is_err());
        assert_eq!(jobs.failures().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_anew_in_each_term_and_its_failure_ends_with_the_term() {
        let jobs = Jobs::default();
        let terms = watch::Sender::new(None);
        let (event, mut events) = mpsc::unbounded_channel();
        let job = Job::new("a job").during(Scope::Terms(terms.subscribe()));
        let reported = jobs.clone();
        let start = move || {
            reported.report("a job", Some(JobError::Input("a file".to_owned())));
            let event = event.clone();
            event.send("start").unwrap();
            let end = OnEnd(move || event.send("end").unwrap_or_default());
            pending::<()>().map(move |()| drop(end)).boxed()
        };
        tokio::spawn(jobs.clone().supervise(job, Box::new(start)));
        for (term, expected) in [
            (None, &[][..]),
            (Some(1), &["start"]),
            (Some(2), &["end", "start"]),
            (None, &["end"]),
        ] {
            terms.send_replace(term.map(Term::new));
            let mut seen = Vec::new();
            while let Ok(event) = timeout(RECOVERY_TIME, events.recv()).await {
                seen.extend(event);
            }
            assert_eq!(seen, expected);
            assert_eq!(jobs.failures().len(), usize::from(term.is_some()));
        }
    }
}
