//! Notices about the protection of the client ports. They do not change the verdict: an open port
//! may be intended, and nodes differ for a while during a rolling change.

use std::collections::BTreeMap;

use rivven_cluster::coordinator::reports::AccessReport;
use rivven_cluster::types::Arrange as _;

use super::nodes::expiry;
use super::{Facts, NodeFacts, finding, list};
use crate::contact::Contact;
use crate::model::{Cause, Finding, Severity};

/// At most one notice of each cause.
pub(super) fn notices(facts: &Facts<'_>) -> Vec<Finding> {
    let all = [acl_mismatch(facts), open_ports(facts), certificates(facts)];
    all.into_iter().flatten().collect()
}

fn report(node: &NodeFacts) -> Option<&AccessReport> {
    node.contact.report()?.access.as_ref()
}

fn open_ports(facts: &Facts<'_>) -> Option<Finding> {
    let (mut names, mut described) = (Vec::new(), Vec::new());
    for node in facts.nodes {
        let ports: Vec<String> = match report(node) {
            Some(report) => {
                let listeners = report
                    .open_listeners
                    .iter()
                    .map(|l| format!("listener {l}"));
                let admin = report
                    .open_admin_port
                    .iter()
                    .map(|a| format!("admin port ({a})"));
                listeners.chain(admin).collect()
            }
            None => Vec::new(),
        };
        if !ports.is_empty() {
            names.push(&node.name);
            described.push((node.name.as_str(), ports));
        }
    }
    let (first, ports) = described.first()?;
    let on = match names.len() {
        1 => String::new(),
        _ => format!("on {first}, "),
    };
    let message = format!(
        "Other hosts can use {} without authentication: {on}the {}.",
        list(&names),
        list(ports)
    );
    let action = "Use a listener with `protocol: sasl_ssl` and set `admin.login`. Until then, keep \
                  the ports on a trusted network.";
    Some(finding(
        Cause::OpenPort,
        Severity::Warning,
        &names,
        message,
        action,
    ))
}

fn acl_mismatch(facts: &Facts<'_>) -> Option<Finding> {
    let mut by_mode: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for node in facts.nodes {
        let mode = match (report(node), &node.contact) {
            (Some(report), _) => report.acls.as_str(),
            // A build without this report knows no ACLs.
            (None, Contact::Reported(_) | Contact::OtherBuild) => "off",
            (None, _) => continue,
        };
        by_mode.entry(mode).or_default().push(&node.name);
    }
    if by_mode.len() < 2 {
        return None;
    }
    let each = by_mode
        .iter()
        .map(|(mode, names)| format!("`{mode}` on {}", list(names)));
    let message = format!(
        "The nodes disagree on `access.acls`, so a client's rights depend on the node that it asks: {}.",
        each.collect::<Vec<_>>().join("; ")
    );
    let lax = by_mode.iter().filter(|(mode, _)| **mode != "enforce");
    let lax: Vec<_> = lax.flat_map(|(_, names)| names).collect();
    let action = "Give all nodes the same `access` section, and restart them one at a time.";
    Some(finding(
        Cause::AclMismatch,
        Severity::Warning,
        &lax,
        message,
        action,
    ))
}

fn certificates(facts: &Facts<'_>) -> Option<Finding> {
    let expiring = facts.nodes.iter().filter_map(|node| {
        let expires = report(node)?.certificate_expires?;
        // The certificate between nodes has a finding of its own.
        let is_shared = node.contact.report()?.certificate_expires == Some(expires);
        Some((
            expires,
            &node.name,
            expiry(facts, expires).filter(|_| !is_shared)?,
        ))
    });
    let mut expiring: Vec<_> = expiring.collect();
    expiring.arrange_by_key(|(expires, ..)| *expires);
    let names: Vec<_> = expiring.iter().map(|(_, name, _)| *name).collect();
    let (_, first, (severity, when)) = expiring.first()?;
    let mut message = format!("A certificate that {first} shows to clients {when}.");
    if names.len() > 1 {
        message += &format!(" Those of {} follow.", list(&names[1..]));
    }
    let action = "Replace the files of `tls` and of the listeners. No restart is needed.";
    Some(finding(
        Cause::ClientCertificateExpiring,
        *severity,
        &names,
        message,
        action,
    ))
}
