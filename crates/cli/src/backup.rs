//! `rivven-node backup`: copies, checks and restores the data directory of a stopped node.

mod coverage;
mod create;
mod files;
mod manifest;
mod proceed;
mod restore;
mod verify;

use std::path::PathBuf;

use rivven_cluster::types::NodeName;

pub(crate) use self::create::lock_stores;
use super::console::Console;
use super::failure::Failure;

/// Back up and restore the data directory of a node
///
/// A backup of a cluster is one backup of each node. Take them one node at a time, and the cluster
/// keeps serving. docs/operate/disaster-recovery.md has the procedures. With a bucket,
/// `rivven-node bucket backup` stores the whole running cluster in one step instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node backup create backups/node-1 --config node.yaml
  rivven-node backup verify backups/node-1 backups/node-2 backups/node-3
  rivven-node backup restore backups/node-1 --data-dir /var/lib/rivven
  rivven-node backup proceed --without node-3 --config node.yaml")]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Copy the data directory of a stopped node, or a file system snapshot of a running one
    Create {
        /// The directory for the backup; it must be new or empty
        backup: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Check every file, Raft entry and record; exit status 3 if a backup is damaged or a set lacks a node
    Verify {
        /// One backup, or the backups of all nodes of a cluster
        #[arg(required = true, value_name = "BACKUP")]
        backups: Vec<PathBuf>,
    },
    /// Fill a new or empty data directory from a backup, and mark it as restored
    Restore {
        /// The directory that `backup create` wrote
        backup: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Let the restore of a cluster go on without the nodes that have no backup
    ///
    /// Run it for one restored node, while that is stopped. The named nodes are given up for good.
    Proceed {
        /// The nodes that have neither their data nor a backup
        #[arg(long, required = true, value_name = "A,B", value_delimiter = ',')]
        without: Vec<NodeName>,
        #[command(flatten)]
        node: NodeArgs,
    },
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct NodeArgs {
    /// The node's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Take the data directory from the node's configuration
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl NodeArgs {
    /// The data directory, and the node's name if a configuration gives it.
    fn resolve(self) -> Result<(PathBuf, Option<NodeName>), Failure> {
        let Some(path) = self.config else {
            return Ok((self.data_dir.unwrap_or_default(), None));
        };
        let config = rivven_server::config::coordinator(&path)
            .map_err(|e| Failure::BadInput(e.to_string()))?;
        Ok((config.data_dir, Some(config.node.name)))
    }
}

pub(super) fn run(args: BackupArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::Create { backup, node } => create::run(&node.resolve()?.0, &backup, console),
        Action::Verify { backups } => verify::run(&backups, console),
        Action::Proceed { without, node } => proceed::run(&node.resolve()?.0, &without, console),
        Action::Restore { backup, node } => {
            let (data_dir, name) = node.resolve()?;
            restore::run(&backup, &data_dir, name.as_ref(), console)
        }
    }
}
