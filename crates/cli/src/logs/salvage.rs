//! `debug log salvage`: gives up the damaged batches of a partition's last copy.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::coordinator::lost_quorum::read_metadata;
use rivven_cluster::coordinator::segment_log::{Damage, Salvage};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::raft::Identity;
use rivven_cluster::types::{
    Clock as _, FencedState, LogError, OsVfs, PartitionId, PartitionState, SystemClock, Vfs,
};
use serde_json::{Value, json};

use crate::backup::lock_stores;
use crate::console::Console;
use crate::failure::Failure;

/// Give up the damaged batches of a corrupt log that has no intact replica
///
/// All other records keep their offsets. The damaged files are kept in logs/salvaged.
///
/// Stop the node, and run the command as the node's user. The disk needs space for the damaged files and
/// for one more segment. Repeat the command if it is interrupted. With --json, a range of offsets excludes
/// its `end`.
///
/// The command refuses a partition that has other replicas, because they would keep the records that this
/// one gives up. Repair the log from one of them if you can. Otherwise check that a run without --yes lists
/// the damage, and only then stop the other nodes. Move their `logs/<topic uuid>-<index>` elsewhere, and
/// add --last-copy. If the partition then gets no leader, run `topic elect-unclean`.
///
/// It also refuses a mirror topic, because the link would not copy the lost records again. Delete the topic
/// here instead, and the link copies it whole. Add --last-copy only if the source has lost them too.
///
/// If it says that the journal may hold records of the log, start the node and stop it again. If it cannot
/// read a file, copy the data directory to a working disk, with zeros for the unreadable sectors.
///
/// It cannot salvage a log if the damage hides where the log ends, or may include the marker of a
/// transaction with intact records. The same holds if `meta`, `epochs` or `compaction` is damaged, the
/// first segment is missing, or segments overlap. Restore the files from a backup, or read what is left
/// with `debug log dump` and create the topic again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node debug log salvage /var/lib/rivven/data orders-0
  rivven-node debug log salvage /var/lib/rivven/data orders-0 --yes")]
pub(crate) struct SalvageArgs {
    /// The data directory of the stopped node
    data_dir: PathBuf,
    /// The partition, such as orders-0, or the name of its directory in logs
    log: String,
    /// Salvage a partition whose other replicas, or whose mirror's source, no longer have its records
    #[arg(long)]
    last_copy: bool,
    /// Change the log; without it, only show what would be lost
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn run(args: &SalvageArgs, console: Console) -> Result<(), Failure> {
    let (data_dir, name) = (&args.data_dir, &args.log);
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let identity = Identity::read(&vfs, data_dir).map_err(|error| {
        let dir = data_dir.display();
        Failure::BadInput(format!("{dir} is not a node's data directory: {error}"))
    })?;
    // Reading takes a lock of its own. If it fails because the node runs, the next line says so.
    let state = read_metadata(&vfs, data_dir);
    let _locks = lock_stores(data_dir, &identity, "")?;
    let state = state.map_err(|e| Failure::Failed(format!("cannot read the metadata: {e}")))?;
    let logs = data_dir.join("logs");
    let partition = find(&state, name).ok_or_else(|| {
        Failure::BadInput(format!(
            "there is no partition {name}; name one as TOPIC-PARTITION, or by its directory"
        ))
    })?;
    if !logs.join(partition.id.to_string()).is_dir() {
        return Err(Failure::BadInput(format!(
            "{} has no log of {name}. If it has moved one to logs/corrupt, another node has the \
             last copy, and `status` names that node",
            identity.node_name
        )));
    }
    let others: Vec<&str> = (partition.replicas.iter())
        .filter_map(|id| state.broker(*id))
        .filter(|b| b.state != FencedState::Removed && b.info.name != identity.node_name)
        .map(|broker| broker.info.name.as_str())
        .collect();
    let plan = Salvage::plan(&OsVfs, &logs, partition.id).map_err(|error| {
        let error = match error {
            LogError::Io(cause) => cause.to_string(),
            other => other.to_string(),
        };
        Failure::Failed(format!(
            "cannot salvage {name}, and nothing was changed: {error}"
        ))
    })?;
    let damage: Vec<Damage> = plan.damage().cloned().collect();
    let objection = other_copies(&state, partition.id, name, &others).filter(|_| !args.last_copy);
    let mut kept = None;
    if args.yes && !damage.is_empty() {
        if let Some(objection) = objection {
            return Err(Failure::BadInput(objection));
        }
        require_owner(&logs.join(partition.id.to_string()))?;
        kept = plan
            .apply(&OsVfs, SystemClock::default().wall())
            .map_err(|error| {
                Failure::Failed(format!(
                    "the salvage of {name} is incomplete: {error}; fix that and repeat it"
                ))
            })?;
    }
    let value = json!({
        "topic_id": partition.id.topic.to_string(),
        "partition": partition.id.index.get(),
        "other_replicas": others,
        "damage": Value::from_iter(damage.iter().map(summary)),
        "lost_offsets": lost_offsets(&damage),
        "changed": kept.is_some(),
        "originals": kept.as_ref().map(|path| path.to_string_lossy()),
    });
    console.print(&value, || {
        render(name, &damage, kept.as_deref(), objection.as_deref())
    });
    (args.yes || damage.is_empty())
        .then_some(())
        .ok_or(Failure::Status(2))
}

/// Says what to do instead of a salvage, unless this log is the last copy of its records.
fn other_copies(
    state: &ClusterState,
    id: PartitionId,
    name: &str,
    replicas: &[&str],
) -> Option<String> {
    let of_source = state.mirrors().is_read_only(id.topic).then(|| {
        format!(
            "{name} is a mirror, and its link would not copy the lost records again. Start the \
             node and delete the topic here, so that the link copies it whole; that also deletes \
             its files in logs/truncated, and its own offsets and configs. If the source is gone or \
             has lost these records too, add --last-copy instead"
        )
    });
    let of_replicas = (!replicas.is_empty()).then(|| {
        format!(
            "{name} also has replicas on {}, which may hold these records and would differ from a \
             salvaged log. Repair it from one of them. If none can help, move logs/{id} away on \
             those nodes while they are stopped, and add --last-copy",
            replicas.join(", ")
        )
    });
    let reasons = Vec::from_iter(of_source.into_iter().chain(of_replicas));
    (!reasons.is_empty()).then(|| reasons.join(".\n"))
}

/// The partition `TOPIC-INDEX`, where the topic is a name or an id. It may end a path.
fn find<'a>(state: &'a ClusterState, name: &str) -> Option<&'a PartitionState> {
    let (topic, index) = Path::new(name).file_name()?.to_str()?.rsplit_once('-')?;
    let by_id = topic.parse().ok().and_then(|id| state.topic_by_id(&id));
    let topic = by_id.or_else(|| state.topics().find(|t| t.name.as_str() == topic))?;
    state
        .partitions_of_topic(topic.id)
        .find(|p| index.parse() == Ok(p.id.index.get()))
}

/// The node could not write to the files of another user, such as root.
fn require_owner(log: &Path) -> Result<(), Failure> {
    match log.metadata().map(|found| found.uid()) {
        Ok(owner) if owner != rustix::process::geteuid().as_raw() => {
            Err(Failure::BadInput(format!(
                "{} belongs to the user with id {owner}; run this as that user",
                log.display()
            )))
        }
        _ => Ok(()),
    }
}

fn lost_offsets(damage: &[Damage]) -> u64 {
    damage.iter().map(|d| d.lost.end.since(d.lost.start)).sum()
}

fn summary(damage: &Damage) -> Value {
    json!({
        "segment": damage.segment.get(),
        "bytes": damage.bytes,
        "lost": damage.lost.start.get()..damage.lost.end.get(),
        "doubtful_batches": damage.doubtful_batches,
    })
}

fn render(name: &str, damage: &[Damage], kept: Option<&Path>, objection: Option<&str>) -> String {
    if damage.is_empty() {
        return format!("{name} has no damage to salvage");
    }
    let mut lines = Vec::new();
    for part in damage {
        let loss = match part.lost.end.since(part.lost.start) {
            0 => "no record".to_owned(),
            1 => format!("offset {}", part.lost.start),
            _ => format!("offsets {} to {}", part.lost.start, part.lost.end.get() - 1),
        };
        let (segment, byte) = (part.segment.get(), part.bytes.start);
        lines.push(format!("{segment:020}.log at byte {byte}: loses {loss}"));
        if let count @ 1.. = part.doubtful_batches {
            lines.push(format!(
                "  batches there that look intact, but could be the content of a record: {count}"
            ));
        }
    }
    let lost = lost_offsets(damage);
    lines.push(match kept.map(Path::display) {
        Some(kept) => format!(
            "Salvaged {name}, which lost {lost} of its offsets. Start the node.\nThe damaged files are in {kept}"
        ),
        None if objection.is_some() => format!("{name} would lose {lost} of its offsets. Nothing was changed"),
        None => format!(
            "{name} would lose {lost} of its offsets. Nothing was changed; confirm with --yes"
        ),
    });
    lines.extend(objection.map(str::to_owned));
    lines.join("\n")
}
