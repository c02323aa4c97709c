//! A child process that is talked to line by line, with a deadline on every wait.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::Failure;

/// A running program. Dropping it kills the program with SIGKILL.
pub(super) struct Running {
    name: String,
    child: Child,
    lines: Receiver<String>,
}

impl Running {
    pub(super) fn start(command: &mut Command) -> Result<Self, Failure> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|e| Failure::new(format!("cannot start {name}: {e}")))?;
        let (sender, lines) = channel();
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || {
                let mut lines = BufReader::new(output).lines().map_while(Result::ok);
                lines.try_for_each(|line| sender.send(line))
            });
        }
        Ok(Self { name, child, lines })
    }

    pub(super) fn send(&mut self, line: &str) -> Result<(), Failure> {
        let written = self.child.stdin.as_mut().map(|to| writeln!(to, "{line}"));
        match written {
            Some(Ok(())) => Ok(()),
            _ => Err(Failure::new(format!("{} takes no input", self.name))),
        }
    }

    /// The next line of output, or `None` once the program has closed its output.
    pub(super) fn next_line(&self, timeout: Duration) -> Result<Option<String>, Failure> {
        match self.lines.recv_timeout(timeout) {
            Ok(line) => Ok(Some(line)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => Err(Failure::new(format!(
                "{} did not finish in time",
                self.name
            ))),
        }
    }

    /// Closes the program's input, shows its output, and returns that if it exits with status 0.
    pub(super) fn succeeds(mut self, timeout: Duration) -> Result<Vec<String>, Failure> {
        drop(self.child.stdin.take());
        let deadline = Instant::now() + timeout;
        let mut lines = Vec::new();
        while let Some(line) = self.next_line(deadline.saturating_duration_since(Instant::now()))? {
            println!("  {line}");
            lines.push(line);
        }
        match self.child.wait() {
            Ok(status) if status.success() => Ok(lines),
            Ok(status) => Err(Failure::new(format!("{} ended with {status}", self.name))),
            Err(error) => Err(Failure::new(format!("{}: {error}", self.name))),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only if the program has ended already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// `N` loopback addresses that are free for TCP and UDP. The ports lie below the range of outgoing
/// connections, so they stay free while a process restarts.
pub(super) fn free_addresses<const N: usize>() -> Result<[String; N], Failure> {
    let addresses = (9_200..10_200).map(|port| format!("127.0.0.1:{port}"));
    let free = addresses.filter(|a| TcpListener::bind(a).is_ok() && UdpSocket::bind(a).is_ok());
    let found: Vec<String> = free.take(N).collect();
    found.try_into().map_err(|_| Failure::new("no free ports"))
}
