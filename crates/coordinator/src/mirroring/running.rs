//! Runs each link on the group coordinator: the sync of topics, offsets and rules, and its promotion.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Offset, Term};
use rivven_metadata::MirrorLink;
use rivven_mirror::{Link, MirrorError, Report};
use tokio::sync::Mutex;

use super::settings::LinkSettings;
use super::shared::{Result, Running, Shared, named, topics};
use super::sink::{self, User};
use super::source::LinkSource;
use super::tasks::Tasks;
use super::{summary, wording};
use crate::jobs::OnEnd;
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// The pause between two rounds is a multiple of a round's time, within these limits.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const INVENTORY_INTERVAL: Duration = Duration::from_secs(60);
/// How often a request looks for a link that is about to start here.
const START_CHECKS: u32 = 8;
const START_INTERVAL: Duration = Duration::from_millis(250);

/// Runs for one term as the group coordinator.
pub(super) async fn run(node: ClusterCoordinator) {
    let Some(term) = node.groups().leading_term().await else {
        return;
    };
    let running = &Shared::of(&node).running;
    let _resign = OnEnd(|| lock(running).clear());
    let mut states = node.watch_cluster_state();
    let mut tasks = Tasks::new();
    loop {
        let links = Vec::from_iter(states.borrow_and_update().mirrors().links().cloned());
        lock(running).retain(|id, _| links.iter().any(|link| link.id == *id));
        tasks.set(links, |link| Box::pin(run_link(&node, link, term)));
        if tasks.run_until(states.changed()).await.is_err() {
            return;
        }
    }
}

fn update(node: &ClusterCoordinator, link: &MirrorLink, change: impl FnOnce(&mut Running)) {
    change(lock(&Shared::of(node).running).entry(link.id).or_default());
}

async fn run_link(node: &ClusterCoordinator, record: MirrorLink, term: Term) {
    let Ok(settings) = LinkSettings::of(&record) else {
        return;
    };
    let Ok(source) = Shared::of(node).source(&settings) else {
        return;
    };
    let ports = sink::ports(
        node,
        record.id,
        User::Coordinator(term, settings.clone()),
        Arc::clone(&source),
    );
    let link = Arc::new(Mutex::new(Link::new(settings.config(), ports)));
    let has_ended = record.promoted_at.is_some();
    update(node, &record, |running| {
        running.link = Arc::downgrade(&link);
        running.report.take_if(|_| !record.is_paused);
    });
    let rounds = async {
        loop {
            let began = node.now();
            let report = match has_ended && is_reversed(node, &record, &*source).await {
                true => Report::default(),
                false => link.lock().await.sync().await.clone(),
            };
            update(node, &record, |running| running.report = Some(report));
            let least = if has_ended { MAX_PAUSE } else { MIN_PAUSE };
            tokio::time::sleep((node.now().since(began) * PAUSE_FACTOR).clamp(least, MAX_PAUSE))
                .await;
        }
    };
    let samples = async {
        loop {
            summary::sample(node, &record, &settings).await;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    };
    let inventories = async {
        loop {
            let inventory = source.inventory().await;
            update(node, &record, |running| running.inventory = inventory);
            tokio::time::sleep(INVENTORY_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = rounds, if !record.is_paused => {}
        () = samples => {}
        () = inventories, if !record.is_paused && !has_ended => {}
    }
}

/// Whether the source has since become a mirror of this cluster. Its further records are then no loss.
async fn is_reversed(
    node: &ClusterCoordinator,
    link: &MirrorLink,
    source: &dyn LinkSource,
) -> bool {
    let state = node.cluster_state();
    let topics: Vec<_> = topics(&state, link.id).map(|(_, topic)| topic).collect();
    topics.is_empty()
        || source.origins(topics).await.is_ok_and(|origins| {
            origins.iter().any(|(id, origin)| {
                // If the source was promoted first, this link is the reversed one.
                state.mirrors().local_id(link.id, *id) == Some(origin.topic)
                    && origin
                        .promoted_at
                        .is_none_or(|at| Some(at) > link.promoted_at)
            })
        })
}

async fn running_link(node: &ClusterCoordinator, record: &MirrorLink) -> Result<Arc<Mutex<Link>>> {
    for _ in 0..START_CHECKS {
        if let Some(link) = lock(&Shared::of(node).running)
            .get(&record.id)
            .and_then(|running| running.link.upgrade())
        {
            return Ok(link);
        }
        tokio::time::sleep(START_INTERVAL).await;
    }
    Err(MirrorError::new(
        "the link is moving to another node; try again",
    ))
}

/// Returns the reasons against the promotion, or none after it.
pub(super) async fn promote(node: &ClusterCoordinator, name: &str) -> Result<Vec<String>> {
    let record = named(node, name).await?;
    match record {
        MirrorLink {
            is_failover: true, ..
        } => return Err(MirrorError::new("the link has failed over already")),
        MirrorLink {
            is_paused: true, ..
        } => return Ok(vec!["the link is paused; resume it".to_owned()]),
        MirrorLink {
            promoted_at: Some(_),
            ..
        } => return Ok(Vec::new()),
        _ => {}
    }
    let promoted = running_link(node, &record)
        .await?
        .lock()
        .await
        .promote()
        .await;
    let reasons = promoted
        .err()
        .map(|refusal| refusal.reasons)
        .unwrap_or_default();
    Ok(wording::sentences(reasons.iter()))
}

pub(super) async fn resync(
    node: &ClusterCoordinator,
    name: &str,
    topic: &str,
    partition: u32,
) -> Result<Option<i64>> {
    let link = running_link(node, &named(node, name).await?).await?;
    let end = link.lock().await.resync(topic, partition).await?;
    Ok(end.map(Offset::get))
}
