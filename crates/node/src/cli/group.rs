//! `rivven-node group ...`: shows and changes consumer groups through the Kafka port of any node.

mod change;
mod describe;
mod execute;
mod output;
mod positions;
mod reset;

use std::path::PathBuf;

use rivven_cluster::consumer_groups::GroupPhase;
use rivven_cluster::types::{Address, TopicName};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// What `rivven-node group --help` prints.
pub const HELP: &str = "\
Usage: rivven-node group COMMAND (--bootstrap HOST:PORT[,...] | --config FILE) [options]

Commands:
  list                          All groups with their protocol and state
  describe GROUP...             State, members and, per partition, how far the group has read and how
                                far it lags behind, in messages and in time
  delete GROUP...               Delete groups that have no members, with their committed offsets
  delete-offsets GROUP          Delete committed offsets of the topics named by --topic; refused for
                                topics that a member subscribes to
  reset GROUP                   Show what a reset of the committed offsets would change; with
                                --execute, change it. Refused while the group has members
  remove-member GROUP           Remove a member from its group; it may join again

Options:
  --bootstrap HOST:PORT  The Kafka port of any node; several, separated by commas, are tried in turn
  --config FILE          Take the Kafka port from a node's configuration
  --json                 Print JSON
  --state STATE          list: only groups in this state (Stable, Empty, ...); may be repeated
  --topic TOPIC[:P,...]  reset, delete-offsets: only this topic, or these partitions of it; may be
                         repeated. Without it reset takes every topic with a committed offset
  --to-earliest          reset: to the first available record
  --to-latest            reset: to the end, so that only new records are read
  --to-offset N          reset: to this offset
  --to-datetime TIME     reset: to the first record at or after 2026-11-23T10:00:00Z (RFC 3339)
  --shift-by N           reset: forward by N records, or back if N is negative
  --execute              reset: change the offsets; without it nothing changes
  --member ID            remove-member: the member's id, as describe shows it
  --instance ID          remove-member: its static id, group.instance.id

Lag in time is the age of the oldest batch that the group has not read. Offsets beyond what the
partition holds are moved to its nearest end.

Exit status: 0 done, 1 refused or not reachable (the reason is the last line), 2 wrong usage.
";

/// The Kafka ports to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// These addresses, tried in turn.
    Bootstrap(Vec<Address>),
    /// The client address in this configuration file.
    Config(PathBuf),
}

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

/// A parsed `group` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCommand {
    /// The Kafka ports to connect to.
    pub endpoint: Endpoint,
    /// The operation to perform.
    pub action: Action,
    /// Whether to print JSON.
    pub json: bool,
}

#[derive(Default)]
struct Options {
    endpoint: Option<Endpoint>,
    json: bool,
    execute: bool,
    states: Vec<String>,
    topics: Vec<TopicChoice>,
    to: Vec<ResetTo>,
    who: Vec<Who>,
    words: Vec<String>,
}

/// Returns Kafka's spelling of a state. An unknown state is an error, because it would silently
/// match no group.
fn state(text: &str) -> Result<String, String> {
    let names = GroupPhase::ALL.map(GroupPhase::name);
    match names.iter().find(|name| name.eq_ignore_ascii_case(text)) {
        Some(name) => Ok((*name).to_owned()),
        None => Err(format!(
            "--state {text}: the states are {}",
            names.join(", ")
        )),
    }
}

fn number(key: &str, text: &str) -> Result<i64, String> {
    text.parse()
        .map_err(|_| format!("{key} {text:?} is not a number"))
}

fn addresses(text: &str) -> Result<Vec<Address>, String> {
    let parse = |word: &str| word.parse().map_err(|e| format!("--bootstrap {word}: {e}"));
    text.split(',').map(str::trim).map(parse).collect()
}

fn datetime(text: &str) -> Result<i64, String> {
    let parsed = OffsetDateTime::parse(text, &Rfc3339)
        .map_err(|e| format!("--to-datetime {text:?}: {e}; the format is 2026-11-23T10:00:00Z"))?;
    let millis = i64::try_from(parsed.unix_timestamp_nanos().div_euclid(1_000_000));
    match millis {
        Ok(millis) if millis >= 0 => Ok(millis),
        _ => Err(format!("--to-datetime {text:?} is before 1970")),
    }
}

fn topic(text: &str) -> Result<TopicChoice, String> {
    let (name, partitions) = match text.split_once(':') {
        Some((name, partitions)) => (name, Some(partitions)),
        None => (text, None),
    };
    let name = TopicName::new(name).map_err(|e| format!("--topic {text}: {e}"))?;
    let parse = |word: &str| match word.parse::<i32>() {
        Ok(index) if index >= 0 => Ok(index),
        _ => Err(format!("--topic {text}: {word:?} is not a partition")),
    };
    // Only a topic without a colon means all partitions. `t:$UNSET` must not select everything.
    let words = partitions.into_iter().flat_map(|words| words.split(','));
    let partitions = words.map(parse).collect::<Result<_, _>>()?;
    Ok(TopicChoice { name, partitions })
}

impl Options {
    /// Parses the arguments. Returns `None` if help was requested.
    fn read(arguments: impl Iterator<Item = String>) -> Result<Option<Self>, String> {
        let mut found = Self::default();
        let mut arguments = arguments;
        while let Some(argument) = arguments.next() {
            let (key, given) = match argument.split_once('=') {
                Some((key, value)) if key.starts_with("--") => {
                    (key.to_owned(), Some(value.to_owned()))
                }
                _ => (argument, None),
            };
            if matches!(key.as_str(), "--help" | "-h") {
                return Ok(None);
            }
            if given.is_none() && found.flag(&key) {
                continue;
            }
            if !key.starts_with('-') {
                found.words.push(key);
                continue;
            }
            let value = given.or_else(|| arguments.next());
            found.take(&key, value)?;
        }
        Ok(Some(found))
    }

    /// Applies an option that has no value. Returns false if `key` is not such an option.
    fn flag(&mut self, key: &str) -> bool {
        match key {
            "--json" => self.json = true,
            "--execute" => self.execute = true,
            "--to-earliest" => self.to.push(ResetTo::Earliest),
            "--to-latest" => self.to.push(ResetTo::Latest),
            _ => return false,
        }
        true
    }

    fn take(&mut self, key: &str, value: Option<String>) -> Result<(), String> {
        let known = [
            "--bootstrap",
            "--config",
            "-c",
            "--state",
            "--topic",
            "--to-offset",
            "--to-datetime",
            "--shift-by",
            "--member",
            "--instance",
        ];
        if !known.contains(&key) {
            return Err(format!("unknown option {key}"));
        }
        let value = value.ok_or_else(|| format!("{key} needs a value"))?;
        match key {
            "--bootstrap" => self.endpoint = Some(Endpoint::Bootstrap(addresses(&value)?)),
            "--state" => self.states.push(state(&value)?),
            "--topic" => self.topics.push(topic(&value)?),
            "--to-offset" => self.to.push(ResetTo::Offset(number(key, &value)?)),
            "--to-datetime" => self.to.push(ResetTo::Time(datetime(&value)?)),
            "--shift-by" => self.to.push(ResetTo::Shift(number(key, &value)?)),
            "--member" => self.who.push(Who::Member(value)),
            "--instance" => self.who.push(Who::Instance(value)),
            _ => self.endpoint = Some(Endpoint::Config(value.into())),
        }
        Ok(())
    }

    /// Rejects options that do not apply to the command.
    fn check(&self, command: &str) -> Result<(), String> {
        let resets = command == "reset";
        let misplaced = [
            (!self.states.is_empty() && command != "list", "--state"),
            (self.execute && !resets, "--execute"),
            (!self.to.is_empty() && !resets, "--to-... and --shift-by"),
            (
                !self.topics.is_empty() && !resets && command != "delete-offsets",
                "--topic",
            ),
            (
                !self.who.is_empty() && command != "remove-member",
                "--member and --instance",
            ),
        ];
        match misplaced.into_iter().find(|(misplaced, _)| *misplaced) {
            Some((_, option)) => Err(format!("{option}: not an option of group {command}")),
            None => Ok(()),
        }
    }
}

/// Parses the arguments after `group`. Returns `None` if help was requested.
pub(super) fn parse(
    arguments: impl Iterator<Item = String>,
) -> Result<Option<GroupCommand>, String> {
    let Some(mut found) = Options::read(arguments)? else {
        return Ok(None);
    };
    let words = std::mem::take(&mut found.words);
    let Some((command, names)) = words.split_first() else {
        return Err("a command is needed; see rivven-node group --help".to_owned());
    };
    found.check(command)?;
    let one = || match names {
        [group] => Ok(group.clone()),
        _ => Err(format!("{command} needs the name of one group")),
    };
    let some = || match names {
        [] => Err(format!("{command} needs the name of a group")),
        _ => Ok(names.to_vec()),
    };
    let action = match command.as_str() {
        "list" if names.is_empty() => Action::List {
            states: found.states,
        },
        "list" => return Err("list takes no names".to_owned()),
        "describe" => Action::Describe { groups: some()? },
        "delete" => Action::Delete { groups: some()? },
        "delete-offsets" if found.topics.is_empty() => {
            return Err("delete-offsets needs at least one --topic".to_owned());
        }
        "delete-offsets" => Action::DeleteOffsets {
            group: one()?,
            topics: found.topics,
        },
        "reset" => Action::Reset {
            group: one()?,
            to: match found.to.as_slice() {
                [to] => *to,
                _ => {
                    return Err(
                        "reset needs one of --to-earliest, --to-latest, --to-offset, \
                                --to-datetime and --shift-by"
                            .to_owned(),
                    );
                }
            },
            topics: found.topics,
            execute: found.execute,
        },
        "remove-member" => Action::RemoveMember {
            group: one()?,
            who: match <[Who; 1]>::try_from(found.who) {
                Ok([who]) => who,
                Err(_) => return Err("remove-member needs --member or --instance".to_owned()),
            },
        },
        other => return Err(format!("unknown group command {other:?}")),
    };
    let missing = "--bootstrap HOST:PORT or --config FILE is required";
    let endpoint = found.endpoint.ok_or(missing)?;
    Ok(Some(GroupCommand {
        endpoint,
        action,
        json: found.json,
    }))
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The text for standard output.
    pub text: String,
    /// Why part of the command failed, if it did.
    pub refused: Option<String>,
}

/// Runs a command.
pub fn run(command: &GroupCommand) -> Result<Outcome, String> {
    let bootstrap = match &command.endpoint {
        Endpoint::Bootstrap(addresses) => addresses.clone(),
        Endpoint::Config(path) => {
            let options = crate::config::load(path).map_err(|e| e.to_string())?;
            vec![options.coordinator.node.client_addr]
        }
    };
    execute::run(bootstrap, &command.action, command.json).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Option<GroupCommand>, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    fn action(line: &str) -> Action {
        let line = format!("{line} --bootstrap h:1,i:2");
        parsed(&line).unwrap().unwrap().action
    }

    #[test]
    fn commands_are_understood() {
        let states = vec!["Stable".to_owned()];
        assert_eq!(action("list --state stable"), Action::List { states });
        let groups = vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(action("describe a b"), Action::Describe { groups });
        let reset = action("reset g --topic t:0,2 --topic u --shift-by -5 --execute");
        let Action::Reset {
            to,
            topics,
            execute,
            ..
        } = reset
        else {
            panic!("{reset:?}");
        };
        assert_eq!((to, execute), (ResetTo::Shift(-5), true));
        assert_eq!(topics[0].partitions, [0, 2]);
        assert!(topics[1].partitions.is_empty());
        let reset = action("reset g --to-datetime=1970-01-01T01:00:01.5+01:00");
        assert!(matches!(
            reset,
            Action::Reset {
                to: ResetTo::Time(1_500),
                execute: false,
                ..
            }
        ));
        let who = Who::Instance("i".to_owned());
        let group = "g".to_owned();
        let removal = action("remove-member g --instance i");
        assert_eq!(removal, Action::RemoveMember { group, who });
        let command = parsed("list --config=n.yaml --json").unwrap().unwrap();
        assert_eq!(command.endpoint, Endpoint::Config("n.yaml".into()));
        assert!(command.json);
        assert_eq!(parsed("reset --help"), Ok(None));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (line, word) in [
            ("", "command"),
            ("frob", "frob"),
            ("list", "--bootstrap"),
            ("list a --bootstrap h:1", "names"),
            ("list --bootstrap nowhere", "nowhere"),
            ("list --bootstrap", "value"),
            ("list --wat x --bootstrap h:1", "--wat"),
            ("list --execute --bootstrap h:1", "--execute"),
            ("list --state Stabel --bootstrap h:1", "Reconciling"),
            ("describe --bootstrap h:1", "name"),
            ("describe g --topic t --bootstrap h:1", "--topic"),
            ("reset g --bootstrap h:1", "--to-earliest"),
            ("reset g --to-latest --shift-by 1 --bootstrap h:1", "one of"),
            ("reset g h --to-latest --bootstrap h:1", "one group"),
            ("reset g --to-offset x --bootstrap h:1", "number"),
            ("reset g --to-datetime yesterday --bootstrap h:1", "2026"),
            (
                "reset g --to-datetime 1960-01-01T00:00:00Z --bootstrap h:1",
                "1970",
            ),
            (
                "reset g --to-latest --topic t: --bootstrap h:1",
                "not a partition",
            ),
            (
                "reset g --to-latest --topic t:-1 --bootstrap h:1",
                "partition",
            ),
            ("reset g --to-latest --topic a/b --bootstrap h:1", "a/b"),
            ("delete-offsets g --bootstrap h:1", "--topic"),
            ("remove-member g --bootstrap h:1", "--member"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(word), "{line}: {error}");
        }
    }
}
