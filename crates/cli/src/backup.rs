//! `rivven-node backup`: chooses the kind of backup. The modules below copy, check and restore the data
//! directory of a stopped node; `bucket` has the other kind.

mod coverage;
mod create;
mod files;
mod logs;
mod manifest;
mod proceed;
mod restore;
mod verify;

use std::path::PathBuf;

use rivven_cluster::types::NodeName;

pub(crate) use self::create::lock_stores;
use super::admin_client::AdminArgs;
use super::bucket::{self, Bucket};
use super::console::Console;
use super::failure::Failure;

/// Back up and restore the running cluster, or a stopped node
///
/// Without a directory, the commands work on backups of the whole running cluster in its bucket. The
/// cluster does the work, so it goes on if a command is interrupted. See docs/operate/backups.md.
///
/// With a directory, they work on a copy of one stopped node's data directory, and need no bucket. Copy
/// one node at a time, and the cluster keeps serving. See docs/operate/disaster-recovery.md.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node backup create
  rivven-node backup cancel
  rivven-node backup schedule --every 1h --keep 48
  rivven-node backup list
  rivven-node backup verify
  rivven-node backup prune --keep 10
  rivven-node backup restore
  rivven-node backup restore --id 1798713060000 --topic orders --as orders-before
  rivven-node backup cancel-restore
  rivven-node backup create backups/node-1 --config node.yaml
  rivven-node backup verify backups/node-1 backups/node-2 backups/node-3
  rivven-node backup restore backups/node-1 --data-dir /var/lib/rivven/data
  rivven-node backup proceed --without node-3 --config node.yaml")]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Store the running cluster in its bucket, or copy a stopped node to a directory
    ///
    /// It waits until the backup is done. The exit status is 3 if the backup shares damaged objects.
    Create {
        /// A new or empty directory for the copy of the node that --data-dir or --config names
        #[arg(value_name = "DIR", conflicts_with_all = ["full", "in_bucket"])]
        backup: Option<PathBuf>,
        /// The data directory of a stopped node, or a file system snapshot of a running one
        #[arg(long, value_name = "DIR", requires = "backup", conflicts_with_all = ["config", "full", "in_bucket"])]
        data_dir: Option<PathBuf>,
        /// Upload all untiered records again, instead of continuing the last backup
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Check all that a backup needs; exit status 3 if it is damaged, or if a set of directories lacks a node
    Verify {
        /// The directories with the copies of one or all nodes
        /// [default: this cluster's newest backup in the bucket, or else the newest of any]
        #[arg(value_name = "BACKUP")]
        backups: Vec<PathBuf>,
        /// The id of a backup in the bucket
        #[arg(long, conflicts_with = "backups")]
        id: Option<u64>,
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Fill a new cluster or add one topic from the bucket, or fill a node's data directory from its copy
    ///
    /// The exit status is 3 if a restore from the bucket lacks records.
    #[group(skip)]
    Restore {
        /// The directory with the copy of a node
        /// [default: the newest backup in the bucket, or with --topic the newest that has the topic]
        backup: Option<PathBuf>,
        /// The id of a backup in the bucket
        #[arg(long, conflicts_with_all = ["backup", "data_dir"])]
        id: Option<u64>,
        /// The new or empty data directory to fill from a copy; --config can name it too
        #[arg(long, value_name = "DIR", requires = "backup", conflicts_with_all = ["config", "in_bucket"])]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        options: bucket::Restore,
    },
    #[command(flatten)]
    InBucket(bucket::BackupAction),
    /// Let a restore from directories go on without the nodes that have no backup
    ///
    /// Run it for one restored node, while that is stopped. The named nodes are given up for good.
    Proceed {
        /// The nodes that have neither their data nor a backup
        #[arg(long, required = true, value_name = "A,B", value_delimiter = ',')]
        without: Vec<NodeName>,
        /// Accept names that the backup does not know
        #[arg(long)]
        joined_later: bool,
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

/// Tells the two kinds of backups apart.
#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
struct Kind {
    /// Never take the argument for a directory
    #[arg(long, hide = true)]
    in_bucket: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// The backup with this id, or else the newest.
    Bucket(Option<u64>),
    Directories,
}

impl Kind {
    /// A number is a directory too, because one may be named for its date.
    fn source(&self, backups: &[PathBuf], id: Option<u64>) -> Result<Source, Failure> {
        let id = match backups {
            [] => return Ok(Source::Bucket(id)),
            [only] if self.in_bucket => only.to_string_lossy().parse().ok(),
            _ => None,
        };
        match id {
            Some(id) => Ok(Source::Bucket(Some(id))),
            None if self.in_bucket => Err(Failure::BadInput(
                "give one id of a backup, as `rivven-node backup list` shows it".to_owned(),
            )),
            None => Ok(Source::Directories),
        }
    }
}

/// Refuses the flags that a command for a directory would ignore.
fn refuse_bucket_flags(admin: &AdminArgs, has_others: bool) -> Result<(), Failure> {
    let target = admin.target();
    if has_others || !target.addresses.is_empty() || target.has_security_flags() {
        let text = "these flags are for a backup in the bucket, which --id names; a directory \
                    takes only --data-dir or --config";
        return Err(Failure::BadInput(text.to_owned()));
    }
    Ok(())
}

/// The stopped node that a command for a directory names.
fn stopped_node(data_dir: Option<PathBuf>, admin: &AdminArgs) -> Result<NodeArgs, Failure> {
    let config = admin.target().node_file.map(PathBuf::from);
    if data_dir.is_none() && config.is_none() {
        let text = "a backup in a directory needs the node's --data-dir or --config; name one in the bucket with --id";
        return Err(Failure::BadInput(text.to_owned()));
    }
    Ok(NodeArgs { data_dir, config })
}

pub(super) fn run(args: BackupArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::Create {
            backup: None,
            full,
            admin,
            ..
        } => Bucket::of(&admin, console)?.back_up(full),
        Action::Create {
            backup: Some(backup),
            data_dir,
            admin,
            ..
        } => {
            refuse_bucket_flags(&admin, false)?;
            let (data_dir, _) = stopped_node(data_dir, &admin)?.resolve()?;
            create::run(&data_dir, &backup, console)
        }
        Action::Verify {
            backups,
            id,
            kind,
            admin,
        } => match kind.source(&backups, id)? {
            Source::Bucket(id) => Bucket::of(&admin, console)?.verify(id),
            Source::Directories => {
                refuse_bucket_flags(&admin, false)?;
                verify::run(&backups, console)
            }
        },
        Action::Restore {
            backup,
            id,
            data_dir,
            kind,
            mut options,
        } => match kind.source(backup.as_slice(), id)? {
            Source::Bucket(id) if data_dir.is_none() => {
                options.backup = id;
                Bucket::of(&options.admin, console)?.restore(&options)
            }
            _ => {
                refuse_bucket_flags(&options.admin, options.has_options())?;
                let (data_dir, name) = stopped_node(data_dir, &options.admin)?.resolve()?;
                restore::run(
                    &backup.unwrap_or_default(),
                    &data_dir,
                    name.as_ref(),
                    console,
                )
            }
        },
        Action::InBucket(action) => bucket::manage_backups(action, console),
        Action::Proceed {
            without,
            joined_later,
            node,
        } => proceed::run(&node.resolve()?.0, &without, joined_later, console),
    }
}
