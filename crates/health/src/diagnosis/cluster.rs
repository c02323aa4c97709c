//! Findings about this node's place in the cluster, and about the builds of all nodes.

use std::collections::BTreeMap;

use rivven_cluster::coordinator::offsets_topic;
use rivven_cluster::types::{Arrange as _, NodeName};

use super::{Facts, NodeFacts, Standing, finding, list};
use crate::contact::Contact;
use crate::model::{Cause, Finding, Severity};

/// Maximum number of reasons that are quoted for a node that has not joined.
const MAX_REASONS: usize = 2;

fn names<'a>(facts: &Facts<'a>, keep: impl Fn(&NodeFacts) -> bool) -> Vec<&'a str> {
    let kept = facts.nodes.iter().filter(|node| keep(node));
    kept.map(|node| node.name.as_str()).collect()
}

/// Blames this node's secret if no peer accepts it and several reject it. If only one does, either
/// of the two may be wrong.
pub(super) fn own_secret(facts: &Facts<'_>) -> Option<Finding> {
    let own = facts.own;
    let rejecting = names(facts, |node| node.contact == Contact::WrongSecret);
    let accepting = names(facts, |node| node.name != own && node.contact.responds());
    if facts.standing == Standing::Current || rejecting.len() < 2 || !accepting.is_empty() {
        return None;
    }
    let message = format!(
        "{own} has the wrong secret or security mode: {} reject it.",
        list(&rejecting)
    );
    let action = format!("Give {own} the same secret and `security.mode` as the other nodes.");
    let (cause, severity) = (Cause::WrongSecret, Severity::Critical);
    Some(finding(cause, severity, &[own], message, action))
}

/// Says why the view is stale, if it is.
pub(super) fn standing(facts: &Facts<'_>) -> Option<Finding> {
    let own = facts.own;
    let (cause, (message, action)) = match &facts.standing {
        Standing::Current => return None,
        Standing::NoQuorum => (Cause::QuorumLost, no_quorum(facts)),
        Standing::Restoring(awaited) => (Cause::QuorumLost, restoring(facts, awaited)),
        Standing::AwaitingSeeds(seeds) => {
            let message = format!(
                "{own} was restored from a backup, and waits for its seeds {}, which may have newer data.",
                list(seeds)
            );
            let action = format!(
                "Start the nodes there. If they no longer exist, remove them from `seeds` or \
                 `initial_members`, and restart {own}. An only node then needs `mode: standalone`."
            );
            (Cause::QuorumLost, (message, action))
        }
        Standing::Joining(reasons) => {
            let absent = names(facts, |node| !node.contact.responds());
            let why = match (absent.is_empty(), reasons.is_empty()) {
                (false, _) => format!(": it has no contact with {}", list(&absent)),
                (true, true) => String::new(),
                (true, false) => {
                    let first = &reasons[..reasons.len().min(MAX_REASONS)];
                    format!(": {}", first.join("; "))
                }
            };
            let message = format!("{own} has not joined a cluster{why}.");
            let action = "A new cluster forms when all its initial members run. Check them, and \
                          `initial_members` or `seeds`.";
            (Cause::NotJoined, (message, action.to_owned()))
        }
    };
    Some(finding(cause, Severity::Critical, &[own], message, action))
}

fn restoring(facts: &Facts<'_>, awaited: &[NodeName]) -> (String, String) {
    let own = facts.own;
    let awaited = Vec::from_iter(awaited.iter().map(NodeName::as_str));
    let responds = |name: &str| {
        let mut nodes = facts.nodes.iter();
        nodes.any(|node| node.name == name && node.contact.responds())
    };
    let (running, absent): (Vec<&str>, Vec<&str>) = awaited.iter().partition(|it| responds(it));
    let message = format!(
        "{own} was restored from a backup, and waits for {}.",
        list(&awaited)
    );
    let action = if absent.is_empty() {
        format!(
            "Check the disk and the log of {}. A node that runs may have the only current data, \
             so give it up only if its data is gone. Then see `rivven-node backup proceed --help`.",
            list(&running)
        )
    } else {
        let is_known = |name: &&str| facts.nodes.iter().any(|node| node.name == *name);
        let seeds = if absent.iter().all(is_known) {
            String::new()
        } else {
            format!(" If a node runs already, add it to the `seeds` of {own}, and restart {own}.")
        };
        format!(
            "Start {}.{seeds} If a node has no backup, see `rivven-node backup proceed --help`.",
            list(&absent)
        )
    };
    (message, action)
}

fn no_quorum(facts: &Facts<'_>) -> (String, String) {
    let own = facts.own;
    let voters = names(facts, |node| node.is_voter).len();
    let absent = names(facts, |node| node.is_voter && !node.contact.responds());
    let (reached, needed) = (voters - absent.len(), voters / 2 + 1);
    if reached >= needed {
        return (
            format!(
                "No quorum confirms the view of {own}, although it reaches {reached} of {voters} \
                 voters."
            ),
            format!(
                "An election or a catch-up should end within seconds. Otherwise read the log of \
                 {own}, and check the voters' disks."
            ),
        );
    }
    (
        format!("Quorum lost: {own} reaches {reached} of {voters} voters and needs {needed}."),
        format!(
            "Bring back {}. If they run, only {own} is cut off: ask another node. If their disks \
             are lost, see `rivven-node cluster recover-quorum --help`.",
            list(&absent)
        ),
    )
}

pub(super) fn version_skew(facts: &Facts<'_>) -> Option<Finding> {
    let reports = || facts.nodes.iter().filter_map(|n| n.contact.report());
    let first = reports().next()?;
    let levels_differ = reports().any(|report| report.levels != first.levels);
    let build = |node: &NodeFacts| match &node.contact {
        Contact::Reported(report) if levels_differ => Some(format!(
            "{} with metadata levels up to {}",
            report.version,
            report.levels.max.get()
        )),
        Contact::Reported(report) => Some(report.version.clone()),
        Contact::OtherBuild => Some("a build too old or too new to report its version".to_owned()),
        _ => None,
    };
    let mut builds: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in facts.nodes {
        if let Some(build) = build(node) {
            builds.entry(build).or_default().push(&node.name);
        }
    }
    if builds.len() < 2 {
        return None;
    }
    // The subjects are the nodes that differ from the most common build.
    let mut builds: Vec<_> = builds.into_iter().collect();
    builds.arrange_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
    let odd: Vec<_> = builds.iter().skip(1).flat_map(|(_, nodes)| nodes).collect();
    let runs = |(build, nodes): &(String, Vec<&str>)| {
        let verb = if nodes.len() == 1 { "runs" } else { "run" };
        format!("{} {verb} {build}", list(nodes))
    };
    let parts: Vec<_> = builds.iter().rev().map(runs).collect();
    let message = format!("Version skew: {}.", parts.join("; "));
    let action = "Finish the rolling upgrade, one node at a time.";
    let (cause, severity) = (Cause::VersionSkew, Severity::Warning);
    Some(finding(cause, severity, &odd, message, action))
}

pub(super) fn hidden_offsets_topic() -> Finding {
    let name = &*offsets_topic::NAME;
    let message =
        format!("An ordinary topic is named {name}, so lag monitors that read it see no commits.");
    let action = format!(
        "Copy its records if you need them, and run `rivven-node topic delete {name}`. The internal \
         topic then takes its place."
    );
    finding(
        Cause::InternalTopicHidden,
        Severity::Warning,
        &[format!("{name}-0")],
        message,
        action,
    )
}
