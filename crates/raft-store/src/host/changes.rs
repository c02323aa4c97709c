//! Decides how a group's members change: by its leader, or by force after the loss of its quorum. It does no I/O.

use std::collections::BTreeMap;

use rivven_core_types::NodeName;

use super::directory::{Entry, Hosts, list};
use super::status::Report;
use super::steps::Health;
use crate::handle::RaftMembership;
use crate::status::Member;

/// The reports of the hosts that have responded, on one generation.
pub(super) type Reports = BTreeMap<NodeName, Report>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Completes the joint consensus that an earlier leader has begun.
    Finish,
    Add(NodeName),
    Remove(NodeName),
}

/// Whether the member does not return by itself.
fn is_lost(member: &Member, reports: &Reports) -> bool {
    reports.get(&member.name).is_some_and(|it| {
        it.health.needs_replacing() || it.raft_id.is_some_and(|id| id != member.raft_id)
    })
}

/// The leader's next change, or what it waits for. A healthy replica goes only after all new ones vote.
pub(super) fn next(
    leader: &NodeName,
    hosts: &Hosts,
    members: &RaftMembership,
    reports: &Reports,
) -> Result<Option<Change>, String> {
    let health = |host: &NodeName| reports.get(host).map_or(Health::Absent, |it| it.health);
    let is_healthy = |member: &Member| health(&member.name).responds() && !is_lost(member, reports);
    let remove = |gone: &Member| {
        let rest = members.voters.iter().filter(|voter| *voter != gone);
        let (healthy, down): (Vec<_>, Vec<_>) = rest.partition(|voter| is_healthy(voter));
        if healthy.len() <= down.len() {
            return Err(format!(
                "{} stays until the replicas on {} run",
                gone.name,
                list(down.iter().map(|it| &it.name))
            ));
        }
        Ok(Some(Change::Remove(gone.name.clone())))
    };
    let is_unwanted = |member: &&Member| !hosts.contains(&member.name);
    if !members.outgoing.is_empty() {
        return Ok(Some(Change::Finish));
    }
    let lost = members.members().find(|member| is_lost(member, reports));
    if let Some(useless) = lost.or_else(|| members.learners.iter().find(is_unwanted)) {
        return remove(useless);
    }

    let has = |list: &[Member], host: &NodeName| list.iter().any(|member| member.name == *host);
    let missing = Vec::from_iter(hosts.iter().filter(|host| !has(&members.voters, host)));
    let is_ready = |host: &NodeName| {
        health(host) == Health::Empty || health(host).responds() && has(&members.learners, host)
    };
    if let Some(host) = missing.iter().copied().find(|host| is_ready(host)) {
        return Ok(Some(Change::Add(host.clone())));
    }
    if !missing.is_empty() {
        return Err(format!(
            "the group waits for a new replica on {}",
            list(missing)
        ));
    }
    let surplus = members.voters.iter().filter(is_unwanted);
    surplus
        .min_by_key(|voter| (is_healthy(voter), voter.name == *leader))
        .map_or(Ok(None), remove)
}

/// Refuses to make the replica on `host` the only voter while another may have more entries.
pub(super) fn check_force(
    host: &NodeName,
    entry: &Entry,
    removed: &Hosts,
    reports: &Reports,
) -> Result<(), String> {
    let own = reports.get(host).and_then(|it| it.last_log);
    let is_beyond_repair =
        |it: &Report| it.health == Health::Rebuilding && it.snapshot > own.map(|(_, index)| index);
    let is_known = |name: &NodeName| {
        reports.get(name).is_some_and(|it| {
            it.health.responds() || it.health == Health::Broken || is_beyond_repair(it)
        })
    };
    let unknown = Vec::from_iter(
        entry
            .holders
            .difference(removed)
            .filter(|name| !is_known(name)),
    );
    let is_unstarted = |it: &Report| it.health == Health::Stopped && it.served_as().is_none();
    if let Some(other) = unknown
        .iter()
        .find(|name| reports.get(**name).is_some_and(is_unstarted))
    {
        return Err(format!(
            "the replica on {other} has not started; call `recover` there too"
        ));
    }
    if !unknown.is_empty() {
        return Err(format!(
            "the replicas on {} may return; restart these hosts, or stop them and call `remove_host` if they are lost",
            list(unknown)
        ));
    }

    if let Some((better, _)) = reports
        .iter()
        .filter(|(_, it)| it.last_log > own)
        .max_by_key(|(_, it)| it.last_log)
    {
        return Err(format!(
            "{better} has more entries; recover the group there"
        ));
    }
    // Two calls on different hosts would each make a group of their own. A store reports no entry while it is being forced.
    let may_be_forced = |it: &Report| {
        it.last_log == own
            || it.last_log.is_none() && it.health.responds() && it.health != Health::Empty
    };
    if let Some(other) = entry.forced_on.as_ref().filter(|it| *it != host)
        && reports.get(other).is_some_and(may_be_forced)
    {
        return Err(format!(
            "a recovery may have begun on {other}; recover the group there"
        ));
    }
    Ok(())
}

/// Whether enough voters run to elect a leader.
pub(super) fn has_quorum(voter_sets: &[Vec<Member>], reports: &Reports) -> bool {
    let is_left = |voter: &&Member| {
        reports
            .get(&voter.name)
            .is_some_and(|it| it.health.responds())
            && !is_lost(voter, reports)
    };
    voter_sets
        .iter()
        .all(|voters| 2 * voters.iter().filter(is_left).count() > voters.len())
}
