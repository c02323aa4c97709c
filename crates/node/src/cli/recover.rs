//! `rivven-node recover-quorum`: recovers from the permanent loss of a majority of the voters.

use std::fmt::Write as _;
use std::sync::Arc;

use rivven_cluster::coordinator::lost_quorum::{GroupOutlook, PartitionOutlook, RecoveryPlan};
use rivven_cluster::types::{NodeName, OsVfs, RaftGroupId, Vfs};
use time::OffsetDateTime;

use super::raft::Place;

/// The first argument of this command.
pub const NAME: &str = "recover-quorum";

/// What `rivven-node recover-quorum --help` prints.
pub const HELP: &str = "\
Usage: rivven-node recover-quorum (--data-dir DIR | --config FILE) [options]

Brings a cluster back that has lost a majority of its voters for good. Stop all surviving nodes and run the
same command on each. Without --yes it only shows what may be lost. docs/disaster-recovery.md has the procedure.

Options:
  --data-dir DIR     The node's data directory
  --config FILE      Take it from the node's configuration
  --survivors A,B    All nodes that still have their data directory (default: only this one)
  --accept-loss      Also bring back the partitions of which no survivor has all records, by unclean elections
  --yes              Change the data directory. All nodes but the survivors are given up for good

Exit status: 0 shown or done, 1 refused, 2 wrong usage.
";

/// A parsed `recover-quorum` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverCommand {
    place: Place,
    survivors: Vec<NodeName>,
    accept_loss: bool,
    yes: bool,
}

/// Parses the arguments after [`NAME`]. Returns `None` if help was requested.
///
/// # Errors
/// The message describes the mistake.
pub fn parse(
    mut arguments: impl Iterator<Item = String>,
) -> Result<Option<RecoverCommand>, String> {
    let (mut place, mut survivors) = (None, Vec::new());
    let (mut accept_loss, mut yes) = (false, false);
    while let Some(argument) = arguments.next() {
        let (key, given) = match argument.split_once('=') {
            Some((key @ ("--data-dir" | "--config" | "--survivors"), value)) => (key, Some(value)),
            _ => (argument.as_str(), None),
        };
        let mut value = |what: &str| {
            let next = given.map(str::to_owned).or_else(|| arguments.next());
            next.ok_or_else(|| format!("{key} needs {what}"))
        };
        match key {
            "--help" | "-h" => return Ok(None),
            "--yes" => yes = true,
            "--accept-loss" => accept_loss = true,
            "--data-dir" => place = Some(Place::DataDir(value("a directory")?.into())),
            "--config" | "-c" => place = Some(Place::Config(value("the path of a file")?.into())),
            "--survivors" => {
                for name in value("node names")?.split(',') {
                    survivors.push(name.parse().map_err(|e| format!("--survivors: {e}"))?);
                }
            }
            other => return Err(format!("unknown argument {other:?}")),
        }
    }
    Ok(Some(RecoverCommand {
        place: place.ok_or("--data-dir DIR or --config FILE is required")?,
        survivors,
        accept_loss,
        yes,
    }))
}

/// Runs the command and returns the text for standard output.
///
/// # Errors
/// The message says why the data directory cannot be read or changed.
pub fn run(command: &RecoverCommand) -> Result<String, String> {
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let plan = RecoveryPlan::new(&vfs, &command.place.data_dir()?, &command.survivors);
    let plan = plan.map_err(|e| e.to_string())?;
    let mut text = describe(&plan, command.accept_loss);
    if !command.yes {
        return Ok(text + "\nNothing was changed. Run the command with --yes to recover.\n");
    }
    plan.apply(command.accept_loss).map_err(|e| e.to_string())?;
    text += match plan.survivors.len() {
        1 => "\nDone. Start this node.",
        _ => "\nDone. Run the same command on the other survivors, then start all of them.",
    };
    Ok(text + " Never start a lost node on its old data directory.\n")
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    let mut names: Vec<&str> = nodes.into_iter().map(NodeName::as_str).collect();
    names.sort_unstable();
    if names.is_empty() {
        return "none".to_owned();
    }
    names.join(", ")
}

fn describe(plan: &RecoveryPlan, accept_loss: bool) -> String {
    let mut text = format!(
        "This node:  {}\nSurvivors:  {}\nLost nodes: {}\n\n",
        plan.node,
        names(plan.survivors.iter().map(|survivor| &survivor.name)),
        names(&plan.lost),
    );
    text.extend(plan.groups.iter().map(describe_group));
    if plan.survivors.len() > 1 {
        text += "Each group continues from the most up-to-date log among the survivors.\n";
    }
    let seconds = plan.last_contact.map(|at| at.0 / 1000);
    if let Some(Ok(at)) = seconds.map(OffsetDateTime::from_unix_timestamp) {
        let (date, (hour, minute, second)) = (at.date(), at.to_hms());
        text += &format!(
            "This node has not heard from a peer since {date} {hour:02}:{minute:02}:{second:02} UTC, or earlier.\n"
        );
    }
    text += "\nPartitions, according to this node's metadata. If this node was stopped or partitioned while the\n\
             others went on, those that are shown as in sync may lack records too.\n";
    for (outlook, topics) in &plan.partitions {
        let count: usize = topics.values().map(Vec::len).sum();
        let (title, meaning) = explain(*outlook, accept_loss);
        // Writing to a String cannot fail.
        writeln!(text, "\n{title} ({count}): {meaning}").unwrap_or_default();
        for (topic, indexes) in topics {
            writeln!(text, "  {topic}: {}", ranges(indexes)).unwrap_or_default();
        }
    }
    text
}

fn describe_group(group: &GroupOutlook) -> String {
    let (title, content) = if group.group == RaftGroupId::METADATA {
        ("metadata", "changes of topics, replicas and ISRs")
    } else {
        ("consumer groups", "offset commits")
    };
    let heading = format!("Raft group {} ({title})", group.group);
    let Some(last) = group.last else {
        return format!(
            "{heading}: this node has no copy.\n  All {content} are lost unless another survivor has one.\n"
        );
    };
    let (term, index, voters) = (last.term, last.index, names(&group.voters));
    let missing = if group.is_member {
        "that had not reached this node"
    } else {
        "since this node left the group"
    };
    format!(
        "{heading}: the log ends at term {term}, index {index}; voters: {voters}.\n  May be missing: {content} {missing}.\n"
    )
}

fn explain(outlook: PartitionOutlook, accept_loss: bool) -> (&'static str, String) {
    let incomplete = |why: &str, by_default: &str| {
        let fate = if accept_loss {
            "They come back with the longest surviving log.".to_owned()
        } else {
            format!("They {by_default} offline without --accept-loss.")
        };
        format!("{why}. Acknowledged records may be lost.\n{fate}")
    };
    match outlook {
        PartitionOutlook::InSync => (
            "In sync",
            "a survivor is in the ISR or the ELR. They come back with all committed records.".to_owned(),
        ),
        PartitionOutlook::InSyncUnlessPowerLost => (
            "In sync, durability=replicated",
            "they come back with all committed records,\nunless the survivor's machine went down while the node ran. \
             They then count as incomplete."
                .to_owned(),
        ),
        PartitionOutlook::Incomplete => (
            "Incomplete",
            incomplete("the in-sync survivor's log is torn, corrupt or restored", "may stay"),
        ),
        PartitionOutlook::Behind => (
            "Behind",
            incomplete("no survivor is in the ISR or the ELR", "stay"),
        ),
        _ => ("No replica", "all records are lost. They stay offline.".to_owned()),
    }
}

/// Formats ascending numbers as ranges, such as `0-2, 5`.
fn ranges(indexes: &[u32]) -> String {
    let runs = indexes.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u32::to_string).collect(),
    });
    runs.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Option<RecoverCommand>, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn nothing_is_changed_or_given_up_unless_the_arguments_say_so() {
        let shown = parsed("--data-dir=d --survivors a,b").unwrap().unwrap();
        assert_eq!(names(&shown.survivors), "a, b");
        assert!(!shown.yes && !shown.accept_loss);
        let done = parsed("--config c --yes --accept-loss").unwrap().unwrap();
        assert!(done.yes && done.accept_loss && done.survivors.is_empty());
        for (line, word) in [
            ("--yes", "--data-dir"),
            ("--data-dir d --yes=no", "--yes=no"),
            ("--data-dir d --survivors a,,b", "--survivors"),
            ("--data-dir d --survivors a b", "\"b\""),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(word), "{line}: {error}");
        }
    }

    #[test]
    fn consecutive_partitions_are_shown_as_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 5, 7, 8]), "0-2, 5, 7-8");
    }
}
