//! Decides which ACLs and quotas to change, and in which order.

use std::collections::BTreeMap;

use rivven_core_types::{Arrange as _, Gather as _};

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

/// The changes that restrict come first. If the rest fails, no one has gained a right too early.
pub(super) fn plan(source: Vec<Rule>, local: Vec<Rule>, notices: &mut Vec<Notice>) -> Vec<Change> {
    let by_key = |rules: Vec<Rule>| -> BTreeMap<(RuleKind, String), Rule> {
        rules
            .into_iter()
            .map(|rule| ((rule.kind, rule.key.clone()), rule))
            .gather()
    };
    let (mut local, mut changes) = (by_key(local), Vec::new());
    for (key, rule) in by_key(source) {
        match local.remove(&key) {
            _ if rule.kind == RuleKind::Unsupported => {
                notices.push(Notice::RuleRefused { key: rule.key })
            }
            Some(here) if here.value == rule.value => {}
            Some(here) if !here.is_mirrored => notices.push(Notice::RuleDiffers { key: rule.key }),
            _ => changes.push(Change::Put(Rule {
                is_mirrored: true,
                ..rule
            })),
        }
    }
    let obsolete = local.into_values().filter(|rule| rule.is_mirrored);
    changes.extend(obsolete.map(Change::Remove));
    changes.arrange_by_key(Change::may_grant_access);
    changes
}
