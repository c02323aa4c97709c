//! Findings and notices about the Kafka listeners, as clients meet them.

use std::collections::BTreeSet;

use rivven_cluster::coordinator::reports::ListenerReport;
use rivven_cluster::types::{Address, Arrange as _, Gather as _};

use super::{Facts, by_majority, finding, grouped, list, minority, sides};
use crate::model::{Cause, Finding, Severity};

/// A node's name and one of its listeners.
type Port<'a> = (&'a str, &'a ListenerReport);

fn ports<'a>(facts: &Facts<'a>) -> Vec<Port<'a>> {
    let ports = facts.evidence().flat_map(|(node, evidence)| {
        let listeners = evidence.listeners.iter();
        listeners.map(|listener| (node.name.as_str(), listener))
    });
    ports.collect()
}

fn names<'a>(ports: &[Port<'a>]) -> Vec<&'a str> {
    let mut names: Vec<_> = ports.iter().map(|(name, _)| *name).collect();
    names.dedup();
    names
}

/// Names the first of `ports`, as the subject of a message that is about all of them.
fn first(ports: &[Port<'_>]) -> String {
    let (node, listener) = ports[0];
    format!(
        "the listener {} of {node}, {}",
        listener.name, listener.address
    )
}

fn others(ports: &[Port<'_>]) -> String {
    match names(ports).get(1..) {
        Some(others @ [_, ..]) => format!(" It is similar on {}.", list(others)),
        _ => String::new(),
    }
}

fn select<'a>(ports: &[Port<'a>], keep: impl Fn(&ListenerReport) -> bool) -> Vec<Port<'a>> {
    ports.iter().filter(|(_, l)| keep(l)).copied().collect()
}

pub(super) fn findings(facts: &Facts<'_>) -> Vec<Finding> {
    let ports = ports(facts);
    let mut findings: Vec<_> = mismatch(facts, &ports).into_iter().collect();
    let misled = misleading(&ports);
    let is_misled =
        |listener: &ListenerReport| misled.iter().any(|((_, l), ..)| std::ptr::eq(*l, listener));
    if let Some((_, severity, why)) = misled.first() {
        let ports: Vec<_> = misled.iter().map(|(port, ..)| *port).collect();
        findings.push(wrong_address(&ports, *severity, why));
    }
    let rest = select(&ports, |listener| !is_misled(listener));
    for is_unreachable in [false, true] {
        let failing = select(&rest, |l| {
            l.address_fault.is_some() && !l.is_reached && l.is_unreachable == is_unreachable
        });
        if let Some(why) = failing.first().and_then(|(_, l)| l.address_fault.as_ref()) {
            let mut found = wrong_address(&failing, Severity::Warning, why);
            if is_unreachable {
                found.unreachable = failing.iter().map(|(_, l)| l.address.clone()).collect();
                found.action += " If only clients can reach the address, as behind NAT, this \
                                 becomes a notice when one produces or fetches there.";
            }
            findings.push(found);
        }
    }
    let refused = select(&rest, |l| l.certificate_fault.is_some() && !l.is_accepted);
    findings.extend(certificate(&refused, Severity::Critical));
    findings.extend(signers(&select(&rest, |l| l.certificate_fault.is_none())));
    findings
}

/// Notices about listeners that fail a check, but have served clients since.
pub(super) fn notices(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let ports = ports(facts);
    let reached = select(&ports, |l| l.address_fault.is_some() && l.is_reached);
    let address = reached.first().and_then(|(_, listener)| {
        let (why, others) = (listener.address_fault.as_ref()?, others(&reached));
        let message = format!(
            "Clients reach {}, but the node does not: {why}.{others}",
            first(&reached)
        );
        let (cause, action) = (Cause::AddressUnreachable, crate::model::BEHIND_NAT);
        Some(finding(
            cause,
            Severity::Warning,
            &names(&reached),
            message,
            action,
        ))
    });
    let accepted = select(&ports, |l| l.certificate_fault.is_some() && l.is_accepted);
    address
        .into_iter()
        .chain(certificate(&accepted, Severity::Warning))
}

/// Listeners that a node lacks, or has with another protocol.
fn mismatch(facts: &Facts<'_>, ports: &[Port<'_>]) -> Option<Finding> {
    const MISSING: &str = "missing";
    let known = || {
        facts
            .evidence()
            .filter(|(_, e)| e.listeners.iter().any(|l| !l.protocol.is_empty()))
    };
    let all: BTreeSet<_> = ports.iter().map(|(_, listener)| &listener.name).gather();
    let (mut described, mut odd, mut severity) = (Vec::new(), Vec::new(), Severity::Warning);
    for name in all {
        let groups = by_majority(known().filter_map(|(node, evidence)| {
            let listener = evidence
                .listeners
                .iter()
                .find(|listener| listener.name == *name);
            let protocol = listener.map_or(MISSING, |listener| &listener.protocol);
            (!protocol.is_empty()).then_some((protocol, node.name.as_str()))
        }));
        if groups.len() < 2 {
            continue;
        }
        let protocols: BTreeSet<_> = groups.iter().map(|(p, _)| p.split(',').next()).gather();
        // A listener that a rolling restart is adding has no clients yet.
        let is_used = ports.iter().any(|(_, l)| l.name == *name && l.is_used);
        let is_new = protocols.len() == 2 && protocols.contains(&Some(MISSING)) && !is_used;
        if protocols.len() > 1 && !is_new {
            severity = Severity::Critical;
        }
        described.push(format!("{name} is {}", sides(&groups)));
        odd.extend(minority(&groups));
    }
    let nodes = facts.nodes.iter().map(|node| node.name.as_str());
    let odd: Vec<_> = nodes.filter(|name| odd.contains(name)).collect();
    described.truncate(super::MAX_NAMED);
    (!odd.is_empty()).then(|| {
        let message = format!(
            "The listeners differ, so a client cannot use every node: {}.",
            described.join("; ")
        );
        let action = format!(
            "Give {} the same `listeners` as the other nodes and restart it, or finish the rolling \
             change.",
            list(&odd)
        );
        finding(Cause::ListenerMismatch, severity, &odd, message, action)
    })
}

/// Addresses that only a comparison with the other nodes shows to be wrong.
fn misleading<'a>(ports: &[Port<'a>]) -> Vec<(Port<'a>, Severity, String)> {
    let is_loopback = |listener: &ListenerReport| {
        let address = listener.address.parse::<Address>();
        address.is_ok_and(|address| address.is_loopback())
    };
    let mut found = Vec::new();
    for (node, listener) in ports.iter().copied() {
        let others = || ports.iter().filter(move |(other, _)| *other != node);
        let twin = others().find(|(_, other)| other.address == listener.address);
        let shown = listener.certificates.filter(|(own, shown)| own != shown);
        let owner = shown.and_then(|(_, shown)| {
            others().find(|(_, other)| other.certificates.is_some_and(|(own, _)| own == shown))
        });
        let is_elsewhere = |l: &ListenerReport| {
            l.address_fault.is_some() || l.certificates.is_some_and(|(own, shown)| own != shown)
        };
        let mut siblings = others().filter(|(_, other)| other.name == listener.name);
        let (severity, why) = match (twin, owner) {
            // Another node advertises the same address, and its own check shows that it is the wrong
            // one.
            (Some((_, twin)), _) if is_elsewhere(twin) && !is_elsewhere(listener) => continue,
            (Some((twin, _)), _) => (Severity::Critical, format!("{twin} advertises it too")),
            (_, Some((owner, _))) => (Severity::Critical, format!("{owner} responds there")),
            _ if is_loopback(listener) && siblings.any(|(_, other)| !is_loopback(other)) => (
                Severity::Warning,
                "it is a loopback address, unlike those of other nodes".to_owned(),
            ),
            _ => continue,
        };
        found.push(((node, listener), severity, why));
    }
    found.arrange_by_key(|(_, severity, _)| *severity);
    found
}

fn wrong_address(ports: &[Port<'_>], severity: Severity, why: &str) -> Finding {
    let (first, others, names) = (first(ports), others(ports), names(ports));
    let message = format!("The advertised address of {first}, does not lead to it: {why}.{others}");
    let action = format!(
        "Correct `advertised_client_addr` of {}, or its listener's `advertised_addr`, and restart it.",
        list(&names)
    );
    finding(
        Cause::WrongAdvertisedAddress,
        severity,
        &names,
        message,
        action,
    )
}

fn certificate(ports: &[Port<'_>], severity: Severity) -> Option<Finding> {
    let why = ports.first()?.1.certificate_fault.as_ref()?;
    let (first, others) = (first(ports), others(ports));
    let message =
        format!("Clients that verify the certificate of {first}, refuse it: {why}.{others}");
    let action =
        "Replace it with a current one that names the advertised host. No restart is needed.";
    Some(finding(
        Cause::WrongCertificate,
        severity,
        &names(ports),
        message,
        action,
    ))
}

/// Certificates from another CA than before or elsewhere, until a client has accepted them.
fn signers(ports: &[Port<'_>]) -> Option<Finding> {
    let with_tls = ports
        .iter()
        .filter(|(_, listener)| !listener.signer.is_empty());
    let mut odd = Vec::new();
    for (_, ports) in grouped(with_tls.map(|port| (&port.1.name, *port))) {
        let groups = by_majority(ports.iter().map(|(node, l)| (l.signer.as_str(), *node)));
        let minority = minority(&groups);
        let is_odd = |(node, l): &Port<'_>| l.is_signer_new || minority.contains(node);
        odd.extend(
            ports
                .into_iter()
                .filter(|port| is_odd(port) && !port.1.is_accepted),
        );
    }
    let than = match odd.first()?.1.is_signer_new {
        true => "the one before it",
        false => "those of the other nodes",
    };
    let message = format!(
        "The certificate of {}, has another CA or chain than {than}, and no client has accepted \
         it yet.{}",
        first(&odd),
        others(&odd)
    );
    let action = "Use a certificate of the usual CA, with its intermediate certificates. If the \
                  clients trust the new CA, `rivven-node status --probe` ends this finding.";
    Some(finding(
        Cause::WrongCertificate,
        Severity::Warning,
        &names(&odd),
        message,
        action,
    ))
}
