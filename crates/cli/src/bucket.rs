//! The commands that use the bucket: backups of the running cluster, restores, and the state of tiered topics.

mod args;
pub(crate) mod output;
mod restore;

use std::time::{Duration, Instant};

use bytesize::ByteSize;
use hyper::StatusCode;
use rivven_coordinator::bucket::{
    BackupCheck, BackupSchedule, BackupSummary, BucketProblem, BucketStatus, ProblemKind,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::args::{Action, Change};
pub(crate) use self::args::{BackupAction, BucketArgs, Restore};
use crate::admin_client::{AdminArgs, AdminClient, AdminError};
use crate::console::{Console, counted};
use crate::failure::Failure;

/// How long a command that waits bears with errors, as during an election.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const DAMAGED: Failure = Failure::Status(3);

pub(crate) struct Bucket {
    client: AdminClient,
    console: Console,
}

pub(crate) fn run(args: BucketArgs, console: Console) -> Result<(), Failure> {
    let of = |admin: &AdminArgs| Bucket::of(admin, console);
    let confirmed = |change, effect: &str| Bucket::confirmed(&change, effect, console);
    match args.action {
        Action::Status { admin } => of(&admin)?
            .status()
            .map(|status| console.print(&status, || output::status(&status))),
        Action::Forget { names, change } => {
            let bucket = confirmed(
                change,
                "lets the cluster delete objects that the other one would need if it ran",
            )?;
            names
                .into_iter()
                .try_for_each(|name| bucket.change("forget", &[("name", name)]))
        }
        Action::Accept(change) => confirmed(
            change,
            "gives up the backups that this bucket lacks, and counts the tiered records that it lacks as damaged",
        )?
        .change("accept", &[]),
        Action::Skip {
            topic,
            partition,
            offset,
            change,
        } => {
            let effect = format!(
                "gives up the records of {topic}-{partition} that cannot be read at offset {offset}"
            );
            let parameters = [
                ("topic", topic.to_string()),
                ("partition", partition.to_string()),
                ("offset", offset.to_string()),
            ];
            confirmed(change, &effect)?.change("skip", &parameters)
        }
        Action::Remove { id, change } => {
            let effect = format!(
                "deletes all backups and tiered records of the cluster {id}, even if that is only stopped"
            );
            confirmed(change, &effect)?.remove(&id)
        }
        Action::GiveUp(change) => confirmed(
            change,
            "removes the schedule, and leaves the old bucket's objects to you",
        )?
        .change("give-up", &[]),
    }
}

pub(crate) fn manage_backups(action: BackupAction, console: Console) -> Result<(), Failure> {
    let of = |admin: &AdminArgs| Bucket::of(admin, console);
    let confirmed = |change, effect: &str| Bucket::confirmed(&change, effect, console);
    match action {
        BackupAction::Cancel { admin } => of(&admin)?.change("cancel-backup", &[]),
        BackupAction::Schedule {
            every, keep, admin, ..
        } => of(&admin)?.schedule(every.zip(keep)),
        BackupAction::List {
            backup: None,
            admin,
        } => of(&admin)?.list(),
        BackupAction::List {
            backup: Some(id),
            admin,
        } => of(&admin)?.describe(id).map(|backup| {
            console.print(&backup, || {
                format!(
                    "The {}\n\n{}",
                    output::contents(&backup),
                    output::topics(&backup.topics)
                )
            })
        }),
        BackupAction::Prune { keep, change } => confirmed(
            change,
            &format!("deletes the cluster's backups except for the newest {keep}"),
        )?
        .prune(keep),
        BackupAction::CancelRestore(change) => {
            confirmed(change, "deletes the restored topics that are not open yet")?
                .change("cancel-restore", &[])
        }
    }
}

fn explain(error: AdminError) -> Failure {
    match error {
        AdminError::Refused {
            status: StatusCode::NOT_FOUND,
            ..
        } => Failure::Failed("that node runs a version without this command".to_owned()),
        error => error.into(),
    }
}

/// Repeats a request that changes nothing while it fails.
fn patiently<T>(request: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match request() {
            Err(Failure::Failed(_)) if began.elapsed() < PATIENCE => {
                std::thread::park_timeout(POLL_INTERVAL)
            }
            result => return result,
        }
    }
}

/// Whether a restore waits at damaged records.
fn is_blocked(problem: &BucketProblem) -> bool {
    problem.kind == ProblemKind::Download && problem.seconds.is_none()
}

impl Bucket {
    pub(crate) fn of(admin: &AdminArgs, console: Console) -> Result<Self, Failure> {
        admin.client().map(|client| Self { client, console })
    }

    fn confirmed(change: &Change, effect: &str, console: Console) -> Result<Self, Failure> {
        let question = format!("This {effect}. Go on?");
        change
            .confirm
            .require(console, &question, &format!("this {effect}"))?;
        Self::of(&change.admin, console)
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.client.get_json(path).map_err(explain)
    }

    fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        parameters: &[(&str, String)],
    ) -> Result<T, Failure> {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(parameters)
            .finish();
        let body = self
            .client
            .post(&format!("/bucket/{route}?{query}"))
            .map_err(explain)?;
        serde_json::from_str(&body)
            .map_err(|error| Failure::Failed(format!("cannot read the response: {error}")))
    }

    fn change(&self, route: &str, parameters: &[(&str, String)]) -> Result<(), Failure> {
        let done: Value = self.post(route, parameters)?;
        self.console.print(&done, || {
            done["message"].as_str().unwrap_or_default().to_owned()
        });
        Ok(())
    }

    fn status(&self) -> Result<BucketStatus, Failure> {
        self.get::<Option<_>>("/bucket")?.ok_or_else(|| Failure::BadInput("the cluster has no bucket; every node needs this version, and bucket.url or bucket.directory".to_owned()))
    }

    fn describe(&self, id: u64) -> Result<BackupSummary, Failure> {
        self.get(&format!("/bucket/backups?backup={id}"))
    }

    /// Shows the progress until `outcome` has one.
    fn wait<T>(
        &self,
        outcome: impl Fn(&BucketStatus) -> Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut shown = Instant::now();
        loop {
            let lost = |error: Failure| {
                Failure::Failed(format!(
                    "{}; the cluster goes on, and `rivven-node bucket status` shows the outcome",
                    error.into_message()
                ))
            };
            // The cluster has a bucket, so an answer without one comes from a node that is starting.
            let ask = || {
                self.status()
                    .map_err(|error| Failure::Failed(error.into_message()))
            };
            let status = patiently(ask).map_err(lost)?;
            if let Some(outcome) = outcome(&status) {
                return outcome;
            }
            if shown.elapsed() >= PROGRESS_INTERVAL {
                let problem = status.problems.iter().find(|problem| {
                    problem.seconds.is_some() || problem.kind == ProblemKind::Unreachable
                });
                let reason = problem
                    .map(|problem| format!("; {}", problem.message))
                    .unwrap_or_default();
                self.console.note(
                    &(output::progress(&status)
                        .unwrap_or_else(|| "Waiting for all partitions".to_owned())
                        + &reason),
                );
                shown = Instant::now();
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    pub(crate) fn back_up(&self, is_full: bool) -> Result<(), Failure> {
        let after =
            self.post::<Value>("take-backup", &[("full", is_full.to_string())])?["after"].as_u64();
        let id = self.wait(|status| {
            if status.newest_backup > after {
                return status.newest_backup.map(Ok);
            }
            if status.failed_backup <= after {
                return None;
            }
            let mut problems = status.problems.iter();
            let text = match problems.find(|problem| problem.kind == ProblemKind::BackupFailed) {
                Some(problem) => format!("the backup has failed: {}", problem.message),
                None => "the backup was cancelled, or its failure was dismissed".to_owned(),
            };
            Some(Err(Failure::Failed(text)))
        })?;
        // The newest backup may be a later one. Only a node of release 0.1.7 goes by its id.
        let path = format!(
            "/bucket/backups?backup={id}&after={}",
            after.unwrap_or_default()
        );
        let backup: BackupSummary =
            patiently(|| self.get(&path)).map_err(|error| Failure::Failed(error.into_message()))?;
        self.console.print(&backup, || {
            format!(
                "Took the {}. It added {}.",
                output::contents(&backup),
                ByteSize(backup.added_bytes)
            )
        });
        crate::mirror::note_in_backup(&self.client, self.console);
        let problems = patiently(|| self.status())?.problems;
        let damage = problems.iter().find(|problem| {
            matches!(problem.kind, ProblemKind::Damage | ProblemKind::Unreadable)
                || is_blocked(problem)
        });
        let Some(damage) = damage
            .map(|it| &it.message)
            .or_else(|| backup.damage.first())
        else {
            return Ok(());
        };
        self.console.note(&format!(
            "warning: it shares records that cannot be read: {damage}"
        ));
        Err(DAMAGED)
    }

    fn schedule(&self, schedule: Option<(Duration, u32)>) -> Result<(), Failure> {
        let schedule = schedule.map(|(every, keep)| {
            BackupSchedule::new(every.as_secs().max(1).try_into().unwrap_or(u32::MAX), keep)
        });
        let (seconds, keep) =
            schedule.map_or((0, 0), |schedule| (schedule.every_seconds, schedule.keep));
        let done: Value = self.post(
            "schedule",
            &[
                ("every_seconds", seconds.to_string()),
                ("keep", keep.to_string()),
            ],
        )?;
        self.console.print(&done, || output::schedule(schedule));
        Ok(())
    }

    fn list(&self) -> Result<(), Failure> {
        let (mut backups, mut outcome) = (Vec::new(), Ok(()));
        for id in self.get::<Vec<u64>>("/bucket/backups")? {
            match self.describe(id) {
                Ok(backup) => {
                    if let Some(damage) = backup.damage.first() {
                        self.console
                            .note(&format!("warning: the backup {id} is damaged: {damage}"));
                    }
                    backups.push(backup);
                }
                Err(Failure::BadInput(_pruned_meanwhile)) => {}
                Err(error) => {
                    self.console.note(&format!(
                        "cannot read the backup {id}: {}",
                        error.into_message()
                    ));
                    outcome = Err(DAMAGED);
                }
            }
        }
        let own = self.status().ok().map(|status| status.folder);
        self.console.print(&json!({"backups": backups}), || {
            output::backups(&backups, own.as_deref())
        });
        outcome
    }

    /// Takes all steps of a check. Returns the intact bytes, and the problems.
    fn check(&self, route: &str, fixed: &[(&str, String)]) -> Result<(u64, Vec<String>), Failure> {
        let mut next = Some((0, 0));
        let mut bytes = 0;
        let mut problems = Vec::new();
        while let Some((chain, offset)) = next {
            let position = [("chain", chain.to_string()), ("offset", offset.to_string())];
            let step: BackupCheck = patiently(|| self.post(route, &[fixed, &position].concat()))?;
            next = step.next;
            bytes += step.bytes;
            problems.extend(step.problems);
            if next.is_some() {
                self.console.note(&format!("Checked {}", ByteSize(bytes)));
            }
        }
        Ok((bytes, problems))
    }

    pub(crate) fn verify(&self, backup: Option<u64>) -> Result<(), Failure> {
        let id = match backup.or(self.status()?.newest_backup) {
            Some(id) => id,
            None => {
                let any = self.get::<Vec<u64>>("/bucket/backups")?.pop();
                let id =
                    any.ok_or_else(|| Failure::BadInput("the bucket has no backups".to_owned()))?;
                self.console.note(&format!(
                    "note: this cluster knows no backup of its own, so this checks the newest in the bucket; `backup list` \
                     shows which cluster has taken {id}"
                ));
                id
            }
        };
        let (bytes, problems) = self.check("verify", &[("backup", id.to_string())])?;
        self.console.print(
            &json!({"id": id, "bytes": bytes, "problems": problems}),
            || match problems[..] {
                [] => format!("The backup {id} is intact: checked {}", ByteSize(bytes)),
                _ => format!(
                    "The backup {id} cannot be restored whole:\n  {}",
                    problems.join("\n  ")
                ),
            },
        );
        problems.is_empty().then_some(()).ok_or(DAMAGED)
    }

    fn prune(&self, keep: usize) -> Result<(), Failure> {
        let mut pruned = Vec::<u64>::new();
        while let Some(more) = Some(self.post::<Vec<u64>>("prune", &[("keep", keep.to_string())])?)
            .filter(|more| more.iter().any(|id| !pruned.contains(id)))
        {
            pruned.extend(more);
        }
        self.console.print(&json!({"pruned": pruned}), || {
            format!("Pruned {}", counted(pruned.len(), "backup"))
        });
        Ok(())
    }

    fn remove(&self, cluster: &str) -> Result<(), Failure> {
        let step = || self.post::<Value>("remove", &[("cluster", cluster.to_owned())]);
        let mut outcome = step()?;
        self.console
            .note("Waiting for a sign that the cluster runs, and then deleting its folder");
        while outcome["is_removed"] != true {
            std::thread::park_timeout(POLL_INTERVAL * 5);
            outcome = patiently(step)?;
        }
        self.console
            .print(&outcome, || format!("Removed the folder of {cluster}"));
        Ok(())
    }
}
