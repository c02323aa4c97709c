//! This cluster as the sink of a link.

mod groups;
pub(super) mod logs;
pub(super) mod rules;
mod topics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, Bytes, Gather as _, LeaderEpoch, LogIndex, Offset, PartitionId, Term,
};
use rivven_metadata::{ClusterState, LinkAction};
use rivven_mirror::{
    Answers, Append, Fetched, Group, LocalLog, MirrorError, Mirrors, Offsets, Ports, Rule, Sink,
    Topic,
};

use super::settings::LinkSettings;
use super::shared::{self, Result, act, wait_for};
use super::source::LinkSource;
use crate::node::ClusterCoordinator;

/// How long a promotion waits for the leaders to take writes.
const TAKE_OVER_WAIT: Duration = Duration::from_secs(5);

/// Who uses a sink.
pub(super) enum User {
    /// A copier or a comparison, which works only on the partitions that this node leads.
    Leader,
    /// A link with these settings, on the group coordinator of this term.
    Coordinator(Term, LinkSettings),
}

struct NodeSink {
    node: ClusterCoordinator,
    link: LogIndex,
    user: User,
    /// The leader epoch in which each log was last described, by its id at the source. A change that
    /// rests on that description fails in any other epoch.
    epochs: Mutex<BTreeMap<PartitionId, LeaderEpoch>>,
}

pub(super) fn ports(
    node: &ClusterCoordinator,
    link: LogIndex,
    user: User,
    source: Arc<dyn LinkSource>,
) -> Ports {
    let sink = NodeSink {
        node: node.clone(),
        link,
        user,
        epochs: Mutex::default(),
    };
    let mut ports = Ports::new(source, Arc::new(sink));
    ports.clock = Arc::clone(&node.ports().clock);
    ports
}

/// Ends a link, and waits briefly until each partition has a leader that takes writes.
pub(super) async fn promote(
    node: &ClusterCoordinator,
    link: LogIndex,
    is_failover: bool,
) -> Result<()> {
    let at = node.ports().clock.wall();
    act(node, link, LinkAction::Promote { at, is_failover }).await?;
    let have_reported = |state: &ClusterState| {
        let mirrors = state.mirrors();
        let mut partitions = mirrors
            .topics_of(link)
            .flat_map(|(id, _)| mirrors.partitions_of(id));
        partitions.all(|(_, record)| record.cut_over.is_some())
    };
    wait_for(node, TAKE_OVER_WAIT, &have_reported).await;
    Ok(())
}

impl NodeSink {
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
        let (now, state) = (
            self.node.groups().leading_term().await,
            self.node.cluster_state(),
        );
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

    fn cut_over(&self, state: &ClusterState) -> Option<Offsets> {
        let mirrors = state.mirrors();
        mirrors.link(self.link)?.promoted_at?;
        let partitions = mirrors
            .topics_of(self.link)
            .flat_map(|(id, _)| mirrors.partitions_of(id));
        Some(
            partitions
                .filter_map(|(id, record)| self.source_id(state, id).zip(record.cut_over))
                .gather(),
        )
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
            mirrors.topics = shared::topics(&state, self.link)
                .map(|(_, topic)| topic)
                .collect();
            mirrors.other_topics = state
                .topics()
                .filter(|t| is_other(t.id))
                .map(|t| t.name.clone())
                .gather();
            mirrors.cut_over = self.cut_over(&state);
            Ok(mirrors)
        })
    }

    fn check_config(&self, key: &str, value: &str) -> Result<()> {
        topics::normalized(
            &self.node.cluster_state(),
            [(key.to_owned(), value.to_owned())].into(),
        )
        .map(drop)
    }

    fn check_group_config(&self, key: &str, value: &str) -> Result<()> {
        groups::check_config(&self.node, key, value)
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

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>>> {
        Box::pin(async move { rules::list(self) })
    }

    fn put_rule(&self, rule: Rule) -> BoxFuture<'_, Result<()>> {
        Box::pin(rules::change(self, rule, true))
    }

    fn remove_rule(&self, rule: Rule) -> BoxFuture<'_, Result<()>> {
        Box::pin(rules::change(self, rule, false))
    }

    /// A record that is copied after the check lies below the cut-over that its leader reports.
    fn promote(&self, expected: Offsets) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            for (id, log) in self.logs(expected.keys().copied().collect()).await {
                if Some(&log?.end) != expected.get(&id) {
                    return Err(MirrorError::new("a log has changed meanwhile"));
                }
            }
            self.confirm().await?;
            promote(&self.node, self.link, false).await?;
            Ok(self
                .cut_over(&self.node.cluster_state())
                .unwrap_or(expected))
        })
    }
}
