//! The rights that dead letters need (KIP-1191).
//!
//! A node writes them on behalf of their *owner*, the client that has set the group's dead-letter
//! configs. It does only what that client could do itself at that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use rivven_auth::Operation::{AlterConfigs, Create, Read, Write};
use rivven_auth::ResourceType::{Cluster, Group, Topic};
use rivven_auth::{CLUSTER_NAME, Principal, WILDCARD};
use rivven_coordinator::DeadLetterWrite;

use super::AccessControl;
use crate::broker::Broker;
use crate::identity::Identity;

/// What the audit log has in place of a request's name.
const REQUEST: &str = "dead_letters";
/// Stands for the addresses that no ACL names.
const ANY_HOST: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ADVICE: &str =
    "grant that right, or set errors.deadletterqueue.topic.name to a topic that you trust";

/// Applies `access` to the dead letters that the broker's node writes.
pub(crate) fn guard(broker: &dyn Broker, access: &AccessControl) {
    if let Some(node) = broker.node().filter(|_| !access.is_open()) {
        let access = access.clone();
        node.share_groups()
            .guard_dead_letters(move |write| check(&access, write));
    }
}

/// The stored form of an owner.
pub(crate) fn owner_text(owner: &Identity) -> String {
    format!("{}@{}", owner.principal(), owner.host())
}

fn parse_owner(text: &str) -> Option<Identity> {
    let (principal, host) = text.rsplit_once('@')?;
    Some(Identity::new(
        principal.parse().ok()?,
        host.parse().ok()?,
        "",
    ))
}

/// Audits a missing right, and returns it as the reason to refuse the write.
pub(crate) fn check(access: &AccessControl, write: DeadLetterWrite<'_>) -> Result<(), String> {
    let (owners, role) = match write.owner.and_then(parse_owner) {
        Some(owner) => (vec![owner], "set"),
        None => (possible_owners(access, write), "may have set"),
    };
    for owner in &owners {
        let mut needs = vec![(Write, write.target), (Read, write.source)];
        if write.creates_target
            && !access.has_right(write.security, owner, Create, Cluster, CLUSTER_NAME)
        {
            needs.push((Create, write.target));
        }
        for (operation, topic) in needs {
            if !access.authorize(write.security, owner, REQUEST, operation, Topic, topic) {
                let user = owner.principal();
                let target = write.target;
                return Err(format!(
                    "{user}, who {role} the dead-letter topic {target}, lacks {operation} on {topic}; {ADVICE}"
                ));
            }
        }
    }
    Ok(())
}

/// Those who stand in for an owner that was not recorded: every client that may configure the
/// group, or may both write and read its dead-letter topic.
fn possible_owners(access: &AccessControl, write: DeadLetterWrite<'_>) -> Vec<Identity> {
    let names = [write.group, write.source, write.target];
    let mut hosts: BTreeMap<&str, BTreeSet<IpAddr>> = BTreeMap::new();
    for acl in write.security.acls().iter() {
        let pattern = acl.resource_name();
        if pattern == WILDCARD || names.iter().any(|name| name.starts_with(pattern)) {
            let host = acl.host().parse().unwrap_or(ANY_HOST);
            hosts
                .entry(acl.principal().name())
                .or_default()
                .insert(host);
        }
    }
    let of_everyone = hosts.get(WILDCARD).cloned().unwrap_or_default();
    let mut owners = Vec::new();
    for (user, own) in &hosts {
        for host in own.union(&of_everyone) {
            let client = Identity::new(Principal::user(user), *host, "");
            let may = |operation, kind, name| {
                access.has_right(write.security, &client, operation, kind, name)
            };
            let has_target = may(Write, Topic, write.target) && may(Read, Topic, write.target);
            if has_target || may(AlterConfigs, Group, write.group) {
                owners.push(client);
            }
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_with_any_name_and_address_is_read_back() {
        let user = Principal::user("jane@example.com ");
        let owner = Identity::new(user, "::1".parse().unwrap(), "");
        assert_eq!(parse_owner(&owner_text(&owner)), Some(owner));
    }
}
