//! Running other programs.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, mpsc};
use std::{iter, thread};

use crate::Failure;

/// The `cargo` that runs this program, in `root`, without the variables that describe the xtask
/// package. Build scripts that depend on them (ring) would otherwise rerun, and their dependants
/// recompile, whenever another program had built last.
pub(crate) fn plain_cargo(root: &Path) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    cargo_at(program.into(), root)
}

/// Like [`plain_cargo`], with the `cargo` of another toolchain.
pub(crate) fn cargo_at(program: PathBuf, root: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_MANIFEST_") || text.starts_with("CARGO_PKG_") {
            command.env_remove(name);
        }
    }
    command
}

/// The target that this machine compiles for by default, such as `x86_64-unknown-linux-gnu`.
pub(crate) fn host_target() -> Result<String, Failure> {
    let target = output(Command::new("rustc").args(["--print", "host-tuple"]))?;
    Ok(target.trim().to_owned())
}

/// The Python that has the Kafka clients and the linters.
pub(crate) fn python() -> String {
    std::env::var("RIVVEN_PYTHON").unwrap_or_else(|_| "python3".to_owned())
}

fn text_of(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&argument.to_string_lossy());
    }
    text
}

fn cannot_start(command: &Command, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot start {}: {error}", text_of(command)))
}

/// Runs with the terminal's own streams. Returns whether it succeeded.
pub(crate) fn run(command: &mut Command) -> Result<bool, Failure> {
    let status = command.status();
    status
        .map(|status| status.success())
        .map_err(|error| cannot_start(command, &error))
}

/// Runs, showing the standard output as it comes and handing each line to `each`.
pub(crate) fn run_lines(
    command: &mut Command,
    mut each: impl FnMut(&str),
) -> Result<bool, Failure> {
    command.stdout(Stdio::piped());
    let mut child = command
        .spawn()
        .map_err(|error| cannot_start(command, &error))?;
    if let Some(output) = child.stdout.take() {
        let mut reader = BufReader::new(output);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
            // A closed standard output must not end the checks.
            let _shown = std::io::stdout().write_all(&line);
            each(String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
    }
    let status = child.wait();
    status
        .map(|status| status.success())
        .map_err(|error| cannot_start(command, &error))
}

/// Runs a command, and returns whether it succeeded and what it printed.
pub(crate) fn run_captured(command: &mut Command) -> Result<(bool, String), Failure> {
    let output = command.output();
    let output = output.map_err(|error| cannot_start(command, &error))?;
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    Ok((output.status.success(), text))
}

/// The number of cores that this process may use.
pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Runs named commands, one per core at a time, and prints the name and the output of each when it
/// ends. Returns each name with whether its command succeeded, in order.
pub(crate) fn run_parallel(
    label: &str,
    jobs: Vec<(&str, Command)>,
) -> Result<Vec<(String, bool)>, Failure> {
    let queue = Mutex::new(jobs.into_iter().enumerate());
    let next = || queue.lock().ok()?.next();
    let run = |(name, mut command): (&str, Command)| {
        let (ok, text) = run_captured(&mut command)?;
        print!("{label} {name}\n{text}");
        Ok((name.to_owned(), ok))
    };
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..cores() {
            scope.spawn(|| {
                iter::from_fn(next).try_for_each(|(at, job)| sender.send((at, run(job))))
            });
        }
    });
    let in_order: BTreeMap<_, _> = results.try_iter().collect();
    in_order.into_values().collect()
}

/// Runs and returns the standard output; a failure carries the standard error.
pub(crate) fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command
        .output()
        .map_err(|error| cannot_start(command, &error))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(Failure::new(format!(
            "{} failed:\n{}",
            text_of(command),
            String::from_utf8_lossy(&output.stderr).trim_end()
        )))
    }
}

/// Whether the command starts and succeeds. Its output is discarded.
pub(crate) fn works(command: &mut Command) -> bool {
    let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// Whether the environment demands a tool: `REQUIRE` lists such names, separated by commas.
pub(crate) fn is_required(tool: &str) -> bool {
    std::env::var("REQUIRE").is_ok_and(|list| lists(&list, tool))
}

fn lists(list: &str, tool: &str) -> bool {
    list.split(',').any(|name| name.trim() == tool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requirement_is_a_whole_word() {
        assert!(lists("kcat, deny", "deny"));
        assert!(!lists("kcat,denyx", "deny"));
        assert!(!lists("", "deny"));
    }

    #[test]
    fn parallel_commands_all_run_and_report_in_order() {
        let jobs = |names: &[&'static str]| names.iter().map(|n| (*n, Command::new(n))).collect();
        let results = run_parallel("job", jobs(&["false", "true", "false", "true"])).unwrap();
        let verdicts: Vec<bool> = results.iter().map(|(_, ok)| *ok).collect();
        assert_eq!(verdicts, [false, true, false, true]);
        assert!(run_parallel("job", jobs(&["true", "/nonexistent/program"])).is_err());
    }

    #[test]
    fn lines_are_seen_and_the_exit_code_counts() {
        let mut seen = Vec::new();
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo one; printf two; exit 3"]);
        let ok = run_lines(&mut shell, |line| seen.push(line.to_owned())).unwrap();
        assert!(!ok);
        assert_eq!(seen, ["one", "two"]);
        assert!(output(Command::new("sh").args(["-c", "exit 1"])).is_err());
        assert!(!works(&mut Command::new("/nonexistent/program")));
    }
}
