//! What a host reports of its replicas, and the status of a group that follows from those reports.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{LogIndex, NodeName, RaftGroupId, RaftNodeId, Term};
use serde::{Deserialize, Serialize};

use super::directory::{Directory, Entry, Event, Generation, Hosts, Stage};
use super::steps::{Health, Label};
use crate::handle::RaftHandle;
use crate::status::{RaftState, RaftStatus};
use crate::storage::engine::Source;

/// A group of a [`GroupHost`](crate::GroupHost), as its hosts report it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group.
    pub id: RaftGroupId,
    /// Where its replicas belong. During a move, these are the new hosts.
    pub hosts: Vec<NodeName>,
    /// The hosts whose replicas vote now, as far as one has responded.
    pub voters: Vec<NodeName>,
    /// The voters that run and follow the leader, and the leader itself. Empty without a leader.
    pub in_sync: Vec<NodeName>,
    /// The leader, if one has a quorum.
    pub leader: Option<NodeName>,
    /// The size of its keys and values. For a state in memory, that of its last snapshot and the log since.
    pub bytes: u64,
    /// What is wrong or unfinished. Empty only if all its replicas are in place and in sync.
    pub problems: Vec<String>,
}

/// One replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) label: Option<Label>,
    pub(super) health: Health,
    pub(super) problem: Option<String>,
    pub(super) raft_id: Option<RaftNodeId>,
    pub(super) last_log: Option<(Term, LogIndex)>,
    /// The entry that a copy must include to rebuild its state.
    pub(super) snapshot: Option<LogIndex>,
    voters: Hosts,
    /// On a leader with a quorum, the voters that follow it.
    followers: Option<Hosts>,
    /// Whether it applies no entries for now.
    is_stalled: bool,
    bytes: u64,
}

pub(super) fn health_of(status: &RaftStatus) -> Health {
    match status.state {
        RaftState::Failed => Health::Failed,
        RaftState::Rebuilding => Health::Rebuilding,
        RaftState::AwaitingMembers => Health::Empty,
        RaftState::Leader => Health::Leading,
        RaftState::Follower if status.leader.is_some() => Health::Following,
        _ => Health::Doubtful,
    }
}

/// A member that has not responded for this long does not follow.
fn silence(handle: &RaftHandle) -> Duration {
    Duration::from_millis(handle.context().config.election_timeout_max_ms) + Duration::from_secs(1)
}

/// The leader, and the voters that respond to it.
pub(super) fn followers(handle: &RaftHandle) -> Hosts {
    let members = handle.membership().unwrap_or_default();
    let follows = |id: RaftNodeId| {
        id.get() == handle.context().raft_id()
            || members
                .silent_for
                .get(&id)
                .is_some_and(|time| *time < silence(handle))
    };
    let voters = members.voters.iter().filter(|voter| follows(voter.raft_id));
    voters.map(|voter| voter.name.clone()).collect()
}

impl Report {
    pub(super) const fn new(label: Option<Label>, health: Health, problem: Option<String>) -> Self {
        Self {
            label,
            health,
            problem,
            raft_id: None,
            last_log: None,
            snapshot: None,
            voters: Hosts::new(),
            followers: None,
            is_stalled: false,
            bytes: 0,
        }
    }

    pub(super) fn generation(&self) -> Option<Generation> {
        self.label.map(|it| it.generation)
    }

    /// Whether it may have taken commands as a generation that the directory has lost.
    pub(super) fn is_stray(&self, id: RaftGroupId, directory: &Directory) -> bool {
        match self.label {
            Some(label) if label.is_serving => !directory.knows(id, label.generation),
            Some(label) => self.health != Health::Absent && !directory.lists(id, label.generation),
            None => false,
        }
    }

    /// Whether it has data of which the generation is unknown.
    pub(super) fn is_unlabelled(&self) -> bool {
        self.label.is_none() && self.health != Health::Absent
    }

    /// Its generation, if that has taken commands.
    pub(super) fn served_as(&self) -> Option<Generation> {
        self.label
            .filter(|it| it.is_serving)
            .map(|it| it.generation)
    }

    /// Adds what a running replica knows.
    pub(super) fn with(self, handle: &RaftHandle) -> Self {
        let status = handle.status();
        let bytes = match &handle.context().state.source {
            Source::Disk(store) => store.live_bytes(),
            Source::Memory(_) => handle.instance().map_or(0, |it| {
                let (log, snapshot) = it.store.log.bytes_since_snapshot();
                log + snapshot
            }),
        };
        Self {
            label: self.label,
            health: health_of(&status),
            is_stalled: status.failure.is_some(),
            problem: status
                .failure
                .or(self.problem)
                .or_else(|| handle.snapshot_failure())
                .or_else(|| handle.state_mismatch()),
            raft_id: Some(RaftNodeId::new(handle.context().raft_id())),
            last_log: handle.last_log_id(),
            snapshot: status.snapshot,
            voters: status.voters.into_iter().map(|voter| voter.name).collect(),
            followers: handle
                .is_followed(silence(handle))
                .then(|| followers(handle)),
            bytes,
        }
    }
}

/// Each host's reports, or why it has given none.
pub(super) type Survey = BTreeMap<NodeName, Result<BTreeMap<RaftGroupId, Report>, String>>;

pub(super) fn problem_of(host: &NodeName, id: RaftGroupId, survey: &Survey) -> Option<String> {
    let problem = survey
        .get(host)?
        .as_ref()
        .ok()?
        .get(&id)?
        .problem
        .as_ref()?;
    Some(format!("{host}: {problem}"))
}

/// A host with a replica of this generation, and what a forced directory has yet to learn of it.
pub(super) fn unrecorded<'a>(
    id: RaftGroupId,
    entry: &Entry,
    survey: &'a Survey,
) -> Option<(&'a NodeName, Event)> {
    survey.iter().find_map(|(host, reports)| {
        let label = reports.as_ref().ok()?.get(&id)?.label?;
        Some((host, label.news_for(entry, host)?))
    })
}

/// The generations of a group that have taken commands, and that the directory has lost in a forced recovery.
pub(super) fn strays(id: RaftGroupId, directory: &Directory, survey: &Survey) -> Vec<Entry> {
    let mut strays = BTreeMap::<Generation, Hosts>::new();
    for (host, reports) in survey {
        if let Ok(reports) = reports
            && let Some(report) = reports.get(&id)
            && let Some(label) = report.label
            && report.is_stray(id, directory)
        {
            strays
                .entry(label.generation)
                .or_default()
                .extend(report.voters.iter().chain([host]).cloned());
        }
    }
    strays
        .into_iter()
        .map(|(generation, hosts)| Entry::new(generation, Stage::Serving, hosts))
        .collect()
}

/// `entry` is `None` for a group that only its hosts know.
pub(super) fn merge(id: RaftGroupId, entry: Option<&Entry>, survey: &Survey) -> GroupStatus {
    let all = survey
        .iter()
        .filter_map(|(host, reports)| Some((host, reports.as_ref().ok()?.get(&id)?)));
    let mut problems = Vec::from_iter(
        all.clone()
            .filter_map(|(host, it)| Some(format!("{host}: {}", it.problem.as_ref()?))),
    );
    for host in survey
        .keys()
        .filter(|host| entry.is_none_or(|it| it.holders.contains(host)))
    {
        problems.extend(problem_of(host, RaftGroupId::METADATA, survey));
    }
    let reports = BTreeMap::from_iter(
        all.filter(|(_, it)| entry.is_none_or(|entry| it.generation() == Some(entry.generation))),
    );
    let best = reports
        .iter()
        .max_by_key(|(_, it)| (it.followers.is_some(), it.last_log));
    let leader = best
        .filter(|(_, it)| it.followers.is_some())
        .map(|(host, _)| (*host).clone());
    let voters = best.map(|(_, it)| it.voters.clone()).unwrap_or_default();
    let mut in_sync = best
        .and_then(|(_, it)| it.followers.clone())
        .unwrap_or_default();
    in_sync.retain(|host| {
        reports.get(host).is_some_and(|it| {
            matches!(it.health, Health::Following | Health::Leading) && !it.is_stalled
        })
    });

    let hosts = entry.map_or(&voters, |it| &it.hosts);
    for host in hosts.difference(&in_sync) {
        match survey.get(host) {
            None => problems.push(format!("{host} is no host any more; move the group")),
            Some(Err(error)) => problems.push(format!("{host} does not respond: {error}")),
            Some(Ok(_)) if leader.is_some() => problems.push(format!("{host} is not in sync")),
            Some(Ok(_)) => {}
        }
    }
    if leader.is_none() {
        problems.push("it has no leader with a quorum; free space on full disks, and restart the hosts whose replicas have failed. If most replicas are \
             lost, call `recover` or `restore`".to_owned());
    }
    match entry {
        None => problems.push("it is not in the directory".to_owned()),
        Some(entry) if entry.stage != Stage::Serving => {
            problems.push("it takes no commands until it has all its replicas".to_owned())
        }
        Some(entry) if !entry.is_settled => problems.push("it is moving".to_owned()),
        Some(_) => {}
    }
    GroupStatus {
        id,
        hosts: Vec::from_iter(hosts.clone()),
        voters: Vec::from_iter(voters),
        in_sync: Vec::from_iter(in_sync),
        leader,
        bytes: best.map_or(0, |(_, it)| it.bytes),
        problems,
    }
}
