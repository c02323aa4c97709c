//! `backup verify`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::coordinator::{lost_quorum, restore};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::raft::{Identity, RaftStoreError, offline};
use rivven_cluster::types::{Gather as _, OsVfs, RaftGroupId, Vfs};
use serde::Serialize;

use super::manifest::{DATA, Manifest, Summary};
use super::{coverage, files, logs};
use crate::console::Console;
use crate::failure::Failure;

/// The exit status for a damaged backup or an incomplete set, as `debug raft verify` has it.
const DAMAGED: u8 = 3;

#[derive(Debug, Serialize)]
struct Report {
    ok: bool,
    backups: Vec<BackupReport>,
    /// The members of the cluster without an intact backup among those given.
    missing_nodes: Vec<String>,
    /// Why several backups are not the backup of one whole cluster.
    problems: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
struct BackupReport {
    path: String,
    #[serde(flatten)]
    summary: Option<Summary>,
    problems: Vec<String>,
    #[serde(skip)]
    data: PathBuf,
    #[serde(skip)]
    membership: Membership,
    #[serde(skip)]
    metadata: Arc<ClusterState>,
}

/// The nodes of the cluster according to one backup.
#[derive(Debug, Default)]
struct Membership {
    /// The term and index of the last entry of the metadata log.
    as_of: Option<(u64, u64)>,
    nodes: BTreeSet<String>,
}

pub(super) fn run(backups: &[PathBuf], console: Console) -> Result<(), Failure> {
    let manifests = backups.iter().map(|backup| Manifest::read(backup));
    let manifests = manifests.collect::<Result<Vec<_>, _>>()?;
    let checked = backups.iter().zip(manifests).map(|(b, m)| check(b, m));
    let report = combine(checked.collect::<Result<_, _>>()?);
    console.print(&report, || describe(&report));
    report.ok.then_some(()).ok_or(Failure::Status(DAMAGED))
}

fn check(backup: &Path, manifest: Result<Manifest, String>) -> Result<BackupReport, Failure> {
    let mut report = BackupReport {
        path: backup.display().to_string(),
        data: backup.join(DATA),
        ..BackupReport::default()
    };
    let manifest = match manifest {
        Ok(manifest) => manifest,
        Err(problem) => {
            report.problems.push(problem);
            return Ok(report);
        }
    };
    let data = backup.join(DATA);
    report.summary = Some(manifest.summary());
    report.problems = compare_listing(&manifest, &data)?;
    let bar = files::progress(manifest.bytes());
    for (path, entry) in &manifest.files {
        let file = data.join(path);
        if file.metadata().is_ok_and(|m| m.len() == entry.bytes) {
            let sha256 = files::hash(&file, &bar, |_| Ok(()))?;
            let compared = compare_checksum(&manifest, path, &sha256);
            report.problems.extend(compared.err());
        }
    }
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    // An exact copy is still useless if the original was damaged.
    if report.problems.is_empty() {
        if let Err(error) = check_raft(&data, &mut report) {
            report.problems.push(error.to_string());
        }
        if let Err(error) = restore::check_node_files(&vfs, &data) {
            report.problems.push(error.to_string());
        }
        if report.problems.is_empty() && report.membership.as_of.is_some() {
            match lost_quorum::read_metadata(&vfs, &data) {
                Ok(metadata) => report.metadata = metadata,
                Err(error) => report.problems.push(error.to_string()),
            }
        }
        let node = manifest.summary().node_id;
        let problems = logs::problems(&data, &node, &report.metadata);
        report.problems.extend(problems);
    }
    Ok(report)
}

/// Describes each file that is missing, has another length or is not in the manifest.
pub(super) fn compare_listing(manifest: &Manifest, data: &Path) -> Result<Vec<String>, Failure> {
    if !data.is_dir() {
        return Ok(vec![format!("the directory {DATA} is missing")]);
    }
    let mut found = files::list(data)?;
    found.retain(|_, metadata| metadata.is_file());
    let mut problems = Vec::new();
    for (path, entry) in &manifest.files {
        let (name, expected) = (path.display(), entry.bytes);
        match found.remove(path).map(|metadata| metadata.len()) {
            None => problems.push(format!("{name} is missing")),
            Some(bytes) if bytes != expected => {
                problems.push(format!("{name} has {bytes} bytes instead of {expected}"));
            }
            Some(_) => {}
        }
    }
    let unlisted = found.keys().map(|path| path.display());
    problems.extend(unlisted.map(|name| format!("{name} is not in the manifest")));
    Ok(problems)
}

pub(super) fn compare_checksum(
    manifest: &Manifest,
    path: &Path,
    sha256: &str,
) -> Result<(), String> {
    match manifest.files.get(path) {
        Some(entry) if entry.sha256 == sha256 => Ok(()),
        _ => Err(format!("{} does not match its checksum", path.display())),
    }
}

fn check_raft(data: &Path, report: &mut BackupReport) -> Result<(), RaftStoreError> {
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    for group in Identity::read(&vfs, data)?.stores_created {
        let store = offline::inspect(&vfs, data, group)?;
        let named = |problem| format!("Raft group {group}: {problem}");
        report.problems.extend(store.problems.iter().map(named));
        if group == RaftGroupId::METADATA {
            let members = store.voters.iter().chain(&store.learners);
            let last = store.last.or(store.purged);
            report.membership = Membership {
                as_of: last.map(|at| (at.term.get(), at.index.get())),
                nodes: members.map(|member| member.name.to_string()).gather(),
            };
        }
    }
    Ok(())
}

/// Describes two backups of one cluster that a restore would refuse together.
fn check_histories(backups: &[&BackupReport]) -> Option<String> {
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let data_dirs = Vec::from_iter(backups.iter().map(|backup| backup.data.as_path()));
    match restore::find_different_histories(&vfs, &data_dirs) {
        Ok(found) => found.map(|(first, second)| {
            format!(
                "{} and {} have different histories, because a restore went back in time and abandoned one of them; \
                 back up all nodes again",
                backups[first].path, backups[second].path
            )
        }),
        Err(error) => Some(error.to_string()),
    }
}

/// Checks that several backups come from one cluster and cover each of its nodes once and all its partitions.
fn combine(backups: Vec<BackupReport>) -> Report {
    let intact = || backups.iter().filter(|b| b.problems.is_empty());
    // A restored cluster continues from the most up-to-date metadata.
    let newest = intact().max_by_key(|backup| backup.membership.as_of);
    let mut missing = newest.map_or_else(BTreeSet::new, |b| b.membership.nodes.clone());
    let cluster = newest.and_then(|b| Some(&b.summary.as_ref()?.cluster_id));
    let mut problems = Vec::new();
    let mut seen = BTreeMap::new();
    for (path, summary) in intact().filter_map(|b| Some((&b.path, b.summary.as_ref()?))) {
        let node = &summary.node_id;
        if Some(&summary.cluster_id) != cluster {
            problems.push(format!("{path} is from another cluster"));
        } else if let Some(other) = seen.insert(node, path) {
            problems.push(format!("{other} and {path} are both backups of {node}"));
        } else {
            missing.remove(node);
        }
    }
    if backups.len() > 1 {
        if problems.is_empty() {
            problems.extend(check_histories(&Vec::from_iter(intact())));
        }
        let lacks = |node| format!("there is no intact backup of {node}");
        problems.extend(missing.iter().map(lacks));
    }
    if problems.is_empty() && missing.is_empty() {
        let nodes =
            intact().filter_map(|b| Some((b.summary.as_ref()?.node_id.as_str(), &*b.metadata)));
        problems.extend(coverage::problem(&Vec::from_iter(nodes)));
    }
    Report {
        ok: problems.is_empty() && intact().count() == backups.len(),
        missing_nodes: missing.into_iter().collect(),
        problems,
        backups,
    }
}

fn describe(report: &Report) -> String {
    let mut lines = Vec::new();
    for backup in &report.backups {
        let is_intact = backup.problems.is_empty();
        let verdict = if is_intact { "intact" } else { "DAMAGED" };
        let summary = backup.summary.as_ref().map(|s| format!(": {s}"));
        let summary = summary.unwrap_or_default();
        lines.push(format!("{}: {verdict}{summary}", backup.path));
        lines.extend(backup.problems.iter().map(|problem| format!("  {problem}")));
    }
    let incomplete = |problem| format!("INCOMPLETE: {problem}");
    lines.extend(report.problems.iter().map(incomplete));
    if report.ok {
        lines.push(match report.missing_nodes.as_slice() {
            [] => "Every node of the cluster has a backup.".to_owned(),
            nodes => format!("The cluster also has {}.", nodes.join(", ")),
        });
    } else {
        lines.push("Keep your earlier backups until a new set passes this check.".to_owned());
    }
    lines.join("\n")
}
