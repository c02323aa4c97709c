//! Decides which ACLs and quotas to change, and in which order.

use std::collections::BTreeMap;

use rivven_core_types::{Arrange as _, Gather as _};

use super::config::covers;
use crate::notice::Notice;
use crate::ports::values::{Rule, RuleKind};

#[derive(Debug)]
pub(super) enum Change {
    Put(Rule),
    Remove(Rule),
}

impl Change {
    fn may_grant_access(&self) -> bool {
        match self {
            Self::Put(rule) => rule.kind != RuleKind::Deny,
            Self::Remove(rule) => rule.kind != RuleKind::Allow,
        }
    }
}

/// The names in the sink on which a change of a rule depends.
#[derive(Debug, Default)]
pub(super) struct Names<'a> {
    pub(super) mirror_topics: Vec<&'a str>,
    pub(super) moved_topics: Vec<&'a str>,
    pub(super) mirror_groups: Vec<&'a str>,
    pub(super) moved_groups: Vec<&'a str>,
}

fn first_covered<'a>(pattern: Option<&String>, names: &[&'a str]) -> Option<&'a str> {
    let pattern = pattern?;
    names.iter().copied().find(|name| covers(pattern, name))
}

impl Names<'_> {
    /// Says why a change is not made. An application that has moved keeps the rights that it has here.
    fn objection(&self, change: &Change) -> Option<Notice> {
        let (rule, verb) = match change {
            Change::Put(rule) => (rule, "created"),
            Change::Remove(rule) => (rule, "deleted"),
        };
        let key = rule.key.clone();
        if let Some(name) = first_covered(rule.topics.as_ref(), &self.moved_topics) {
            let name = name.to_owned();
            return Some(
                match first_covered(rule.topics.as_ref(), &self.mirror_topics) {
                    Some(_) => Notice::RuleShared {
                        key,
                        change: verb,
                        name,
                    },
                    None => Notice::RuleKept {
                        key,
                        change: verb,
                        name,
                    },
                },
            );
        }
        let name = first_covered(rule.groups.as_ref(), &self.moved_groups)?.to_owned();
        let is_shared = first_covered(rule.groups.as_ref(), &self.mirror_groups).is_some();
        if change.may_grant_access() {
            return None;
        }
        let change = verb;
        Some(if is_shared {
            Notice::RuleShared { key, change, name }
        } else {
            Notice::RuleKept { key, change, name }
        })
    }
}

/// The changes that restrict come first. If the rest fails, no one has gained a right too early.
pub(super) fn plan(
    source: Vec<Rule>,
    local: Vec<Rule>,
    is_reverse: bool,
    names: &Names<'_>,
    notices: &mut Vec<Notice>,
) -> Vec<Change> {
    let by_key = |rules: Vec<Rule>| -> BTreeMap<(RuleKind, String), Rule> {
        rules
            .into_iter()
            .map(|rule| ((rule.kind, rule.key.clone()), rule))
            .gather()
    };
    let owned = |rule| Rule {
        is_mirrored: true,
        ..rule
    };
    let mut local = by_key(local);
    let mut changes = Vec::new();
    let mut adoptions = Vec::new();
    for (key, rule) in by_key(source) {
        match local.remove(&key) {
            _ if rule.kind == RuleKind::Unsupported => {
                notices.push(Notice::RuleRefused { key: rule.key })
            }
            Some(here) if here.value == rule.value => {
                adoptions
                    .extend((is_reverse && !here.is_mirrored).then(|| Change::Put(owned(rule))));
            }
            Some(here) if !here.is_mirrored => notices.push(Notice::RuleDiffers { key: rule.key }),
            _ => changes.push(Change::Put(owned(rule))),
        }
    }
    for rule in local.into_values() {
        // An earlier link may have copied it. Only a rule on one other topic cannot concern this link's applications.
        let may_be_revoked = rule.kind != RuleKind::Quota
            && (rule.topics.as_ref().is_none_or(|it| it.ends_with('*'))
                || first_covered(rule.topics.as_ref(), &names.mirror_topics).is_some());
        if rule.is_mirrored {
            changes.push(Change::Remove(rule));
        } else if is_reverse || may_be_revoked {
            notices.push(Notice::RuleNotAtSource { key: rule.key });
        }
    }
    changes.arrange_by_key(Change::may_grant_access);
    let mut lacks_a_denial = false;
    changes.retain(|change| {
        let Some(objection) = names.objection(change) else {
            // The grants come last. One on a topic must not take effect without the denials that limit it.
            let (Change::Put(rule) | Change::Remove(rule)) = change;
            return !(lacks_a_denial && change.may_grant_access() && rule.topics.is_some());
        };
        let is_denial = matches!(change, Change::Put(rule) if rule.kind == RuleKind::Deny);
        lacks_a_denial |= is_denial && matches!(objection, Notice::RuleShared { .. });
        notices.push(objection);
        false
    });
    changes.extend(adoptions);
    changes
}
