//! The command line as a whole: released spellings, and rules that hold for every command.

use std::collections::BTreeSet;

use clap::{Arg, ArgAction, Command};
use rivven_cluster::types::{NodeName, RaftGroupId};

use super::*;

fn parsed(line: &str) -> Result<Request, String> {
    parse(line.split_whitespace().map(str::to_owned))
}

fn read(line: &str) -> Result<ArgMatches, Stop> {
    let read = arguments::read(line.split_whitespace().map(OsString::from).collect());
    read.map(|(_, matches)| matches)
}

/// Every command with the words that name it, the root first.
fn commands() -> Vec<(String, Command)> {
    let mut all = vec![(String::new(), arguments::tree())];
    let mut next = 0;
    while let Some((path, command)) = all.get(next).cloned() {
        let inner = command.get_subcommands().filter(|c| c.get_name() != "help");
        all.extend(inner.map(|c| (format!("{path} {}", c.get_name()), c.clone())));
        next += 1;
    }
    all
}

fn long_flags(command: &Command) -> BTreeSet<String> {
    let names = command.get_arguments().flat_map(|flag| {
        let aliases = flag.get_all_aliases().unwrap_or_default();
        flag.get_long().into_iter().chain(aliases)
    });
    names.map(|name| format!("--{name}")).collect()
}

fn help_of(path: &str) -> String {
    match read(&format!("{path} --help")) {
        Err(Stop::Help(text)) => text,
        other => panic!("{path}: {other:?}"),
    }
}

/// The arguments of the examples in a help text, without the shell's part.
fn examples(help: &str) -> Vec<Vec<OsString>> {
    let lines = help.lines().skip_while(|line| *line != "Examples:").skip(1);
    let lines = lines.take_while(|line| !line.is_empty());
    let lines = lines.filter_map(|line| line.split_once("rivven-node "));
    let words = |line: &str| {
        let line = line.split(['>', '<', '|', '#']).next().unwrap_or_default();
        let parts = line
            .split("  ")
            .next()
            .unwrap_or_default()
            .split(['\'', '"']);
        let words = parts.enumerate().flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        words.map(OsString::from).collect()
    };
    lines.map(|(_, line)| words(line)).collect()
}

/// Parses with one tree, which is faster than building it for each line.
fn innermost(tree: &Command, words: Vec<OsString>) -> Result<ArgMatches, Stop> {
    let mut matches = arguments::matches(tree, words)?;
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    Ok(matches)
}

/// Each command that runs, with a valid command line for it from the examples of all help texts.
fn runnable() -> Vec<(Vec<OsString>, Command)> {
    let all = commands();
    let lines: Vec<_> = all
        .iter()
        .flat_map(|(path, _)| examples(&help_of(path)))
        .collect();
    let tree = arguments::tree();
    for line in &lines {
        assert_eq!(innermost(&tree, line.clone()).err(), None, "{line:?}");
    }
    let leaves = all
        .into_iter()
        .filter(|(_, c)| !c.is_subcommand_required_set());
    let with_line = leaves.map(|(path, command)| {
        let names: Vec<OsString> = path.split_whitespace().map(OsString::from).collect();
        let line = match names.as_slice() {
            [] => Some(&names),
            _ => lines.iter().find(|line| line.starts_with(&names)),
        };
        (
            line.unwrap_or_else(|| panic!("{path} has no example"))
                .clone(),
            command,
        )
    });
    with_line.collect()
}

fn with(line: &[OsString], more: &[&str]) -> Vec<OsString> {
    let more = more.iter().map(OsString::from);
    line.iter().cloned().chain(more).collect()
}

#[test]
fn every_command_refuses_the_flags_of_the_others() {
    let (tree, all) = (arguments::tree(), runnable());
    // The flags of configuration keys are many and alike, so they are left out.
    let few = all.iter().flat_map(|(_, command)| command.get_arguments());
    let few = few
        .filter(|flag| !flag.is_hide_short_help_set())
        .filter_map(Arg::get_long);
    let flags: BTreeSet<String> = few.map(|name| format!("--{name}")).collect();
    assert!(flags.contains("--cancel") && flags.contains("--accept-loss"));
    for (line, command) in &all {
        // Parsing from the command itself leaves out the rest of the tree.
        let names = command.get_bin_name().unwrap().split(' ').count() - 1;
        let root = if names == 0 { &tree } else { command };
        for flag in flags.difference(&long_flags(command)) {
            let refusal = innermost(root, with(&line[names..], &[flag]));
            let is_named =
                matches!(&refusal, Err(Stop::Mistake { message, .. }) if message.contains(flag));
            assert!(is_named, "{line:?} {flag}: {refusal:?}");
        }
    }
}

#[test]
fn no_switch_of_any_command_reads_false_as_true() {
    let (tree, mut switches) = (arguments::tree(), 0);
    for (line, command) in runnable() {
        let is_switch = |flag: &&Arg| matches!(flag.get_action(), ArgAction::SetTrue);
        for flag in command.get_arguments().filter(is_switch) {
            let name = format!("--{}", flag.get_long().unwrap());
            let value = |more: &[&str]| {
                let matches = innermost(&tree, with(&line, more));
                matches.ok().map(|m| m.get_flag(flag.get_id().as_str()))
            };
            let off = format!("{name}=false");
            // A line that needs the switch is refused without it.
            assert_ne!(value(&[&name, &off]), Some(true), "{line:?} {off}");
            if value(&[]) == Some(false) {
                assert_eq!(value(&[&off]), Some(false), "{line:?} {off}");
            }
            assert_eq!(
                value(&[&format!("{name}=true")]),
                value(&[&name]),
                "{line:?} {name}"
            );
            assert_eq!(value(&[&format!("{name}=no")]), None, "{line:?} {name}");
            switches += 1;
        }
    }
    assert!(switches > 30, "{switches}");
}

#[test]
fn the_written_help_texts_match_the_command_tree() {
    let all = commands();
    for name in ["", "cluster", "group", "raft", recover::NAME] {
        let text = help((!name.is_empty()).then_some(name));
        assert_eq!(help_of(name), text);
        let (_, command) = all.iter().find(|(path, _)| path.trim() == name).unwrap();
        let inner: Vec<_> = command
            .get_subcommands()
            .filter(|c| c.get_name() != "help")
            .collect();
        for command in &inner {
            assert!(
                text.contains(&format!("\n  {} ", command.get_name())),
                "{command}"
            );
        }
        let words = text.split(|c: char| c != '-' && !c.is_alphanumeric());
        let named = words.filter(|word| word.starts_with("--"));
        let mut named: BTreeSet<String> = named.map(str::to_owned).collect();
        let below = all.iter().filter(|(path, _)| path.trim().starts_with(name));
        let real: BTreeSet<String> = below.flat_map(|(_, command)| long_flags(command)).collect();
        named.insert("--help".to_owned());
        // The main help leaves the options of its commands to them.
        assert!(
            named.is_subset(&real) && (name.is_empty() || named == real),
            "{name}: {named:?}"
        );
    }
}

#[test]
fn a_node_certificates_and_logs_are_asked_for_as_released() {
    assert_eq!(parsed("--config a.yaml"), Ok(Request::Run("a.yaml".into())));
    assert_eq!(
        parsed("-c b --check --config=a"),
        Ok(Request::Check("a".into()))
    );
    assert_eq!(parsed("--config a --help"), Ok(Request::Help(HELP)));
    assert_eq!(
        parsed("cluster status --help"),
        Ok(Request::Help(cluster::HELP))
    );
    assert_eq!(parsed("raft inspect -h"), Ok(Request::Help(raft::HELP)));
    assert_eq!(parsed("-V"), Ok(Request::Version));
    let certs = parsed("certs --out d --cluster c --node a --node b --days 7");
    let Ok(Request::Certs(options)) = certs else {
        panic!("{certs:?}");
    };
    assert_eq!((options.nodes.len(), options.days), (2, 7));
    let (data_dir, verify) = ("d".into(), true);
    assert_eq!(
        parsed("log verify d"),
        Ok(Request::Log { data_dir, verify })
    );
}

#[test]
fn flags_may_stand_before_their_command_and_the_last_endpoint_counts() {
    let name = NodeName::new("status").unwrap();
    let removal = cluster::ClusterCommand {
        endpoint: cluster::Endpoint::Address("h:1".parse().unwrap()),
        action: cluster::Action::RemoveNode {
            name,
            accept_loss: true,
        },
    };
    for line in [
        "cluster remove-node status --admin h:1 --accept-loss",
        "cluster --accept-loss=true -c transfer --admin i:2 --admin=h:1 remove-node status",
    ] {
        assert_eq!(
            parsed(line),
            Ok(Request::Cluster(removal.clone())),
            "{line}"
        );
    }
    let verify = raft::RaftCommand {
        action: raft::Action::Verify,
        place: raft::Place::DataDir("/d".into()),
        group: RaftGroupId::new(1),
        json: true,
        yes: false,
    };
    let line = "raft --config c --data-dir /d --json verify --group=1";
    assert_eq!(parsed(line), Ok(Request::Raft(verify)));
    let list = group::GroupCommand {
        endpoint: group::Endpoint::Config("n.yaml".into()),
        action: group::Action::List {
            states: vec!["Stable".to_owned()],
        },
        json: true,
    };
    let line = "--json group --bootstrap h:1 --state stable list --config=n.yaml";
    assert_eq!(parsed(line), Ok(Request::Group(list)));
}

#[test]
fn placement_commands_become_requests() {
    for (line, target) in [
        ("plan --json", "plan?format=json"),
        ("drain n1", "drain?node=n1&draining=true"),
        ("drain n1 --stop", "drain?node=n1&draining=false"),
        ("rebalance --cancel", "rebalance?active=false"),
        ("reassign t 3 a b", "reassign?topic=t&partition=3&nodes=a,b"),
        (
            "reassign t 3 a --json b",
            "reassign?topic=t&partition=3&nodes=a,b",
        ),
        (
            "reassign t 3 --cancel",
            "reassign?topic=t&partition=3&nodes=",
        ),
        ("reassign --stop t 3", "reassign?topic=t&partition=3&nodes="),
    ] {
        let Ok(Request::Placement(call)) = parsed(&format!("{line} --admin h:1")) else {
            panic!("{line}");
        };
        assert_eq!(call.target, format!("/placement/{target}"));
        assert_eq!(call.changes, !line.starts_with("plan"));
    }
}

#[test]
fn group_commands_are_understood() {
    use group::{Action, ResetTo, Who};
    let action = |line: &str| match parsed(&format!("group {line} --bootstrap h:1,i:2")) {
        Ok(Request::Group(command)) => command.action,
        other => panic!("{line}: {other:?}"),
    };
    let reset = |line: &str| match action(&format!("reset g {line}")) {
        Action::Reset {
            to,
            topics,
            execute,
            ..
        } => (to, execute, topics),
        other => panic!("{other:?}"),
    };
    let groups = vec!["a".to_owned(), "b".to_owned()];
    assert_eq!(action("describe a b"), Action::Describe { groups });
    let (to, execute, topics) = reset("--topic t:0,2 --topic u --shift-by -5 --execute");
    assert_eq!((to, execute), (ResetTo::Shift(-5), true));
    assert_eq!(topics[0].partitions, [0, 2]);
    assert!(topics[1].partitions.is_empty());
    let (to, execute, _) = reset("--to-datetime=1970-01-01T01:00:01.5+01:00");
    assert_eq!((to, execute), (ResetTo::Time(1_500), false));
    let ago = || jiff::Timestamp::now().as_millisecond() - 5_400_000;
    let (before, (to, ..), after) = (ago(), reset("--by-duration 1h30m"), ago());
    assert!(matches!(to, ResetTo::Time(at) if (before..=after).contains(&at)));
    let (group, who) = ("g".to_owned(), Who::Instance("-i".to_owned()));
    assert_eq!(
        action("remove-member g --instance -i"),
        Action::RemoveMember { group, who }
    );
}

#[test]
fn a_mistake_is_named_without_the_help() {
    for (line, word) in [
        ("", "--config FILE"),
        ("--config", "--config"),
        ("--chek", "'--check'"),
        ("clutser status", "'cluster'"),
        ("cluster --admin h:1", "status, remove-node, transfer"),
        ("cluster --admin h:1 statsu", "'status'"),
        ("cluster status --admin nowhere", "nowhere"),
        ("cluster remove-node", "NAME"),
        ("cluster remove-node a/b", "a/b"),
        ("cluster remove-node a --acept-loss", "'--accept-loss'"),
        ("cluster --accept-loss=false status", "--accept-loss"),
        ("certs --out d --cluster c", "--node"),
        ("log mend d", "mend"),
        ("log inspect", "DATA_DIR"),
        ("log inspect d e", "'e'"),
        ("raft inspect", "--data-dir"),
        ("raft dump --group x --data-dir d", "--group"),
        ("raft force-single --data-dir d", "--yes"),
        ("raft force-single --data-dir d --yes=false", "--yes"),
        ("reassign t 3", "NODE"),
        ("reassign t 3 a --cancel", "--cancel"),
        ("drain n&x", "n&x"),
        ("drain n --timeout 1h", "--wait"),
        ("drain n --wait", "cli::main"),
        ("add-partitions t many", "many"),
        ("group list a", "'a'"),
        ("group list --bootstrap nowhere", "nowhere"),
        ("group list --state Stabel", "Reconciling"),
        ("group describe", "GROUP"),
        ("group reset g", "--to-earliest"),
        ("group reset g --to-latest --shift-by 1", "--shift-by"),
        ("group reset g --to-offset 1 --to-offset 2", "only once"),
        ("group reset g h --to-latest", "'h'"),
        ("group reset g --to-offset x", "'x'"),
        ("group reset g --to-datetime yesterday", "2026"),
        ("group reset g --to-datetime 1960-01-01T00:00:00Z", "1970"),
        ("group reset g --to-latest --topic t:", "not a partition"),
        ("group reset g --to-latest --topic t:-1", "not a partition"),
        ("group reset g --to-latest --topic a/b", "a/b"),
        ("group delete-offsets g", "--topic"),
        ("group remove-member g", "--member"),
    ] {
        let error = parsed(line).unwrap_err();
        assert!(
            error.contains(word) && error.lines().count() < 5,
            "{line}: {error}"
        );
    }
}
