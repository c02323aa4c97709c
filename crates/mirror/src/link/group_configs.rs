//! Decides which group configs of the sink to change. They do not wait for records, as offsets do, and a group may
//! have them before it has run anywhere.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{TopicId, wire};

use super::config::LinkConfig;
use super::groups::by_name;
use crate::notice::Notice;
use crate::ports::fact::{Fact, Facts};
use crate::ports::sink::Sink;
use crate::ports::values::{Group, GroupConfigs};

/// The changes to one group.
pub(super) struct Change {
    /// It has the configs to set, and no offsets.
    pub(super) group: Group,
    pub(super) removed: Vec<String>,
    /// Store these afterwards, so that the old values still count as copies if the change fails.
    pub(super) facts: Facts,
}

#[derive(Default)]
pub(super) struct Plan {
    /// Store these before the changes, so that the link knows each config that it may have set.
    pub(super) facts: Facts,
    pub(super) changes: Vec<Change>,
    pub(super) notices: Vec<Notice>,
}

/// What both sides have.
pub(super) struct Sides<'a> {
    pub(super) source: &'a [Group],
    pub(super) local: &'a [Group],
    pub(super) local_configs: &'a GroupConfigs,
}

/// Which configs of a group the link may set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Nothing,
    /// Those that are missing or that it has set. The others are an operator's, or another link's.
    Copies,
    All,
}

fn digest(value: &String) -> u64 {
    wire::hash(0, value)
}

pub(super) fn plan(
    config: &LinkConfig,
    sink: &dyn Sink,
    sides: &Sides<'_>,
    is_copied: impl Fn(TopicId) -> bool,
) -> Plan {
    let local = by_name(sides.local);
    let none = BTreeMap::new();
    let mut plan = Plan::default();
    for group in sides.source {
        // A group may be meant for any topic, whatever it has read so far.
        if group.error.is_none()
            && config.selects_group(&group.name)
            && sink.check_group(group).is_ok()
        {
            let here = local.get(group.name.as_str());
            let is_reader = group.reads(&is_copied);
            let runs_here = here.is_some_and(|it| {
                let is_namesake = group.reads(|_| true) && (it.kind != group.kind || !is_reader);
                it.has_moved || it.has_moved_elsewhere || it.has_members || is_namesake
            });
            let scope = if runs_here {
                Scope::Nothing
            } else if config.is_reverse && is_reader {
                Scope::All
            } else {
                Scope::Copies
            };
            let configs = sides.local_configs.get(&group.name).unwrap_or(&none);
            plan.add(sink, group, configs, scope);
        }
    }

    // The source may only hide these groups, so their configs stay.
    let source = by_name(sides.source);
    for (name, configs) in sides.local_configs {
        if config.selects_group(name) && !source.contains_key(name.as_str()) {
            for key in configs.keys() {
                let fact = Fact::GroupConfig(name.clone(), key.clone());
                if config.is_reverse || sink.recall(&fact).is_some() {
                    plan.keep(name, key, None);
                }
            }
        }
    }
    plan
}

impl Plan {
    fn add(
        &mut self,
        sink: &dyn Sink,
        source: &Group,
        here: &BTreeMap<String, String>,
        scope: Scope,
    ) {
        let name = &source.name;
        let mut group = Group::new(name, source.kind, BTreeMap::new());
        let mut removed = Vec::new();
        let mut facts = Facts::new();
        for key in BTreeSet::from_iter(source.configs.keys().chain(here.keys())) {
            let fact = Fact::GroupConfig(name.clone(), key.clone());
            let copied = sink.recall(&fact);
            let is_copy = here.get(key).is_none_or(|it| copied == Some(digest(it)));
            let Some(value) = source.configs.get(key) else {
                if scope != Scope::Nothing && is_copy {
                    removed.push(key.clone());
                    facts.push((fact, None));
                } else {
                    self.keep(name, key, None);
                }
                continue;
            };
            let stored = match sink.stored_group_config(key, value) {
                Ok(stored) => stored,
                Err(error) => {
                    self.notices.push(Notice::GroupConfigRefused {
                        group: name.clone(),
                        key: key.clone(),
                        error,
                    });
                    continue;
                }
            };
            let copy = Some(digest(&stored));
            if here.get(key) == Some(&stored) {
                // An equal value is not the link's own for that. But the fact of its last change may be missing.
                if copied != copy && (copied.is_some() || scope == Scope::All) {
                    self.facts.push((fact, copy));
                }
            } else if scope == Scope::Nothing || scope == Scope::Copies && !is_copy {
                self.keep(name, key, Some(value));
            } else {
                group.configs.insert(key.clone(), value.clone());
                if here.contains_key(key) {
                    facts.push((fact, copy));
                } else if copied != copy {
                    self.facts.push((fact, copy));
                }
            }
        }
        if !group.configs.is_empty() || !removed.is_empty() {
            self.changes.push(Change {
                group,
                removed,
                facts,
            });
        }
    }

    fn keep(&mut self, group: &str, key: &str, at_source: Option<&String>) {
        self.notices.push(Notice::GroupConfigKept {
            group: group.to_owned(),
            key: key.to_owned(),
            at_source: at_source.cloned(),
        });
    }
}
