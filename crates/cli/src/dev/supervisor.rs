//! Starts, watches and stops the processes of `dev`.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::{program, quote};
use crate::admin_client::AdminClient;
use crate::console::Console;
use crate::dev_layout::{self, Layout, Node};
use crate::failure::Failure;

/// How long the nodes may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the nodes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much of the end of a log is searched for the reason of an exit, in bytes.
const LOG_TAIL_BYTES: u64 = 4096;

/// Makes this process, a node of `dev`, stop when its parent dies. The parent holds the other end of
/// standard input, which the kernel closes even after SIGKILL.
pub(crate) fn stop_with_parent() {
    std::thread::spawn(|| {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        send(getpid(), Signal::TERM);
        let started = std::time::Instant::now();
        while let Some(left) = STOP_TIMEOUT.checked_sub(started.elapsed()) {
            std::thread::park_timeout(left);
        }
        send(getpid(), Signal::KILL);
    });
}

fn send(pid: Pid, signal: Signal) {
    // It fails only if the process has already exited.
    kill_process(pid, signal).unwrap_or_default();
}

/// Runs the nodes until SIGINT or SIGTERM, or until all have exited. Calls `on_ready` with their
/// process ids once all serve clients.
pub(super) fn run(
    layout: &Layout,
    console: Console,
    on_ready: impl FnOnce(&[u32]),
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::Failed(format!("cannot start the nodes: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(failed)?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let mut stop =
            async || tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} };
        console.note(&format!("Starting in {} ...", layout.root.display()));
        let processes = layout.nodes.iter().map(Process::spawn);
        let mut running = processes.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let outcome = tokio::select! {
            () = stop() => Ok(()),
            reason = watch(&mut running, console, on_ready) => Err(Failure::Failed(reason)),
        };
        if outcome.is_ok() {
            console.note("Stopping ...");
        }
        tokio::select! {
            () = stop() => {}
            _ = timeout(STOP_TIMEOUT, terminate_all(&mut running)) => {}
        }
        outcome
    });
    runtime.shutdown_background();
    outcome
}

/// Returns why the cluster cannot start or go on.
async fn watch(
    running: &mut Vec<Process<'_>>,
    console: Console,
    on_ready: impl FnOnce(&[u32]),
) -> String {
    let mut waiting = String::new();
    match timeout(START_TIMEOUT, wait_until_ready(running, &mut waiting)).await {
        Ok(Ok(())) => on_ready(&running.iter().map(|p| p.child.id()).collect::<Vec<_>>()),
        Ok(Err(reason)) => return reason,
        Err(_) => return format!("not ready after {} s: {waiting}", START_TIMEOUT.as_secs()),
    }
    loop {
        sleep(POLL_INTERVAL).await;
        while let Some((node, reason)) = take_exited(running) {
            if running.is_empty() {
                return reason;
            }
            let config = quote(&node.config().to_string_lossy());
            console.note(&format!(
                "\n{reason}\nThe other nodes go on. To bring it back, run in another terminal:\n  {} \
                 --config {config}",
                program()
            ));
        }
    }
}

/// Keeps `waiting` up to date with the node that is not ready yet.
async fn wait_until_ready(
    running: &mut Vec<Process<'_>>,
    waiting: &mut String,
) -> Result<(), String> {
    let nodes: Vec<&Node> = running.iter().map(|process| process.node).collect();
    for node in nodes {
        loop {
            let readiness = readiness(node.admin).await;
            if let Some((_, reason)) = take_exited(running) {
                return Err(reason);
            }
            let Err(reason) = readiness else { break };
            *waiting = format!("{}: {reason}; see {}", node.name, node.log().display());
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn readiness(admin: SocketAddr) -> Result<(), String> {
    let get = move || {
        AdminClient::new(vec![admin.into()])
            .get("/readyz")
            .map_err(|e| e.to_string())
    };
    let response = tokio::task::spawn_blocking(get).await;
    response.map_err(|error| error.to_string())?.map(drop)
}

/// Removes a process that has exited, and describes its end.
fn take_exited<'a>(running: &mut Vec<Process<'a>>) -> Option<(&'a Node, String)> {
    let mut processes = running.iter_mut().enumerate();
    let (index, status) = processes.find_map(|(index, p)| Some((index, p.exit_status()?)))?;
    let node = running.remove(index).node;
    let cause = last_error(node).filter(|_| status.code().is_some_and(|code| code != 0));
    let cause = cause.map_or_else(String::new, |cause| format!(": {cause}"));
    Some((
        node,
        format!(
            "{} has exited ({status}){cause}; its log is {}",
            node.name,
            node.log().display()
        ),
    ))
}

/// The last line that a node printed before it gave up.
fn last_error(node: &Node) -> Option<String> {
    let mut log = File::open(node.log()).ok()?;
    let start = log.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES);
    log.seek(SeekFrom::Start(start)).ok()?;
    let mut tail = Vec::new();
    log.take(LOG_TAIL_BYTES).read_to_end(&mut tail).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    Some(
        tail.lines()
            .next_back()?
            .trim_start_matches("rivven-node: ")
            .to_owned(),
    )
}

async fn terminate_all(running: &mut Vec<Process<'_>>) {
    for process in running.iter() {
        // A paused node must run to handle the signal.
        for signal in [Signal::TERM, Signal::CONT] {
            send(Pid::from_child(&process.child), signal);
        }
    }
    while !running.is_empty() {
        sleep(POLL_INTERVAL).await;
        running.retain_mut(|process| process.exit_status().is_none());
    }
}

/// The process of a node. It is killed when dropped.
struct Process<'a> {
    node: &'a Node,
    child: Child,
}

impl<'a> Process<'a> {
    fn spawn(node: &'a Node) -> io::Result<Self> {
        // Keep the log of the previous run, and no older one.
        drop(std::fs::rename(
            node.log(),
            node.log().with_extension("log.1"),
        ));
        let log = File::create(node.log())?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("--config")
            .arg(node.config())
            .arg("--supervised");
        command
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log);
        // In the terminal's process group, a node would get Ctrl-C as well as the parent's SIGTERM,
        // and a second signal stops it without a flush.
        command.process_group(0);
        for variable in dev_layout::withheld_variables() {
            command.env_remove(variable);
        }
        let child = command.spawn()?;
        Ok(Self { node, child })
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
