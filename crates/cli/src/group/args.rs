//! The arguments of `rivven-node group`.

use std::time::Duration;

use rivven_cluster::consumer_groups::GroupPhase;
use rivven_cluster::types::TopicName;

use super::config::ConfigArgs;
use super::redrive::RedriveArgs;
use super::{Action, ResetTo, TopicChoice, Who};
use crate::confirm::Confirm;
use crate::failure::Failure;
use crate::kafka_client::KafkaArgs;
use crate::time;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GroupArgs {
    #[command(flatten)]
    Action(ActionArgs),
    Config(ConfigArgs),
    Redrive(RedriveArgs),
}

// The commands that an `Action` expresses.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ActionArgs {
    /// List the groups with their state, members and lag
    #[command(after_help = "Examples:\n  rivven-node group list --state Stable")]
    List {
        /// Only groups in this state (Stable, Empty, ...); may be repeated
        #[arg(long = "state", value_name = "STATE", value_parser = state)]
        states: Vec<String>,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
    /// Show the members of groups, and each partition's committed offset and lag
    #[command(after_help = "Examples:\n  rivven-node group describe billing")]
    Describe {
        /// The groups
        #[arg(required = true, value_name = "GROUP")]
        groups: Vec<String>,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
    /// Delete groups that have no members, with their committed offsets
    #[command(after_help = "Examples:\n  rivven-node group delete billing audit")]
    Delete {
        /// The groups
        #[arg(required_unless_present = "prefix", value_name = "GROUP")]
        groups: Vec<String>,
        /// All groups without members whose names start with this text
        #[arg(long, value_name = "TEXT", conflicts_with = "groups")]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
    /// Delete committed offsets of topics that no member subscribes to
    #[command(
        after_help = "Examples:\n  rivven-node group delete-offsets billing --topic orders:0,2"
    )]
    DeleteOffsets {
        /// The group
        group: String,
        /// This topic, or these partitions of it; may be repeated
        #[arg(long = "topic", value_name = "TOPIC[:P,...]", value_parser = topic, required = true)]
        topics: Vec<TopicChoice>,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
    /// Show or make a change of the committed offsets of a group without members
    #[command(after_help = "Examples:
  rivven-node group reset billing --to-datetime 2026-11-23T10:00
  rivven-node group reset billing --by-duration 1h30m --topic orders --execute")]
    Reset {
        /// The group
        group: String,
        /// Only this topic, or these partitions of it; may be repeated
        /// [default: every topic with a committed offset]
        #[arg(verbatim_doc_comment)]
        #[arg(long = "topic", value_name = "TOPIC[:P,...]", value_parser = topic)]
        topics: Vec<TopicChoice>,
        /// Change the offsets; without it nothing changes
        #[arg(long)]
        execute: bool,
        /// The group is a share group; needed only if it does not exist yet
        #[arg(long)]
        share: bool,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
    /// Remove a member from its group; it may join again
    #[command(
        after_help = "Examples:\n  rivven-node group remove-member billing --instance worker-2"
    )]
    RemoveMember {
        /// The group
        group: String,
        #[command(flatten)]
        member: Member,
        #[command(flatten)]
        kafka: KafkaArgs,
    },
}

// The values are lists, so that a repeated flag is refused and does not replace the earlier one.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
#[command(next_help_heading = "Target (one of)")]
pub(crate) struct Target {
    /// To the first available record
    #[arg(long)]
    to_earliest: bool,
    /// To the end, so that only new records are read
    #[arg(long)]
    to_latest: bool,
    /// To this offset, or the nearest end of the partition
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    to_offset: Vec<i64>,
    /// To the first record at or after this time, in UTC unless it has an offset:
    /// 2026-11-23, '2026-11-23 10:00' or 2026-11-23T10:00:00+01:00
    #[arg(verbatim_doc_comment)]
    #[arg(long, value_name = "TIME", value_parser = time::datetime)]
    to_datetime: Vec<i64>,
    /// To the first record that is at most this old, such as 1h30m
    #[arg(long, value_name = "DURATION", value_parser = time::duration)]
    by_duration: Vec<Duration>,
    /// Forward by N records, or back if N is negative
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Vec<i64>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Member {
    /// The member's id, as describe shows it
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    member: Vec<String>,
    /// Its static id, group.instance.id
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    instance: Vec<String>,
}

/// The only item, or an error that says what is `needed`.
fn only<T>(mut items: impl Iterator<Item = T>, needed: &str) -> Result<T, Failure> {
    match (items.next(), items.next()) {
        (Some(item), None) => Ok(item),
        _ => Err(Failure::BadInput(format!("{needed}, and only once"))),
    }
}

impl Target {
    fn chosen(self) -> Result<ResetTo, Failure> {
        let times = self.by_duration.into_iter().map(time::ago);
        let all = (self.to_offset.into_iter().map(ResetTo::Offset))
            .chain(times.chain(self.to_datetime).map(ResetTo::Time))
            .chain(self.shift_by.into_iter().map(ResetTo::Shift))
            .chain(self.to_earliest.then_some(ResetTo::Earliest))
            .chain(self.to_latest.then_some(ResetTo::Latest));
        only(all, "reset needs one target")
    }
}

impl ActionArgs {
    /// Whether the command asks before it deletes something.
    pub(super) fn asks(&self) -> bool {
        match self {
            Self::Delete { confirm, .. } | Self::DeleteOffsets { confirm, .. } => confirm.asks(),
            _ => false,
        }
    }

    /// The `--prefix` of `delete`, for which [`Action`] has no room.
    pub(crate) fn prefix(&self) -> Option<(String, Confirm)> {
        match self {
            Self::Delete {
                prefix, confirm, ..
            } => Some((prefix.clone()?, *confirm)),
            _ => None,
        }
    }

    /// Whether `--share` is given, for which [`Action`] has no room.
    pub(crate) const fn wants_share_group(&self) -> bool {
        matches!(self, Self::Reset { share: true, .. })
    }

    pub(crate) fn into_parts(self) -> Result<(Action, KafkaArgs), Failure> {
        Ok(match self {
            Self::List { states, kafka } => (Action::List { states }, kafka),
            Self::Describe { groups, kafka } => (Action::Describe { groups }, kafka),
            Self::Delete { groups, kafka, .. } => (Action::Delete { groups }, kafka),
            Self::DeleteOffsets {
                group,
                topics,
                kafka,
                ..
            } => (Action::DeleteOffsets { group, topics }, kafka),
            Self::Reset {
                group,
                topics,
                execute,
                target,
                kafka,
                ..
            } => {
                let to = target.chosen()?;
                (
                    Action::Reset {
                        group,
                        to,
                        topics,
                        execute,
                    },
                    kafka,
                )
            }
            Self::RemoveMember {
                group,
                member,
                kafka,
            } => {
                let instances = member.instance.into_iter().map(Who::Instance);
                let all = member.member.into_iter().map(Who::Member).chain(instances);
                let who = only(all, "remove-member needs --member or --instance")?;
                (Action::RemoveMember { group, who }, kafka)
            }
        })
    }
}

/// Returns Kafka's spelling of a state. An unknown state is an error, because it would silently
/// match no group.
fn state(text: &str) -> Result<String, String> {
    let names = GroupPhase::ALL.map(GroupPhase::name);
    match names.iter().find(|name| name.eq_ignore_ascii_case(text)) {
        Some(name) => Ok((*name).to_owned()),
        None => Err(format!("the states are {}", names.join(", "))),
    }
}

fn topic(text: &str) -> Result<TopicChoice, String> {
    let (name, partitions) = match text.split_once(':') {
        Some((name, partitions)) => (name, Some(partitions)),
        None => (text, None),
    };
    let name = TopicName::new(name).map_err(|e| e.to_string())?;
    let parse = |word: &str| match word.parse::<i32>() {
        Ok(index) if index >= 0 => Ok(index),
        _ => Err(format!("{word:?} is not a partition")),
    };
    // Only a topic without a colon means all partitions. `t:$UNSET` must not select everything.
    let words = partitions.into_iter().flat_map(|words| words.split(','));
    let partitions = words.map(parse).collect::<Result<_, _>>()?;
    Ok(TopicChoice { name, partitions })
}
