//! Calls off the promotion of a link's topics.

use std::collections::BTreeMap;

use rivven_core_types::{TopicId, TopicName};
use rivven_metadata::{ClusterState, LinkAction, MirrorLink};
use rivven_mirror::{LinkConfig, MirrorError, Notice, RuleKind, Topic};

use crate::adoption::{
    Adoption, Purpose, abort_transactions, adoptions, left_out, returning_offsets,
};
use crate::host::Node;
use crate::messages::Reopening;
use crate::settings::LinkSettings;
use crate::shared::{Result, Shared, act, named, selected};
use crate::sink::{self, User, facts, marks};
use crate::status::{LinkPlan, PlannedTopic};
use crate::wording::sentences;

/// The source's topics that an operator means.
#[derive(Default)]
struct Meant {
    promoted: Vec<Topic>,
    /// Those that were promoted, and then deleted here.
    deleted: Vec<Topic>,
    notes: Vec<String>,
}

fn meant(
    state: &ClusterState,
    link: &MirrorLink,
    patterns: Vec<String>,
    source: &[Topic],
) -> Result<Meant> {
    let mirrors = state.mirrors();
    let mut config = LinkConfig::default();
    config.topics = patterns;
    let mut meant = Meant::default();
    for (local, copy) in selected(state, link.id, &LinkSettings::of(link)?) {
        let name = &local.name;
        if mirrors.is_read_only(local.id) || !config.selects(name.as_str()) {
            continue;
        }
        match source.iter().find(|topic| topic.name == *name) {
            Some(topic) if topic.id == copy.id => meant.promoted.push(topic.clone()),
            Some(_) => {
                return Err(MirrorError::new(format!(
                    "the source has created {name} again, so the two share no records; delete it here if nothing needs \
                     its records, and the link copies the new one"
                )));
            }
            None => meant.notes.push(format!(
                "{name} stays promoted, because the source no longer lists it"
            )),
        }
    }
    for topic in source.iter().filter(|it| config.selects(it.name.as_str())) {
        let was_promoted = mirrors
            .recall(link.id, facts::topic_key(topic.id))
            .is_some();
        if was_promoted && mirrors.local_id(link.id, topic.id).is_none() {
            let name = &topic.name;
            meant.notes.push(format!(
                "{name} was promoted and then deleted here, and is copied again"
            ));
            meant.deleted.push(topic.clone());
        }
    }
    Ok(meant)
}

pub(crate) async fn reopen(
    node: &Node,
    name: &str,
    what: Reopening,
    is_dry_run: bool,
) -> Result<LinkPlan> {
    let link = named(node, name).await?;
    let source = Shared::of(node).source(&LinkSettings::of(&link)?)?;
    let catalog = source.catalog().await?;
    if catalog.cluster_id != link.source_cluster {
        return Err(MirrorError::new(Notice::OtherCluster {
            expected: link.source_cluster,
            found: catalog.cluster_id,
        }));
    }
    let state = node.cluster_state();
    let meant = meant(&state, &link, what.topics, &catalog.topics)?;
    let adopted = adoptions(node, &*source, &meant.promoted, Purpose::Reopen).await?;
    if adopted.is_empty() && (meant.deleted.is_empty() || link.promoted_at.is_some()) {
        return Err(MirrorError::new(
            "the link has no such promoted topic that its source still has; for one that was deleted here, add another link",
        ));
    }
    let mut plan = LinkPlan {
        source_cluster: catalog.cluster_id,
        notes: meant.notes,
        ..LinkPlan::default()
    };
    for (name, adoption) in &adopted {
        plan.topics.push(PlannedTopic {
            name: name.to_string(),
            partitions: state.topic(name).map_or(0, |topic| topic.partitions),
            bytes: None,
            stray_records: Some(adoption.stray_records),
        });
        plan.notes.extend(adoption.deletions.clone());
    }
    let (groups, mirrors) = returning(node, &link, &adopted, what.groups).await?;
    plan.groups = groups;
    plan.notes.extend(left_out(&state, &adopted));
    plan.notes.extend(changing_rules(node, &link).await?);
    let config = LinkSettings::of(&link)?.config();
    let mut at_source = source.groups().await?;
    at_source.retain(|it| config.selects_group(&it.name));
    plan.notes.extend(sentences(
        returning_offsets(node, meant.promoted.iter(), &at_source).iter(),
    ));
    let shortened = adopted.iter().filter(|(_, it)| it.stray_records > 0);
    let shortened = shortened.filter_map(|(name, _)| Some(state.topic(name)?.id));
    marks::check_unread(node, &Vec::from_iter(shortened)).await?;
    if is_dry_run {
        return Ok(plan);
    }
    // The groups come first, so that a repeated call still finds the topics promoted.
    for name in &plan.groups {
        marks::give_back(node, name, &mirrors).await?;
    }
    let forgotten = meant
        .deleted
        .iter()
        .map(|it| (facts::topic_key(it.id), None));
    facts::store(node, link.id, forgotten.collect()).await?;
    if !adopted.is_empty() {
        let topics = adopted.into_values().map(|adoption| adoption.topic);
        act(node, link.id, LinkAction::Reopen(topics.collect())).await?;
        abort_transactions(node, link.id).await?;
    }
    Ok(plan)
}

/// Notes on the rules that will follow the source again. A link does not see what an operator changes after its end.
async fn changing_rules(node: &Node, link: &MirrorLink) -> Result<Vec<String>> {
    let settings = LinkSettings::of(link)?;
    if !settings.config().copies_rules {
        return Ok(Vec::new());
    }
    let term = node.leading_term().await;
    let term =
        term.ok_or_else(|| MirrorError::new("the group coordinator has changed; try again"))?;
    let source = Shared::of(node).source(&settings)?;
    let ports = sink::ports(node, link.id, User::Coordinator(term, settings), source);
    let here = ports.sink.rules().await?;
    let mut here: BTreeMap<_, _> = here.into_iter().map(|it| (it.key.clone(), it)).collect();
    let mut notes = Vec::new();
    for rule in ports.source.rules().await? {
        if here
            .remove(&rule.key)
            .is_none_or(|it| it.value != rule.value)
            && rule.kind != RuleKind::Unsupported
        {
            notes.push(format!(
                "{} may be created here as the source has it; change it there first if it was revoked",
                rule.key
            ));
        }
    }
    for rule in here.values().filter(|it| it.is_mirrored) {
        notes.push(format!(
            "{} may be deleted here; create it at the source first if it is to stay",
            rule.key
        ));
    }
    // Whoever uses the source chooses its names.
    Ok(notes
        .iter()
        .map(|it| it.replace(char::is_control, " "))
        .collect())
}

/// The groups that go back, and the topics in which they get the source's offsets.
async fn returning(
    node: &Node,
    link: &MirrorLink,
    adopted: &BTreeMap<TopicName, Adoption>,
    patterns: Option<Vec<String>>,
) -> Result<(Vec<String>, Vec<TopicId>)> {
    let state = node.cluster_state();
    let settings = LinkSettings::of(link)?;
    // A group may have read a topic that the link no longer selects.
    let mut topics = Vec::from_iter(state.mirrors().topics_of(link.id).map(|(id, _)| id));
    let mut moved = marks::moved(node, &topics).await?;
    moved.retain(|name, _| settings.config().selects_group(name));
    // An application may read its input through another link from the same source. Its group goes back only by name.
    for other in state.mirrors().links() {
        if other.id != link.id && other.source_cluster == link.source_cluster {
            topics.extend(state.mirrors().topics_of(other.id).map(|(id, _)| id));
        }
    }
    let elsewhere = marks::moved(node, &topics).await?;
    // A redrive goes back with its queue, so it must not drop out because a link excludes it.
    let is_named = |name: &str| patterns.iter().flatten().any(|named| named == name);
    let mut further = BTreeMap::new();
    for (name, has_members) in &elsewhere {
        let is_known = |queue: &str| moved.contains_key(queue) || is_named(queue);
        if is_named(name) || redriven_queue(name).is_some_and(is_known) {
            further.insert(name.clone(), *has_members);
        }
    }
    moved.append(&mut further);
    let groups = groups_that_go_back(moved, patterns)?;

    let mut mirrors = Vec::new();
    let mut staying = Vec::new();
    for topic in topics.iter().filter_map(|id| state.topic_by_id(id)) {
        if adopted.contains_key(&topic.name) || state.mirrors().is_read_only(topic.id) {
            mirrors.push(topic.id);
        } else {
            staying.push(topic.id);
        }
    }
    let readers = marks::moved(node, &staying).await?;
    if let Some(name) = groups.iter().find(|name| readers.contains_key(*name)) {
        return Err(MirrorError::new(format!(
            "the group {name} has read a topic that stays promoted, and would skip that input; reopen that topic too, \
             or {}",
            other_remedy(name)
        )));
    }
    check_selected(node, &groups, &mirrors).await?;
    Ok((groups, mirrors))
}

/// A link gives no offsets to a group that it excludes.
async fn check_selected(node: &Node, groups: &[String], topics: &[TopicId]) -> Result<()> {
    let state = node.cluster_state();
    for link in state.mirrors().links() {
        let own = state
            .mirrors()
            .topics_of(link.id)
            .map(|(id, _)| id)
            .filter(|id| topics.contains(id));
        let readers = marks::moved(node, &Vec::from_iter(own)).await?;
        for name in groups.iter().filter(|name| readers.contains_key(*name)) {
            if !LinkSettings::of(link)?.config().selects_group(name) {
                // The settings of a promoted link are final.
                let change = if link.promoted_at.is_none() {
                    "stop excluding it, or "
                } else {
                    ""
                };
                return Err(MirrorError::new(format!(
                    "the link {} excludes the group {name}, so it would not get the source's offsets; {change}{}",
                    link.name,
                    other_remedy(name)
                )));
            }
        }
    }
    Ok(())
}

/// The queue whose dead letters `rivven-node group redrive` reads with this group.
fn redriven_queue(group: &str) -> Option<&str> {
    group.strip_suffix(".redrive")
}

/// The records that a redrive has sent are set aside with its queue's input, so it must send them again.
fn goes_back(meant: &LinkConfig, group: &str) -> bool {
    meant.selects(group) || redriven_queue(group).is_some_and(|queue| meant.selects(queue))
}

/// What an operator can do about a group that cannot go back.
fn other_remedy(group: &str) -> &'static str {
    if redriven_queue(group).is_some() {
        "delete the group, so that the next redrive sends all dead letters again"
    } else {
        "leave the group out of --groups and reset its offsets yourself"
    }
}

/// Nothing tells which application wrote the topics. One that keeps its offsets here would skip the input whose output
/// is set aside, so the operator must choose.
fn groups_that_go_back(
    moved: BTreeMap<String, bool>,
    patterns: Option<Vec<String>>,
) -> Result<Vec<String>> {
    if patterns.is_none() && !moved.is_empty() {
        return Err(MirrorError::new(format!(
            "these groups have run here: {}; name those that have gone back to the source with --groups, or give --groups ''",
            Vec::from_iter(moved.into_keys()).join(", ")
        )));
    }
    let mut meant = LinkConfig::default();
    let patterns = patterns.unwrap_or_default();
    for pattern in patterns.iter().filter(|pattern| *pattern != "*") {
        meant.topics = vec![pattern.clone()];
        if !moved.keys().any(|name| goes_back(&meant, name)) {
            return Err(MirrorError::new(format!(
                "no group {pattern} has run here on the link's topics; correct the name, or leave it out. \
                 If it reads through another link, or is a queue whose dead letters do, give its exact name"
            )));
        }
    }
    meant.topics = patterns;
    let mut names = Vec::new();
    for (name, has_members) in moved {
        if !goes_back(&meant, &name) {
            continue;
        }
        if has_members {
            return Err(MirrorError::new(format!(
                "the group {name} has members here; stop them"
            )));
        }
        names.push(name);
    }
    Ok(names)
}
