use super::*;

struct Scene(Log, Instant);

impl Scene {
    fn new() -> Self {
        Self(Log::default(), Instant::now())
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
