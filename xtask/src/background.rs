//! Runs a command at a lower CPU priority while other work goes on.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::{Failure, files};

pub(crate) const LOWEST_PRIORITY: u8 = 19;

/// Runs the command beside a watcher, which ends the whole process group when the standard input
/// closes. That also happens when this program is killed, so no compiler or node outlives it.
const WATCHED: &str =
    r#"exec 3<&0; (read -r _ <&3; kill 0) & exec nice -n "$0" "$@" </dev/null 3<&-"#;
const POLL: Duration = Duration::from_millis(100);

/// A shell that leads a new process group.
///
/// Linux shares the CPU by session first, and applies niceness only within one. Kafka's brokers and
/// clients each have a session, so a command of normal priority needs its own too.
fn shell(niceness: u8) -> Command {
    if niceness == 0 && cfg!(target_os = "linux") {
        let mut session = Command::new("setsid");
        session.arg("sh");
        return session;
    }
    let mut shell = Command::new("sh");
    shell.process_group(0);
    shell
}

/// A running command whose output goes to a file. Dropping it ends the command and its children.
pub(crate) struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(command: &Command, niceness: u8, log: PathBuf) -> Result<Self, Failure> {
        let mut shell = shell(niceness);
        shell.args(["-c", WATCHED, &niceness.to_string()]);
        shell.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            shell.current_dir(dir);
        }
        let mut spawn = || {
            log.parent().map_or(Ok(()), fs::create_dir_all)?;
            let file = File::create(&log)?;
            shell.stdin(Stdio::piped());
            shell.stdout(file.try_clone()?).stderr(file).spawn()
        };
        let child =
            spawn().map_err(|error| Failure::new(format!("cannot start {command:?}: {error}")))?;
        Ok(Self { child, log })
    }

    /// Returns whether the command succeeded, or `None` if it had to be ended at the deadline.
    pub(crate) fn wait_until(mut self, deadline: Option<Instant>) -> Result<Option<bool>, Failure> {
        loop {
            // `wait` would close the standard input first.
            let status = self.child.try_wait().map_err(files::failure(&self.log))?;
            if status.is_some() || deadline.is_some_and(|end| end <= Instant::now()) {
                return Ok(status.map(|status| status.success()));
            }
            std::thread::park_timeout(POLL);
        }
    }

    /// Waits for the command, prints its output, and returns whether it succeeded.
    pub(crate) fn finish(self) -> Result<bool, Failure> {
        let log = self.log.clone();
        let has_passed = self.wait_until(None)?;
        eprint!("{}", String::from_utf8_lossy(&files::read_bytes(&log)?));
        Ok(has_passed == Some(true))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // This closes the standard input. An error means that the command has already ended.
        drop(self.child.wait());
    }
}
