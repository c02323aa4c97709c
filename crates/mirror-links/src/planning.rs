//! Checks a new link from every node, and adds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Arrange as _, FencedState, Gather as _, LogIndex, TopicName};
use rivven_metadata::{MetadataLevel, MirrorCommand, MirrorLink};
use rivven_mirror::{GroupKind, Link, MirrorError, Notice, Preview, RuleKind, Topic};

use crate::adoption::{Adoption, Purpose, adoptions, left_out, returning_offsets};
use crate::host::Node;
use crate::messages::{Probed, Request};
use crate::peers::ask_each;
use crate::settings::LinkSettings;
use crate::shared::{DEADLINE, Result, Shared, find, wait_for};
use crate::sink::{self, User};
use crate::source::Inventory;
use crate::status::{LinkPlan, PlannedTopic};
use crate::wording::sentences;

const PROBE_DEADLINE: Duration = Duration::from_secs(20);
/// How often a source is checked whose leaders may be changing, and the pause in between.
const PREVIEWS: u32 = 3;
const PREVIEW_PAUSE: Duration = Duration::from_secs(1);
/// No further check begins after this time, so that the operator's request ends within its deadline.
const RETRY_TIME: Duration = Duration::from_secs(5);
/// A new cluster reaches its metadata level within this time.
const LEVEL_WAIT: Duration = Duration::from_secs(2);

/// Checks that this node reaches the source.
pub(crate) async fn probe(node: &Node, settings: &LinkSettings) -> Result<Probed> {
    let room = node.logs().and_then(|logs| logs.disk_room());
    let catalog = Shared::of(node).source(settings)?.catalog().await?;
    Ok(Probed {
        source_cluster: catalog.cluster_id,
        free_bytes: room.map(|room| room.free),
    })
}

/// Checks that all active nodes reach one source. Returns the sum of their free bytes.
async fn probe_all(node: &Node, settings: &LinkSettings) -> Result<Probed> {
    let state = node.cluster_state();
    let active: Vec<_> = state
        .brokers()
        .filter(|broker| broker.is_active())
        .collect();
    let requests = active
        .iter()
        .map(|broker| (broker.id, settings.clone()))
        .gather();
    let mut sum: Option<Probed> = None;
    let answers = ask_each(node, Request::Probe, requests, PROBE_DEADLINE).await;
    for (broker, answer) in active.iter().zip(answers.into_values()) {
        let name = &broker.info.name;
        let mut own = answer
            .map_err(|error| MirrorError::new(format!("{name} cannot use the source: {error}")))?;
        if let Some(others) = sum {
            if others.source_cluster != own.source_cluster {
                return Err(MirrorError::new(format!(
                    "{name} reaches another cluster than the other nodes do"
                )));
            }
            own.free_bytes = own
                .free_bytes
                .zip(others.free_bytes)
                .map(|(a, b)| a.saturating_add(b));
        }
        sum = Some(own);
    }
    sum.ok_or_else(|| MirrorError::new("no node is active"))
}

/// Only a new location needs the source, so that an operator can change the rest during an outage.
pub(crate) async fn check_change(node: &Node, link: &MirrorLink, new: &LinkSettings) -> Result<()> {
    if LinkSettings::of(link)?.source != new.source {
        let (expected, found) = (
            link.source_cluster.clone(),
            probe_all(node, new).await?.source_cluster,
        );
        if expected != found {
            return Err(MirrorError::new(Notice::OtherCluster { expected, found }));
        }
    }
    Ok(())
}

/// Adding a link again with the same settings changes nothing.
pub(crate) async fn add(
    node: &Node,
    name: String,
    settings: &LinkSettings,
    is_dry_run: bool,
) -> Result<LinkPlan> {
    if !wait_for(node, LEVEL_WAIT, &|state| {
        state.level() >= MetadataLevel::TWELFTH
    })
    .await
    {
        return Err(MirrorError::new(
            "mirroring needs metadata level 12; upgrade all nodes first",
        ));
    }
    let (encoded, existing) = (settings.encode()?, find(node, &name).await?);
    let is_same = |link: &MirrorLink| link.settings == encoded && link.promoted_at.is_none();
    if !existing.as_ref().is_none_or(is_same) {
        return Err(MirrorError::new(format!(
            "there is a link {name} already; change or remove it, or choose another name"
        )));
    }
    let Probed {
        source_cluster,
        free_bytes,
    } = probe_all(node, settings).await?;
    if node
        .cluster_state()
        .cluster_id()
        .is_some_and(|own| own.to_string() == source_cluster)
    {
        return Err(MirrorError::new("the source is this cluster itself"));
    }
    let source = Shared::of(node).source(settings)?;
    let term = node
        .leading_term()
        .await
        .ok_or_else(|| MirrorError::new("the group coordinator has changed; try again"))?;
    let id = existing
        .as_ref()
        .map_or_else(LogIndex::default, |link| link.id);
    let link = Link::new(
        settings.config(),
        sink::ports(
            node,
            id,
            User::Coordinator(term, settings.clone()),
            Arc::clone(&source),
        ),
    );
    // The inventory warns of what the preview was denied.
    let preview = preview(node, &link).await;
    let inventory = source.inventory().await;
    let preview = preview.map_err(MirrorError::new)?;
    let mut adopted = BTreeMap::new();
    if settings.is_reverse && existing.is_none() {
        adopted = adoptions(node, &*source, &preview.catalog.topics, Purpose::Reverse).await?;
        if adopted.is_empty() {
            return Err(MirrorError::new(
                "the source has no topic that it has mirrored from this cluster",
            ));
        }
    }
    let mut plan = LinkPlan {
        free_bytes,
        ..describe(node, preview, inventory, &adopted)
    };
    if !adopted.is_empty() {
        plan.notes.extend(left_out(&node.cluster_state(), &adopted));
    }
    check_room(node, &mut plan).await;
    if is_dry_run || existing.is_some() || !plan.obstacles.is_empty() {
        return Ok(plan);
    }
    let adopted = adopted
        .into_values()
        .map(|adoption| adoption.topic)
        .collect();
    let command = MirrorCommand::Add {
        name: name.clone(),
        settings: encoded.clone(),
        source_cluster,
        adopted,
    };
    match node.commit(command, DEADLINE).await {
        // An earlier attempt may have succeeded without a response.
        Err(error) if !find(node, &name).await?.as_ref().is_some_and(is_same) => Err(error),
        _ => Ok(plan),
    }
}

async fn preview(node: &Node, link: &Link) -> std::result::Result<Preview, Notice> {
    let began = node.clock().now();
    let mut attempt = 1;
    loop {
        let preview = link.preview().await;
        let is_failure = |notice: &Notice| matches!(notice, Notice::Failed { .. });
        let has_failed = preview
            .as_ref()
            .map_or(true, |it| it.notices.iter().any(is_failure));
        if !has_failed || attempt == PREVIEWS || node.clock().now().since(began) > RETRY_TIME {
            return preview;
        }
        attempt += 1;
        tokio::time::sleep(PREVIEW_PAUSE).await;
    }
}

fn describe(
    node: &Node,
    preview: Preview,
    inventory: Inventory,
    adopted: &BTreeMap<TopicName, Adoption>,
) -> LinkPlan {
    let Preview {
        catalog,
        groups,
        rules,
        mut notices,
        ..
    } = preview;
    notices.retain(
        |notice| !matches!(notice, Notice::NameTaken { topic } if adopted.contains_key(topic)),
    );
    let reversed = catalog
        .topics
        .iter()
        .filter(|it| adopted.contains_key(&it.name));
    for notice in returning_offsets(node, reversed, &groups) {
        if !notices.contains(&notice) {
            notices.push(notice);
        }
    }
    notices.extend((catalog.topics.is_empty() && notices.is_empty()).then_some(Notice::NoTopics));
    let is_obstacle = |notice: &&Notice| {
        notice.prevents_promotion()
            && !matches!(
                notice,
                Notice::GroupInUse { .. } | Notice::RuleShared { .. }
            )
    };
    let named = |kind| {
        groups
            .iter()
            .filter(|group| group.kind == kind)
            .map(|group| group.name.clone())
            .collect()
    };
    let count = |kind| rules.iter().filter(|rule| rule.kind == kind).count();
    let planned = |topic: &Topic| PlannedTopic {
        name: topic.name.to_string(),
        partitions: topic.partitions,
        bytes: inventory
            .sizes
            .as_ref()
            .map(|sizes| sizes.get(&topic.id).copied().unwrap_or(0)),
        stray_records: adopted
            .get(&topic.name)
            .map(|adoption| adoption.stray_records),
    };
    let mut topics: Vec<_> = catalog.topics.iter().map(planned).collect();
    topics.arrange_by(|a, b| a.name.cmp(&b.name));
    let (state, mut notes) = (
        node.cluster_state(),
        sentences(notices.iter().filter(|notice| !is_obstacle(notice))),
    );
    notes.extend(
        adopted
            .values()
            .flat_map(|adoption| adoption.deletions.clone()),
    );
    notes.extend(inventory.other_defaults(&state));
    notes.extend(inventory.warnings);
    let was_promoted = |topic: &&Topic| {
        let local = state
            .topic(&topic.name)
            .and_then(|local| state.mirrors().topic(local.id));
        local.is_some_and(|it| it.source == topic.id && it.promoted_at.is_some())
    };
    let promoted = catalog
        .topics
        .iter()
        .filter(was_promoted)
        .find(|it| !adopted.contains_key(&it.name));
    notes.extend(promoted.map(|topic| format!(
        "{} was promoted from this source before; to call that off and copy only the difference, use `mirror reopen`, \
         or `mirror reverse` if its link is removed",
        topic.name
    )));
    let absent = state
        .brokers()
        .filter(|b| !b.is_active() && b.state != FencedState::Removed);
    notes.extend(absent.map(|broker| {
        format!(
            "{} is down, so its access to the source was not checked",
            broker.info.name
        )
    }));
    LinkPlan {
        source_cluster: catalog.cluster_id,
        topics,
        groups: named(GroupKind::Consumer),
        share_groups: named(GroupKind::Share),
        acls: count(RuleKind::Allow) + count(RuleKind::Deny),
        quotas: count(RuleKind::Quota),
        missing_users: inventory
            .users
            .into_iter()
            .filter(|user| state.security().user(user).is_none())
            .collect(),
        notes,
        obstacles: sentences(notices.iter().filter(is_obstacle)),
        ..LinkPlan::default()
    }
}

/// Checks that the new topics can be placed, and fit on the disks and under the limit on partitions.
async fn check_room(node: &Node, plan: &mut LinkPlan) {
    let state = node.cluster_state();
    let new: Vec<_> = plan
        .topics
        .iter()
        .filter_map(|topic| {
            let name = TopicName::new(&topic.name).ok()?;
            state.topic(&name).is_none().then_some((name, topic))
        })
        .collect();
    let Some((first, _)) = new.first() else {
        return;
    };
    let partitions = new.iter().map(|(_, topic)| topic.partitions as usize).sum();
    match node.check_new_topics(first.clone(), partitions).await {
        Ok(replicas) => {
            let bytes = new.iter().try_fold(0, |sum: u64, (_, topic)| {
                Some(sum.saturating_add(topic.bytes?))
            });
            plan.needed_bytes = bytes.map(|bytes| bytes.saturating_mul(replicas as u64));
        }
        Err(error) => plan
            .obstacles
            .push(format!("the topics cannot be created: {error}")),
    }
    if plan
        .needed_bytes
        .zip(plan.free_bytes)
        .is_some_and(|(needed, free)| needed > free)
    {
        plan.obstacles.push(
            "the topics do not fit on the disks; add disks or nodes, or exclude topics".to_owned(),
        );
    }
}
