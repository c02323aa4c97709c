//! `rivven-node backup restore`: begins a restore, waits for it, and checks the history that it reads in place.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use hyper::StatusCode;
use rivven_coordinator::bucket::{BucketProblem, ProblemKind, RestorePlan};
use serde_json::{Value, json};

use super::args::Restore;
use super::{Bucket, DAMAGED, PATIENCE, is_blocked, output, patiently};
use crate::admin_client::AdminError;
use crate::failure::Failure;

/// What a restore lacks.
#[derive(Default)]
struct Lacks {
    skipped: Vec<String>,
    unreadable: Vec<String>,
}

impl Restore {
    fn parameters(&self) -> Vec<(&'static str, String)> {
        let configs = BTreeMap::from_iter(self.set.iter().map(|set| (&set.key, &set.value)));
        let mut parameters = vec![
            ("dry_run", self.dry_run.to_string()),
            ("offsets", self.offsets.to_string()),
            ("configs", json!(configs).to_string()),
        ];
        parameters.extend(self.backup.map(|id| ("backup", id.to_string())));
        parameters.extend(self.topic.iter().map(|name| ("topic", name.to_string())));
        parameters.extend(self.new_name.iter().map(|name| ("as", name.to_string())));
        // Release 0.1.7 refuses these names.
        for (name, is_set) in [("accept_loss", self.accept_loss), ("drill", self.drill)] {
            parameters.extend(is_set.then(|| (name, "true".to_owned())));
        }
        parameters
    }

    /// Whether it may mean a restore that is running.
    fn only_accepts_loss(&self) -> bool {
        let names_one = self.backup.is_some() || self.topic.is_some() || !self.set.is_empty();
        self.accept_loss && !names_one && !self.drill && !self.dry_run
    }
}

impl Bucket {
    pub(crate) fn restore(&self, restore: &Restore) -> Result<(), Failure> {
        if restore.accept_loss && !restore.dry_run && self.status()?.is_restoring {
            if !restore.only_accepts_loss() {
                return Err(Failure::Failed("a restore is running; to let it skip what is damaged, give --accept-loss and nothing else".to_owned()));
            }
            let running: Value = self.post("accept-loss", &[])?;
            self.await_restore(restore, |id| id == running["restore"].as_u64())?;
            let query = format!(
                "?restore={}&topics={}",
                running["restore"], running["topics"]
            );
            let lacks = self.lacks(true, &query)?;
            return self.report(json!({}), "The restore has ended.", &lacks);
        }
        let plan: RestorePlan = self.post("restore", &restore.parameters())?;
        for note in &plan.notes {
            self.console.note(&format!("note: {note}"));
        }
        let contents = output::contents(&plan.backup);
        let bytes = ByteSize(plan.download_bytes);
        if restore.dry_run {
            self.console.print(&plan, || {
                format!("Would restore from the {contents}. The nodes would download {bytes}.")
            });
            return Ok(());
        }
        let has_history = plan.backup.bytes > plan.download_bytes;
        if has_history {
            let when = if restore.no_verify {
                ""
            } else {
                " if this command fails or is interrupted"
            };
            self.console.note(&format!(
                "note: the history stays unchecked{when}; `rivven-node backup verify --id {}` checks it",
                plan.backup.id
            ));
        }
        self.await_restore(restore, |id| id == Some(plan.id))?;
        let checks = has_history && !restore.no_verify;
        if checks {
            self.console
                .note("All partitions serve. Checking the history that they read in place");
        }
        let text = format!("Restored from the {contents}. The nodes downloaded {bytes}.");
        let topics = restore
            .topic
            .as_ref()
            .map_or(plan.backup.topics.len(), |_| 1);
        let query = format!("?restore={}&topics={topics}", plan.id);
        self.report(json!(plan), &text, &self.lacks(checks, &query)?)
    }

    fn await_restore(
        &self,
        restore: &Restore,
        is_cancelled: impl Fn(Option<u64>) -> bool,
    ) -> Result<(), Failure> {
        let is_stalled = |problem: &&BucketProblem| {
            let is_late = matches!(problem.kind, ProblemKind::Restore | ProblemKind::Download)
                && problem.seconds > Some(PATIENCE.as_secs());
            is_late || is_blocked(problem) && !restore.accept_loss
        };
        self.wait(|status| {
            let text = match status.problems.iter().find(is_stalled) {
                _ if is_cancelled(status.cancelled_restore) => {
                    "the restore was cancelled".to_owned()
                }
                _ if !status.is_restoring => return Some(Ok(())),
                Some(problem) => format!(
                    "the restore is stalled, and goes on once this is mended: {}",
                    problem.message
                ),
                None => return None,
            };
            Some(Err(Failure::Failed(text)))
        })
    }

    /// `query` names the restore, so that one that has begun since does not answer in its place.
    fn lacks(&self, checks_history: bool, query: &str) -> Result<Lacks, Failure> {
        let mut lacks = Lacks::default();
        let asked = self.client.get_json::<Vec<String>>("/bucket/losses");
        if let Err(AdminError::Refused {
            status: StatusCode::NOT_FOUND,
            ..
        }) = asked
        {
            self.console.note("note: that node's version cannot check the history; run `rivven-node backup verify`");
            return Ok(lacks);
        }
        if checks_history {
            lacks.unreadable = self.check("check-restore", &[])?.1;
        }
        lacks.skipped = patiently(|| self.get(&format!("/bucket/losses{query}")))?;
        Ok(lacks)
    }

    fn report(&self, mut value: Value, text: &str, lacks: &Lacks) -> Result<(), Failure> {
        value["losses"] = json!(lacks.skipped);
        value["problems"] = json!(lacks.unreadable);
        let mut text = text.to_owned();
        for (heading, lines) in [
            ("It has skipped these records:", &lacks.skipped),
            (
                "These records are damaged or missing. Put their objects back, or give them up with `rivven-node bucket \
                 skip TOPIC -p PARTITION --offset OFFSET`:",
                &lacks.unreadable,
            ),
        ] {
            if !lines.is_empty() {
                text += &format!("\n{heading}\n  {}", lines.join("\n  "));
            }
        }
        self.console.print(&value, || text.clone());
        if lacks.skipped.is_empty() && lacks.unreadable.is_empty() {
            return Ok(());
        }
        Err(DAMAGED)
    }
}
