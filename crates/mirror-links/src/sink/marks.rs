//! Marks the offsets that are no longer a client's own, when their topics become mirrors.

use std::collections::{BTreeMap, BTreeSet};

use rivven_consumer_groups::{
    CommittedOffset, Group as ConsumerGroup, GroupId, OffsetToCommit, SubscribedTopics,
};
use rivven_core_types::{Gather as _, LogIndex, PartitionId, TopicId};
use rivven_metadata::{ClusterState, LinkAction};
use rivven_mirror::{LinkConfig, MirrorError};
use rivven_share_groups::ShareGroup;

use super::facts;
use super::groups::forget_queues;
use crate::host::Node;
use crate::moves;
use crate::settings::LinkSettings;
use crate::shared::{Result, act, is_upgraded};

/// Marks all offsets in the topics that a link has adopted, or has mirrored below metadata level 15.
/// From then on, an offset without the mark is a client's. It fails if that must wait in a topic that is `needed`.
pub(crate) async fn claim(node: &Node, link: LogIndex, needed: &LinkConfig) -> Result<()> {
    let state = node.cluster_state();
    let mirrors = state.mirrors();
    let is_due = |id: &TopicId| mirrors.is_read_only(*id) && !mirrors.is_claimed(*id);
    let mut topics = Vec::from_iter(mirrors.topics_of(link).map(|(id, _)| id).filter(is_due));
    if topics.is_empty() || !is_upgraded(&state) {
        return Ok(());
    }
    let consumers = node.read_groups().await?;
    let record = mirrors.link(link).map(LinkSettings::of).transpose()?;
    let is_reverse = record.is_some_and(|settings| settings.is_reverse);
    let epoch = if is_reverse {
        CommittedOffset::LEFT_OVER
    } else {
        CommittedOffset::COPIED
    };
    let mut waiting = BTreeMap::new();
    for group in consumers.groups() {
        if group.member_count() == 0 {
            mark(node, group, &topics, epoch).await?;
        } else if is_reverse {
            // Its members make a group's offsets its own, unless they may be left over from before a failover.
            let read = group
                .offsets()
                .map(|(id, _)| id.topic)
                .filter(|id| topics.contains(id));
            waiting.extend(read.map(|id| (id, group.id().as_str())));
        }
    }
    // An application must not start on one of its topics while its commits in another would be replaced.
    let mut busy = BTreeMap::new();
    while busy.len() < waiting.len() {
        busy.clone_from(&waiting);
        for group in consumers.groups() {
            let read = || group.offsets().map(|(id, _)| id.topic);
            if let Some(name) = read().find_map(|id| busy.get(&id)) {
                waiting.extend(
                    read()
                        .filter(|id| topics.contains(id))
                        .map(|id| (id, *name)),
                );
            }
        }
    }
    topics.retain(|id| !waiting.contains_key(id));
    if is_reverse {
        for (name, group) in node.applied_shares().groups() {
            await_offsets(node, name, read_by(group, &topics)).await?;
        }
    }
    if !topics.is_empty() {
        act(node, link, LinkAction::Claim(topics)).await?;
    }
    let is_needed = |id| {
        state
            .topic_by_id(id)
            .is_some_and(|it| needed.selects(it.name.as_str()))
    };
    match waiting.iter().find(|(id, _)| is_needed(id)) {
        Some((_, name)) => Err(MirrorError::new(format!(
            "the group {name} has members here, so its offsets may be from before the failover; stop them, or wait for their sessions to end. Until then, the source's offsets replace whatever any group commits in its topics here"
        ))),
        None => Ok(()),
    }
}

async fn mark(
    node: &Node,
    group: &ConsumerGroup,
    topics: &[TopicId],
    leader_epoch: i32,
) -> Result<()> {
    let mut marked = Vec::new();
    for (id, old) in group.offsets() {
        if old.leader_epoch != leader_epoch && topics.contains(&id.topic) {
            marked.push(OffsetToCommit {
                partition: *id,
                offset: old.offset,
                leader_epoch,
                metadata: old.metadata.as_ref().into(),
            });
        }
    }
    if leader_epoch == CommittedOffset::LEFT_OVER {
        // The next commit of a client overwrites the mark.
        await_offsets(
            node,
            group.id().as_str(),
            marked.iter().map(|it| it.partition).collect(),
        )
        .await?;
    }
    node.commit_offsets(group.id().as_str(), &marked).await
}

/// Notes that a group needs the source's offsets in these local partitions, whatever it has done there.
async fn await_offsets(node: &Node, name: &str, partitions: Vec<PartitionId>) -> Result<()> {
    let state = node.cluster_state();
    let mut by_link: BTreeMap<LogIndex, Vec<_>> = BTreeMap::new();
    for id in partitions {
        if let Some(topic) = state.mirrors().topic(id.topic) {
            let source = PartitionId::new(topic.source, id.index.get());
            by_link.entry(topic.link).or_default().extend([
                (facts::awaited_key(name, source), Some(facts::REPLACEMENT)),
                (facts::offset_key(name, source), None),
            ]);
        }
    }
    for (link, noted) in by_link {
        facts::store(node, link, noted).await?;
    }
    Ok(())
}

fn read_by(group: &ShareGroup, topics: &[TopicId]) -> Vec<PartitionId> {
    let partitions = group.partitions().map(|(id, _)| id);
    partitions.filter(|id| topics.contains(&id.topic)).collect()
}

/// The links of those `topics` that a share group has read.
fn links_of(state: &ClusterState, group: &ShareGroup, topics: &[TopicId]) -> BTreeSet<LogIndex> {
    let read = group
        .partitions()
        .filter(|(id, _)| topics.contains(&id.topic));
    read.filter_map(|(id, _)| Some(state.mirrors().topic(id.topic)?.link))
        .gather()
}

/// Forgets the return of a share group that has had another epoch since, because a new one of its name could reach the same.
pub(crate) async fn forget_returns(node: &Node, link: LogIndex) -> Result<()> {
    let state = node.cluster_state();
    let mut outdated = Vec::new();
    for (name, group) in node.applied_shares().groups() {
        let key = moves::return_key(name);
        let returned_in = state.mirrors().recall(link, key);
        if returned_in.is_some_and(|epoch| epoch != moves::epoch_of(group)) {
            outdated.push((key, None));
        }
    }
    facts::store(node, link, outdated).await
}

/// The groups that have run here on these topics, and whether each has members.
pub(crate) async fn moved(node: &Node, topics: &[TopicId]) -> Result<BTreeMap<String, bool>> {
    let state = node.cluster_state();
    let mut moved = BTreeMap::new();
    for group in node.read_groups().await?.groups() {
        let mut own = group.offsets().filter(|(_, it)| !it.is_marked());
        if own.any(|(id, _)| topics.contains(&id.topic)) {
            moved.insert(group.id().as_str().to_owned(), group.member_count() > 0);
        }
    }
    for (name, group) in node.applied_shares().groups() {
        if links_of(&state, group, topics)
            .iter()
            .any(|link| moves::has_run(&state, *link, name, group))
        {
            moved.insert(name.to_owned(), group.members().len() > 0);
        }
    }
    Ok(moved)
}

/// Lets a link replace what a group has committed here in these topics.
pub(crate) async fn give_back(node: &Node, name: &str, topics: &[TopicId]) -> Result<()> {
    let consumers = node.read_groups().await?;
    if let Some(group) = consumers.groups().find(|group| group.id().as_str() == name) {
        return mark(node, group, topics, CommittedOffset::LEFT_OVER).await;
    }
    let shares = node.applied_shares();
    let Some(group) = shares.group(name) else {
        return Ok(());
    };
    // A share group's offsets have no mark, so they are deleted. If this stops after any step, the link still waits for the source's.
    let read = read_by(group, topics);
    await_offsets(node, name, read.clone()).await?;
    forget_queues(node, name, topics.to_vec()).await?;
    // A round may have confirmed the old offsets just before their deletion.
    await_offsets(node, name, read).await?;
    for link in links_of(&node.cluster_state(), group, topics) {
        let returned = (moves::return_key(name), Some(moves::epoch_of(group)));
        facts::store(node, link, vec![returned]).await?;
    }
    Ok(())
}

/// Fails if a group is reading topics that are about to be truncated. It may commit an offset beyond their new ends.
pub(crate) async fn check_unread(node: &Node, topics: &[TopicId]) -> Result<()> {
    let consumers = node.read_groups().await?;
    let transactions = node.applied_transactions();
    let open = transactions
        .active()
        .filter_map(|record| record.open.as_ref());
    let committing = Vec::from_iter(open.flat_map(|open| open.groups()));
    let with_members = consumers.groups().filter(|group| group.member_count() > 0);
    let with_members = with_members.map(|group| group.id().as_str());
    let state = node.cluster_state();
    let names = Vec::from_iter(
        topics
            .iter()
            .filter_map(|id| Some(&state.topic_by_id(id)?.name)),
    );
    let may_read = |name: &&str| {
        let group = GroupId::new(name).ok().and_then(|id| consumers.group(&id));
        // A member may have read for a while before its first commit.
        let subscribed = group.and_then(SubscribedTopics::of).unwrap_or_default();
        if names.iter().any(|name| subscribed.contains(name.as_str())) {
            return true;
        }
        match group.filter(|group| group.offset_count() > 0) {
            Some(group) => group.offsets().any(|(id, _)| topics.contains(&id.topic)),
            // The offsets in a group's first transaction may be for any topic.
            None => committing.contains(name) && !topics.is_empty(),
        }
    };
    match with_members
        .chain(committing.iter().copied())
        .find(may_read)
    {
        Some(name) => Err(MirrorError::new(format!(
            "the group {name} has members or an open transaction here, and may have read records that would be set \
             aside; stop it"
        ))),
        None => Ok(()),
    }
}
