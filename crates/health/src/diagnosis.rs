//! Turns facts about the cluster into findings: root causes first, each with its consequences. It
//! does no I/O.

mod access;
pub(super) mod balancer;
mod bucket;
mod cluster;
mod faults;
mod listeners;
mod logs;
mod mirrors;
mod nodes;
mod outages;
mod progress;
mod queues;
mod racks;
mod settings;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::coordinator::reports::Evidence;
use rivven_cluster::types::text::quoted;
use rivven_cluster::types::{Arrange as _, FencedState, Gather as _, NodeName, TopicName};

use super::contact::Contact;
use super::incidents::age::Age;
use super::model::{
    Activity, BalancerStatus, Cause, Finding, Group, LinkStatus, PartitionHealth, Severity,
    Transaction, Verdict,
};
use super::moves::Stuck;
use super::natural_order;
use super::offsets::Stray;
use outages::Root;

/// Maximum number of subjects in a finding, and in its message.
const MAX_SUBJECTS: usize = 10;
const MAX_NAMED: usize = 3;
/// Maximum number of symptoms below an outage.
const MAX_SYMPTOMS: usize = 3;
/// Maximum length of a group's name in a message, in characters.
const MAX_NAME_CHARS: usize = 80;
/// With at least this many recent rebalances, a finding names them as the reason for a group's lag.
const MANY_REBALANCES: u64 = 10;

/// Everything that the diagnosis depends on.
#[derive(Debug)]
pub(super) struct Facts<'a> {
    /// This node's name.
    pub(super) own: &'a str,
    pub(super) now_ms: u64,
    pub(super) standing: Standing,
    /// All nodes, including this one.
    pub(super) nodes: &'a [NodeFacts],
    pub(super) partitions: &'a [TroubledPartition],
    /// See [`racks::dependent_partitions`].
    pub(super) dependent_partitions: &'a BTreeMap<String, usize>,
    pub(super) groups: &'a [Group],
    pub(super) strays: &'a [Stray],
    pub(super) stuck: &'a [Stuck],
    pub(super) balancer: Option<&'a BalancerStatus>,
    pub(super) mirrors: &'a [LinkStatus],
    pub(super) bucket: Option<&'a crate::model::BucketStatus>,
    pub(super) transactions: &'a [Transaction],
    /// Whether an ordinary topic is named `__consumer_offsets`.
    pub(super) hides_offsets_topic: bool,
}

impl<'a> Facts<'a> {
    /// The nodes that have sent evidence. An older build sends none.
    fn evidence(&self) -> impl Iterator<Item = (&'a NodeFacts, &'a Evidence)> + use<'a> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|node| Some((node, node.contact.report()?.evidence.as_ref()?)))
    }
}

/// Whether this node's metadata is current.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Standing {
    Current,
    NoQuorum,
    /// The node is in no cluster yet, for these reasons.
    Joining(Vec<String>),
    /// The node was restored from a backup, and waits for these nodes.
    Restoring(Vec<NodeName>),
    /// The same for the seeds at these addresses, which the backup does not know.
    AwaitingSeeds(Vec<String>),
}

impl Standing {
    pub(super) const fn stale_reason(&self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::NoQuorum => Some("it has no contact with a quorum"),
            Self::Joining(_) => Some("it has not joined a cluster"),
            Self::Restoring(_) | Self::AwaitingSeeds(_) => Some("it was restored from a backup"),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct NodeFacts {
    pub(super) name: String,
    /// The cluster address.
    pub(super) address: String,
    pub(super) contact: Contact,
    pub(super) is_voter: bool,
    /// The state of the broker; `None` until it has registered.
    pub(super) broker: Option<FencedState>,
    /// Whether a drain or a repair has moved all replicas away.
    pub(super) is_drained: bool,
    pub(super) client_address: Option<String>,
    pub(super) rack: Option<String>,
}

/// A partition that is not healthy.
#[derive(Debug, Clone)]
pub(super) struct TroubledPartition {
    pub(super) topic: TopicName,
    pub(super) index: u32,
    pub(super) health: PartitionHealth,
    /// The replicas whose return would fix the partition: those outside the ISR, or all if it has no
    /// leader.
    pub(super) missing: Vec<NodeName>,
    /// The missing replicas on removed nodes. They never return, so `missing` leaves them out.
    pub(super) removed: Vec<NodeName>,
}

/// Returns the root causes, the most severe first. A stale view always has a critical one.
pub(super) fn diagnose(facts: &Facts<'_>) -> Vec<Finding> {
    let own_secret = cluster::own_secret(facts);
    let explained =
        |node: &&NodeFacts| own_secret.is_some() && node.contact == Contact::WrongSecret;
    let nodes = || facts.nodes.iter().filter(|node| !explained(node));
    let absent = nodes().filter_map(|node| Some((node, nodes::availability(facts, node)?)));
    let mut roots = outages::join(facts, absent.collect());
    roots.extend(nodes().filter_map(|n| Some((logs::conflict(n)?, vec![n.name.as_str()]))));
    // A slow node that is down as well has the more urgent finding already.
    let is_new = |(_, slow): &Root<'_>| roots.iter().all(|(_, names)| !names.contains(&slow[0]));
    let slow: Vec<_> = balancer::slow_nodes(facts).filter(is_new).collect();
    roots.extend(slow);
    let mut findings = match facts.standing {
        Standing::Current => with_effects(facts, roots),
        _ => roots.into_iter().map(|(finding, _)| finding).collect(),
    };
    match (own_secret, cluster::standing(facts)) {
        (Some(mut root), standing) => {
            root.consequences.extend(standing);
            findings.push(root);
        }
        (None, standing) => findings.extend(standing),
    }
    for node in facts.nodes {
        findings.extend(nodes::rejected_peers(facts, node));
        findings.extend(logs::findings(node));
        findings.extend(nodes::client_address(facts, node));
    }
    findings.extend(nodes::certificates(facts));
    findings.extend(cluster::version_skew(facts));
    findings.extend(listeners::findings(facts));
    findings.extend(settings::differences(facts));
    findings.extend(racks::findings(facts));
    findings.arrange_by_key(|finding| (finding.severity, finding.cause));
    transactions::add(facts.transactions, &mut findings);
    add_faults(facts, &mut findings);
    for finding in &mut findings {
        finding
            .consequences
            .arrange_by_key(|f| (f.severity, f.cause));
        let worst = finding.consequences.iter().map(|f| f.severity).min();
        finding.severity = finding.severity.min(worst.unwrap_or(Severity::Warning));
    }
    findings.arrange_by_key(|finding| (finding.severity, finding.cause));
    findings
}

/// Whether a node or a partition is out of service, which makes requests and jobs fail elsewhere.
pub(super) fn is_outage(cause: Cause) -> bool {
    cause <= Cause::NodeFenced || matches!(cause, Cause::PartitionOffline | Cause::UnderMinIsr)
}

/// Adds each fault as a consequence of a finding that explains it, or else as a finding of its own.
fn add_faults(facts: &Facts<'_>, findings: &mut Vec<Finding>) {
    let (mut faults, mut symptoms) = (faults::findings(facts), 0);
    faults.arrange_by_key(|(fault, _)| (fault.severity, fault.cause));
    for (mut fault, is_symptom) in faults {
        if fault.cause == Cause::HistoryDiffers {
            // The node is down because of its history, so drop the `node_down` finding and its advice
            // to start the node.
            let is_effect =
                |f: &mut Finding| f.cause == Cause::NodeDown && f.subjects == fault.subjects;
            for mut down in findings.extract_if(.., is_effect) {
                fault.consequences.append(&mut down.consequences);
            }
        }
        let explains = |root: &&mut Finding| match root.cause {
            // The files that would fail a restart also make the reload job fail.
            Cause::RestartWouldFail => {
                fault.cause == Cause::JobFailing && fault.subjects == root.subjects
            }
            Cause::ListenerMismatch => is_symptom && fault.cause == Cause::RequestsRefused,
            cause => is_symptom && is_outage(cause),
        };
        match findings.iter_mut().find(explains) {
            Some(root) if symptoms < MAX_SYMPTOMS => {
                symptoms += 1;
                root.consequences.push(fault);
            }
            Some(_) => {}
            None => findings.push(fault),
        }
    }
}

/// What an operator should know, although it does not change the verdict.
pub(super) fn notices(facts: &Facts<'_>) -> Vec<Finding> {
    let notices = logs::notices(facts).chain(access::notices(facts));
    notices
        .chain(listeners::notices(facts))
        .chain(queues::archived(facts, Age::Notice))
        .chain(faults::notices(facts))
        .chain(balancer::notices(facts))
        .chain(racks::notices(facts))
        .chain(facts.mirrors.iter().filter_map(mirrors::notice))
        .collect()
}

pub(super) fn verdict(findings: &[Finding]) -> Verdict {
    Verdict::of(findings)
}

/// The values of each key. Keys and values keep the order in which they first appear.
fn grouped<K: PartialEq, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

/// Values, each with the nodes that have it. The most common is first.
type Sides<'a> = [(&'a str, Vec<&'a str>)];

fn by_majority<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Box<Sides<'a>> {
    let mut groups = grouped(pairs);
    groups.arrange_by_key(|(_, nodes)| std::cmp::Reverse(nodes.len()));
    groups.into()
}

fn minority<'a>(groups: &Sides<'a>) -> Vec<&'a str> {
    groups
        .iter()
        .skip(1)
        .flat_map(|(_, nodes)| nodes)
        .copied()
        .collect()
}

/// As in "5 on node-2, but 3 on node-1 and node-3".
fn sides(groups: &Sides<'_>) -> String {
    let side = |(value, nodes): &(&str, Vec<&str>)| format!("{value} on {}", list(nodes));
    let Some((common, others)) = groups.split_first() else {
        return String::new();
    };
    let named: Vec<_> = others.iter().take(MAX_NAMED).map(side).collect();
    format!("{}, but {}", list_of(&named, others.len()), side(common))
}

fn finding(
    cause: Cause,
    severity: Severity,
    subjects: &[impl AsRef<str>],
    message: String,
    action: impl Into<String>,
) -> Finding {
    let first = subjects.iter().take(MAX_SUBJECTS);
    Finding {
        cause,
        severity,
        subjects: first.map(|subject| subject.as_ref().to_owned()).collect(),
        count: subjects.len(),
        message,
        action: action.into(),
        consequences: Vec::new(),
        unreachable: Vec::new(),
        blames_clients: false,
    }
}

/// Lists the first of `count` things, as in "a, b, c and 7 more".
fn list_of(names: &[impl AsRef<str>], count: usize) -> String {
    let mut named: Vec<_> = names.iter().take(MAX_NAMED).map(AsRef::as_ref).collect();
    let more = format!("{} more", count - named.len());
    if count > named.len() {
        named.push(&more);
    }
    match named.split_last() {
        Some((last, [])) => (*last).to_owned(),
        Some((last, first)) => format!("{} and {last}", first.join(", ")),
        None => String::new(),
    }
}

pub(super) fn list(names: &[impl AsRef<str>]) -> String {
    list_of(names, names.len())
}

/// Adds the unhealthy partitions and the stuck moves. Each becomes a consequence of the finding about a
/// node that it waits for, or else a finding of its own.
fn with_effects(facts: &Facts<'_>, found: Vec<Root<'_>>) -> Vec<Finding> {
    let (mut findings, mut roots) = (Vec::new(), BTreeMap::new());
    for (index, (finding, names)) in found.into_iter().enumerate() {
        roots.extend(names.into_iter().map(|name| (name, index)));
        findings.push(finding);
    }
    add_partitions(facts.partitions, &roots, &mut findings);
    for stuck in facts.stuck {
        let root = match stuck {
            Stuck::Target { node, .. } => roots.get(node.as_str()),
            Stuck::Drain { .. } => None,
        };
        match root {
            Some(index) => findings[*index].consequences.push(progress::stuck(stuck)),
            None => findings.push(progress::stuck(stuck)),
        }
    }
    findings.extend(balancer::stuck(facts));
    findings.extend(facts.mirrors.iter().flat_map(mirrors::findings));
    findings.extend(facts.bucket.into_iter().flat_map(bucket::findings));
    findings.extend(lag(facts.groups));
    findings.extend(
        facts
            .hides_offsets_topic
            .then(cluster::hidden_offsets_topic),
    );
    findings.extend(progress::offsets(facts.strays));
    findings.extend(queues::archived(facts, Age::Finding));
    findings
}

fn add_partitions(
    partitions: &[TroubledPartition],
    roots: &BTreeMap<&str, usize>,
    nodes: &mut Vec<Finding>,
) {
    let mut sorted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for partition in partitions {
        let cause = match partition.health {
            PartitionHealth::Offline => Cause::PartitionOffline,
            PartitionHealth::UnderMinIsr => Cause::UnderMinIsr,
            PartitionHealth::UnderReplicated => Cause::UnderReplicated,
            PartitionHealth::Healthy => continue,
        };
        let mut missing = partition.missing.iter();
        let root = missing.find_map(|name| roots.get(name.as_str()).copied());
        sorted.entry((root, cause)).or_default().push(partition);
    }
    for ((root, cause), partitions) in sorted {
        let root = root.and_then(|index| nodes.get_mut(index));
        let found = partition_finding(cause, &partitions, root.as_ref().map(|root| root.cause));
        match root {
            Some(root) => root.consequences.push(found),
            None => nodes.push(found),
        }
    }
}

fn partition_finding(
    cause: Cause,
    partitions: &[&TroubledPartition],
    root: Option<Cause>,
) -> Finding {
    let first = partitions.iter().take(MAX_SUBJECTS);
    let names: Vec<_> = first.map(|p| format!("{}-{}", p.topic, p.index)).collect();
    let count = partitions.len();
    let (subject, is, has) = match count {
        1 => ("1 partition".to_owned(), "is", "has"),
        _ => (format!("{count} partitions"), "are", "have"),
    };
    let nodes = |of: fn(&TroubledPartition) -> &Vec<NodeName>| {
        let names: BTreeSet<_> = partitions.iter().flat_map(|p| of(p)).gather();
        let mut names: Vec<_> = names.into_iter().map(NodeName::as_str).collect();
        names.sort_unstable_by(|a, b| natural_order(a, b));
        names
    };
    let (missing, removed) = (nodes(|p| &p.missing), nodes(|p| &p.removed));
    let (severity, what) = match cause {
        Cause::PartitionOffline => (Severity::Critical, format!("{has} no leader")),
        Cause::UnderMinIsr => (
            Severity::Critical,
            format!("{is} under min ISR, so writes with acks=all fail"),
        ),
        _ => (Severity::Warning, format!("{is} under-replicated")),
    };
    let action = partition_action(cause, &missing, &removed, root);
    let message = format!("{subject} {what}: {}.", list_of(&names, count));
    Finding {
        count,
        ..finding(cause, severity, &names, message, action)
    }
}

fn partition_action(
    cause: Cause,
    missing: &[&str],
    removed: &[&str],
    root: Option<Cause>,
) -> String {
    const ELECT: &str = "hold an unclean election with `rivven-node topic elect-unclean`";
    let mut sentences = Vec::new();
    if !missing.is_empty() {
        let missing = list(missing);
        sentences.push(match cause {
            Cause::PartitionOffline if root == Some(Cause::StorageFailed) => format!(
                "Bring back the replicas on {missing}. Repair or salvage a failed log: an unclean \
                 election cannot choose it, only another replica."
            ),
            Cause::PartitionOffline if root.is_none() => format!(
                "If this lasts with {missing} up, no replica is known to have all committed \
                 records. Restore the data, or {ELECT}."
            ),
            Cause::PartitionOffline => {
                format!("Bring back the replicas on {missing}. If their data is lost, {ELECT}.")
            }
            _ if root.is_some() => format!("Bring back the replicas on {missing}."),
            _ => format!(
                "Wait for the replicas on {missing} to catch up. If they do not, check the disk \
                 and the network there."
            ),
        });
    }
    if !removed.is_empty() {
        let was = if removed.len() == 1 { "was" } else { "were" };
        let fix = match cause {
            Cause::PartitionOffline if missing.is_empty() => {
                "no replica is left, so reassign or delete these partitions"
            }
            _ => {
                "`rivven-node balancer run` replaces those replicas. With too few nodes, add one or \
                 lower the replication factor with `rivven-node topic set-replicas`"
            }
        };
        sentences.push(format!("{} {was} removed: {fix}.", list(removed)));
    }
    sentences.join(" ")
}

/// One finding for all groups whose lag grows, the largest lag first.
fn lag(groups: &[Group]) -> Option<Finding> {
    let mut growing: Vec<_> = groups.iter().filter(|g| g.is_lag_growing).collect();
    growing.arrange_by_key(|group| std::cmp::Reverse(group.lag));
    let worst = growing.first()?;
    let describe = |group: &&Group| {
        let name: String = group.name.chars().take(MAX_NAME_CHARS).collect();
        let topic = group.topics.iter().max_by_key(|topic| topic.lag);
        let topic = match (topic, group.topics.len()) {
            (Some(only), 1) => format!(" on {}", only.topic),
            (Some(most), _) => format!(", most on {}", most.topic),
            (None, _) => String::new(),
        };
        let members = match (group.members, group.activity) {
            (0, _) => ", no members".to_owned(),
            (
                _,
                Some(Activity {
                    rebalances: count @ MANY_REBALANCES..,
                    ..
                }),
            ) => {
                format!(", {count} rebalances in 10 min")
            }
            (_, activity) => (activity.and_then(|activity| activity.records_per_minute))
                .map_or_else(String::new, |rate| format!(", reads {rate} a minute")),
        };
        format!("{} ({} records{topic}{members})", quoted(&name), group.lag)
    };
    let described: Vec<_> = growing.iter().take(MAX_NAMED).map(describe).collect();
    let groups = if growing.len() == 1 {
        "group"
    } else {
        "groups"
    };
    let described = list_of(&described, growing.len());
    let message = format!("Consumer lag is growing in {groups} {described}.");
    let action = match worst.members {
        0 => "Start the group's consumers, or delete the group if it is no longer used.",
        _ => {
            "Check that the consumers make progress and commit, or add consumers. `rivven-node \
             group describe` shows the lag of each partition."
        }
    };
    let names: Vec<_> = growing.iter().map(|group| &group.name).collect();
    let cause = Cause::ConsumerLagGrowing;
    Some(finding(cause, Severity::Warning, &names, message, action))
}
