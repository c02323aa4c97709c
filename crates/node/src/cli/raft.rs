//! `rivven-node raft ...`: inspects the Raft store of a stopped node.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use rivven_cluster::coordinator::lost_quorum;
use rivven_cluster::raft::RaftStoreError;
use rivven_cluster::raft::offline::{self, LogPosition, StoreReport};
use rivven_cluster::types::{OsVfs, RaftGroupId, Vfs};

/// What `rivven-node raft --help` prints.
pub const HELP: &str = "\
Usage: rivven-node raft COMMAND (--data-dir DIR | --config FILE) [options]

Commands, for a stopped node:
  inspect       What the store holds: identity, vote, log, membership, snapshots
  verify        Check every record, checksum and reference; print what is wrong
  dump          One line for each entry of the log
  force-single  Make this node the only voter of one group. What only the other members held is lost.
                After the loss of a majority, use `rivven-node recover-quorum`: it shows what may be
                lost and recovers both groups

Options:
  --data-dir DIR  The node's data directory
  --config FILE   Take it from the node's configuration
  --group N       The Raft group (default 0, the metadata)
  --json          Print JSON; dump: one object in each line
  --yes           force-single: confirm the change

Only force-single writes. Exit status: 0 intact or done, 1 cannot read or refused, 2 wrong usage,
3 the store is corrupt or inconsistent.
";

/// The operation to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Print a summary of the store.
    Inspect,
    /// Check the store and print its problems.
    Verify,
    /// Print the log.
    Dump,
    /// Make this node the only voter.
    ForceSingle,
}

/// A parsed `raft` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftCommand {
    /// The operation to perform.
    pub action: Action,
    /// The data directory, or a configuration that names it.
    pub place: Place,
    /// The Raft group.
    pub group: RaftGroupId,
    /// Whether to print JSON.
    pub json: bool,
    /// Whether the operator confirmed with `--yes`.
    pub yes: bool,
}

/// The location of the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// This directory.
    DataDir(PathBuf),
    /// The `data_dir` in this configuration file.
    Config(PathBuf),
}

impl Place {
    pub(super) fn data_dir(&self) -> Result<PathBuf, String> {
        match self {
            Self::DataDir(dir) => Ok(dir.clone()),
            Self::Config(path) => {
                let options = crate::config::load(path).map_err(|e| e.to_string())?;
                Ok(options.coordinator.data_dir)
            }
        }
    }
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The text for standard output.
    pub text: String,
    /// Whether the store is intact and consistent.
    pub is_sound: bool,
}

/// Parses the arguments after `raft`. Returns `None` if help was requested.
pub(super) fn parse(
    mut arguments: impl Iterator<Item = String>,
) -> Result<Option<RaftCommand>, String> {
    let (mut place, mut group, mut action) = (None, RaftGroupId::METADATA, None);
    let (mut json, mut yes) = (false, false);
    while let Some(argument) = arguments.next() {
        let (key, given) = match argument.split_once('=') {
            Some((key, value)) if key.starts_with("--") => (key, Some(value.to_owned())),
            _ => (argument.as_str(), None),
        };
        let mut value = |what: &str| {
            let next = given.clone().or_else(|| arguments.next());
            next.ok_or_else(|| format!("{key} needs {what}"))
        };
        match key {
            "--help" | "-h" => return Ok(None),
            "--json" => json = true,
            "--yes" => yes = true,
            "--data-dir" => place = Some(Place::DataDir(value("a directory")?.into())),
            "--config" | "-c" => place = Some(Place::Config(value("the path of a file")?.into())),
            "--group" => {
                let text = value("a number")?;
                let number = text.parse().map_err(|e| format!("--group {text}: {e}"))?;
                group = RaftGroupId::new(number);
            }
            "inspect" => action = Some(Action::Inspect),
            "verify" => action = Some(Action::Verify),
            "dump" => action = Some(Action::Dump),
            "force-single" => action = Some(Action::ForceSingle),
            other => return Err(format!("unknown raft command or option {other:?}")),
        }
    }
    let action = action.ok_or("a command is needed: inspect, verify, dump or force-single")?;
    let place = place.ok_or("--data-dir DIR or --config FILE is required")?;
    if action == Action::ForceSingle && !yes {
        return Err(
            "force-single discards the entries that only other nodes have; confirm with --yes"
                .to_owned(),
        );
    }
    Ok(Some(RaftCommand {
        action,
        place,
        group,
        json,
        yes,
    }))
}

/// Runs a command.
pub fn run(command: &RaftCommand) -> Result<Outcome, String> {
    let dir = command.place.data_dir()?;
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let success = |text: String| Outcome {
        text,
        is_sound: true,
    };
    match command.action {
        Action::Inspect | Action::Verify => {
            let report = match offline::inspect(&vfs, &dir, command.group) {
                Ok(report) => report,
                Err(error) => return report_corruption(&error, command.json),
            };
            let text = match (command.json, command.action) {
                (true, _) => json(&report),
                (false, Action::Verify) => problems(&report),
                (false, _) => describe(&report),
            };
            let is_sound = report.problems.is_empty();
            Ok(Outcome { text, is_sound })
        }
        Action::Dump => {
            let mut text = String::new();
            let dumped = offline::dump(&vfs, &dir, command.group, |entry| {
                let (at, kind, bytes) = (entry.at, entry.kind, entry.bytes);
                let line = if command.json {
                    let at = json_position(Some(at));
                    format!("{{\"at\":{at},\"kind\":\"{kind}\",\"bytes\":{bytes}}}\n")
                } else {
                    format!("{} {kind} {bytes}\n", position(Some(at)))
                };
                text.push_str(&line);
            });
            match dumped {
                Ok(()) => Ok(success(text)),
                Err(error) => report_corruption(&error, command.json),
            }
        }
        Action::ForceSingle => {
            let done = lost_quorum::force_single(&vfs, &dir, command.group);
            let at = done.map_err(|e| e.to_string())?;
            if command.json {
                let at = json_position(Some(at));
                return Ok(success(format!("{{\"only_voter_from\":{at}}}\n")));
            }
            let at = position(Some(at));
            Ok(success(format!(
                "this node is the only voter from entry {at} on; never start another former member \
                 with its old data directory\n"
            )))
        }
    }
}

/// Returns corruption as the command's output, since finding it is the purpose of these commands.
/// Any other failure is an error.
fn report_corruption(error: &RaftStoreError, json: bool) -> Result<Outcome, String> {
    let found = error.to_string();
    if !matches!(error, RaftStoreError::Corrupt { .. }) {
        return Err(found);
    }
    let text = if json {
        format!("{{\"problems\":[{}]}}\n", quoted(&found))
    } else {
        found + "\n"
    };
    Ok(Outcome {
        text,
        is_sound: false,
    })
}

fn position(at: Option<LogPosition>) -> String {
    at.map_or_else(
        || "none".to_owned(),
        |at| format!("{}/{}", at.term, at.index),
    )
}

fn problems(report: &StoreReport) -> String {
    if report.problems.is_empty() {
        return format!("sound: {} entries\n", report.entries);
    }
    report.problems.join("\n") + "\n"
}

/// A readable summary. Positions are shown as term/index.
fn describe(report: &StoreReport) -> String {
    let cluster = report
        .cluster
        .map_or_else(|| "none".to_owned(), |id| id.to_string());
    let vote = report.vote.map_or_else(
        || "none".to_owned(),
        |(term, of, elected)| {
            let how = if elected { "elected" } else { "voted for" };
            format!("term {term}, {how} {of}")
        },
    );
    let mut text = format!(
        "node        {} ({})\nincarnation {}\ncluster     {cluster}\ngroup       {}\nvote        {vote}\n\
         log         {} entries from {} to {}, {} bytes\ncommitted   {}\npurged      {}\n",
        report.node,
        report.raft_id,
        report.incarnation,
        report.group,
        report.entries,
        report.first,
        position(report.last),
        report.database_bytes,
        position(report.committed),
        position(report.purged),
    );
    let members = report.voters.iter().map(|m| (m, "voter"));
    let members = members.chain(report.learners.iter().map(|m| (m, "learner")));
    // Writing to a String cannot fail.
    for (member, role) in members {
        let (name, id, address) = (&member.name, member.raft_id, &member.address);
        writeln!(text, "{role:<11} {name} ({id}) at {address}").unwrap_or_default();
    }
    for snapshot in &report.snapshots {
        let last = match &snapshot.last {
            Ok(last) => position(*last),
            Err(reason) => reason.clone(),
        };
        let recorded = if snapshot.is_recorded {
            ""
        } else if snapshot.is_previous {
            " (the one before)"
        } else {
            " (not in use)"
        };
        let (path, bytes) = (snapshot.path.display(), snapshot.bytes);
        writeln!(text, "snapshot    {path}: {last}, {bytes} bytes{recorded}").unwrap_or_default();
    }
    for problem in &report.problems {
        writeln!(text, "PROBLEM     {problem}").unwrap_or_default();
    }
    text
}

/// Quotes `text` as a JSON string.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c if c.is_control() => {
                let code = u32::from(c);
                // Writing to a String cannot fail.
                write!(out, "\\u{code:04x}").unwrap_or_default();
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn json_position(at: Option<LogPosition>) -> String {
    at.map_or_else(
        || "null".to_owned(),
        |at| format!("{{\"term\":{},\"index\":{}}}", at.term, at.index),
    )
}

fn json(report: &StoreReport) -> String {
    let list = |items: Vec<String>| format!("[{}]", items.join(","));
    let names = |members: &[rivven_cluster::raft::Member]| {
        list(members.iter().map(|m| quoted(m.name.as_str())).collect())
    };
    let cluster = report.cluster.map(|id| quoted(&id.to_string()));
    let problems = report.problems.iter().map(|p| quoted(p)).collect();
    format!(
        "{{\"node\":{},\"raft_id\":{},\"incarnation\":\"{}\",\"cluster\":{},\"group\":{},\"entries\":{},\
         \"first\":{},\"last\":{},\"committed\":{},\"purged\":{},\"database_bytes\":{},\"voters\":{},\
         \"learners\":{},\"snapshots\":{},\"problems\":{}}}\n",
        quoted(report.node.as_str()),
        report.raft_id,
        report.incarnation,
        cluster.unwrap_or_else(|| "null".to_owned()),
        report.group,
        report.entries,
        report.first,
        json_position(report.last),
        json_position(report.committed),
        json_position(report.purged),
        report.database_bytes,
        names(&report.voters),
        names(&report.learners),
        report.snapshots.len(),
        list(problems),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Option<RaftCommand>, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn commands_are_understood_or_what_is_wrong_is_named() {
        let command = parsed("verify --data-dir /d --json --group=1")
            .unwrap()
            .unwrap();
        assert_eq!(command.action, Action::Verify);
        assert_eq!(command.place, Place::DataDir("/d".into()));
        assert_eq!(command.group, RaftGroupId::new(1));
        assert_eq!(parsed("inspect -h"), Ok(None));
        for (line, word) in [
            ("", "inspect"),
            ("inspect", "--data-dir"),
            ("frob", "frob"),
            ("dump --group x --data-dir d", "--group"),
            ("force-single --data-dir d", "--yes"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(word), "{line}: {error}");
        }
        let path = PathBuf::from("/d/log.redb");
        let corrupt = RaftStoreError::Corrupt {
            path: path.clone(),
            what: "vote".to_owned(),
            reason: "gone".to_owned(),
        };
        let found = report_corruption(&corrupt, true).unwrap();
        assert!(!found.is_sound && found.text.starts_with("{\"problems\":["));
        assert!(report_corruption(&RaftStoreError::AlreadyOpen { path }, true).is_err());
        assert_eq!(quoted("a\"b\\c\n"), "\"a\\\"b\\\\c\\u000a\"");
    }
}
