//! Compares the settings that must be equal on all nodes.

use std::collections::BTreeMap;

use super::{Facts, by_majority, finding, list, list_of, minority, sides};
use crate::DERIVED;
use crate::model::{Cause, Finding, Severity};

/// Maximum number of settings whose values a finding shows.
const MAX_SHOWN: usize = 3;

/// One finding for all keys. A key that a node's build lacks is not compared there.
pub(super) fn differences(facts: &Facts<'_>) -> Option<Finding> {
    let own = &facts
        .evidence()
        .find(|(node, _)| node.name == facts.own)?
        .1
        .settings;
    let is_equal = |settings: &Vec<_>| settings.is_empty() || settings == own;
    if facts
        .evidence()
        .all(|(_, evidence)| is_equal(&evidence.settings))
    {
        return None;
    }
    let mut values: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (node, evidence) in facts.evidence() {
        let settings = Some(&evidence.settings).filter(|settings| !settings.is_empty());
        for (key, value) in settings.unwrap_or(own) {
            values.entry(key).or_default().push((value, &node.name));
        }
    }
    let (mut described, mut keys, mut odd) = (Vec::new(), Vec::new(), Vec::new());
    for (key, values) in values {
        if values.iter().all(|(value, _)| value.starts_with(DERIVED)) {
            continue;
        }
        let values = values.into_iter();
        let groups = by_majority(values.map(|(v, node)| (v.trim_start_matches(DERIVED), node)));
        if groups.len() > 1 {
            described.push(format!("`{key}` is {}", sides(&groups)));
            keys.push(format!("`{key}`"));
            odd.extend(minority(&groups));
        }
    }
    let names = facts.nodes.iter().map(|node| node.name.as_str());
    let odd: Vec<_> = names.filter(|name| odd.contains(name)).collect();
    if odd.is_empty() {
        return None;
    }
    described.truncate(MAX_SHOWN);
    if let Some(others) = keys.get(MAX_SHOWN..).filter(|others| !others.is_empty()) {
        described.push(format!(
            "the same holds for {}",
            list_of(others, others.len())
        ));
    }
    let message = format!(
        "Settings that must be equal differ: {}.",
        described.join("; ")
    );
    let action = format!(
        "Finish the rolling change if there is one. Otherwise correct the configuration of {} and restart it.",
        list(&odd)
    );
    Some(finding(
        Cause::SettingsDiffer,
        Severity::Warning,
        &odd,
        message,
        action,
    ))
}
