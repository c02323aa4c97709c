//! Starts, kills and listens to the processes of `tests/data/librdkafka_transactions.py`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rivven_core_types::{Rng, Unpoisoned};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::watch;

use super::history::History;
use crate::process::workspace_root;
use crate::{Doing, Failure};

pub(super) const GROUP: &str = "processors";
pub(super) const INPUT: &str = "input";
pub(super) const OUTPUTS: [&str; 2] = ["output-fsync", "output-replicated"];
/// Shorter than the longest faults, so that live producers time out too.
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(6);
const MIN_LIFE_MS: u64 = 5_000;
const MAX_LIFE_MS: u64 = 45_000;
/// One successor in this many has a new identity. It does not fence its predecessor, whose
/// transaction must time out while the group rebalances.
const NEW_IDENTITY_ONE_IN: u64 = 4;

#[derive(Debug, Clone)]
pub(super) struct Application {
    python: String,
    brokers: String,
    log: PathBuf,
    history: Arc<Mutex<History>>,
}

impl Application {
    /// librdkafka's log goes into `dir`.
    pub(super) fn new(python: &str, brokers: &[SocketAddr], dir: &Path) -> Self {
        let brokers: Vec<String> = brokers.iter().map(ToString::to_string).collect();
        Self {
            python: python.to_owned(),
            brokers: brokers.join(","),
            log: dir.join("transactions.log"),
            history: Arc::default(),
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unpoisoned()
    }

    /// Reads a topic until the future is dropped.
    pub(super) async fn read(self, topic: &str, rack: &str) -> Result<(), Failure> {
        self.run(&["read", topic, rack], std::future::pending())
            .await
    }

    /// Runs one processor after the other until `stopped` changes.
    pub(super) async fn process(
        self,
        slot: usize,
        mut rng: Rng,
        mut stopped: watch::Receiver<bool>,
    ) -> Result<(), Failure> {
        let timeout = TRANSACTION_TIMEOUT.as_millis().to_string();
        let (mut lives, mut identities) = (0, 0);
        while !*stopped.borrow() {
            let (name, identity) = (
                format!("{slot}.{lives}"),
                format!("app-{slot}-{identities}"),
            );
            let mut arguments = vec!["process", &name, &identity, &timeout, GROUP, INPUT];
            arguments.extend(OUTPUTS);
            let life = Duration::from_millis(MIN_LIFE_MS + rng.below(MAX_LIFE_MS - MIN_LIFE_MS));
            let death = async { drop(tokio::time::timeout(life, stopped.changed()).await) };
            self.run(&arguments, death).await?;
            lives += 1;
            identities += usize::from(rng.below(NEW_IDENTITY_ONE_IN) == 0);
        }
        Ok(())
    }

    /// Runs the program until it is fenced, or sends it SIGKILL at `death`. Records all its events.
    async fn run(
        &self,
        arguments: &[&str],
        death: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let what = || format!("the application ({})", arguments.join(" "));
        let mut child = Command::new(&self.python)
            .arg(workspace_root().join("tests/data/librdkafka_transactions.py"))
            .arg(&self.brokers)
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(&self.log)?)
            .kill_on_drop(true)
            .spawn()
            .doing(what)?;
        let stdout = child.stdout.take().ok_or("no pipe").doing(what)?;
        let (mut lines, mut death) = (BufReader::new(stdout).lines(), pin!(death));
        let mut is_killed = false;
        loop {
            tokio::select! {
                line = lines.next_line() => match line? {
                    Some(line) => self.history().record(&line).ok_or(&line).doing(what)?,
                    None => break,
                },
                () = &mut death, if !is_killed => {
                    child.start_kill().doing(what)?;
                    self.history().record_kill();
                    is_killed = true;
                }
            }
        }
        let status = child.wait().await.doing(what)?;
        if is_killed || status.success() {
            return Ok(());
        }
        Err(format!("{status}; see {}", self.log.display())).doing(what)
    }
}
