//! Findings about one node.

use bytesize::ByteSize;
use rivven_cluster::coordinator::reports::NodeReport;
use rivven_cluster::types::FencedState;

use super::{Facts, NodeFacts, Standing, finding, grouped, list};
use crate::contact::Contact;
use crate::model::{Cause, Finding, Severity};

const DAY_SECONDS: u64 = 86_400;
/// How long before its end a certificate is a warning, and how long before it is critical.
const CERTIFICATE_WARNING_SECONDS: u64 = 14 * DAY_SECONDS;
const CERTIFICATE_CRITICAL_SECONDS: u64 = DAY_SECONDS;

/// Why the node cannot serve its replicas, if it cannot.
pub(super) fn availability(facts: &Facts<'_>, node: &NodeFacts) -> Option<Finding> {
    let (name, address, own) = (&node.name, &node.address, facts.own);
    let (cause, message, action) = match &node.contact {
        Contact::Closed => (
            Cause::NodeDown,
            format!("{name} is down: nothing listens on {address}."),
            format!("Start {name}. If it exits, the last line of its log says why."),
        ),
        Contact::Unreachable(reason) => (
            Cause::NodeDown,
            format!("{name} is down or cut off: {own} cannot reach {address} ({reason})."),
            format!("Check the host of {name} and the network to it."),
        ),
        Contact::Silent => (
            Cause::NodePaused,
            format!(
                "{name} is paused or hangs: {address} accepts connections but does not respond."
            ),
            format!(
                "Check {name} for a stopped process, a frozen container, swapping or overload. \
                 Resume or restart it."
            ),
        ),
        Contact::WrongSecret if facts.standing == Standing::Current => (
            Cause::WrongSecret,
            format!("{name} has the wrong secret or security mode: it fails to authenticate."),
            format!("Give {name} the same secret and `security.mode` as {own}."),
        ),
        Contact::WrongSecret => (
            Cause::WrongSecret,
            format!("{name} or {own} has the wrong secret or security mode."),
            "Give all nodes the same secret and `security.mode`.".to_owned(),
        ),
        Contact::Rejected(reason) => (
            Cause::PeerRejected,
            format!("The handshake of {own} with {name} at {address} fails: {reason}."),
            "Check the certificates, the address, the data directory and the version of both."
                .to_owned(),
        ),
        Contact::Reported(report) => {
            return storage(node, report).or_else(|| fenced(facts, node));
        }
        Contact::NoReport | Contact::OtherBuild => return fenced(facts, node),
    };
    let action = match cause {
        Cause::NodeDown if node.is_drained => format!(
            "{name} has no replicas left. Remove it with `rivven-node node remove {name}`, or start it again."
        ),
        _ => action,
    };
    // Without a quorum, a wrong secret is likely the reason.
    let severity = match (cause, &facts.standing) {
        (Cause::WrongSecret | Cause::PeerRejected, standing) if *standing != Standing::Current => {
            Severity::Critical
        }
        _ => Severity::Warning,
    };
    Some(finding(cause, severity, &[name], message, action))
}

fn storage(node: &NodeFacts, report: &NodeReport) -> Option<Finding> {
    let name = &node.name;
    let failed = report.storage_fault.as_ref().map(|fault| {
        let message = format!("The storage of {name} has failed: {fault}.");
        let action = super::logs::storage_action(name, fault);
        let (cause, severity) = (Cause::StorageFailed, Severity::Critical);
        finding(cause, severity, &[name], message, action)
    });
    if !report.is_disk_low {
        return failed;
    }
    let space = report.disk.map_or_else(String::new, |(free, total)| {
        format!(" ({} of {} free)", ByteSize(free), ByteSize(total))
    });
    let message = format!("The disk of {name} is full{space}, so it refuses records.");
    let mut action = "Free space: enlarge the disk, delete topics, shorten their retention, or \
                      move partitions away. For a tiered topic, shorten only local.retention.ms, \
                      which keeps its history."
        .to_owned();
    if failed.is_some() {
        action += &format!(" Then restart {name}.");
    }
    let mut full = finding(
        Cause::DiskFull,
        Severity::Critical,
        &[name],
        message,
        action,
    );
    full.consequences.extend(failed);
    Some(full)
}

/// The finding for a node that responds but is not an active broker. There is none without a quorum,
/// because no node is active then and the metadata may be stale.
fn fenced(facts: &Facts<'_>, node: &NodeFacts) -> Option<Finding> {
    let name = &node.name;
    let reason = node.contact.report();
    let reason = reason.and_then(|report| report.inactive_reason.as_ref());
    let what = match node.broker {
        _ if facts.standing != Standing::Current => return None,
        Some(FencedState::Active) => return None,
        Some(FencedState::ShuttingDown) => "is shutting down",
        Some(FencedState::Fenced) => "runs but is fenced",
        Some(FencedState::Removed) | None => "runs but has not registered",
    };
    // The reason explains why a node cannot become active. It does not apply to a node that is shutting
    // down.
    let reason = reason.filter(|_| node.broker != Some(FencedState::ShuttingDown));
    let why = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    let message = format!("{name} {what}{why}.");
    let action = format!("Wait if {name} is starting or stopping. Otherwise read its log.");
    let (cause, severity) = (Cause::NodeFenced, Severity::Warning);
    Some(finding(cause, severity, &[name], message, action))
}

/// Two nodes that both accept this one but not each other, as in a rotation that skipped a step.
pub(super) fn rejected_peers(facts: &Facts<'_>, node: &NodeFacts) -> Option<Finding> {
    let rejects = |node: &NodeFacts, other: &NodeFacts| {
        let peers = node.contact.report().map(|report| &report.rejected_peers);
        peers.is_some_and(|peers| peers.iter().any(|peer| peer.as_str() == other.name))
    };
    let name = &node.name;
    // A pair is reported once. If this node is one of the two, its own contact shows it.
    let others = facts.nodes.iter().filter(|other| {
        let is_first = *name < other.name || !rejects(other, node);
        rejects(node, other) && is_first && other.contact.responds() && other.name != facts.own
    });
    let others: Vec<_> = others.map(|other| &other.name).collect();
    (!others.is_empty()).then(|| {
        let others = list(&others);
        let message = format!("{name} does not share a secret with {others}.");
        let action = "Give all nodes the same secret, or finish its rotation.";
        let (cause, severity) = (Cause::WrongSecret, Severity::Warning);
        finding(cause, severity, &[name], message, action)
    })
}

/// How urgent the end of a certificate at `expires` is, and a predicate that says when it is.
pub(super) fn expiry(facts: &Facts<'_>, expires: u64) -> Option<(Severity, String)> {
    let left = expires.saturating_sub(facts.now_ms / 1_000);
    let (severity, when) = match left {
        0 => (Severity::Critical, "has expired".to_owned()),
        1..CERTIFICATE_CRITICAL_SECONDS => (Severity::Critical, "expires within a day".to_owned()),
        CERTIFICATE_CRITICAL_SECONDS..CERTIFICATE_WARNING_SECONDS => {
            let days = (left + DAY_SECONDS / 2) / DAY_SECONDS;
            let unit = if days == 1 { "day" } else { "days" };
            (Severity::Warning, format!("expires in {days} {unit}"))
        }
        _ => return None,
    };
    let date = jiff::Timestamp::from_second(i64::try_from(expires).ok()?).ok()?;
    Some((
        severity,
        format!("{when} ({})", date.strftime("%Y-%m-%d %H:%M UTC")),
    ))
}

/// One finding for the certificates between nodes that expire at the same time.
pub(super) fn certificates(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let expiring = facts.nodes.iter().filter_map(|node| {
        let when = expiry(facts, node.contact.report()?.certificate_expires?)?;
        Some((when, node.name.clone()))
    });
    grouped(expiring).into_iter().map(|((severity, when), names)| {
        let each = if names.len() == 1 { "" } else { "each of " };
        let message = format!("The certificate of {each}{} {when}.", list(&names));
        let action = "Issue a new one with `rivven-node security certs --renew` and replace the files. No \
                      restart is needed.";
        finding(Cause::CertificateExpiring, severity, &names, message, action)
    })
}

/// The address of a node whose build reports no listeners.
pub(super) fn client_address(facts: &Facts<'_>, node: &NodeFacts) -> Option<Finding> {
    let fault = |node: &NodeFacts| node.contact.report()?.client_port.address_fault.clone();
    let (name, address) = (&node.name, node.client_address.as_ref()?);
    if node.contact.report().is_some_and(|r| r.evidence.is_some()) {
        return None;
    }
    let mut action = format!(
        "Correct `advertised_client_addr` of {name}, or its listener's `advertised_addr`, and restart it."
    );
    let is_twin = |other: &&NodeFacts| {
        other.name != *name
            && other.contact.responds()
            && other.client_address.as_ref() == Some(address)
    };
    let (severity, message) = match (facts.nodes.iter().find(is_twin), fault(node)) {
        // Another node advertises the same address, and its own check shows that it is the wrong one.
        (Some(twin), None) if fault(twin).is_some() => return None,
        (Some(twin), _) => (
            Severity::Critical,
            format!(
                "{name} has the same advertised client address as {}, {address}.",
                twin.name
            ),
        ),
        (None, fault) => {
            action += " If only clients can reach the address, as behind NAT, this warning ends \
                       when one produces or fetches there.";
            let message = format!(
                "The advertised client address of {name}, {address}, does not lead to it: {}.",
                fault?
            );
            (Severity::Warning, message)
        }
    };
    let cause = Cause::WrongAdvertisedAddress;
    Some(finding(cause, severity, &[name], message, action))
}
