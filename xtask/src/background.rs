//! Runs a command at the lowest CPU priority while other work goes on.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::Failure;

/// A running command whose output goes to a file. Dropping it kills the command.
pub(crate) struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(command: &Command, log: PathBuf) -> Result<Self, Failure> {
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"])
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            nice.current_dir(dir);
        }
        let mut spawn = || {
            log.parent().map_or(Ok(()), fs::create_dir_all)?;
            let file = File::create(&log)?;
            nice.stdin(Stdio::null())
                .stdout(file.try_clone()?)
                .stderr(file)
                .spawn()
        };
        let child =
            spawn().map_err(|error| Failure::new(format!("cannot start {command:?}: {error}")))?;
        Ok(Self { child, log })
    }

    /// Waits for the command, prints its output, and returns whether it succeeded.
    pub(crate) fn finish(mut self) -> Result<bool, Failure> {
        let failed = |error| Failure::new(format!("{}: {error}", self.log.display()));
        let status = self.child.wait().map_err(failed)?;
        eprint!(
            "{}",
            String::from_utf8_lossy(&fs::read(&self.log).map_err(failed)?)
        );
        Ok(status.success())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Errors mean that the command has already ended.
        drop(self.child.kill());
        drop(self.child.wait());
        drop(fs::remove_file(&self.log));
    }
}
