//! Decides what a host does next about one group. It does no I/O.
//!
//! A replica is deleted only if the directory has retired its generation, or if the group's leader confirms that it is
//! no member. So a directory that has lost entries costs no data.

use rivven_core_types::{NodeName, RaftGroupId};
use serde::{Deserialize, Serialize};

use super::directory::{Command, Directory, Entry, Event, Generation, Hosts, Stage, list};

const UNKNOWN_REPLICA: &str = "the directory does not know this replica; stop its clients, back the group up, and restore it. \
    If the backup finds no leader, call `recover` here first";
const FORCED_TOO_EARLY: &str = "the directory was forced before it knew the group as complete, and the group may have taken \
    commands since; add all surviving hosts, call `recover` on one that has a replica, and follow its advice. Only if no \
    replica is left, `restore` the group, or `delete` and `create` it";

/// What the directory says about one group on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Orders {
    pub(super) current: Option<Entry>,
    retired: Option<Entry>,
    unfenced: Hosts,
    /// The current generation, and all retired ones.
    generations: Vec<Generation>,
    /// How often the directory has been forced.
    era: u64,
}

impl Orders {
    pub(super) fn of(directory: &Directory, group: RaftGroupId, host: &NodeName, era: u64) -> Self {
        let is_here = |entry: &&Entry| entry.holders.contains(host);
        let retired = directory.groups.get(&group).and_then(|it| {
            it.retired
                .iter()
                .filter(is_here)
                .min_by_key(|old| old.is_abandoned)
        });
        let entries = directory
            .groups
            .get(&group)
            .into_iter()
            .flat_map(|it| it.current.iter().chain(&it.retired));
        Self {
            current: directory.entry(group).cloned(),
            retired: retired.cloned(),
            unfenced: directory.unfenced(group),
            generations: entries.map(|it| it.generation).collect(),
            era,
        }
    }

    pub(super) fn concern(&self, host: &NodeName) -> bool {
        self.retired.is_some()
            || self
                .current
                .as_ref()
                .is_some_and(|it| it.holders.contains(host))
    }
}

/// The file `raft/hosted-<group>`. With it, a replica starts without the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) generation: Generation,
    pub(super) is_serving: bool,
}

impl Label {
    /// What a forced directory has yet to learn of the replica with this label.
    pub(super) fn news_for(self, entry: &Entry, host: &NodeName) -> Option<Event> {
        let is_holder = entry.holders.contains(host);
        if self.generation != entry.generation {
            None
        } else if self.is_serving && (entry.stage != Stage::Serving || !is_holder) {
            Some(Event::Found(host.clone()))
        } else {
            (!is_holder).then(|| Event::Held(host.clone()))
        }
    }
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Health {
    Absent,
    /// It has not been started.
    Stopped,
    /// Its start has failed, and may succeed later.
    Unstarted,
    /// It has lost data. Only a new replica helps.
    Broken,
    /// It has stopped after an error. Its files may be intact, but only a new process opens them.
    Failed,
    /// It runs, and waits to be added.
    Empty,
    /// It replaces its damaged state.
    Rebuilding,
    /// It runs, but is no voter with a leader.
    Doubtful,
    Following,
    Leading,
}

impl Health {
    pub(super) const fn needs_replacing(self) -> bool {
        matches!(self, Self::Broken | Self::Failed)
    }

    pub(super) const fn responds(self) -> bool {
        matches!(
            self,
            Self::Empty | Self::Doubtful | Self::Following | Self::Leading
        )
    }
}

/// How a replica gets into its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// It is a member, or its leader adds it.
    Join,
    Form(Hosts),
    Backup {
        path: String,
        fingerprint: u64,
        min_index: u64,
    },
}

#[derive(Debug)]
pub(super) enum Step {
    Rest,
    /// The host has nothing more to do with the group.
    End,
    Wait(String),
    Write(Label),
    /// Writes the label once an operator has called `recover` here. It may be that of a restore that was given up.
    Revive(Label),
    Start(Origin),
    Delete,
    /// Deletes the replica if the leader confirms that it is no member.
    CheckMembership,
    Report(Command),
    Lead(Entry),
}

/// `orders` is `None` until the host has caught up with the directory.
pub(super) fn next(
    group: RaftGroupId,
    host: &NodeName,
    orders: Option<&Orders>,
    label: Option<Label>,
    health: Health,
) -> Step {
    let may_start = matches!(health, Health::Stopped | Health::Unstarted)
        && label.is_some_and(|it| it.is_serving);
    let Some(orders) = orders else {
        return if may_start {
            Step::Start(Origin::Join)
        } else {
            Step::Wait(
                "it has not reached the directory; if it has lost group 0, call `add_host`"
                    .to_owned(),
            )
        };
    };
    let is_present = health != Health::Absent;
    let may_be_outdated = orders
        .current
        .iter()
        .chain(&orders.retired)
        .any(|it| it.era != orders.era);
    if is_present && label.is_none() && may_be_outdated {
        return Step::Wait(unlabelled(group));
    }
    // Its group may have taken commands without this host hearing of it, and the directory can no longer tell.
    if let Some(label) = label.filter(|it| is_present && !it.is_serving)
        && orders.era > 0
        && !orders.generations.contains(&label.generation)
    {
        return Step::Revive(Label {
            is_serving: true,
            ..label
        });
    }
    let dropped = |entry: &Entry| Step::Report(entry.command(group, Event::Dropped(host.clone())));
    if let Some((entry, label)) = orders.current.as_ref().zip(label)
        && let Some(event) = label
            .news_for(entry, host)
            .filter(|_| is_present && (label.is_serving || orders.era > 0))
    {
        return Step::Report(entry.command(group, event));
    }
    // A host starts no generation before it has reported all earlier ones as dropped.
    let was_misjudged =
        |old: &&Entry| old.is_abandoned && is_present && label.is_some_and(|it| it.is_serving);
    if let Some(old) = orders.retired.as_ref().filter(|old| !was_misjudged(old)) {
        let is_current = label
            .zip(orders.current.as_ref())
            .is_some_and(|(label, entry)| label.generation == entry.generation);
        // A forced directory may have lost a later generation.
        let is_other = label.is_some_and(|it| it.is_serving && it.generation != old.generation);
        return if is_present && !is_current && !is_other {
            Step::Delete
        } else {
            dropped(old)
        };
    }
    let is_ours = |entry: &&Entry| {
        entry.holders.contains(host)
            && (!is_present || label.is_none_or(|it| it.generation == entry.generation))
    };
    let Some(entry) = orders.current.as_ref().filter(is_ours) else {
        return match health {
            Health::Absent => Step::End,
            _ if may_start => Step::Start(Origin::Join),
            _ => Step::Wait(UNKNOWN_REPLICA.to_owned()),
        };
    };

    let origin = match &entry.stage {
        // The directory may have lost the news that the group runs elsewhere. A second start would replace its data.
        _ if entry.era != orders.era => Origin::Join,
        Stage::Forming => Origin::Form(entry.hosts.clone()),
        Stage::Restoring {
            host: first,
            path,
            fingerprint,
        } if first == host => Origin::Backup {
            path: path.clone(),
            fingerprint: *fingerprint,
            min_index: entry.min_index,
        },
        _ => Origin::Join,
    };
    let restores = matches!(origin, Origin::Backup { .. });
    let is_wanted = restores || entry.hosts.contains(host);
    let due = Label {
        generation: entry.generation,
        is_serving: entry.stage == Stage::Serving,
    };
    match health {
        Health::Absent if !is_wanted => dropped(entry),
        Health::Absent if !due.is_serving && !orders.unfenced.is_empty() => {
            Step::Wait(unfenced(&orders.unfenced))
        }
        _ if label != Some(due) => Step::Write(due),
        Health::Absent | Health::Stopped => Step::Start(origin),
        Health::Unstarted if is_wanted => Step::Start(origin),
        Health::Broken | Health::Failed if restores => Step::Start(origin),
        Health::Leading if !due.is_serving && entry.era != orders.era => {
            Step::Wait(FORCED_TOO_EARLY.to_owned())
        }
        Health::Leading if restores => Step::Report(entry.command(group, Event::Restored)),
        Health::Leading => Step::Lead(entry.clone()),
        Health::Empty if is_wanted && !due.is_serving && entry.era != orders.era => {
            Step::Wait(FORCED_TOO_EARLY.to_owned())
        }
        Health::Empty if is_wanted => Step::Rest,
        // A replica that has missed its removal still names a leader.
        Health::Following if is_wanted && (entry.is_settled || entry.stage == Stage::Forming) => {
            Step::Rest
        }
        _ => Step::CheckMembership,
    }
}

pub(super) fn unlabelled(group: RaftGroupId) -> String {
    format!(
        "it has not read raft/hosted-{group}, and its replica may be newer than the forced directory; if this lasts, \
         restart the host. If that file is damaged, and the group works without this replica, \
         remove the replica with `offline::delete`"
    )
}

pub(super) fn unfenced(hosts: &Hosts) -> String {
    format!(
        "the old replicas on {} may still take commands; start these hosts, or call `remove_host` if they are lost",
        list(hosts)
    )
}
