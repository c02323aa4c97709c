//! Copies the records of the partitions that this node leads, with one fetcher for each source broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    BrokerId, Gather as _, LeaderEpoch, LogIndex, PartitionId, Unpoisoned as _,
};
use rivven_metadata::MirrorLink;
use rivven_mirror::{Copier, CopierConfig, Ports, Topic};

use crate::host::Node;
use crate::settings::LinkSettings;
use crate::shared::{Leading, Shared, leads, selected};
use crate::sink::{self, User};
use crate::source::LinkSource;
use crate::tasks::Tasks;

/// How often the partitions are divided among the fetchers.
const ASSIGN_INTERVAL: Duration = Duration::from_millis(250);
/// The bytes in flight for one link on one node. Each fetcher gets a share within the limits below.
const LINK_BYTES: usize = 8 << 20;
const MIN_FETCH_BYTES: usize = 256 << 10;
const MAX_FETCH_BYTES: usize = 4 << 20;
/// The shortest time between two fetches that have found little. It lets a trickle of records share
/// their appends and syncs.
const MIN_ROUND: Duration = Duration::from_millis(20);
/// A comparison is given up if nobody has asked for it for this long.
const VERIFY_EXPIRY: Duration = Duration::from_secs(30);

/// The work of one fetcher.
#[derive(Clone, Default, PartialEq)]
struct Assignment {
    topics: Vec<Topic>,
    /// By their ids at the source. In a new local epoch a log may have changed, so the fetcher restarts.
    partitions: BTreeMap<PartitionId, LeaderEpoch>,
    max_bytes: usize,
    /// This node's share of the link's rate.
    node_rate: Option<u64>,
    /// A cut holds back deletions, and so does the wait for one. Once that ends, a new fetcher makes them.
    holds_deletions: bool,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node) {
    let mut owned = BTreeMap::<LogIndex, Arc<Leading>>::new();
    let (mut states, mut tasks) = (node.watch_cluster_state(), Tasks::new());
    loop {
        let links: Vec<MirrorLink> = states
            .borrow_and_update()
            .mirrors()
            .links()
            .cloned()
            .collect();
        owned.retain(|id, _| links.iter().any(|link| link.id == *id));
        tasks.set(links, |link| {
            let leading = Arc::clone(owned.entry(link.id).or_default());
            Box::pin(copy_link(&node, link, leading))
        });
        *Shared::of(&node).leading.lock().unpoisoned() = owned
            .iter()
            .map(|(id, own)| (*id, Arc::downgrade(own)))
            .gather();
        if tasks.run_until(states.changed()).await.is_err() {
            return;
        }
    }
}

async fn copy_link(node: &Node, link: MirrorLink, leading: Arc<Leading>) {
    let is_active = !link.is_paused && link.promoted_at.is_none();
    let settings = LinkSettings::of(&link).ok().filter(|_| is_active);
    let source = settings
        .as_ref()
        .and_then(|settings| Shared::of(node).source(settings).ok());
    let mut fetchers = Tasks::new();
    leading.copies.lock().unpoisoned().next_fetch = node.clock().now();
    loop {
        if let Some((settings, source)) = settings.as_ref().zip(source.as_ref()) {
            let wanted = fetchers
                .run_until(assign(node, link.id, settings, &**source))
                .await;
            leading
                .copies
                .lock()
                .unpoisoned()
                .progress
                .retain(|id, _| wanted.iter().any(|one| one.partitions.contains_key(id)));
            fetchers.set(wanted, |assignment| {
                let ports = sink::ports(node, link.id, User::Leader, Arc::clone(source));
                Box::pin(fetch(ports, assignment, &leading))
            });
        }
        if let Ok(mut verifying) = leading.verifying.try_lock() {
            verifying.take_if(|run| node.clock().now().since(run.asked_at) > VERIFY_EXPIRY);
        }
        let pause = if is_active {
            ASSIGN_INTERVAL
        } else {
            VERIFY_EXPIRY
        };
        fetchers.run_until(tokio::time::sleep(pause)).await;
    }
}

async fn assign(
    node: &Node,
    link: LogIndex,
    settings: &LinkSettings,
    source: &dyn LinkSource,
) -> Vec<Assignment> {
    let state = node.cluster_state();
    let mut topics = selected(&state, link, settings);
    topics.retain(|(record, _)| state.mirrors().is_read_only(record.id));
    let (mut own, mut nodes) = (Vec::new(), BTreeSet::new());
    for (record, topic) in &topics {
        for (local, id) in state
            .partitions_of_topic(record.id)
            .zip(topic.partition_ids())
        {
            nodes.extend(local.leader);
            if leads(node, &state, local.id) {
                own.push((topic, id, local.leader_epoch));
            }
        }
    }
    let leaders = source
        .leaders(own.iter().map(|(_, id, _)| *id).collect())
        .await;
    let mut by_broker = BTreeMap::<Option<BrokerId>, Assignment>::new();
    for (topic, id, epoch) in own {
        let assignment = by_broker.entry(leaders.get(&id).copied()).or_default();
        if assignment
            .topics
            .last()
            .is_none_or(|last| last.id != topic.id)
        {
            assignment.topics.push(topic.clone());
        }
        assignment.partitions.insert(id, epoch);
    }
    let count = by_broker.len().max(1);
    let node_rate = settings
        .max_rate
        .map(|rate| rate.get().div_ceil(nodes.len().max(1) as u64));
    let per_second = node_rate
        .and_then(|rate| usize::try_from(rate).ok())
        .unwrap_or(usize::MAX);
    let max_bytes = (LINK_BYTES / count)
        .clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES)
        .min(per_second.div_ceil(count));
    by_broker
        .into_values()
        .map(|one| Assignment {
            max_bytes,
            node_rate,
            holds_deletions: state.mirrors().cut(link).is_some(),
            ..one
        })
        .collect()
}

async fn fetch(ports: Ports, assignment: Assignment, leading: &Leading) {
    let (clock, mut config) = (Arc::clone(&ports.clock), CopierConfig::default());
    config.max_bytes = assignment.max_bytes;
    let mut copier = Copier::new(config, ports);
    copier.assign(&assignment.topics, |id| {
        assignment.partitions.contains_key(&id)
    });
    loop {
        let (began, before) = (clock.now(), copier.fetched_bytes());
        let pause = copier.round().await;
        let bytes = copier.fetched_bytes() - before;
        let mut next = began
            + if bytes * 2 < MIN_FETCH_BYTES as u64 {
                MIN_ROUND
            } else {
                Duration::ZERO
            };
        {
            let mut copies = leading.copies.lock().unpoisoned();
            copies.fetched_bytes += bytes;
            if let Some(rate) = assignment.node_rate {
                copies.next_fetch = copies.next_fetch.max(began)
                    + Duration::from_secs_f64(bytes as f64 / rate as f64);
                next = next.max(copies.next_fetch);
            }
            for (id, new) in copier.progress() {
                // What an earlier fetcher has seen stays true while the source is unreachable.
                let known = copies.progress.entry(id).or_default();
                known.lag = new.lag.or(known.lag);
                known.complete_as_of = new
                    .complete_as_of
                    .or(known.complete_as_of)
                    .filter(|_| !new.is_halted());
                known.error.clone_from(&new.error);
            }
        }
        match pause.max(next.since(clock.now())) {
            Duration::ZERO => tokio::task::yield_now().await,
            pause => tokio::time::sleep(pause).await,
        }
    }
}
