//! `rivven-node debug log`: reports on and salvages the partition logs of a stopped node.

mod salvage;

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::coordinator::lost_quorum::read_metadata;
use rivven_cluster::coordinator::segment_log::{PartitionReport, inspect};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{OsVfs, Vfs};
use serde_json::{Value, json};

use crate::console::Console;
use crate::failure::Failure;
use crate::topic::dump::{self, DumpArgs};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LogArgs {
    /// Show the partition logs of a stopped node; changes nothing
    ///
    /// It lists the logs by directory, and adds the names of their topics if it can read the node's
    /// metadata.
    #[command(after_help = "Examples:\n  rivven-node debug log inspect /var/lib/rivven/data")]
    Inspect {
        /// The node's data directory
        data_dir: PathBuf,
    },
    /// Show the logs and check every record; exit status 1 if one is corrupt
    ///
    /// It lists a log only up to the first damage. It cannot tell that a log was deleted or rolled back;
    /// the node finds that out when it starts.
    #[command(after_help = "Examples:\n  rivven-node debug log verify /var/lib/rivven/data")]
    Verify {
        /// The node's data directory
        data_dir: PathBuf,
    },
    /// Print the records in segment files, such as those of a log that was set aside or truncated
    ///
    /// It has the formats of `topic consume`, but names the topic by its id. Without --committed, it also prints the records of
    /// aborted transactions.
    #[command(after_help = "Examples:
  rivven-node debug log dump /var/lib/rivven/logs/truncated/NAME --committed --json")]
    Dump(DumpArgs),
    Salvage(salvage::SalvageArgs),
}

pub(crate) fn execute(args: LogArgs, console: Console) -> Result<(), Failure> {
    let (data_dir, verify) = match args {
        LogArgs::Inspect { data_dir } => (data_dir, false),
        LogArgs::Verify { data_dir } => (data_dir, true),
        LogArgs::Dump(args) => return dump::run(args, console),
        LogArgs::Salvage(args) => return salvage::run(&args, console),
    };
    let reports = read(&data_dir, verify)?;
    let names = TopicNames::read(&data_dir);
    let value = json!({
        "logs": Value::from_iter(reports.iter().map(|report| summary(report, &names))),
        "damaged": damaged(&reports),
        "records_checked": verify,
    });
    console.print(&value, || render(&reports, &names, verify));
    (damaged(&reports) == 0)
        .then_some(())
        .ok_or(Failure::Status(1))
}

/// Refuses a path that is not a directory.
pub(crate) fn require_directory(path: &Path) -> Result<(), Failure> {
    let problem = match path.metadata() {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => "it is not a directory".to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => "no such directory".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::BadInput(format!(
        "cannot read {}: {problem}",
        path.display()
    )))
}

/// Describes every partition log below `data_dir`, and returns whether all are intact. With
/// `verify` it checks every record, otherwise only the headers.
///
/// # Errors
/// The message names what could not be read.
pub fn report(data_dir: &Path, verify: bool) -> Result<(String, bool), String> {
    let reports = read(data_dir, verify).map_err(Failure::into_message)?;
    let names = TopicNames::read(data_dir);
    Ok((render(&reports, &names, verify), damaged(&reports) == 0))
}

fn read(data_dir: &Path, verify: bool) -> Result<Vec<PartitionReport>, Failure> {
    let dir = data_dir.join("logs");
    require_directory(data_dir).and_then(|()| require_directory(&dir))?;
    inspect(&OsVfs, &dir, verify)
        .map_err(|error| Failure::Failed(format!("cannot read {}: {error}", dir.display())))
}

/// The logs know only topic ids, so the names come from the node's metadata.
struct TopicNames(Arc<ClusterState>);

impl TopicNames {
    /// Reads the topics' names. If the Raft store is missing, corrupt or in use, the result is empty
    /// and the logs are shown without names.
    fn read(data_dir: &Path) -> Self {
        let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
        Self(read_metadata(&vfs, data_dir).unwrap_or_default())
    }

    fn of(&self, report: &PartitionReport) -> Option<&str> {
        Some(self.0.topic_by_id(&report.partition.topic)?.name.as_str())
    }
}

fn damaged(reports: &[PartitionReport]) -> usize {
    reports.iter().filter(|r| r.problem.is_some()).count()
}

fn summary(report: &PartitionReport, names: &TopicNames) -> Value {
    let epochs = report.epochs.iter();
    let epochs = epochs.map(|(epoch, start)| json!({"epoch": epoch.get(), "start": start.get()}));
    let segments = report.segments.iter().map(|s| {
        json!({"base": s.base.get(), "end": s.end.get(), "batches": s.batches, "bytes": s.bytes})
    });
    json!({
        "topic": names.of(report),
        "topic_id": report.partition.topic.to_string(),
        "partition": report.partition.index.get(),
        "log_start": report.log_start.get(),
        "end": report.end.get(),
        "durable_to": report.durable_mark.map(|mark| mark.get()),
        "flushed_lazily": report.lazy,
        "truncated_bytes": report.cut_bytes,
        "epochs": Value::from_iter(epochs),
        "segments": Value::from_iter(segments),
        "note": report.remark,
        "problem": report.problem,
    })
}

fn render(reports: &[PartitionReport], names: &TopicNames, verify: bool) -> String {
    let mut text = String::new();
    for report in reports {
        describe(&mut text, report, names.of(report));
    }
    if reports.iter().any(|report| names.of(report).is_none()) {
        text.push_str("topic names are missing: the node is running, or its metadata is unreadable or lacks the topic\n");
    }
    let corrupt = damaged(reports);
    let checked = if verify {
        "every record checked"
    } else {
        "headers only"
    };
    let count = reports.len();
    // Writing to a String cannot fail.
    writeln!(
        text,
        "{count} partition logs, {corrupt} damaged ({checked})"
    )
    .unwrap_or_default();
    text
}

fn describe(text: &mut String, report: &PartitionReport, topic: Option<&str>) {
    let (start, end) = (report.log_start, report.end);
    let mut line = format!("{} offsets {start}..{end}", report.partition);
    if let Some(mark) = report.durable_mark {
        write!(line, ", durable to {mark}").unwrap_or_default();
    }
    if report.lazy {
        line.push_str(", flushed lazily");
    }
    if report.cut_bytes > 0 {
        write!(
            line,
            ", {} bytes truncated and not yet reported to the controller",
            report.cut_bytes
        )
        .unwrap_or_default();
    }
    writeln!(text, "{line}").unwrap_or_default();
    if let Some(topic) = topic {
        writeln!(text, "  partition {topic}-{}", report.partition.index).unwrap_or_default();
    }
    for (epoch, start) in &report.epochs {
        writeln!(text, "  epoch {epoch} from {start}").unwrap_or_default();
    }
    for s in &report.segments {
        let (base, end, bytes, batches) = (s.base, s.end, s.bytes, s.batches);
        writeln!(
            text,
            "  segment {base}..{end}: {batches} batches, {bytes} bytes"
        )
        .unwrap_or_default();
    }
    for (kind, what) in [("note", &report.remark), ("DAMAGED", &report.problem)] {
        if let Some(what) = what {
            writeln!(text, "  {kind}: {what}").unwrap_or_default();
        }
    }
}
