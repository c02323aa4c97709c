//! `rivven-node group ...`: shows and changes consumer groups through the Kafka port of any node.

mod activity;
mod args;
mod change;
mod config;
mod describe;
mod list;
pub(crate) mod output;
mod positions;
mod redrive;
mod reset;
mod share;

use rivven_cluster::types::TopicName;

pub(super) use self::args::GroupArgs;
pub(super) use self::list::offsets_in;
use super::confirm;
use super::connection::{Target, security_help};
use super::console::{Console, counted, some_of};
use super::failure::Failure;
use super::kafka_client::{Client, client_of};

/// What `rivven-node group --help` prints.
pub const HELP: &str = concat!("\
Usage: rivven-node group COMMAND [options]

Commands:
  list                          All consumer and share groups with their protocol, state, members and lag
  describe GROUP...             State, members and, per partition, how far the group has read and how
                                far it lags behind, in messages and in time
  delete GROUP...               Delete groups that have no members, with their committed offsets
  delete-offsets GROUP          Delete committed offsets of the topics named by --topic; refused for
                                topics that a member subscribes to
  reset GROUP                   Show what a reset of the committed offsets would change; with
                                --execute, change it. Refused while the group has members
  remove-member GROUP           Remove a member from its group; it may join again
  config GROUP                  Show the group's configs; with --set or --unset, change them
  redrive GROUP                 Send the dead letters of a share group back to their topics

Options:
  -b, --bootstrap HOST:PORT
                         The Kafka port of any node, or several separated by commas; also spelt
                         --brokers and --bootstrap-server
                         (default: $RIVVEN_BOOTSTRAP, the settings file, or 127.0.0.1:9092)
  --config FILE          Take the Kafka port from a node's configuration
  --json                 Print results and errors as JSON
  --state STATE          list: only groups in this state (Stable, Empty, ...); may be repeated
  --topic TOPIC[:P,...]  reset, delete-offsets: only this topic, or these partitions of it; may be
                         repeated. Without it reset takes every topic with a committed offset
  --to-earliest          reset: to the first available record
  --to-latest            reset: to the end, so that only new records are read
  --to-offset N          reset: to this offset
  --to-datetime TIME     reset: to the first record at or after 2026-11-23, '2026-11-23 10:00' or
                         2026-11-23T10:00:00+01:00. Without an offset the time is UTC
  --by-duration TIME     reset: to the first record that is at most this old, such as 1h30m
  --shift-by N           reset: forward by N records, or back if N is negative
  --execute              reset: change the offsets; without it nothing changes
  --share                reset: the group is a share group; needed only if it does not exist yet
  --member ID            remove-member: the member's id, as describe shows it
  --instance ID          remove-member: its static id, group.instance.id
  --set KEY=VALUE        config: set a config, such as consumer.session.timeout.ms=10s
  --unset KEY            config: return a config to its default
  --prefix TEXT          delete: all groups without members whose names start with this text
  --from TOPIC           redrive: the dead-letter topic, if it is not the group's present one
  --to TOPIC             redrive: send the records to this topic instead
  -n, --count N          redrive: send at most this many
  --dry-run              redrive: only count the dead letters
  -y, --yes              delete, delete-offsets, redrive: do not ask. Without a terminal,
                         redrive and delete --prefix need it

", security_help!(), "
Lag in time is the age of the oldest batch that the group has not read. Offsets beyond what the
partition holds are moved to its nearest end.

Examples:
  rivven-node group list --bootstrap node-1:9092
  rivven-node group reset billing --to-datetime 2026-11-23 --execute

Exit status: 0 done, 1 refused or not reachable, 2 bad input.
");

/// The member to remove from a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Who {
    /// The member with this id.
    Member(String),
    /// The static member with this id.
    Instance(String),
}

/// The target of an offset reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTo {
    /// The log start offset.
    Earliest,
    /// The end of the partition.
    Latest,
    /// This offset.
    Offset(i64),
    /// The first record at or after this time, in Unix milliseconds.
    Time(i64),
    /// The committed offset plus this number, which may be negative.
    Shift(i64),
}

/// A topic, or some of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicChoice {
    /// The topic.
    pub name: TopicName,
    /// The partition indexes. Empty means all.
    pub partitions: Vec<i32>,
}

/// The operation to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Print the groups.
    List {
        /// The states to list. Empty means all.
        states: Vec<String>,
    },
    /// Print members and offsets.
    Describe {
        /// The groups to describe.
        groups: Vec<String>,
    },
    /// Delete groups.
    Delete {
        /// The groups to delete.
        groups: Vec<String>,
    },
    /// Delete committed offsets.
    DeleteOffsets {
        /// The group.
        group: String,
        /// The topics whose offsets are deleted.
        topics: Vec<TopicChoice>,
    },
    /// Reset committed offsets.
    Reset {
        /// The group.
        group: String,
        /// The new offsets.
        to: ResetTo,
        /// The topics to reset. Empty means all topics with a committed offset.
        topics: Vec<TopicChoice>,
        /// Whether to commit the new offsets. Otherwise they are only shown.
        execute: bool,
    },
    /// Remove a member from a group.
    RemoveMember {
        /// The group.
        group: String,
        /// The member.
        who: Who,
    },
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The text for standard output.
    pub text: String,
    /// Why part of the command failed, if it did.
    pub refused: Option<String>,
}

pub(super) fn execute(args: GroupArgs, console: Console) -> Result<(), Failure> {
    let args = match args {
        GroupArgs::Action(args) => args,
        GroupArgs::Config(args) => return config::run(&args, console),
        GroupArgs::Redrive(args) => return redrive::run(&args, console),
    };
    let (asks, wants_share) = (args.asks(), args.wants_share_group());
    let prefix = args.prefix();
    let (mut action, kafka) = args.into_parts()?;
    let client = &mut kafka.client()?;
    if let Some((prefix, confirm)) = prefix {
        let groups = list::empty_groups(client, &prefix)?;
        let what = format!("{} ({})", counted(groups.len(), "group"), some_of(&groups));
        let (question, effect) = (format!("Delete {what}?"), format!("this deletes {what}"));
        confirm.require(console, &question, &effect)?;
        client.disconnect();
        action = Action::Delete { groups };
    } else if asks && let Some(question) = change::question(client, &action)? {
        confirm::ask(console, &question)?;
        client.disconnect();
    }
    let outcome = perform_with(client, &action, wants_share, console.is_json())?;
    console.write(&outcome.text);
    // Only `describe` succeeds in part: it skips the names that are not groups.
    outcome
        .refused
        .map_or(Ok(()), |names| Err(Failure::BadInput(names)))
}

/// Works as a client of the Kafka port, so it sees the same state as any other Kafka tool.
pub(super) fn perform(target: Target<'_>, action: &Action, json: bool) -> Result<Outcome, Failure> {
    perform_with(&mut client_of(target)?, action, false, json)
}

fn perform_with(
    client: &mut Client,
    action: &Action,
    wants_share: bool,
    json: bool,
) -> Result<Outcome, Failure> {
    let text = match action {
        Action::Describe { groups } => return Ok(describe::run(client, groups, json)?),
        Action::List { states } => list::run(client, states, json),
        Action::Delete { groups } => change::delete(client, groups, json),
        Action::DeleteOffsets { group, topics } => {
            change::delete_offsets(client, group, topics, json)
        }
        Action::Reset {
            group,
            to,
            topics,
            execute,
        } => reset::run(client, group, *to, topics, *execute, wants_share, json),
        Action::RemoveMember { group, who } => change::remove_member(client, group, who, json),
    }?;
    Ok(Outcome {
        text,
        refused: None,
    })
}
