//! The command lines of `rivven-node mirror`.

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::ArgGroup;
use rivven_cluster::types::Address;

use crate::admin_client::AdminArgs;
use crate::confirm::Confirm;
use crate::failure::Failure;

/// Move from Kafka, or keep a copy of another cluster, with every offset unchanged
///
/// A link copies records, topics, configs and group offsets from its source, and never writes to it.
/// Its topics are read-only until it is promoted. The options for the connection and the login are
/// those of this cluster's admin port.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node mirror add old --from kafka-1:9092
  rivven-node mirror status old
  rivven-node mirror verify old
  rivven-node mirror promote old --topics 'billing-*'
  rivven-node mirror promote old
  rivven-node mirror reopen old
  rivven-node mirror remove old
  rivven-node mirror change primary --max-rate 50MiB
  rivven-node mirror pause primary
  rivven-node mirror resume primary
  rivven-node mirror resync primary --topic orders
  rivven-node mirror failover primary
  rivven-node mirror reverse standby --from standby-1:9092")]
pub(crate) struct MirrorArgs {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// Check a source, show what will be copied, and start to copy it
    #[command(group = source(), after_help = "Examples:
  rivven-node mirror add old --from kafka-1:9092 --dry-run
  rivven-node mirror add old --source-config /etc/rivven/old.yaml --topics 'orders,logs.*' --acls")]
    Add(NewLink),
    /// Show the progress and the problems of a link, or of all
    #[command(visible_alias = "list")]
    Status {
        /// The link [default: all]
        #[arg(value_name = "LINK")]
        name: Option<String>,
        /// Wait until it has caught up. It fails if the link is paused, or stalls for 30 s
        #[arg(long, requires = "name")]
        wait: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Read both sides, and compare their records; it fails unless the copy is complete
    Verify(Named),
    /// Make the topics writable, if that loses and repeats nothing
    ///
    /// Stop the clients of the source first. The command refuses while records or offsets move there, a
    /// transaction is open, or a group has members.
    Promote {
        #[command(flatten)]
        link: Named,
        /// Promote only these topics, and go on copying the others: names, or prefixes followed by *
        #[arg(long, alias = "topic", value_name = "LIST")]
        topics: Vec<String>,
        /// How long to keep trying
        #[arg(long, value_name = "TIME", default_value = "15s", value_parser = crate::time::duration)]
        timeout: Duration,
    },
    /// Make the topics writable without the source; what was not copied is lost
    Failover {
        #[command(flatten)]
        link: Named,
        /// First go back to the last point at which each transaction is whole, and set the later records aside.
        /// The source must be a cluster of ours
        #[arg(long)]
        whole_transactions: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Call off a promotion or a failover, and copy only what the source has gained since
    ///
    /// The topics become read-only again. What was written to them here is set aside, and the groups that have gone
    /// back get the source's offsets.
    Reopen {
        #[command(flatten)]
        link: Named,
        /// Only these topics: names, or prefixes followed by * [default: all]
        #[arg(long, alias = "topic", value_name = "LIST")]
        topics: Vec<String>,
        /// The groups that have gone back to the source, or ''. With --topics, you must name them if any group has
        /// run here [default: all]
        #[arg(long, alias = "group", value_name = "LIST")]
        groups: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Make this cluster a mirror of the one that has taken over from it
    ///
    /// Run it against the old source, with a name for the new link. Its topics become read-only, and the
    /// records that were never copied are set aside. `mirror promote` then completes the way back.
    #[command(group = source())]
    Reverse {
        #[command(flatten)]
        new: NewLink,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Let stopped partitions follow their source again, and set aside the records in the way
    Resync {
        #[command(flatten)]
        link: Named,
        /// Only this topic
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// Only this partition of it
        #[arg(long, value_name = "N", requires = "topic")]
        partition: Option<u32>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Change what a link copies, its rate, or how it reaches its source
    ///
    /// Each option replaces its setting, and the others stay. An empty list is written as ''.
    Change {
        #[command(flatten)]
        link: Named,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Stop copying for now
    Pause(Named),
    /// End a pause
    Resume(Named),
    /// Remove a link; promoted topics stay
    #[command(alias = "delete")]
    Remove {
        #[command(flatten)]
        link: Named,
        /// Delete its topics, if it has not been promoted
        #[arg(long)]
        delete_topics: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

fn source() -> ArgGroup {
    ArgGroup::new("source")
        .args(["from", "source_config"])
        .required(true)
}

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct Named {
    /// The link's name
    #[arg(value_name = "LINK")]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct NewLink {
    #[command(flatten)]
    pub(super) link: Named,
    #[command(flatten)]
    pub(super) settings: SettingsArgs,
    /// Only check, and show what would be copied
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct SettingsArgs {
    /// The source's brokers, if they need neither TLS nor a login
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        conflicts_with = "source_config"
    )]
    #[arg(value_parser = rivven_kafka_client::reach::address)]
    from: Vec<Address>,
    /// A client settings file or a client.properties for the source, which every node has at this path
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// The topics to copy: names, or prefixes followed by * [default: all]
    #[arg(long, alias = "topic", value_name = "LIST")]
    topics: Vec<String>,
    /// The topics to leave out
    #[arg(long, value_name = "LIST")]
    exclude_topics: Vec<String>,
    /// The groups whose offsets are left out, and whose members do not delay a promotion
    #[arg(long, value_name = "LIST")]
    exclude_groups: Vec<String>,
    /// Copy all ACLs
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    acls: Option<bool>,
    /// Copy all client quotas
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    quotas: Option<bool>,
    /// The most bytes per second for the whole link, such as 50MiB, or `none` [default: none]
    #[arg(long, value_name = "RATE", value_parser = rate)]
    max_rate: Option<u64>,
}

/// Zero stands for no limit.
fn rate(text: &str) -> Result<u64, &'static str> {
    match text.trim().trim_end_matches("/s") {
        "none" => Ok(0),
        size if size.ends_with('b') && size.contains(char::is_uppercase) => {
            Err("a rate is in bytes, not bits; write it like 50MB or 50MiB")
        }
        size => (size
            .parse()
            .ok()
            .map(|size: ByteSize| size.as_u64())
            .filter(|bytes| *bytes > 0))
        .ok_or("expected bytes per second, such as 50MiB, or `none`"),
    }
}

impl SettingsArgs {
    /// The parameters for the options that were given.
    pub(super) fn parameters(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
        let path = self
            .source_config
            .as_ref()
            .map(std::path::absolute)
            .transpose();
        let path = path.map_err(|error| Failure::BadInput(format!("--source-config: {error}")))?;
        let all = [
            (
                "from",
                list(&Vec::from_iter(self.from.iter().map(ToString::to_string))),
            ),
            ("source_config", path.map(|path| path.display().to_string())),
            ("topics", list(&self.topics)),
            ("excluded_topics", list(&self.exclude_topics)),
            ("excluded_groups", list(&self.exclude_groups)),
            ("acls", self.acls.map(|on| on.to_string())),
            ("quotas", self.quotas.map(|on| on.to_string())),
            ("max_rate", self.max_rate.map(|rate| rate.to_string())),
        ];
        Ok(all
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect())
    }
}
