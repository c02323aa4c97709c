//! This cluster as the sink of a link.

mod cut;
pub(crate) mod facts;
pub(crate) mod gaps;
mod group_configs;
pub(crate) mod groups;
pub(crate) mod logs;
pub(crate) mod marks;
pub(crate) mod rules;
mod topics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, Bytes, Gather as _, LeaderEpoch, LogIndex, Offset, PartitionId, Term, TopicId,
};
use rivven_metadata::{ClusterState, LinkAction, MirrorLink};
use rivven_mirror::{
    Answers, Append, CutState, Fact, Facts, Fetched, Group, GroupConfigs, LocalLog, MirrorError,
    Mirrors, Offsets, Ports, Rule, Sink, Topic,
};

use crate::host::Node;
use crate::settings::LinkSettings;
use crate::shared::{self, Result, act, wait_for};
use crate::source::LinkSource;

/// How long a promotion waits for the leaders to take writes.
const TAKE_OVER_WAIT: Duration = Duration::from_secs(5);

/// Who uses a sink.
pub(crate) enum User {
    /// A copier or a comparison, which works only on the partitions that this node leads.
    Leader,
    /// A link with these settings, on the group coordinator of this term.
    Coordinator(Term, LinkSettings),
    /// The checks before a failover, which only read, on any node.
    Failover,
}

struct NodeSink {
    node: Node,
    link: LogIndex,
    user: User,
    /// The leader epoch in which each log was last described, by its id at the source. A change that
    /// rests on that description fails in any other epoch.
    epochs: Mutex<BTreeMap<PartitionId, LeaderEpoch>>,
}

pub(crate) fn ports(node: &Node, link: LogIndex, user: User, source: Arc<dyn LinkSource>) -> Ports {
    let sink = NodeSink::new(node, link, user);
    let mut ports = Ports::new(source, Arc::new(sink));
    ports.clock = Arc::clone(node.clock());
    ports.codecs = node.codecs();
    ports
}

/// The groups that have gone back through another link from the same source, and wait for their offsets there. They
/// may write to this link's topics.
pub(crate) fn returning_elsewhere(node: &Node, link: &MirrorLink) -> Result<Vec<String>> {
    let state = node.cluster_state();
    let is_sibling = |it: &&MirrorLink| {
        it.id != link.id && it.source_cluster == link.source_cluster && it.promoted_at.is_none()
    };
    let mut reasons = Vec::new();
    for other in state.mirrors().links().filter(is_sibling) {
        let config = LinkSettings::of(other)?.config();
        let sink = NodeSink::new(node, other.id, User::Failover);
        for group in groups::readers(&sink, config.is_reverse) {
            let is_awaited = |id: &PartitionId| {
                state
                    .mirrors()
                    .recall(other.id, facts::awaited_key(&group.name, *id))
                    == Some(facts::REPLACEMENT)
            };
            if config.selects_group(&group.name)
                && group.offsets.keys().chain(&group.emptied).any(is_awaited)
            {
                reasons.push(format!("the group {} has yet to get the source's offsets through the link {}; let that link catch up", group.name, other.name));
            }
        }
    }
    Ok(reasons)
}

/// Ends a link without its source. It needs no group coordinator, so it goes by the groups as this node has them.
pub(crate) async fn fail_over(node: &Node, link: &MirrorLink) -> Result<()> {
    if link.promoted_at.is_none() && shared::is_upgraded(&node.cluster_state()) {
        let settings = LinkSettings::of(link)?;
        let sink = NodeSink::new(node, link.id, User::Failover);
        let mut local = groups::readers(&sink, settings.is_reverse);
        rivven_mirror::check_failover(&settings.config(), &sink, &local)?;
        // Any other partition may lack a leader without delaying the failover.
        let state = node.cluster_state();
        let is_resyncing = |id: PartitionId| {
            let record = sink
                .local_id(&state, id)
                .ok()
                .and_then(|id| state.mirrors().partition(id));
            record.is_some_and(|it| rivven_mirror::is_resyncing(&it.checkpoint))
        };
        for group in &mut local {
            group.offsets.retain(|id, _| is_resyncing(*id));
        }
        rivven_mirror::check_kept_offsets(&sink, &local).await?;
    }
    promote(node, link.id, true).await
}

/// Ends a link, and waits briefly until each partition has a leader that takes writes.
async fn promote(node: &Node, link: LogIndex, is_failover: bool) -> Result<()> {
    let at = node.clock().wall();
    take_over(node, link, LinkAction::Promote { at, is_failover }).await
}

/// Commits a promotion, and waits briefly until each promoted partition has a leader that takes writes.
async fn take_over(node: &Node, link: LogIndex, promotion: LinkAction) -> Result<()> {
    act(node, link, promotion).await?;
    // An operator may delete one of the topics before the link's next round has noted it.
    let state = node.cluster_state();
    let topics = state.mirrors().topics_of(link).map(|(_, topic)| topic);
    let promoted = topics.filter(|topic| topic.promoted_at.is_some());
    let noted = Vec::from_iter(promoted.map(|it| (facts::topic_key(it.source), Some(0))));
    let _that_round_tries_again = facts::store(node, link, noted).await;
    let have_reported = |state: &ClusterState| unsettled(state, link).next().is_none();
    wait_for(node, TAKE_OVER_WAIT, &have_reported).await;
    Ok(())
}

/// The promoted partitions whose leaders have yet to report their cut-over offsets.
fn unsettled(state: &ClusterState, link: LogIndex) -> impl Iterator<Item = PartitionId> {
    let mirrors = state.mirrors();
    let partitions = mirrors
        .topics_of(link)
        .flat_map(|(id, _)| mirrors.partitions_of(id));
    partitions
        .filter(|(_, record)| record.promoted_in.is_some() && record.cut_over.is_none())
        .map(|(id, _)| id)
}

impl NodeSink {
    fn new(node: &Node, link: LogIndex, user: User) -> Self {
        Self {
            node: Arc::clone(node),
            link,
            user,
            epochs: Mutex::default(),
        }
    }

    fn local_id(&self, state: &ClusterState, id: PartitionId) -> Result<PartitionId> {
        let topic = state.mirrors().local_id(self.link, id.topic);
        let local = topic.map(|topic| PartitionId::new(topic, id.index.get()));
        local
            .filter(|local| state.partition(local).is_some())
            .ok_or_else(|| MirrorError::new("it has no mirror yet"))
    }

    fn source_id(&self, state: &ClusterState, local: PartitionId) -> Option<PartitionId> {
        let topic = state.mirrors().topic(local.topic)?;
        (topic.link == self.link).then(|| PartitionId::new(topic.source, local.index.get()))
    }

    /// Fails unless the link still runs here as it was started. The state machines do not check that
    /// for offsets and configs.
    async fn confirm(&self) -> Result<()> {
        shared::catch_up(&self.node).await?;
        let (now, state) = (self.node.leading_term().await, self.node.cluster_state());
        let link = state
            .mirrors()
            .link(self.link)
            .filter(|link| link.promoted_at.is_none());
        match (&self.user, link.map(LinkSettings::of)) {
            (User::Coordinator(term, settings), Some(Ok(current)))
                if now == Some(*term) && current == *settings =>
            {
                Ok(())
            }
            _ => Err(MirrorError::new("the link has changed or moved meanwhile")),
        }
    }

    /// The cut-over offsets that leaders have reported.
    fn cut_over(&self, state: &ClusterState) -> Offsets {
        let mirrors = state.mirrors();
        let partitions = mirrors
            .topics_of(self.link)
            .flat_map(|(id, _)| mirrors.partitions_of(id));
        partitions
            .filter_map(|(id, record)| self.source_id(state, id).zip(record.cut_over))
            .gather()
    }

    /// A record that is copied after this check lies below the cut-over that its leader reports.
    async fn confirm_ends(&self, expected: &Offsets) -> Result<()> {
        for (id, log) in self.logs(expected.keys().copied().collect()).await {
            if Some(&log?.end) != expected.get(&id) {
                return Err(MirrorError::new("a log has changed meanwhile"));
            }
        }
        self.confirm().await
    }
}

impl Sink for NodeSink {
    fn mirrors(&self) -> BoxFuture<'_, Result<Mirrors>> {
        Box::pin(async move {
            let (state, mut mirrors) = (self.node.cluster_state(), Mirrors::default());
            let is_other = |id| {
                state
                    .mirrors()
                    .topic(id)
                    .is_none_or(|topic| topic.link != self.link)
            };
            mirrors.cluster_id = state
                .mirrors()
                .link(self.link)
                .map(|link| link.source_cluster.clone());
            let link = state.mirrors().link(self.link);
            let has_ended = link.is_some_and(|link| link.promoted_at.is_some());
            for (record, mut topic) in shared::topics(&state, self.link) {
                if has_ended || state.mirrors().is_read_only(record.id) {
                    mirrors.topics.push(topic);
                } else {
                    // A partition that was added here since has no cut-over offset.
                    let copied = state.mirrors().partitions_of(record.id).count();
                    topic.partitions = u32::try_from(copied).unwrap_or(topic.partitions);
                    mirrors.promoted.push(topic);
                }
            }
            let has_moved = |id| {
                state
                    .mirrors()
                    .topic(id)
                    .is_some_and(|it| it.promoted_at.is_some())
            };
            let moved = state.topics().filter(|topic| has_moved(topic.id));
            mirrors.moved_topics = moved.map(|topic| topic.name.clone()).gather();
            mirrors.other_topics = state
                .topics()
                .filter(|t| is_other(t.id))
                .map(|t| t.name.clone())
                .gather();
            mirrors.unsettled = unsettled(&state, self.link)
                .filter_map(|id| self.source_id(&state, id))
                .gather();
            if has_ended {
                mirrors.cut_over = Some(self.cut_over(&state));
            } else {
                mirrors.promoted_ends = self.cut_over(&state);
            }
            Ok(mirrors)
        })
    }

    fn has_cleaned(&self, topic: TopicId) -> BoxFuture<'_, Result<bool>> {
        Box::pin(topics::has_cleaned(self, topic))
    }

    fn check_config(&self, key: &str, value: &str) -> Result<()> {
        topics::normalized(
            &self.node.cluster_state(),
            [(key.to_owned(), value.to_owned())].into(),
        )
        .map(drop)
    }

    fn nearest_config(&self, key: &str, value: &str) -> Option<String> {
        topics::nearest(key, value)
    }

    fn check_group(&self, group: &Group) -> Result<()> {
        groups::check(group)
    }

    fn stored_group_config(&self, key: &str, value: &str) -> Result<String> {
        group_configs::normalized(&self.node, key, value)
    }

    fn group_configs(&self) -> BoxFuture<'_, Result<GroupConfigs>> {
        Box::pin(async move { Ok(group_configs::list(&self.node.cluster_state())) })
    }

    fn remove_group_configs(&self, group: String, keys: Vec<String>) -> BoxFuture<'_, Result<()>> {
        Box::pin(group_configs::remove(self, group, keys))
    }

    fn put_topic(&self, _cluster_id: String, topic: Topic) -> BoxFuture<'_, Result<()>> {
        Box::pin(topics::put(self, topic))
    }

    fn logs(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<LocalLog>> {
        Box::pin(logs::describe(self, partitions))
    }

    fn save(&self, checkpoints: BTreeMap<PartitionId, Bytes>) -> BoxFuture<'_, Answers<()>> {
        Box::pin(logs::save(self, checkpoints))
    }

    fn append(&self, appends: BTreeMap<PartitionId, Append>) -> BoxFuture<'_, Answers<()>> {
        Box::pin(logs::append(self, appends))
    }

    fn read(
        &self,
        id: PartitionId,
        offset: Offset,
        max_bytes: usize,
    ) -> BoxFuture<'_, Result<Fetched>> {
        Box::pin(logs::read(self, id, offset, max_bytes))
    }

    fn truncate(&self, id: PartitionId, end: Offset) -> BoxFuture<'_, Result<()>> {
        Box::pin(logs::truncate(self, id, end))
    }

    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>>> {
        Box::pin(groups::list(self))
    }

    fn commit(&self, groups: Vec<Group>) -> BoxFuture<'_, Result<()>> {
        Box::pin(groups::commit(self, groups))
    }

    fn delete_offsets(&self, groups: Vec<Group>) -> BoxFuture<'_, Result<()>> {
        Box::pin(groups::delete_offsets(self, groups))
    }

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>>> {
        Box::pin(async move { rules::list(self) })
    }

    fn put_rule(&self, rule: Rule) -> BoxFuture<'_, Result<()>> {
        Box::pin(rules::change(self, rule, true))
    }

    fn has_created(&self, rule: &Rule) -> bool {
        rules::is_owned(self, rule)
    }

    fn remove_rule(&self, rule: Rule) -> BoxFuture<'_, Result<()>> {
        Box::pin(rules::change(self, rule, false))
    }

    fn remember(&self, facts: Facts) -> BoxFuture<'_, Result<()>> {
        Box::pin(facts::remember(self, groups::returns(self, &facts), facts))
    }

    fn recall(&self, fact: &Fact) -> Option<u64> {
        facts::recall(self, fact)
    }

    fn cut(&self) -> BoxFuture<'_, Result<CutState>> {
        Box::pin(async move { Ok(cut::load(self)) })
    }

    fn save_cut(&self, state: CutState) -> BoxFuture<'_, Result<bool>> {
        Box::pin(cut::save(self, state))
    }

    fn promote_at(&self, ends: Offsets) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            let promotion = cut::promotion(self, &ends).await?;
            take_over(&self.node, self.link, promotion).await?;
            Ok(ends)
        })
    }

    fn promote_topics(
        &self,
        topics: Vec<TopicId>,
        expected: Offsets,
    ) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            self.confirm_ends(&expected).await?;
            let state = self.node.cluster_state();
            let local = |id| Ok(self.local_id(&state, PartitionId::new(id, 0))?.topic);
            let topics = topics.into_iter().map(local).collect::<Result<_>>()?;
            let at = self.node.clock().wall();
            take_over(&self.node, self.link, LinkAction::PromoteTopics(at, topics)).await?;
            Ok(expected)
        })
    }

    fn promote(&self, expected: Offsets) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            self.confirm_ends(&expected).await?;
            promote(&self.node, self.link, false).await?;
            Ok(self.cut_over(&self.node.cluster_state()))
        })
    }
}
