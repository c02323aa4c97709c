//! The one source of findings about refusals and failing jobs.
//!
//! The Kafka port reports every refusal, and the log every warning. No rule here names a limit or a
//! job. How an incident recurs decides whether it is a fault, and the fault ends when it stops.
//! What may have cost records comes as typed values from the node's incident log.

pub(crate) mod age;
mod histories;
mod repairs;
mod streak;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::mem::discriminant;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rivven_cluster::coordinator::IncidentRecord;
use rivven_cluster::coordinator::reports::{Blame, ClientEvent, FaultReport, Service};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::Unpoisoned as _;
use rivven_cluster::types::text::quoted;

use crate::model::{Cause, Severity};
pub(crate) use repairs::Repairs;
use streak::{Pattern, Streak};

/// Maximum number of streaks of each pattern. Clients choose names, and must not crowd out the rest.
const MAX_STREAKS: usize = 256;
/// Maximum number of remembered pairs of a principal and what it was served.
const MAX_SERVED: usize = 32_768;
/// The principal of clients without a login.
const ANONYMOUS: &str = "User:ANONYMOUS";
/// How long the node remembers that it has served a client. If that client is refused within this time,
/// the refusal is a warning and not only a notice.
const SERVED_MEMORY: Duration = Duration::from_secs(600);
/// Maximum length of a name or a reason, in characters.
const MAX_TEXT_CHARS: usize = 300;
/// The severity of a fault that does not count for the verdict.
pub(crate) const NOTICE: &str = "notice";
/// What is wrong if the settings for tokens seem to lock out every client.
pub(crate) const TOKEN_LOCKOUT: &str = "every token is refused";
/// What is wrong if a listener needs a password and the cluster has no user.
pub(crate) const USER_LOCKOUT: &str = "nobody can log in";
pub(crate) const DEAD_LETTERS_FAILING: &str = "dead letters keep failing";

/// How grave a line of the log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gravity {
    /// A warning. It is a fault if it repeats every few seconds.
    Warning,
    /// A warning that gives an error. It is also a fault if it repeats at a slow, steady pace.
    FailedAttempt,
    /// An error. One is a fault.
    Error,
    /// A panic, which has ended a task.
    Panic,
}

/// How often clients have connected to a listener, and how often it has served them. The counts are not
/// exact, so compare two readings only to learn whether the listener was used in between.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) connected: u64,
    pub(crate) served: u64,
}

/// What has gone wrong on this node lately. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Incidents(Arc<Mutex<Log>>);

#[derive(Debug, Default)]
struct Log {
    streaks: BTreeMap<Pattern, BTreeMap<u64, Streak>>,
    /// When each principal was last served. A key is the hash of the principal, with or without the
    /// kind of service and the topic or group.
    served: HashMap<u64, Instant>,
    usage: BTreeMap<String, Usage>,
    /// The jobs that have reported a failure and no recovery since, each with the cause and the reason.
    failing: BTreeMap<String, (Cause, String)>,
    /// The repairs that the program has reported itself.
    repairs: BTreeMap<&'static str, Repairs>,
}

/// A fault of this node. `severity` is `None` for a notice.
pub(crate) fn fault(
    cause: Cause,
    severity: Option<Severity>,
    what: &str,
    detail: &str,
) -> FaultReport {
    let mut fault = FaultReport::default();
    fault.cause = cause.code().to_owned();
    fault.severity = severity.map_or(NOTICE, Severity::name).to_owned();
    (fault.what, fault.detail) = (what.to_owned(), detail.to_owned());
    fault
}

fn key(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

fn cut(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

impl Incidents {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unpoisoned()
    }

    /// Takes in an event of the Kafka port.
    pub fn client(&self, event: ClientEvent<'_>) {
        self.log().client(event, Instant::now());
    }

    /// Takes in a line of the log. Lines with the same `source` and `subject` are one incident.
    pub fn logged(&self, gravity: Gravity, source: &str, subject: &str, line: &str) {
        let key = key((source, subject));
        self.log().logged(gravity, key, line, Instant::now());
    }

    /// Says why `job` fails, or that it works again. `job` is a phrase such as "the reload".
    pub fn set_failing(&self, job: &str, reason: Option<&str>) {
        self.set(Cause::JobFailing, format!("{} fails", cut(job)), reason);
    }

    /// Says why the node could not start with its files as they are now, or that it could.
    pub fn set_restart_fault(&self, reason: Option<&str>) {
        let what = "a restart would fail".to_owned();
        self.set(Cause::RestartWouldFail, what, reason);
    }

    /// Records the result of checking a token. `reason` is `None` if the token was accepted, and
    /// otherwise a reason for its refusal that may lock out every client.
    pub fn set_token_refusal(&self, reason: Option<&str>) {
        self.log().token_checked(reason, Instant::now());
    }

    /// Takes in a repair that the program reports itself.
    pub(crate) fn repaired(&self, mut repairs: Repairs) {
        let all = &mut self.log().repairs;
        repairs.count += all.get(repairs.what).map_or(0, |earlier| earlier.count);
        all.insert(repairs.what, repairs);
    }

    /// The findings and notices at `now_ms` from the node's incident log, whose `records` are oldest
    /// first.
    pub(crate) fn recorded_faults(
        &self,
        records: &[IncidentRecord],
        state: &ClusterState,
        now_ms: u64,
    ) -> Vec<FaultReport> {
        let mut latest = self.log().repairs.clone();
        let mut kinds = HashSet::new();
        let newest_first = records.iter().rev();
        let of_each_kind = newest_first.filter(|r| kinds.insert(discriminant(&r.incident)));
        for repairs in of_each_kind.filter_map(Repairs::of) {
            let reported = latest.get(repairs.what);
            if reported.is_none_or(|reported| reported.at_ms <= repairs.at_ms) {
                latest.insert(repairs.what, repairs);
            }
        }
        let mut faults = histories::faults(records, now_ms);
        faults.extend(latest.values().filter_map(|r| r.fault(state, now_ms)));
        faults
    }

    fn set(&self, cause: Cause, what: String, reason: Option<&str>) {
        let failing = &mut self.log().failing;
        failing.remove(&what);
        if let Some(reason) = reason.filter(|_| failing.len() < MAX_STREAKS) {
            failing.insert(what, (cause, cut(reason)));
        }
    }

    pub(crate) fn usage(&self, listener: &str) -> Usage {
        self.log().usage.get(listener).copied().unwrap_or_default()
    }

    /// Forgets the incidents that an outage may have caused, once that outage has ended. A fault that
    /// persists is recorded again by its next incident.
    pub(crate) fn forget_symptoms(&self) {
        self.log()
            .streaks
            .retain(|pattern, _| !pattern.is_symptom());
    }

    /// What is wrong now, one fault for each kind of incident.
    pub fn faults(&self) -> Vec<FaultReport> {
        self.log().faults(Instant::now())
    }
}

impl Log {
    fn client(&mut self, event: ClientEvent<'_>, now: Instant) {
        match event {
            ClientEvent::Connected {
                listener,
                principal,
            } => {
                self.usage_of(listener).connected += 1;
                self.note_served(key((principal, Service::Login, "")), now);
            }
            ClientEvent::Served {
                listener,
                principal,
                service,
                subject,
            } => {
                self.usage_of(listener).served += 1;
                self.note_served(key((principal, service, subject)), now);
                self.note_served(key((principal, subject)), now);
                // All clients without a login have the same name.
                if principal != ANONYMOUS {
                    self.note_served(key((principal, "")), now);
                }
                // A connection can outlive the record of its login, which expires after
                // `SERVED_MEMORY`.
                let login = key((principal, Service::Login, ""));
                if !self.served.contains_key(&login) {
                    self.note_served(login, now);
                }
            }
            ClientEvent::Refused {
                blame,
                what,
                principal,
                service,
                subject,
                detail,
                pause,
            } => {
                // Each client's mistakes and each topic's elections get their own streak. Otherwise
                // unrelated short incidents would look like one lasting fault.
                let (pattern, id) = match blame {
                    Blame::Client => (Pattern::ClientError, key((what, principal, subject))),
                    Blame::Transient => (Pattern::Transient, key((what, subject))),
                    _ => (Pattern::Refusal, key(what)),
                };
                let Some(streak) = self.hit(pattern, id, now) else {
                    return;
                };
                streak.pause = pause;
                streak.denied = [
                    Some(key((principal, service, subject))),
                    (service != Service::Login).then(|| key((principal, subject))),
                ];
                streak.what = cut(what);
                streak.detail = describe(principal, subject, detail);
            }
            _ => {}
        }
    }

    fn token_checked(&mut self, refusal: Option<&str>, now: Instant) {
        let Some(reason) = refusal else {
            self.streaks.remove(&Pattern::Lockout);
            return;
        };
        if let Some(streak) = self.hit(Pattern::Lockout, 0, now) {
            (streak.what, streak.detail) = (TOKEN_LOCKOUT.to_owned(), cut(reason));
        }
    }

    fn note_served(&mut self, client: u64, now: Instant) {
        if self.served.len() < MAX_SERVED || self.served.contains_key(&client) {
            self.served.insert(client, now);
        }
    }

    fn usage_of(&mut self, listener: &str) -> &mut Usage {
        self.usage.entry(listener.to_owned()).or_default()
    }

    fn logged(&mut self, gravity: Gravity, id: u64, line: &str, now: Instant) {
        let (pattern, what) = match gravity {
            Gravity::Warning
                if line.starts_with("records were deleted before their dead letters") =>
            {
                (Pattern::Warning, DEAD_LETTERS_FAILING)
            }
            Gravity::Warning => (Pattern::Warning, "a warning keeps recurring"),
            // Findings are merged by this text, and an application's trouble must not hide a broker's.
            Gravity::FailedAttempt if line.starts_with("cannot store the dead letters") => {
                (Pattern::FailedAttempt, DEAD_LETTERS_FAILING)
            }
            Gravity::FailedAttempt => (Pattern::FailedAttempt, "a background job keeps failing"),
            Gravity::Error => (Pattern::Error, "an error was logged"),
            Gravity::Panic => (Pattern::Panic, "a task has panicked"),
        };
        if let Some(streak) = self.hit(pattern, id, now) {
            (streak.what, streak.detail) = (what.to_owned(), cut(line));
        }
    }

    /// Counts an incident. Returns its streak at most about once per second, so that the caller updates
    /// the streak's texts no more often.
    fn hit(&mut self, pattern: Pattern, id: u64, now: Instant) -> Option<&mut Streak> {
        let streaks = self.streaks.entry(pattern).or_default();
        if streaks.len() >= MAX_STREAKS && !streaks.contains_key(&id) {
            return None;
        }
        let streak = streaks.entry(id).or_insert_with(|| Streak::new(now));
        streak.hit(pattern, now).then_some(streak)
    }

    /// The faults at `now`, one for each kind of incident. Drops what is over.
    fn faults(&mut self, now: Instant) -> Vec<FaultReport> {
        let streaks = self.streaks.values().flat_map(BTreeMap::values);
        let denied: HashSet<_> = streaks.flat_map(|s| s.denied).flatten().collect();
        self.served
            .retain(|key, at| now < *at + SERVED_MEMORY || denied.contains(key));
        let warning = Some(Severity::Warning);
        let failing = self.failing.iter();
        let failing = failing.map(|(what, (cause, reason))| fault(*cause, warning, what, reason));
        let mut faults: Vec<_> = failing.collect();
        for (pattern, streaks) in &mut self.streaks {
            streaks.retain(|_, streak| !streak.is_over(*pattern, now));
            for streak in streaks.values().filter(|s| s.is_fault(*pattern, now)) {
                let denied = streak.denied.iter().flatten();
                let mut served = denied.filter_map(|key| self.served.get(key));
                let has_lost_service = served.any(|at| *at <= streak.first);
                let mut what = streak.what.clone();
                let (cause, severity) = match pattern {
                    Pattern::ClientError if has_lost_service => {
                        what += ", for a client that was served before";
                        (Cause::RequestsRefused, warning)
                    }
                    Pattern::ClientError => (Cause::ClientErrors, None),
                    Pattern::Lockout => (Cause::RequestsRefused, warning),
                    Pattern::Refusal if !streak.has_recurred() => (Cause::RequestsRefused, warning),
                    Pattern::Refusal | Pattern::Transient => {
                        (Cause::RequestsRefused, Some(Severity::Critical))
                    }
                    _ => (Cause::JobFailing, warning),
                };
                if faults.iter().all(|fault| fault.what != what) {
                    let mut fault = fault(cause, severity, &what, &streak.detail);
                    fault.is_symptom = pattern.is_symptom();
                    faults.push(fault);
                }
            }
        }
        faults
    }
}

fn describe(principal: &str, subject: &str, detail: &str) -> String {
    let named =
        |word, name: &str| (!name.is_empty()).then(|| format!("{word} {}", quoted(&cut(name))));
    let who: Vec<_> = [named("by", principal), named("on", subject)]
        .into_iter()
        .flatten()
        .collect();
    match (cut(detail), who.join(" ")) {
        (detail, who) if who.is_empty() => detail,
        (detail, who) if detail.is_empty() => format!("the latest was {who}"),
        (detail, who) => format!("{detail} (the latest was {who})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log, its first instant, and what the client does next.
    struct Scene(Log, Instant, Service);

    impl Scene {
        fn new() -> Self {
            Self(Log::default(), Instant::now(), Service::Write)
        }

        fn at(&self, second: u64) -> Instant {
            self.1 + Duration::from_secs(second)
        }

        fn refuse(&mut self, seconds: impl IntoIterator<Item = u64>, blame: Blame, subject: &str) {
            for second in seconds {
                let event = ClientEvent::Refused {
                    blame,
                    what: "x is refused",
                    principal: "User:app",
                    service: self.2,
                    subject,
                    detail: "a limit",
                    pause: Duration::ZERO,
                };
                self.0.client(event, self.at(second));
            }
        }

        fn serve(&mut self, second: u64, subject: &str) {
            let (listener, principal) = ("default", "User:app");
            let event = ClientEvent::Served {
                listener,
                principal,
                service: self.2,
                subject,
            };
            self.0.client(event, self.at(second));
        }

        fn log(&mut self, seconds: impl IntoIterator<Item = u64>, gravity: Gravity) {
            for second in seconds {
                self.0.logged(gravity, 1, "cannot", self.at(second));
            }
        }

        fn faults(&mut self, second: u64) -> String {
            let faults = self.0.faults(self.at(second)).into_iter();
            let faults: Vec<_> = faults
                .map(|f| format!("{} {}", f.severity, f.cause))
                .collect();
            faults.join(", ")
        }
    }

    #[test]
    fn a_refusal_by_the_cluster_counts_at_once_and_clears_when_it_stops() {
        let mut scene = Scene::new();
        scene.refuse([0], Blame::Cluster, "orders");
        assert_eq!(scene.faults(0), "warning requests_refused");
        scene.refuse([1], Blame::Cluster, "other");
        assert_eq!(scene.faults(31), "critical requests_refused");
        assert_eq!(scene.faults(32), "");
    }

    #[test]
    fn an_election_is_no_fault_but_a_refusal_that_lasts_is() {
        let mut scene = Scene::new();
        scene.refuse(0..8, Blame::Transient, "a");
        scene.refuse(8..16, Blame::Transient, "b");
        assert_eq!(scene.faults(16), "");
        scene.refuse(16..20, Blame::Transient, "b");
        assert_eq!(scene.faults(20), "critical requests_refused");
        assert_eq!(scene.faults(32), "");
    }

    #[test]
    fn a_client_error_is_a_finding_only_if_it_has_ended_the_service_of_that_client() {
        let mut scene = Scene::new();
        scene.serve(0, "orders");
        scene.refuse([1, 1, 2], Blame::Client, "orders");
        assert_eq!(scene.faults(2), "");
        scene.refuse(20..40, Blame::Client, "forbidden");
        assert_eq!(scene.faults(40), "notice client_errors");
        scene.refuse(60..80, Blame::Client, "orders");
        assert_eq!(scene.faults(80), "warning requests_refused");
        scene.serve(80, "orders");
        assert_eq!(scene.faults(80), "notice client_errors");
    }

    #[test]
    fn reads_do_not_make_up_for_refused_writes_or_logins() {
        for (refused, subject) in [(Service::Write, "orders"), (Service::Login, "")] {
            let mut scene = Scene::new();
            scene.serve(0, "orders");
            scene.2 = refused;
            scene.refuse(10..30, Blame::Client, subject);
            scene.2 = Service::Other;
            scene.serve(30, "orders");
            assert_eq!(scene.faults(30), "warning requests_refused", "{refused:?}");
        }
    }

    #[test]
    fn a_client_that_now_fails_in_another_request_is_a_finding_for_as_long_as_it_fails() {
        // A producer that has lost its rights fails in Metadata or InitProducerId.
        for subject in ["orders", ""] {
            let mut scene = Scene::new();
            scene.serve(0, "orders");
            scene.2 = Service::Other;
            scene.refuse(10..900, Blame::Client, subject);
            assert_eq!(scene.faults(900), "warning requests_refused", "{subject}");
            scene.2 = Service::Write;
            scene.serve(900, "orders");
            assert_eq!(scene.faults(900), "notice client_errors", "{subject}");
        }
    }

    #[test]
    fn refused_tokens_are_a_finding_until_one_is_accepted() {
        let mut scene = Scene::new();
        for second in 0..=10 {
            assert_eq!(scene.faults(second), "");
            scene.0.token_checked(Some("no key"), scene.at(second));
        }
        assert_eq!(scene.faults(10), "warning requests_refused");
        scene.0.token_checked(None, scene.at(11));
        assert_eq!(scene.faults(11), "");
    }

    #[test]
    fn the_errors_of_clients_are_bounded_and_hide_no_refusal() {
        let mut scene = Scene::new();
        (0..2 * MAX_STREAKS).for_each(|n| scene.refuse([0], Blame::Client, &n.to_string()));
        assert_eq!(scene.0.streaks[&Pattern::ClientError].len(), MAX_STREAKS);
        scene.refuse([0], Blame::Cluster, "");
        assert_eq!(scene.faults(0), "warning requests_refused");
    }

    #[test]
    fn any_job_that_fails_at_its_own_pace_is_found_and_scattered_warnings_are_not() {
        let mut scene = Scene::new();
        scene.log([0, 3, 50, 52, 140], Gravity::FailedAttempt);
        scene.log([100, 120, 140], Gravity::Warning);
        assert_eq!(scene.faults(140), "");
        scene.log([400, 460, 520], Gravity::FailedAttempt);
        assert_eq!(scene.faults(579), "warning job_failing");
        assert_eq!(scene.faults(660), "");
        scene.log(700..=710, Gravity::Warning);
        assert_eq!(scene.faults(710), "warning job_failing");
        scene.log([800], Gravity::Error);
        assert_eq!(
            [scene.faults(830), scene.faults(831)],
            ["warning job_failing", ""]
        );
    }

    #[test]
    fn a_job_that_says_so_fails_until_it_recovers_and_the_end_of_an_outage_clears_only_symptoms() {
        let incidents = Incidents::default();
        incidents.set_failing("the reload", Some("no file"));
        incidents.logged(Gravity::Error, "a.rs:1", "", "cannot");
        assert_eq!(incidents.faults().len(), 2);
        incidents.forget_symptoms();
        let expected = fault(
            Cause::JobFailing,
            Some(Severity::Warning),
            "the reload fails",
            "no file",
        );
        assert_eq!(incidents.faults(), [expected]);
        incidents.set_failing("the reload", None);
        assert_eq!(incidents.faults(), []);
    }
}
