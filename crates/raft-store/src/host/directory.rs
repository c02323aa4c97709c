//! The state of group 0: which groups exist, and on which hosts they belong. It does no I/O.
//!
//! A command may arrive twice or late, so each names the generation and the revision that it is for.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{LogIndex, NodeName, RaftGroupId, Term};
use serde::{Deserialize, Serialize};

use crate::node::typed::ReplicatedState;
use crate::offline::times_forced;
use crate::storage::identity::MAX_GROUPS;

/// Each restore takes its group's log indexes this much further, so that they never repeat.
const RESTORE_STEP: u64 = 1 << 40;

/// The indexes skip this many restores when the directory is forced, because it may have lost some.
const MAX_LOST_RESTORES: u64 = 4096;

pub(super) type Hosts = BTreeSet<NodeName>;

/// A random number that tells a group from an earlier one with its id.
pub(super) type Generation = u64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Its hosts form it as its initial members.
    Forming,
    /// One host starts it from a backup.
    Restoring {
        host: NodeName,
        path: String,
        fingerprint: u64,
    },
    /// That host's replica is being copied to the others.
    Growing,
    /// It has had all its replicas. Only now does it take commands.
    Serving,
}

/// One generation of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) generation: Generation,
    /// Counts the changes of `hosts`.
    pub(super) revision: u64,
    pub(super) stage: Stage,
    /// Where its voters belong.
    pub(super) hosts: Hosts,
    /// The hosts that may have a replica. Each stays until it reports that it has none.
    pub(super) holders: Hosts,
    /// Whether its leader has had `hosts` as the voters in this revision.
    pub(super) is_settled: bool,
    /// Whether it may have fewer than three voters.
    is_small: bool,
    /// The host that has recovered it since it was last settled.
    pub(super) forced_on: Option<NodeName>,
    /// How often the directory had been forced when it began. After a further time, it may be beyond its `stage`.
    pub(super) era: u64,
    /// Whether a move has retired it as unused, and nobody has asked for its deletion.
    pub(super) is_abandoned: bool,
    /// The lowest log index that a restore gives it.
    pub(super) min_index: u64,
}

impl Entry {
    pub(super) fn new(generation: Generation, stage: Stage, hosts: Hosts) -> Self {
        let mut holders = hosts.clone();
        if let Stage::Restoring { host, .. } = &stage {
            holders.insert(host.clone());
        }
        Self {
            generation,
            revision: 0,
            stage,
            hosts,
            holders,
            is_settled: false,
            is_small: true,
            forced_on: None,
            era: 0,
            is_abandoned: false,
            min_index: 0,
        }
    }

    /// A command for this state of the group.
    pub(super) const fn command(&self, group: RaftGroupId, event: Event) -> Command {
        Command::Update {
            group,
            generation: self.generation,
            revision: self.revision,
            event,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Generations {
    pub(super) current: Option<Entry>,
    /// Those that were deleted or replaced, and still have holders.
    pub(super) retired: Vec<Entry>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Directory {
    /// The number of applied commands.
    pub(super) version: u64,
    pub(super) groups: BTreeMap<RaftGroupId, Generations>,
    /// The hosts of which an operator has said that they do not return.
    pub(super) removed: Hosts,
    restores: u64,
    /// How often the directory had been forced at its last command.
    era: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Command {
    /// Retires the generation `old`, and begins `new`.
    Replace {
        group: RaftGroupId,
        old: Option<Generation>,
        new: Option<Entry>,
        /// Generations that run although the directory has lost them. They are retired too.
        strays: Vec<Entry>,
    },
    Update {
        group: RaftGroupId,
        generation: Generation,
        revision: u64,
        event: Event,
    },
    SetRemoved {
        host: NodeName,
        is_removed: bool,
    },
    /// Removes a host that may still run, unless a group needs it.
    Retire(NodeName),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Event {
    Move(Hosts),
    /// The first replica holds the backup.
    Restored,
    Settled,
    /// This host has no replica.
    Dropped(NodeName),
    /// This host has a replica that has taken commands. A directory that was forced may not know that.
    Found(NodeName),
    /// This host's replica is about to become the only voter.
    Forced(NodeName),
    /// Like `Found`, for a replica that has not heard whether its group takes commands.
    Held(NodeName),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// Another command has changed the group first.
    Outdated,
    /// This host has as many groups as its data directory can hold.
    Full(NodeName),
    Removed(NodeName),
}

impl Directory {
    pub(super) fn entry(&self, group: RaftGroupId) -> Option<&Entry> {
        self.groups.get(&group)?.current.as_ref()
    }

    /// Whether the directory has given the orders for a generation that has taken commands.
    pub(super) fn knows(&self, group: RaftGroupId, generation: Generation) -> bool {
        self.known(group, generation).is_some()
    }

    /// Whether it has an entry for this generation, also an abandoned one.
    pub(super) fn lists(&self, group: RaftGroupId, generation: Generation) -> bool {
        self.groups.get(&group).is_some_and(|it| {
            it.current
                .iter()
                .chain(&it.retired)
                .any(|it| it.generation == generation)
        })
    }

    /// Whether those orders include this host.
    pub(super) fn holds(
        &self,
        group: RaftGroupId,
        generation: Generation,
        host: &NodeName,
    ) -> bool {
        self.known(group, generation)
            .is_some_and(|it| it.holders.contains(host))
    }

    fn known(&self, group: RaftGroupId, generation: Generation) -> Option<&Entry> {
        let Generations { current, retired } = self.groups.get(&group)?;
        current
            .iter()
            .chain(retired)
            .find(|it| it.generation == generation && !it.is_abandoned)
    }

    /// The hosts on which a retired generation may still have a quorum, and so acknowledge commands.
    pub(super) fn unfenced(&self, group: RaftGroupId) -> Hosts {
        let mut hosts = Hosts::new();
        for old in self.groups.get(&group).iter().flat_map(|it| &it.retired) {
            let left = &old.holders - &self.removed;
            if old.stage == Stage::Serving && (old.is_small || left.len() > 1) {
                hosts.extend(left);
            }
        }
        hosts
    }

    /// A group that has a voter on `host`, or is to get one.
    pub(super) fn user_of(&self, host: &NodeName) -> Option<RaftGroupId> {
        let needs_it =
            |it: &Entry| it.hosts.contains(host) || !it.is_settled && it.holders.contains(host);
        self.groups
            .keys()
            .copied()
            .find(|id| self.entry(*id).is_some_and(needs_it))
    }

    fn check_room(&self, group: RaftGroupId, hosts: &Hosts) -> Result<(), Refusal> {
        for host in hosts {
            if self.removed.contains(host) {
                return Err(Refusal::Removed(host.clone()));
            }
            let others = self
                .groups
                .iter()
                .filter(|(id, _)| **id != group)
                .filter_map(|(_, it)| it.current.as_ref());
            // The directory is one of the host's groups.
            if others.filter(|it| it.holders.contains(host)).count() + 1 >= MAX_GROUPS {
                return Err(Refusal::Full(host.clone()));
            }
        }
        Ok(())
    }

    fn replace(
        &mut self,
        group: RaftGroupId,
        old: Option<Generation>,
        mut new: Option<Entry>,
        strays: Vec<Entry>,
    ) -> Result<(), Refusal> {
        let current = self.entry(group).map(|it| it.generation);
        if current == new.as_ref().map(|it| it.generation)
            && (current.is_some() || strays.is_empty())
        {
            return Ok(());
        }
        if current != old {
            return Err(Refusal::Outdated);
        }
        if let Some(new) = &mut new {
            self.check_room(group, &new.holders)?;
            new.era = self.era;
            if new.stage != Stage::Forming {
                self.restores = self.restores.max(new.min_index / RESTORE_STEP) + 1;
            }
            new.min_index = self.restores.saturating_mul(RESTORE_STEP).min(u64::MAX / 2);
        }
        let generations = self.groups.entry(group).or_default();
        generations
            .retired
            .retain(|old| strays.iter().all(|it| it.generation != old.generation));
        generations.retired.extend(strays);
        generations
            .retired
            .extend(std::mem::replace(&mut generations.current, new));
        Ok(())
    }

    fn update(
        &mut self,
        group: RaftGroupId,
        generation: Generation,
        revision: u64,
        event: Event,
    ) -> Result<(), Refusal> {
        if let Event::Move(hosts) = &event {
            self.check_room(group, hosts)?;
        }
        let Generations { current, retired } =
            self.groups.get_mut(&group).ok_or(Refusal::Outdated)?;
        let is_for_retired = matches!(event, Event::Dropped(_));
        let mut entries = current
            .iter_mut()
            .chain(retired.iter_mut().filter(|_| is_for_retired));
        let entry = entries
            .find(|it| it.generation == generation)
            .ok_or(Refusal::Outdated)?;
        match event {
            Event::Move(hosts) if hosts == entry.hosts => {}
            _ if entry.revision != revision => return Err(Refusal::Outdated),
            // A group that is forming has taken no command, so it begins again with its new initial members.
            Event::Move(hosts) if entry.stage == Stage::Forming && entry.era == self.era => {
                entry.is_abandoned = true;
                let new = Entry {
                    era: self.era,
                    ..Entry::new(generation.wrapping_add(1), Stage::Forming, hosts)
                };
                retired.extend(current.replace(new));
            }
            Event::Move(hosts) => {
                entry.revision += 1;
                entry.is_settled = false;
                entry.is_small |= hosts.len() < 3;
                entry.holders.extend(hosts.iter().cloned());
                entry.hosts = hosts;
            }
            Event::Found(host) => {
                entry.revision += 1;
                entry.stage = Stage::Serving;
                entry.is_settled = false;
                entry.is_small = true;
                entry.holders.insert(host);
            }
            Event::Held(host) => {
                entry.revision += 1;
                entry.is_settled = false;
                entry.is_small = true;
                entry.holders.insert(host);
            }
            Event::Restored if entry.stage == Stage::Serving => {}
            Event::Restored => entry.stage = Stage::Growing,
            Event::Settled => {
                entry.stage = Stage::Serving;
                entry.is_settled = true;
                entry.forced_on = None;
                entry.is_small = entry.hosts.len() < 3;
            }
            Event::Dropped(host) => drop(entry.holders.remove(&host)),
            Event::Forced(host) => {
                entry.forced_on = Some(host);
                entry.revision += 1;
                entry.is_settled = false;
                entry.is_small = true;
            }
        }
        retired.retain(|old| !old.holders.is_empty());
        if current.is_none() && retired.is_empty() {
            self.groups.remove(&group);
        }
        Ok(())
    }
}

impl ReplicatedState for Directory {
    type Command = Command;
    type Output = Result<(), Refusal>;

    fn before_apply(&mut self, _: LogIndex, term: Term) {
        if self.era < times_forced(term) {
            self.restores += MAX_LOST_RESTORES;
            // The lost entries may have moved any group to a single host.
            for entry in self
                .groups
                .values_mut()
                .filter_map(|it| it.current.as_mut())
            {
                entry.is_small = true;
            }
        }
        self.era = times_forced(term);
    }

    fn apply(&mut self, command: Command) -> Self::Output {
        self.version += 1;
        match command {
            Command::Replace {
                group,
                old,
                new,
                strays,
            } => self.replace(group, old, new, strays),
            Command::Update {
                group,
                generation,
                revision,
                event,
            } => self.update(group, generation, revision, event),
            Command::Retire(host) if self.user_of(&host).is_some() => Err(Refusal::Outdated),
            Command::Retire(host) => {
                self.removed.insert(host);
                Ok(())
            }
            Command::SetRemoved { host, is_removed } => {
                if is_removed {
                    self.removed.insert(host);
                } else {
                    self.removed.remove(&host);
                }
                Ok(())
            }
        }
    }
}

/// Names hosts in a message.
pub(super) fn list<'a>(hosts: impl IntoIterator<Item = &'a NodeName>) -> String {
    Vec::from_iter(hosts.into_iter().map(NodeName::as_str)).join(", ")
}
