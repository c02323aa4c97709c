//! What the parts of this crate share in one node, and their access to the metadata.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, BrokerId, LogIndex, MonoTime, PartitionId, UnixMillis, Unpoisoned as _,
};
use rivven_metadata::{
    ClusterState, ConfigKey, ConfigResource, LinkAction, MetadataLevel, MirrorCommand, MirrorLink,
    TopicRecord,
};
use rivven_mirror::{Link, MirrorError, Progress, Report, Topic};

use crate::host::Node;
use crate::messages::{NodeProgress, Verdict, Verdicts};
use crate::settings::LinkSettings;
use crate::source::{Inventory, LinkSource, OpenSource};

pub(crate) type Result<T> = std::result::Result<T, MirrorError>;

/// The deadline of a change to the metadata, the groups or a log.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// What the links keep in the memory of one node.
#[derive(Default)]
#[non_exhaustive]
pub struct LinkMemory(Shared);

impl std::fmt::Debug for LinkMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LinkMemory")
    }
}

#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) open: OnceLock<Arc<OpenSource>>,
    /// By link. The task that copies owns the entries, so they end with the node.
    pub(crate) leading: Mutex<BTreeMap<LogIndex, Weak<Leading>>>,
    /// By link, while this node is the group coordinator.
    pub(crate) running: Mutex<BTreeMap<LogIndex, Running>>,
    /// The truncations that this leader has begun.
    pub(crate) rewinds: Mutex<BTreeMap<PartitionId, Rewinding>>,
    /// The earliest time for this cluster's next cut.
    pub(crate) next_cut: tokio::sync::Mutex<MonoTime>,
}

#[derive(Clone)]
pub(crate) struct Rewinding {
    /// It names the folder of the tiered records, so that each attempt writes the same files.
    pub(crate) began: UnixMillis,
    /// Why the last attempt has failed.
    pub(crate) error: Option<String>,
}

/// What a node knows of the partitions of a link that it leads.
#[derive(Default)]
pub(crate) struct Leading {
    pub(crate) copies: Mutex<Copies>,
    pub(crate) verifying: tokio::sync::Mutex<Option<Verifying>>,
}

#[derive(Default)]
pub(crate) struct Copies {
    /// By the ids at the source.
    pub(crate) progress: BTreeMap<PartitionId, Progress>,
    pub(crate) fetched_bytes: u64,
    /// The link's rate allows no fetch before this time.
    pub(crate) next_fetch: MonoTime,
}

/// A comparison of both sides. It runs only while an operator asks for it.
pub(crate) struct Verifying {
    pub(crate) run: u64,
    pub(crate) asked_at: MonoTime,
    pub(crate) source: Arc<dyn LinkSource>,
    pub(crate) verdicts: Verdicts,
    pub(crate) current: Option<BoxFuture<'static, (PartitionId, Verdict)>>,
}

/// What the group coordinator knows of a link.
#[derive(Default)]
pub(crate) struct Running {
    pub(crate) link: Weak<tokio::sync::Mutex<Link>>,
    pub(crate) report: Option<Report>,
    /// When the last promotion or failover at a cut ended, and its notes.
    pub(crate) promotion: Option<(MonoTime, Vec<String>)>,
    pub(crate) inventory: Inventory,
    pub(crate) nodes: BTreeMap<BrokerId, NodeProgress>,
    /// The latest ones, oldest first.
    pub(crate) samples: VecDeque<Sample>,
    pub(crate) stalled_since: Option<MonoTime>,
    /// Since when it has had its records, but no offsets yet.
    pub(crate) lacks_offsets_since: Option<MonoTime>,
}

#[derive(Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) at: MonoTime,
    pub(crate) lag: Option<u64>,
    /// The bytes that were fetched since the sample before.
    pub(crate) bytes: u64,
}

impl Shared {
    pub(crate) fn of(node: &Node) -> &Self {
        &node.memory().0
    }

    pub(crate) fn source(&self, settings: &LinkSettings) -> Result<Arc<dyn LinkSource>> {
        let open = self.open.get();
        Ok(open.ok_or_else(|| {
            MirrorError::new("this node runs no links")
        })?(settings))
    }

    pub(crate) fn leading(&self, link: LogIndex) -> Option<Arc<Leading>> {
        self.leading.lock().unpoisoned().get(&link)?.upgrade()
    }
}

/// Looks up a link in the committed metadata.
pub(crate) async fn find(node: &Node, name: &str) -> Result<Option<MirrorLink>> {
    catch_up(node).await?;
    let state = node.cluster_state();
    Ok(state
        .mirrors()
        .links()
        .find(|link| link.name == name)
        .cloned())
}

pub(crate) async fn named(node: &Node, name: &str) -> Result<MirrorLink> {
    find(node, name)
        .await?
        .ok_or_else(|| MirrorError::new(format!("there is no link {name}")))
}

/// Waits until this node has all committed metadata, also across an election.
pub(crate) async fn catch_up(node: &Node) -> Result<()> {
    let waited = tokio::time::timeout(DEADLINE, node.wait_for_metadata()).await;
    waited.map_err(|_| MirrorError::new("this node reaches no controller"))
}

pub(crate) fn act(node: &Node, link: LogIndex, action: LinkAction) -> BoxFuture<'_, Result<()>> {
    node.commit(MirrorCommand::Link(link, action), DEADLINE)
}

/// Waits until this node's metadata meets a condition. Returns whether it does.
pub(crate) async fn wait_for(
    node: &Node,
    limit: Duration,
    holds: &(dyn Fn(&ClusterState) -> bool + Sync),
) -> bool {
    let mut states = node.watch_cluster_state();
    let waiting =
        async { while !holds(&node.cluster_state()) && states.changed().await.is_ok() {} };
    tokio::time::timeout(limit, waiting).await.is_ok()
}

pub(crate) fn is_upgraded(state: &ClusterState) -> bool {
    state.level() >= MetadataLevel::FIFTEENTH
}

/// A local partition as an operator names it.
pub(crate) fn name_of(state: &ClusterState, id: PartitionId) -> String {
    let topic = state.topic_by_id(&id.topic);
    topic.map_or_else(
        || id.to_string(),
        |topic| format!("{}-{}", topic.name, id.index.get()),
    )
}

pub(crate) fn leader(state: &ClusterState, id: PartitionId) -> Option<BrokerId> {
    state.partition(&id)?.leader
}

pub(crate) fn leads(node: &Node, state: &ClusterState, id: PartitionId) -> bool {
    let own = node.logs().map(|logs| logs.node_id());
    own.is_some() && leader(state, id) == own
}

/// The value of a topic's config that is in effect.
pub(crate) fn effective<'a>(
    state: &'a ClusterState,
    topic: Option<&TopicRecord>,
    name: &str,
) -> Option<&'a str> {
    let (key, store) = (
        ConfigKey::TOPIC.iter().find(|key| key.name() == name)?,
        state.configs(),
    );
    let own = topic.and_then(|topic| store.get(&ConfigResource::Topic(topic.id)).get(name));
    let inherited = || store.get(&ConfigResource::Cluster).get(key.cluster_name()?);
    own.or_else(inherited)
        .map(String::as_str)
        .or_else(|| key.value_if_unset())
}

/// A link's topics: each local record, and the topic as the source names it. That has only the configs
/// on which the rules for a copy depend.
pub(crate) fn topics(
    state: &ClusterState,
    link: LogIndex,
) -> impl Iterator<Item = (&TopicRecord, Topic)> {
    state.mirrors().topics_of(link).filter_map(|(id, mirror)| {
        let record = state.topic_by_id(&id)?;
        let mut topic = Topic::new(mirror.source, record.name.clone(), record.partitions);
        for key in ["cleanup.policy", "delete.retention.ms", "retention.ms"] {
            let value = effective(state, Some(record), key);
            topic
                .configs
                .extend(value.map(|value| (key.to_owned(), value.to_owned())));
        }
        Some((record, topic))
    })
}

/// Like [`topics`], without those that the link no longer selects.
pub(crate) fn selected<'a>(
    state: &'a ClusterState,
    link: LogIndex,
    settings: &LinkSettings,
) -> Vec<(&'a TopicRecord, Topic)> {
    let config = settings.config();
    topics(state, link)
        .filter(|(record, _)| config.selects(record.name.as_str()))
        .collect()
}
